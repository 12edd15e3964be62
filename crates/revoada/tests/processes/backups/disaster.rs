//! Three machines are destroyed, and three new ones bring the application back.

use super::{BackupMachine, BackupMachines, IMAGE, lacking};
use crate::support::not_run;

/// Each start adds a row, so a start on an empty volume would show. The image has a volume of its own at `/state`.
const SHOP: &str = "\
name: shop
services:
  db:
    image: localhost:5555/shop:1
    command: sh -c 'echo -n $$WORD >> /data/rows; echo -n i >> /state/rows; echo rows $$(cat /data/rows /state/rows).; exec sleep 900'
    environment: {WORD: x}
    volumes: [rows:/data]
    stop_signal: SIGKILL
    deploy: {placement: {constraints: ['node.hostname != node-1', 'node.hostname != rack-1']}}
";

const AGENTS: &str = "\
name: agents
services:
  agent:
    image: localhost:5555/shop:1
    command: sh -c 'echo -n g >> /own/starts; exec sleep 900'
    volumes: [own:/own, 'HOST_PATH:/host']
    stop_signal: SIGKILL
    x-revoada: {image_volumes: discard}
    deploy: {mode: global}
volumes: {own: {}}
";

#[tokio::test]
async fn three_new_machines_restore_the_application_with_its_rows_and_its_image() {
    if let Some(why) = lacking(&["ssh-keygen"]) {
        return not_run("backups::disaster", &why);
    }
    let shared = tempfile::Builder::new().prefix("rvr").tempdir().unwrap();
    let (repository, host_path) = (shared.path().join("repository"), shared.path().join("host"));
    let repository = format!("--repository {}", repository.display());

    let old = BackupMachines::new(4);
    let first = old.init("");
    old.join(1, "--name node-2");
    old.join(2, "--name node-3");
    old.join(3, "--uses 2 --name 'rack-{}'");
    first.does(&IMAGE.replace("- localhost/bb:1", "--change VOLUME=/state - localhost:5555/shop:1"));
    first.does(
        "revoada login --dir node; podman push localhost:5555/shop:1; echo manual > manual.txt
         revoada --dir node content add manual.txt; ssh-keygen -q -t ed25519 -N '' -f key
         revoada --dir node user add ada --key key.pub --role edit",
    );
    first.write("shop.yaml", &format!("{SHOP}volumes: {{rows: {{}}}}\n"));
    first.write("agents.yaml", &AGENTS.replace("HOST_PATH", host_path.to_str().unwrap()));
    first.revoada("job untrusted allow agents");
    first.does("revoada --dir node apply -f shop.yaml; revoada --dir node apply -f agents.yaml");
    first.prints("revoada --dir node logs job/shop", "rows xi.").await;
    for node in ["node-1", "node-2", "node-3", "rack-1"] {
        let starts = BackupMachine::reading(&format!("agents_own --node {node}"), "starts");
        first.prints(&format!("echo starts $({starts})."), "starts g.").await;
    }
    let setup = old.machines[1].json(&format!("backup setup {repository} --every off --max-pause 2min"));
    assert_eq!(setup["nodes"], serde_json::json!(["node-1", "node-2", "node-3"]));
    let password = format!("RESTIC_PASSWORD={}", setup["password"]);
    let backup = first.revoada("backup now");
    for text in ["6 volumes, 1 image and 1 pinned file", host_path.to_str().unwrap()] {
        assert!(backup.contains(text), "{backup}");
    }
    assert!(
        !old.machines[3]
            .run(&format!("grep -rq {} node", setup["password"]))
            .status
            .success()
    );
    first.revoada("volume restore agents_own --node rack-1 --as of_rack");
    assert_eq!(first.does(&BackupMachine::reading("of_rack", "starts")), "g");
    drop(old);

    let new = BackupMachines::new(3);
    let first = new.init("");
    new.join(1, "--name new-2");
    new.join(2, "--name new-3");
    let files = format!("find {} -type f | sort", shared.path().join("repository").display());
    let before = first.does(&files);
    first.revoada_refuses(&format!("backup restore {repository}"), "password is missing");
    let restored = new.machines[2].does(&format!("{password} revoada --dir node backup restore {repository}"));
    assert!(
        restored.contains("5 volumes, 1 image, 1 pinned file and 1 user"),
        "{restored}"
    );
    first.prints("revoada --dir node logs job/shop", "rows xxii.").await;
    for node in ["node-1", "new-2", "new-3"] {
        let starts = BackupMachine::reading(&format!("agents_own --node {node}"), "starts");
        first.prints(&format!("echo starts $({starts})."), "starts gg.").await;
    }
    assert_eq!(first.revoada("content get manual.txt"), "manual\n");
    first.revoada_refuses("backup now", "revoada backup setup");
    let problem = "the cluster was restored, and makes no backups";
    assert!(first.does("! revoada --dir node health -o json").contains(problem));
    first.revoada("backup disable");
    assert!(!first.revoada("health -o json || :").contains(problem));
    first.refuses(
        &format!("{password} revoada --dir node backup restore {repository}"),
        "needs a confirmation",
    );
    assert_eq!(
        first.does(&files),
        before,
        "the restored cluster has written to the repository"
    );

    // One more machine dies for good, and its volume returns on another.
    let holder = first.json("volume inspect shop_rows")["items"][0]["node"].clone();
    let (mut new, (dead, other)) = (new, if holder == "new-2" { (1, "new-3") } else { (2, "new-2") });
    drop(new.machines.remove(dead));
    let first = &new.machines[0];
    first
        .prints("revoada --dir node volume inspect shop_rows", "node down")
        .await;
    let restore = format!("{password} revoada --dir node volume restore shop_rows {repository} --to {other}");
    first.refuses(&restore, "will keep its copy");
    first.does(&format!("{restore} --yes"));
    assert_eq!(first.json("volume inspect shop_rows")["items"][0]["node"], other);
    assert_eq!(first.does(&BackupMachine::reading("shop_rows", "rows")), "x");
    assert!(first.revoada("volume list").contains("shop_rows.replaced-"));
}
