//! The program under test opens the files of every released version, and finds all of their content, also at the newest
//! feature level.

use std::path::Path;

use revoada::core::FeatureLevel;
use serde_json::json;

use super::archive::{self, ExpectedCluster, MemberProcess, USER, archives, expected, unpack};
use super::etcd_client::EtcdClient;
use super::local_cluster::{LocalCluster, has_declared_voters, names};
use crate::support::{PATIENCE, program, until};

/// A node that is a standby in every archive.
const WORKER: &str = "node-5";

/// Unpacks a cluster that was stopped, and gives it free addresses.
fn unpacked(file: &Path) -> LocalCluster {
    let cluster = LocalCluster::new(program());
    unpack(file, &cluster.path(""));
    cluster.move_to_free_addresses();
    cluster
}

/// Finishes the upgrade of an archived cluster, and restarts all of its nodes.
async fn finish_and_restart(cluster: &LocalCluster) {
    let is_due = json!({"to": FeatureLevel::NEWEST, "waits_for": []});
    let status = cluster
        .status_when("the upgrade waits for no node", |status| {
            status["cluster"]["upgrade"] == is_due
        })
        .await;
    assert_eq!(status["cluster"]["feature_level"], FeatureLevel::OLDEST_SERVED.number());
    cluster.run(&["upgrade", "finish", "--yes"]).await;
    cluster.run(&["down"]).await;
    cluster.run(&["up", "--detach"]).await;
    cluster
        .status_when("the cluster has the newest level", |status| {
            status["cluster"]["feature_level"] == FeatureLevel::NEWEST.number()
        })
        .await;
}

/// Asserts that a cluster has all of its archived content. Returns a client of its leader's etcd API.
async fn assert_content(cluster: &LocalCluster, expected: &ExpectedCluster) -> EtcdClient {
    let status = cluster
        .status_when("the declared voters are caught up", has_declared_voters)
        .await;
    assert!(
        status["cluster"]["revision"].as_u64() >= Some(expected.revision),
        "{status}"
    );
    assert_eq!(archive::resources(cluster).await, expected.resources);

    let record = cluster.record();
    let mut nodes = record["nodes"].as_array().unwrap().iter();
    let leader = nodes.position(|node| node["name"] == status["cluster"]["leader"]);
    let client = EtcdClient::connect(&cluster.etcd_endpoints()[leader.unwrap()]).await;
    assert_eq!(client.keys(0).await, expected.keys);
    assert_eq!(client.keys(expected.old_revision).await, expected.old_keys);
    let lease = client.lease(expected.lease).await;
    assert!(lease.ttl > 0 && lease.granted_ttl == expected.granted_ttl, "{lease:?}");
    assert_eq!(lease.keys, expected.leased);
    let (user, _, role) = USER;
    assert_eq!(client.roles_of(user).await, [role]);

    let history = archive::history(cluster).await;
    assert!(history.starts_with(&expected.history), "{history:?}");
    let chain = cluster.verified_chain().await;
    assert!(
        chain["blocks"].as_u64() >= Some(expected.history.len() as u64),
        "{chain}"
    );
    client
}

/// Starts [`WORKER`] once it is no standby any more, so that its log ends where the archived one does.
async fn start_worker_without_log(cluster: &LocalCluster) {
    let mut declaration = cluster.json(&["get", "Cluster"]).await;
    declaration["strategy"]["standbys"] = 0.into();
    cluster
        .run_with(&["apply", "-f", "-", "--yes"], &declaration.to_string())
        .await;
    cluster
        .status_when("there is no standby", |status| {
            has_declared_voters(status) && names(status, |node| node["learner"] == true).is_empty()
        })
        .await;
    cluster.run(&["start", WORKER]).await;
    cluster.fully_redundant().await;
}

