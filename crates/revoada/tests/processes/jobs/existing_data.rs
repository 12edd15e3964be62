//! Files whose data exists already: in an external volume, in a claim, in a former volume, or in this machine's engine.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, Stdio};

use super::JobsRig;
use super::containers::with_podman;
use super::rig::{declare_steady, printed};
use crate::pages::{ShownCommand, shown_commands};
use crate::support::{Hosts, missing, not_run, program};

/// Runs `revoada` with these words, checks its exit code, and returns both its outputs.
#[track_caller]
fn exits(rig: &JobsRig, code: i32, words: &str) -> String {
    let output = rig.command(0, &Vec::from_iter(words.split(' '))).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{words}\n{}", printed(&output));
    printed(&output)
}

#[tokio::test]
async fn a_file_that_names_a_missing_volume_is_refused_with_the_commands_that_provide_it() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    rig.file(
        "compose.yaml",
        "name: shop\nservices: {db: {image: localhost/pg, volumes: ['rows:/d']}}\nvolumes: {rows: {external: true}}",
    );
    rig.file(
        "claim.yaml",
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: rows}\nspec: {volumeName: old}\n",
    );
    for words in [
        "deploy --yes",
        "deploy --empty-volumes",
        "apply -f compose.yaml",
        "apply -f claim.yaml",
    ] {
        let refusal = exits(&rig, 2, words);
        for verb in ["import", "adopt", "create"] {
            assert!(refusal.contains(&format!("revoada volume {verb} rows")), "{refusal}");
        }
    }
    exits(&rig, 1, "job status shop");
    exits(&rig, 1, "get PersistentVolumeClaim rows");
}

#[tokio::test]
async fn an_engine_that_denies_access_is_questioned_only_if_a_volume_would_start_empty() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    let engine = rig.file("denying", "#!/bin/sh\necho 'connect: permission denied' >&2\nexit 1\n");
    fs::set_permissions(&engine, fs::Permissions::from_mode(0o755)).unwrap();
    rig.file(
        "shop.yaml",
        "name: shop\nservices: {db: {image: localhost/pg, volumes: ['rows:/d']}}\nvolumes: {rows: {}}",
    );
    rig.file("web.yaml", "name: web\nservices: {web: {image: localhost/web}}");
    let denied = |code: i32, words: &str| exits(&rig, code, &format!("{words} --engine {}", engine.display()));
    for (code, words) in [
        (0, "apply -f shop.yaml --dry-run"),
        (2, "apply -f shop.yaml"),
        (2, "deploy -f shop.yaml --yes"),
        (2, "deploy -f shop.yaml --import-volumes"),
    ] {
        let text = denied(code, words);
        assert!(
            text.contains("shop_rows would start empty") && text.contains("--empty-volumes"),
            "{text}"
        );
    }
    exits(&rig, 1, "job status shop");
    denied(0, "apply -f web.yaml");
    denied(0, "apply -f shop.yaml --empty-volumes");
    denied(0, "apply -f shop.yaml");
}

/// The project of the guide. The image of `cache` declares the volume `/data`.
const SHOP: &str = "\
services:
  db: {image: 'localhost/plain:1', command: sleep 600, stop_signal: SIGKILL, volumes: ['db:/rows', './data:/uploads']}
  cache: {image: 'localhost/cache:1', command: sleep 600, stop_signal: SIGKILL}
volumes: {db: {}}
";

/// A `docker` that is podman. For that project, its `compose` makes the containers and labels that Docker Compose makes.
const DOCKER: &str = r#"#!/bin/sh
[ "$1" = compose ] || exec podman "$@"
start() {
    service=$1; shift
    podman run --detach --network=none --name="shop-$service-1" --label=com.docker.compose.project=shop \
        --label="com.docker.compose.service=$service" --label=com.docker.compose.container-number=1 \
        --label=com.docker.compose.oneoff=False --stop-signal=SIGKILL "$@" sleep 300
}
case $2 in
up) start db --volume=shop_db:/rows localhost/plain:1 && start cache localhost/cache:1 ;;
stop) podman stop shop-db-1 shop-cache-1 ;;
down) podman rm shop-db-1 shop-cache-1 ;;
*) exit 2 ;;
esac
"#;

