//! Writes the archive of a version: run by hand with the released program, once for each release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::archive::{self, ExpectedCluster, ExpectedContent, MemberProcess, USER};
use super::etcd_client::EtcdClient;
use super::local_cluster::{LocalCluster, names};
use crate::support::program;

/// The variable that names the new folder.
const TARGET: &str = "REVOADA_ARCHIVE_TO";
/// In seconds: longer than any version has to be opened for.
const LEASE_TTL: i64 = 1_000_000_000;
/// As `up --api etcd` declares it, but for checkpoints after few entries.
const ETCD_CLUSTER: &str = "\
apiVersion: revoada.dev/v1
kind: Cluster
name: homelab
strategy: { name: homelab-3node, consensus: { snapshotInterval: 20 } }
face: { name: etcd, kind: etcd }
topology: { kind: cluster-3m-nw }
";
/// Its folder is relative to the node's own, and so within the archive.
const FOLDER_CLUSTER: &str = "\
apiVersion: revoada.dev/v1
kind: Cluster
name: foldered
strategy: { name: one, consensus: { size: 1 } }
face: { name: native, kind: pure-raft }
topology: { kind: solo }
backend: { kind: folder, path: store }
";
/// Strings that one version of YAML reads as booleans and numbers. 0.1.0 took them without the quotes.
const PLAIN_WORDS: &str = "\
kind: ConfigMap
metadata: { name: 'on', namespace: 'no' }
data: { a: 'yes' }
---
kind: ConfigMap
metadata: { name: '10_001', namespace: 'no' }
data: { a: 'n' }
---
apiVersion: test.example/v1
kind: Release
metadata: { name: shop, namespace: 'no' }
spec: { ingress: { enabled: 'no' }, 'y': key }
";

#[tokio::test]
#[ignore = "on demand: needs REVOADA_ARCHIVE_TO"]
async fn the_program_under_test_is_archived() {
    let target = PathBuf::from(std::env::var_os(TARGET).expect("REVOADA_ARCHIVE_TO names a new folder"));
    fs::create_dir(&target).unwrap();
    let expected = ExpectedContent {
        cluster: archive_cluster(&target).await,
        member: archive_member(&target).await,
        folder: archive_folder_cluster(&target).await,
    };
    let text = serde_json::to_string_pretty(&expected).unwrap();
    fs::write(target.join("expected.json"), text + "\n").unwrap();
}

async fn started(declaration: &str, nodes: &str) -> LocalCluster {
    let cluster = LocalCluster::new(program());
    fs::write(cluster.path("cluster.yaml"), declaration).unwrap();
    cluster
        .run(&["up", "--detach", "--declaration", "cluster.yaml", "--nodes", nodes])
        .await;
    cluster
}

async fn apply_resources(cluster: &LocalCluster) {
    for number in 0..24 {
        let namespace = if number % 2 == 0 { "a" } else { "b" };
        let labels = json!({"l": format!("x{number}")});
        let document = json!({
            "kind": "ConfigMap",
            "metadata": {"name": format!("n{number}"), "namespace": namespace, "labels": labels},
            "data": {"text": format!("é {number}"), "long": "z".repeat(number * 7)},
        });
        cluster.run_with(&["apply", "-f", "-"], &document.to_string()).await;
    }
    cluster.run_with(&["apply", "-f", "-"], PLAIN_WORDS).await;
    cluster.run(&["delete", "ConfigMap", "n3", "-n", "b"]).await;
}

/// Kills a voter, waits until a worker has its place, and starts it again.
async fn replace_voter(cluster: &LocalCluster) {
    let status = cluster.fully_redundant().await;
    let voters = names(&status, |node| node["voter"] == true && node["leader"] == false);
    let victim = voters[0].as_str();
    cluster.run(&["kill", victim]).await;
    cluster
        .status_when("the voter is replaced", |status| {
            let others = names(status, |node| node["voter"] == true && node["name"] != victim);
            others.len() == 3 && status["cluster"]["redundancy"]["voters_caught_up"] == 3
        })
        .await;
    cluster.run(&["start", victim]).await;
    cluster.fully_redundant().await;
}