/// Asserts that [`WORKER`] receives no log, and offers what the levels of the first releases lack: authors and users.
async fn assert_worker_serves(cluster: &LocalCluster, name: &str) {
    let status = cluster.fully_redundant().await;
    let replicas = names(&status, |node| node["voter"] == true || node["learner"] == true);
    assert!(replicas.iter().all(|replica| replica != WORKER), "{status}");
    let folder = cluster.folder().join("nodes").join(WORKER).display().to_string();
    let note = json!({"kind": "Note", "metadata": {"name": name}}).to_string();
    cluster
        .run_with(&["--endpoint", &folder, "apply", "-f", "-"], &note)
        .await;
    let history = cluster.json(&["history", "Note", name]).await;
    assert!(history["items"][0]["author"].is_string(), "{history}");
    // After its start, a worker refuses reads until it has learnt that its old log is no longer extended.
    until("the worker adds a user", PATIENCE, async || {
        let added = cluster.output(&["--endpoint", &folder, "user", "add", name], "").await;
        (added.code == Some(0)).then_some(()).ok_or(added.stderr)
    })
    .await;
}

#[tokio::test]
async fn a_released_cluster_is_reopened_and_raised_to_the_newest_level_with_all_of_its_content() {
    for archive in archives() {
        let expected = expected(&archive).cluster;
        let cluster = unpacked(&archive.join("cluster.tar.gz"));
        // The leader of an old cluster raises its level although a member is down.
        for node in ["node-1", "node-2", "node-3", "node-4"] {
            cluster.run(&["start", node]).await;
        }
        assert_content(&cluster, &expected).await;
        start_worker_without_log(&cluster).await;
        assert_worker_serves(&cluster, "before").await;

        finish_and_restart(&cluster).await;
        assert_worker_serves(&cluster, "after").await;
        let client = assert_content(&cluster, &expected).await;
        let (user, password, _) = USER;
        client.enable_authentication().await;
        client.authenticate(user, password).await.unwrap();
        client.authenticate(user, "another").await.unwrap_err();
    }
}

#[tokio::test]
async fn a_released_snapshot_is_restored_and_a_released_chain_verifies() {
    let cluster = LocalCluster::new(program());
    cluster
        .run(&["up", "--detach", "--topology", "solo", "--nodes", "1", "--api", "etcd"])
        .await;
    for archive in archives() {
        let expected = expected(&archive).cluster;
        let file = |name: &str| archive.join(name).display().to_string();
        cluster
            .run(&["snapshot", "restore", &file("cluster.snap"), "--yes"])
            .await;
        assert_eq!(archive::resources(&cluster).await, expected.resources);
        let trust = file("chain.trust");
        let report = cluster
            .json(&["chain", "verify", &file("chain.bin"), "--trust", &trust])
            .await;
        assert_eq!(report["valid"], true, "{report}");
        assert_eq!(report["blocks"], expected.history.len(), "{report}");
    }
}

#[tokio::test]
async fn a_member_is_started_on_a_released_data_dir() {
    for archive in archives() {
        let folder = tempfile::Builder::new().prefix("rv").tempdir().unwrap();
        unpack(&archive.join("member.tar.gz"), folder.path());
        let (data_dir, expected) = (folder.path().join("a.etcd"), expected(&archive).member);
        let member = MemberProcess::start(&data_dir);
        let client = EtcdClient::connect(&member.endpoint).await;
        assert_eq!(client.keys(0).await, expected);
        client.put("new", "written", 0).await.unwrap();
        member.stop();

        let member = MemberProcess::start(&data_dir);
        let mut keys = EtcdClient::connect(&member.endpoint).await.keys(0).await;
        assert_eq!(keys.pop().unwrap().value, "written");
        assert_eq!(keys, expected);
        member.stop();
    }
}

#[tokio::test]
async fn released_resources_in_a_folder_are_reopened() {
    for archive in archives() {
        let cluster = unpacked(&archive.join("folder-cluster.tar.gz"));
        cluster.run(&["up", "--detach"]).await;
        assert_eq!(archive::resources(&cluster).await, expected(&archive).folder);
        finish_and_restart(&cluster).await;
        assert_eq!(archive::resources(&cluster).await, expected(&archive).folder);
    }
}
