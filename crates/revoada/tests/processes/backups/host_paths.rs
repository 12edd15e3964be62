//! A service with its data in host paths: a folder that has the repository in it, a folder, a file, and one that opts out.

use super::{BackupMachines, IMAGE, lacking};
use crate::support::not_run;

/// Each start adds a row.
const SHOP: &str = "\
name: shop
services:
  db:
    image: localhost/bb:1
    command: sh -c 'echo -n x >> /data/rows; exec sleep 900'
    volumes: ['HOME/srv/db:/data', 'HOME/srv/app.db:/app.db', 'HOME/srv/nas:/nas', 'HOME/srv/films:/media']
    x-revoada: {backup: {skip: [/media]}}
    stop_signal: SIGKILL
";

#[tokio::test]
async fn host_paths_are_backed_up_without_the_repository_and_replaced_only_after_asking() {
    if let Some(why) = lacking(&[]) {
        return not_run("backups::host_paths", &why);
    }
    let machines = BackupMachines::new(1);
    let host = machines.init("");
    host.does(IMAGE);
    host.does("mkdir -p srv/db srv/nas srv/films; echo one > srv/app.db; echo a > srv/nas/note; truncate -s 11G srv/films/film");
    let shop = SHOP.replace("HOME", host.home.to_str().unwrap());
    host.write("compose.yaml", &shop);
    host.write(
        "all.yaml",
        &shop.replace("    x-revoada: {backup: {skip: [/media]}}\n", ""),
    );
    host.revoada("backup setup --repository srv/nas/repository --every off --max-pause 2min");
    host.prints("revoada --dir node apply -f all.yaml --dry-run", "srv/films on node-1")
        .await;
    host.revoada_refuses("apply -f all.yaml --yes", "--back-up-large-paths");
    host.revoada("apply -f compose.yaml --wait");
    host.prints("echo rows $(cat srv/db/rows).", "rows x.").await;

    let backup = host.json("backup now");
    let sizes = backup["host_paths"]
        .as_array()
        .unwrap()
        .iter()
        .map(|path| path["bytes"].as_u64());
    assert_eq!(Vec::from_iter(sizes), [Some(4), Some(1), Some(2)], "{backup}");
    assert!(backup["lacks"][0].as_str().unwrap().contains("srv/films"), "{backup}");

    host.does("echo two > srv/app.db; echo later > srv/db/log");
    host.revoada_refuses("backup restore --yes", "--replace-host-paths");
    let restored = host.json("backup restore --yes --replace-host-paths");
    assert!(
        restored["warnings"]
            .to_string()
            .contains("srv/nas on node-1 was not put back"),
        "{restored}"
    );
    assert_eq!(
        host.does("cat srv/app.db; ls -A srv/db; ls srv/films"),
        "one\nrows\nfilm\n"
    );
    host.prints("echo rows $(cat srv/db/rows).", "rows xx.").await;
}