async fn archive_cluster(target: &Path) -> ExpectedCluster {
    let cluster = started(ETCD_CLUSTER, "5").await;
    apply_resources(&cluster).await;
    replace_voter(&cluster).await;

    let client = EtcdClient::connect(&cluster.etcd_endpoints()[0]).await;
    for number in 0..30 {
        client.put(&format!("/k/{number}"), "first", 0).await.unwrap();
    }
    let compacted = client.put("/k/7", "second", 0).await.unwrap();
    client.compact(compacted).await;
    let old_revision = client.put("/k/7", "third", 0).await.unwrap();
    client.put("/k/7", "fourth", 0).await.unwrap();
    let lease = client.grant(LEASE_TTL).await;
    client.put("/leased", "here", lease).await.unwrap();
    let (user, password, role) = USER;
    client.add_reader(role, "/k/7").await;
    client.add_user(user, password, role).await;
    // Authentication is enabled only where there is a root.
    client.add_user("root", "root", "root").await;
    for node in fs::read_dir(cluster.folder().join("nodes")).unwrap() {
        let checkpoints = fs::read_dir(node.unwrap().path().join("checkpoints")).unwrap();
        assert!(checkpoints.count() > 0, "a node has no checkpoint");
    }

    let status = cluster.fully_redundant().await;
    let file = |name: &str| target.join(name).display().to_string();
    cluster.run(&["snapshot", "save", &file("cluster.snap")]).await;
    cluster.run(&["chain", "export", &file("chain.bin")]).await;
    fs::write(target.join("chain.trust"), cluster.run(&["chain", "trust"]).await).unwrap();
    let expected = ExpectedCluster {
        revision: status["cluster"]["revision"].as_u64().unwrap(),
        resources: archive::resources(&cluster).await,
        keys: client.keys(0).await,
        old_revision,
        old_keys: client.keys(old_revision).await,
        lease,
        granted_ttl: LEASE_TTL,
        leased: vec!["/leased".to_owned()],
        history: archive::history(&cluster).await,
    };
    cluster.run(&["down"]).await;
    pack(&cluster.folder(), &target.join("cluster.tar.gz"));
    expected
}

async fn archive_member(target: &Path) -> Vec<super::etcd_client::StoredKey> {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("a.etcd");
    let member = MemberProcess::start(&data_dir);
    let client = EtcdClient::connect(&member.endpoint).await;
    for number in 0..20 {
        client.put(&format!("m{number}"), &"v".repeat(number), 0).await.unwrap();
    }
    let keys = client.keys(0).await;
    member.stop();
    pack(&data_dir, &target.join("member.tar.gz"));
    keys
}

async fn archive_folder_cluster(target: &Path) -> Vec<Value> {
    let cluster = started(FOLDER_CLUSTER, "1").await;
    apply_resources(&cluster).await;
    let resources = archive::resources(&cluster).await;
    cluster.run(&["down"]).await;
    pack(&cluster.folder(), &target.join("folder-cluster.tar.gz"));
    resources
}

/// Packs a folder without its sockets. A log takes room ahead of time, which is neither packed nor unpacked.
fn pack(folder: &Path, file: &Path) {
    let copies = tempfile::tempdir().unwrap();
    let copied = Command::new("cp")
        .args(["--recursive", "--sparse=always"])
        .args([folder, copies.path()])
        .status();
    assert!(copied.unwrap().success());
    let packed = Command::new("tar")
        .args([
            "--sparse",
            "--exclude=*.sock",
            "--exclude=*.pid",
            "--exclude=up.lock",
            "-C",
        ])
        .arg(copies.path())
        .arg("-czf")
        .args([file, Path::new(folder.file_name().unwrap())])
        .status();
    assert!(packed.unwrap().success());
}