/// A project whose user is not root, with an external volume.
const GUEST: &str = "\
name: guest
services:
  app: {image: 'localhost/plain:1', command: sleep 600, stop_signal: SIGKILL, user: '1000', volumes: ['made:/made']}
volumes: {made: {external: true}}
";

/// Runs a line of the shell in the project's folder, on the node's machine. Checks its exit code, and returns both its outputs.
#[track_caller]
fn on_old_machine(rig: &JobsRig, code: i32, line: &str) -> String {
    let (node, folder) = (&rig.cluster.nodes[0], rig.cluster.path());
    let path = format!("{}:{}", folder.join("typed").display(), std::env::var("PATH").unwrap());
    let output = Command::new(&node.launcher[0])
        .args(&node.launcher[1..])
        .args(["sh", "-c", line])
        .envs(node.environment.clone())
        .env("PATH", path)
        .env("REVOADA_ENDPOINT", node.config.control_socket())
        .env("REVOADA_ENGINE", "docker")
        .env("NO_PROXY", "*")
        .current_dir(folder.join("shop"))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}\n{}", printed(&output));
    printed(&output)
}

/// Types the commands of the guide, and checks the output that it shows.
fn type_guide(rig: &JobsRig) {
    let guide = include_str!("../../../../../docs/move-from-compose.md");
    for ShownCommand { command, output } in shown_commands(guide, "type_guide") {
        let text = on_old_machine(rig, 0, &command);
        for line in output {
            assert!(text.lines().any(|printed| printed == line), "{line}\n{text}");
        }
    }
}

#[tokio::test]
async fn the_guide_moves_a_project_with_its_data_and_no_later_deploy_leaves_that_behind() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::existing_data", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    for folder in ["typed", "shop/data"] {
        fs::create_dir_all(rig.cluster.path().join(folder)).unwrap();
    }
    let docker = rig.file("typed/docker", DOCKER);
    fs::set_permissions(&docker, fs::Permissions::from_mode(0o755)).unwrap();
    symlink(
        std::path::absolute(program()).unwrap(),
        docker.with_file_name("revoada"),
    )
    .unwrap();
    rig.file("shop/compose.yaml", SHOP);
    rig.file("shop/data/photo", "uploaded\n");
    rig.start().await;
    let run = |code: i32, line: &str| on_old_machine(&rig, code, line);
    for line in [
        "docker import ../bb.tar localhost/plain:1",
        "docker import --change=VOLUME=/data ../bb.tar localhost/cache:1",
        "docker compose up",
        "docker exec shop-db-1 sh -c 'echo ordered > /rows/table && chown 70:71 /rows/table'",
        "docker exec shop-cache-1 sh -c 'echo cached > /data/dump'",
    ] {
        run(0, line);
    }
    let unasked = run(2, "revoada deploy --yes");
    assert!(
        unasked.contains("--import-volumes") && unasked.contains("--empty-volumes"),
        "{unasked}"
    );
    let running = run(2, "revoada deploy --import-volumes");
    assert!(running.contains("still runs"), "{running}");
    run(1, "revoada volume inspect shop_db");

    type_guide(&rig);
    let rows = run(
        0,
        "revoada exec shop db -- sh -c 'cat /rows/table /uploads/photo; stat -c %u:%g /rows/table'",
    );
    assert!(rows.contains("ordered\nuploaded\n70:71"), "{rows}");
    let cached = run(0, "revoada exec shop cache -- cat /data/dump");
    assert!(cached.contains("cached"), "{cached}");
    let again = run(0, "revoada apply -f compose.yaml --import-volumes");
    assert!(again.contains("unchanged") && !again.contains("imported to"), "{again}");

    rig.file("shop/compose.yaml", &SHOP.replace("{db: {}}", "{db: {name: renamed}}"));
    let question = "db would get the new, empty volume renamed at /rows, while its files are in shop_db";
    for (code, line) in [
        (0, "revoada deploy --dry-run"),
        (2, "revoada deploy --yes --empty-volumes"),
    ] {
        let text = run(code, line);
        assert!(text.contains(question) && text.contains("--switch-volumes"), "{text}");
    }
    run(0, "revoada apply -f compose.yaml --switch-volumes");

    rig.file("shop/guest.yaml", GUEST);
    run(0, "revoada volume create made");
    run(6, "revoada volume create made");
    run(
        0,
        "revoada deploy -f guest.yaml && revoada exec guest app -- touch /made/file",
    );
}
