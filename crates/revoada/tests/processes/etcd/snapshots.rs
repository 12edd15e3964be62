//! Snapshots that etcd's clients take: what our own tools find in them, and put back from them.

use std::path::Path;

use serde_json::Value;
use tokio::process::Command;

use super::ctl::Etcdctl;
use crate::support::{TestCluster, not_run, peer, program};

async fn revoada(words: &[&str]) -> (bool, String) {
    let output = Command::new(program()).args(words).output().await.unwrap();
    let message = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&message).into_owned())
}

/// Asserts that a file is a complete snapshot, and returns the output of `snapshot inspect`.
pub async fn assert_whole(file: &Path) -> Value {
    let (succeeded, message) = revoada(&["snapshot", "inspect", file.to_str().unwrap(), "-o", "json"]).await;
    assert!(succeeded, "{message}");
    serde_json::from_str(&message).unwrap()
}

#[tokio::test]
async fn etcdctl_saves_no_resource_and_a_restore_of_its_file_deletes_none() {
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let ctl = match Etcdctl::of(&cluster) {
        Ok(ctl) => ctl,
        Err(missing) => return not_run("etcdctl snapshot save beside resources", &missing),
    };
    let socket = cluster.sockets()[0].display().to_string();
    let path = |name: &str| cluster.path().join(name).display().to_string();
    let (manifest, file) = (path("secret.yaml"), path("etcdctl.snap"));
    std::fs::write(
        &manifest,
        "kind: Secret\nmetadata: { name: api }\ndata: { password: hidden }\n",
    )
    .unwrap();
    let asked = async |words: &[&str]| revoada(&[&["--endpoint", &socket], words].concat()).await;
    let (applied, message) = asked(&["apply", "-f", &manifest]).await;
    assert!(applied, "{message}");
    ctl.run(&["put", "key", "shown"]).await;

    ctl.run(&["snapshot", "save", &file]).await;
    let saved = std::fs::read(&file).unwrap();
    let has = |text: &[u8]| saved.windows(text.len()).any(|window| window == text);
    assert!(has(b"shown") && !has(b"hidden"));

    let (restored, message) = asked(&["snapshot", "restore", &file, "--yes"]).await;
    assert!(restored, "{message}");
    let (found, message) = asked(&["get", "Secret", "api"]).await;
    assert!(found && message.contains("hidden"), "{message}");
    assert_eq!(ctl.run(&["get", "key"]).await, "key\nshown\n");
}

#[tokio::test]
async fn a_restore_warns_if_it_disables_authentication() {
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let ctl = match Etcdctl::of(&cluster) {
        Ok(ctl) => ctl,
        Err(missing) => return not_run("a restore without authentication", &missing),
    };
    let socket = cluster.sockets()[0].display().to_string();
    let snapshot = async |verb: &[&str], name: &str| {
        let file = cluster.path().join(name).display().to_string();
        let (succeeded, message) = revoada(&[&["--endpoint", &socket, "snapshot"], verb, &[&file]].concat()).await;
        assert!(succeeded, "{message}");
        message.contains("authentication is now disabled")
    };
    snapshot(&["save"], "open").await;
    ctl.run(&["user", "add", "root:secret"]).await;
    ctl.run(&["auth", "enable"]).await;
    snapshot(&["save"], "closed").await;
    assert!(!snapshot(&["restore", "--yes"], "closed").await);
    assert!(snapshot(&["restore", "--yes"], "open").await);
    assert!(!snapshot(&["restore", "--yes"], "open").await);
}

#[tokio::test]
async fn a_snapshot_saved_by_etcdctl_is_valid_and_is_restored_into_another_cluster() {
    let source = TestCluster::start_steady_with_etcd("quorum-3m", 3).await;
    let target = TestCluster::start_with_etcd("solo", 1).await;
    let (mut from, to, etcdutl) = match (Etcdctl::of(&source), Etcdctl::of(&target), peer("etcdutl", "etcd")) {
        (Ok(from), Ok(to), Ok(etcdutl)) => (from, to, etcdutl),
        (Err(missing), ..) | (_, Err(missing), _) | (.., Err(missing)) => {
            return not_run("etcdctl snapshot save", &missing);
        }
    };
    for key in 0..50 {
        from.run(&["put", &format!("saved/{key:02}"), "first"]).await;
    }
    from.run(&["put", "saved/00", "second"]).await;
    from.run(&["del", "saved/01"]).await;
    let newest = from.json(&["get", "saved/00"]).await["header"]["revision"]
        .as_u64()
        .unwrap();
    from.endpoints = from.endpoints.split(',').next().unwrap().to_owned();
    let file = source.path().join("etcdctl.snap");
    let name = file.to_str().unwrap();
    let saved = from.run(&["snapshot", "save", name]).await;
    assert!(saved.contains("Snapshot saved at"), "{saved}");

    let shown = assert_whole(&file).await;
    assert_eq!(shown["revision"], newest, "{shown}");
    // The file has our format. etcdutl must refuse it, and not read it as an empty database.
    let status = Command::new(&etcdutl)
        .args(["snapshot", "status", name])
        .output()
        .await
        .unwrap();
    assert!(!status.status.success(), "{status:?}");

    to.run(&["put", "saved/99", "not in it"]).await;
    let before = to.json(&["get", "saved/99"]).await["header"]["revision"]
        .as_u64()
        .unwrap();
    let socket = target.sockets()[0].display().to_string();
    let (restored, message) = revoada(&["--endpoint", &socket, "snapshot", "restore", name, "--yes"]).await;
    assert!(restored, "{message}");
    let all = ["get", "--prefix", "saved/"];
    assert_eq!(to.run(&all).await, from.run(&all).await);
    let after = to.json(&["get", "saved/00"]).await["header"]["revision"]
        .as_u64()
        .unwrap();
    assert!(
        after > before && after > newest,
        "{after} is behind {before} or {newest}"
    );
}
