//! Exports, imports and moves of a volume, on hosts that each have a podman of their own.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use super::JobsRig;
use super::containers::with_podman;
use super::rig::{declare_steady, printed, succeeds};
use crate::support::{Hosts, PATIENCE, missing, not_run, until};

/// The service counts its starts, and logs what it finds. Its image declares a second volume, which has to move too.
const COMPOSE: &str = "\
name: shop
services:
  db:
    image: localhost/bb:1
    command: sh -c 'cd /data; echo -n x >> starts; echo $$(cat starts link) $$(stat -c %u:%a:%h . rows); exec sleep 900'
    volumes: [stock:/data]
    stop_signal: SIGKILL
volumes: {stock: {}}
";

const FILES: &str = "mkdir files; cd files; echo apples > rows; ln rows again; ln -s rows link; truncate -s 9G sparse
    chown 70 . rows; chmod 640 rows; chmod 700 .; tar --sparse -czf ../files.tgz .; tar -P -cf ../outside.tar ../files/rows";

/// An engine that waits after creating a volume while the file `hold` exists.
const HOLDING_ENGINE: &str = r#"#!/bin/sh
here=$(dirname "$0")
[ "$1 $2" = "volume create" ] && [ -e "$here/hold" ] || exec podman "$@"
podman "$@" && touch "$here/held" || exit
for _ in $(seq 600); do [ -e "$here/hold" ] && sleep 0.1; done; true
"#;

fn shell(rig: &JobsRig, script: &str) -> String {
    let mut command = Command::new("sh");
    succeeds(
        command
            .args(["-ec", script])
            .current_dir(rig.cluster.path())
            .output()
            .unwrap(),
    )
}

/// Waits until the service has started so often with its data, and runs on this node.
async fn serves(rig: &JobsRig, node: usize, starts: usize) {
    let line = format!(" {}apples 70:700:2 70:640:2", "x".repeat(starts));
    until(&format!("the service logs {line:?}"), 3 * PATIENCE, async || {
        let log = printed(&rig.command(node, &["logs", "job/shop"]).output().unwrap());
        format!(" {log}")
            .replace('\n', " ")
            .contains(&line)
            .then_some(())
            .ok_or(log)
    })
    .await;
    assert_eq!(rig.node_of(&rig.runs(node, "shop", 1).await[0]), node);
}

/// Waits until no engine but that of this node has a copy of the volume.
async fn has_only_copy(rig: &JobsRig, node: usize) {
    until("one copy is left", 3 * PATIENCE, async || {
        let mut found = Vec::new();
        for (number, each) in rig.cluster.nodes.iter().enumerate() {
            let folder = rig.cluster.path().join(format!("podman-{}/store/volumes", each.name()));
            let volumes = fs::read_dir(folder).into_iter().flatten().flatten();
            found.extend(
                volumes
                    .filter(|one| {
                        one.file_name()
                            .to_str()
                            .is_some_and(|name| name.contains(".copy-") && name.ends_with(".shop_stock"))
                    })
                    .map(|_| number),
            );
        }
        (found == [node]).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

/// Begins a move, and returns when its target has created the new volume.
async fn held_move(rig: &JobsRig, from: usize, to: usize) -> Child {
    shell(rig, "rm -f held; touch hold");
    let mut command = rig.command(
        from,
        &["volume", "move", "shop_stock", "--to", rig.cluster.nodes[to].name()],
    );
    let moving = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until("the copy has begun", 3 * PATIENCE, async || {
        fs::metadata(rig.cluster.path().join("held")).map_err(|error| error.to_string())
    })
    .await;
    moving
}

#[tokio::test]
async fn a_volume_is_imported_exported_and_moved_although_the_leader_and_a_target_die() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::transfers", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    let engine = rig.file("engine", HOLDING_ENGINE);
    fs::set_permissions(&engine, fs::Permissions::from_mode(0o755)).unwrap();
    for node in &mut rig.cluster.nodes {
        node.config.jobs.get_or_insert_default().engine = Some(engine.clone());
    }
    rig.start().await;
    let leader = rig.cluster.leader().await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);

    shell(&rig, FILES);
    rig.revoada(first, &["volume", "import", "shop_stock", "--from", "files.tgz"]);
    rig.file("compose.yaml", COMPOSE);
    rig.revoada(first, &["apply", "-f", "compose.yaml"]);
    serves(&rig, first, 1).await;
    rig.revoada(second, &["volume", "export", "shop_stock", "--to", "export.tar"]);
    let exported = shell(
        &rig,
        "mkdir out; tar -C out -xf export.tar; cat out/starts out/link; stat -c %s out/sparse",
    );
    assert_eq!(exported, "xapples\n9663676416\n");

    shell(&rig, "head -c 2000 export.tar > short.tar");
    for (starts, flags, expected) in [
        (1, &["--from", "export.tar"][..], "needs a confirmation"),
        (2, &["--from", "short.tar", "--yes"], "ends early"),
        (3, &["--from", "outside.tar", "--yes"], "leads outside"),
    ] {
        let import = rig
            .command(second, &[&["volume", "import", "shop_stock"], flags].concat())
            .output();
        let message = printed(&import.unwrap());
        assert!(message.contains(expected), "{message}");
        serves(&rig, first, starts).await;
    }
    rig.revoada(
        second,
        &["volume", "import", "shop_stock", "--from", "export.tar", "--yes"],
    );
    serves(&rig, first, 2).await;
    has_only_copy(&rig, first).await;

    let audit = rig.revoada(leader, &["audit"]);
    for verb in ["import", "export"] {
        let is_it = |line: &str| line.contains(verb) && line.contains("default/shop_stock");
        assert!(audit.lines().any(is_it), "{audit}");
    }

    let moving = held_move(&rig, first, second).await;
    rig.power_off(leader);
    shell(&rig, "rm hold");
    succeeds(moving.wait_with_output().unwrap());
    serves(&rig, second, 3).await;
    has_only_copy(&rig, second).await;
    rig.cluster.nodes[leader].start();
    rig.all_are_ready().await;

    let moving = held_move(&rig, second, first).await;
    rig.power_off(first);
    shell(&rig, "rm hold");
    let message = printed(&moving.wait_with_output().unwrap());
    assert!(
        message.contains("the move failed") && message.contains("unchanged"),
        "{message}"
    );
    serves(&rig, second, 4).await;
    rig.cluster.nodes[first].start();
    has_only_copy(&rig, second).await;

    rig.all_are_ready().await;
    let source = rig.cluster.nodes[second].name();
    let drained = rig.revoada(first, &["drain", source, "--move-volumes"]);
    assert!(drained.contains("moved \"shop_stock\" to"), "{drained}");
    let target = rig.node_of(&rig.runs(first, "shop", 1).await[0]);
    assert_ne!(target, second);
    serves(&rig, target, 5).await;
}
