//! Clusters that are bootstrapped without all of their initial members.

use revoada::core::roles::MemberLiveness;

use crate::support::{PATIENCE, TestCluster, until};

#[tokio::test]
async fn a_majority_of_the_initial_members_bootstraps_the_cluster_and_the_last_one_joins_later() {
    let mut cluster = TestCluster::prepare("quorum-3m", 3);
    for node in [0, 1] {
        cluster.nodes[node].start();
    }
    cluster.apply_patiently(0, "early", "kept").await;
    let message = |node: usize| {
        cluster.nodes[node]
            .log_text()
            .contains("without all of its initial members")
    };
    assert!(message(0) || message(1), "{}", cluster.nodes[0].log_text());

    cluster.nodes[2].start();
    let client = cluster.nodes[0].client();
    until("all three vote and are caught up", PATIENCE, async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let redundancy = &status.cluster.redundancy;
        let alive = status.nodes.iter().all(|node| node.membership == MemberLiveness::Alive);
        if alive && redundancy.voters == 3 && redundancy.voters_caught_up == 3 {
            Ok(())
        } else {
            Err(format!("{status:?}"))
        }
    })
    .await;
    assert_eq!(cluster.content(2, "early", false).await.unwrap(), "kept");
}

#[tokio::test]
async fn no_node_waits_if_all_initial_members_run() {
    let cluster = TestCluster::start("quorum-3m", 3).await;
    for node in &cluster.nodes {
        assert!(
            !node.log_text().contains("without all of its initial members"),
            "{}",
            node.log_text()
        );
    }
}

#[tokio::test]
async fn one_seed_is_enough_to_bootstrap_five_initial_members() {
    let mut cluster = TestCluster::prepare("cluster-3m-nw", 5);
    let seed = cluster.nodes[0].config.listen;
    for node in &mut cluster.nodes {
        node.config.seeds = [seed].into_iter().collect();
    }
    cluster.start_all();
    cluster.settled().await;
    cluster.apply_patiently(4, "first", "kept").await;
    assert_eq!(cluster.content(0, "first", false).await.unwrap(), "kept");
}

/// Their logs accept nothing more, and before the bootstrap there is no next write by which Raft would notice.
#[tokio::test]
async fn initial_members_whose_disks_fail_before_the_bootstrap_report_it_and_join_after_the_repair() {
    let mut cluster = TestCluster::prepare("quorum-3m", 3);
    for node in [0, 1] {
        // The first sync, of the disk's name, succeeds; the second, of the others' confirmation, fails.
        let fault = ("REVOADA_LOG_FAULTS".to_owned(), "fail-sync=2".to_owned());
        cluster.nodes[node].environment = vec![fault];
    }
    cluster.start_all();
    for node in [0, 1] {
        // The node may have left the cluster by then, and retry.
        cluster.nodes[node].excuse("(os error 5)").await;
        cluster.nodes[node].kill();
        cluster.nodes[node].environment.clear();
        cluster.nodes[node].start();
    }
    cluster.settled().await;
}
