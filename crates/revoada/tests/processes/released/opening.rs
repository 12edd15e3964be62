//! The program under test opens the files of every released version, and finds all of their content.

use super::archive::{self, MemberProcess, USER, archives, expected, unpack};
use super::etcd_client::EtcdClient;
use super::local_cluster::{LocalCluster, has_declared_voters};
use crate::support::program;

/// Unpacks a cluster that was stopped, and starts it at free addresses.
async fn reopened(file: &std::path::Path) -> LocalCluster {
    let cluster = LocalCluster::new(program());
    unpack(file, &cluster.path(""));
    cluster.move_to_free_addresses();
    cluster.run(&["up", "--detach"]).await;
    cluster
}

#[tokio::test]
async fn a_released_cluster_is_reopened_with_all_of_its_content() {
    for archive in archives() {
        let expected = expected(&archive).cluster;
        let cluster = reopened(&archive.join("cluster.tar.gz")).await;
        let status = cluster
            .status_when("the declared voters are caught up", has_declared_voters)
            .await;
        assert!(
            status["cluster"]["revision"].as_u64() >= Some(expected.revision),
            "{status}"
        );
        assert_eq!(archive::resources(&cluster).await, expected.resources);

        let client = EtcdClient::connect(&cluster.etcd_endpoints()[0]).await;
        assert_eq!(client.keys(0).await, expected.keys);
        assert_eq!(client.keys(expected.old_revision).await, expected.old_keys);
        let lease = client.lease(expected.lease).await;
        assert!(lease.ttl > 0 && lease.granted_ttl == expected.granted_ttl, "{lease:?}");
        assert_eq!(lease.keys, expected.leased);

        let (user, password, role) = USER;
        assert_eq!(client.roles_of(user).await, [role]);
        client.enable_authentication().await;
        client.authenticate(user, password).await.unwrap();
        client.authenticate(user, "another").await.unwrap_err();

        let history = archive::history(&cluster).await;
        assert!(history.starts_with(&expected.history), "{history:?}");
        let chain = cluster.verified_chain().await;
        assert!(
            chain["blocks"].as_u64() >= Some(expected.history.len() as u64),
            "{chain}"
        );
    }
}

#[tokio::test]
async fn a_released_snapshot_is_restored_and_a_released_chain_verifies() {
    let cluster = LocalCluster::new(program());
    cluster
        .run(&["up", "--detach", "--topology", "solo", "--nodes", "1", "--face", "etcd"])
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
        let member = MemberProcess::start(&folder.path().join("a.etcd"));
        let client = EtcdClient::connect(&member.endpoint).await;
        assert_eq!(client.keys(0).await, expected(&archive).member);
        member.stop();
    }
}

#[tokio::test]
async fn released_resources_in_a_folder_are_reopened() {
    for archive in archives() {
        let cluster = reopened(&archive.join("folder-cluster.tar.gz")).await;
        assert_eq!(archive::resources(&cluster).await, expected(&archive).folder);
    }
}
