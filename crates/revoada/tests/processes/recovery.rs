//! The one way back after a majority is lost for good, and what happens before an operator takes it.

use std::fs;
use std::time::Duration;

use revoada::attest::TransitionKind;
use revoada::core::error::ErrorKind;
use revoada::core::roles::MemberLiveness;
use revoada::store::admin::{QuorumState, RoleRequest};

use crate::support::{PATIENCE, Site, TestCluster, config_map, until};

#[tokio::test]
async fn without_its_majority_a_cluster_writes_again_only_after_an_operator_has_recovered_it() {
    let mut cluster = TestCluster::start("quorum-3m", 3).await;
    let left = cluster.leader().await;
    let lost = [(left + 1) % 3, (left + 2) % 3];
    for number in 0..20 {
        cluster.apply_patiently(left, &format!("before-{number}"), "kept").await;
    }
    let refused = cluster.nodes[left]
        .client()
        .recover("there is a quorum")
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Conflict, "{refused}");

    for node in lost {
        cluster.nodes[node].kill();
        fs::remove_dir_all(&cluster.nodes[node].config.folder).unwrap();
    }
    let client = cluster.nodes[left].client();
    until(
        "the node that is left says that it has no quorum",
        PATIENCE,
        async || {
            let cluster = client.status().await.map_err(|error| error.to_string())?.cluster;
            if cluster.state == QuorumState::NoQuorum {
                Ok(())
            } else {
                Err(format!("{cluster:?}"))
            }
        },
    )
    .await;
    let refused = cluster.apply(left, "without", "a quorum").await.unwrap_err().kind();
    assert!(
        matches!(refused, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown),
        "{refused:?}"
    );
    assert_eq!(
        cluster.content(left, "before-19", true).await.unwrap(),
        "kept",
        "stale reads are served"
    );

    client.recover("both other machines burnt down").await.unwrap();
    let recovered = until("the node that is left votes alone", PATIENCE, async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let alone = status.cluster.state == QuorumState::Formed && status.cluster.redundancy.voters == 1;
        if alone { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await;
    assert_eq!(recovered.cluster.leader.as_deref(), Some(cluster.nodes[left].name()));
    cluster.apply_patiently(left, "after", "written again").await;
    let (_, found) = cluster.contents(left).await;
    assert!((0..20).all(|number| found[&format!("before-{number}")] == "kept"));
    until(
        "history tells of both lost nodes, with the operator's reason",
        PATIENCE,
        async || {
            let items = client.history().await.unwrap().items;
            let reported = items.iter().filter(|item| {
                item.transition == TransitionKind::Demote && item.reason.contains("both other machines burnt down")
            });
            if reported.count() == 2 {
                Ok(())
            } else {
                Err(format!("{items:?}"))
            }
        },
    )
    .await;
    cluster.assert_chain_verifies(left).await;

    // It survives a restart as what it is now.
    cluster.nodes[left].kill();
    cluster.nodes[left].start();
    assert_eq!(cluster.leader().await, left);
    assert_eq!(cluster.content(left, "after", false).await.unwrap(), "written again");
}

/// Starts a node, and asks it to recover from the first moment until it refuses for this reason. It must never agree.
async fn start_and_expect_refusal(cluster: &mut TestCluster, node: usize, reason: &str) {
    cluster.nodes[node].start();
    until(&format!("the refusal contains {reason:?}"), PATIENCE, async || {
        let recovered = cluster.nodes[node].client().recover("a mistake").await;
        let error = recovered.expect_err("the node made itself the only voter").to_string();
        error.contains(reason).then_some(()).ok_or(error)
    })
    .await;
}

/// Writes without the stopped node `stale` and kills all others but one. Only that one may recover the cluster.
async fn assert_only_the_survivor_recovers(mut cluster: TestCluster, stale: usize) {
    let leader = cluster.leader().await;
    cluster.apply_patiently(leader, "newer", "kept").await;
    // A leader would send its log to the node that returns.
    let survivor = (0..5).find(|node| ![stale, leader].contains(node)).unwrap();
    cluster.contents(survivor).await;
    for node in (0..5).filter(|node| ![stale, survivor].contains(node)) {
        cluster.nodes[node].kill();
    }
    let reason = format!("{} has applied more entries", cluster.nodes[survivor].name());
    start_and_expect_refusal(&mut cluster, stale, &reason).await;
    recover(&cluster, survivor).await;
    assert_eq!(cluster.contents(survivor).await.1["newer"], "kept");
}

#[tokio::test]
async fn a_voter_refuses_to_recover_while_a_running_node_has_writes_that_it_lacks() {
    let mut cluster = TestCluster::start_steady("mesh-all-peers", 5).await;
    let stale = (cluster.leader().await + 1) % 5;
    cluster.contents(stale).await;
    cluster.nodes[stale].kill();
    assert_only_the_survivor_recovers(cluster, stale).await;
}

#[tokio::test]
async fn a_former_leader_with_a_longer_but_older_log_refuses_to_recover() {
    let mut cluster = TestCluster::start_steady("mesh-all-peers", 5).await;
    let leader = cluster.leader().await;
    let followers = || (0..5).filter(|node| *node != leader);
    followers().for_each(|node| cluster.nodes[node].kill());
    // Each write becomes an entry that only the leader has.
    for _ in 0..8 {
        let written = tokio::time::timeout(Duration::from_millis(50), cluster.apply(leader, "uncommitted", "x")).await;
        assert!(!matches!(written, Ok(Ok(_))));
    }
    cluster.nodes[leader].kill();
    followers().for_each(|node| cluster.nodes[node].start());
    assert_only_the_survivor_recovers(cluster, leader).await;
}

#[tokio::test]
async fn a_node_with_old_data_refuses_to_recover_right_after_its_start() {
    let mut cluster = TestCluster::prepare_as("cluster-3m-nw", 4, crate::support::slow_gossip);
    cluster.start_all();
    let (followers, workers) = cluster.followers_and_workers().await;
    let (leader, drained) = (cluster.leader().await, workers[0]);
    cluster.contents(drained).await;
    let (client, name) = (cluster.nodes[leader].client(), cluster.nodes[drained].name());
    client.request_role(name, RoleRequest::Drain, true).await.unwrap();
    cluster.apply_patiently(leader, "after-the-drain", "kept").await;

    cluster.nodes[drained].kill();
    start_and_expect_refusal(&mut cluster, drained, "has a quorum").await;

    for follower in followers {
        cluster.nodes[follower].kill();
    }
    until("the quorum is lost", PATIENCE, async || {
        let state = client.status().await.map_err(|error| error.to_string())?.cluster.state;
        (state == QuorumState::NoQuorum)
            .then_some(())
            .ok_or(format!("{state:?}"))
    })
    .await;
    cluster.nodes[drained].kill();
    start_and_expect_refusal(&mut cluster, drained, "has applied").await;
}

/// Recovers a cluster from the only node that runs, as soon as it agrees that the quorum is lost.
async fn recover(cluster: &TestCluster, node: usize) {
    until("the node recovers the cluster", PATIENCE, async || {
        let recovered = cluster.nodes[node].client().recover("a fire").await;
        recovered.map_err(|error| error.to_string())
    })
    .await;
    cluster.apply_patiently(node, "after", "kept").await;
}

#[tokio::test]
async fn a_node_that_returns_after_a_recovery_follows_unless_it_has_lost_writes() {
    let mut cluster = TestCluster::start_steady("mesh-all-peers", 5).await;
    cluster.settled().await;
    cluster.apply_patiently(0, "before", "kept").await;
    cluster.nodes[1].kill();
    // The node that is left has more than the first one, and less than the others.
    cluster.apply_patiently(0, "between", "kept").await;
    cluster.contents(0).await;
    cluster.nodes[0].kill();
    // A commit is durable with the next write.
    for name in ["lost-1", "lost-2", "lost-3"] {
        cluster.apply_patiently(2, name, "lost").await;
    }
    cluster.kill_all();
    cluster.nodes[0].start();
    recover(&cluster, 0).await;

    cluster.nodes[1].start();
    cluster.nodes[2].start();
    cluster.nodes[2].gives_up("lost in a recovery").await;
    until("the node without lost writes follows", PATIENCE, async || {
        cluster
            .content(1, "after", false)
            .await
            .map_err(|error| error.to_string())
    })
    .await;
    let (_, found) = cluster.contents(1).await;
    assert_eq!(found.keys().collect::<Vec<_>>(), ["after", "before", "between"]);
}

#[tokio::test]
async fn a_former_majority_that_continues_by_itself_stops_when_it_meets_the_recovered_node() {
    let mut cluster = TestCluster::start_steady("quorum-3m", 3).await;
    cluster.settled().await;
    cluster.apply_patiently(0, "before", "kept").await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    recover(&cluster, 0).await;
    // Its log is the longer one, so the others learn its term before they notice the contradiction.
    for number in 0..100 {
        cluster.apply_patiently(0, "after", &number.to_string()).await;
    }

    cluster.nodes[0].pause();
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    for name in ["lost-1", "lost-2", "lost-3"] {
        cluster.apply_patiently(1, name, "lost").await;
    }
    cluster.nodes[0].resume();
    for node in [1, 2] {
        cluster.nodes[node].gives_up("lost in a recovery").await;
    }
    // A supervisor starts them again. With the new term, they elect nobody.
    cluster.nodes[0].pause();
    for node in [1, 2] {
        cluster.nodes[node].start();
    }
    until("they serve stale reads", PATIENCE, async || {
        cluster
            .content(1, "before", true)
            .await
            .map_err(|error| error.to_string())?;
        cluster
            .content(2, "before", true)
            .await
            .map_err(|error| error.to_string())
    })
    .await;
    cluster.apply(1, "refused", "lost").await.unwrap_err();
    cluster.nodes[0].resume();
    for node in [1, 2] {
        cluster.nodes[node].gives_up("lost in a recovery").await;
    }
    cluster.apply_patiently(0, "later", "kept").await;
    let (_, found) = cluster.contents(0).await;
    assert_eq!(found.keys().collect::<Vec<_>>(), ["after", "before", "later"]);
}

#[tokio::test]
async fn machines_join_after_a_recovery_that_has_lost_changes_of_the_members() {
    let site = Site::new();
    let [first, second, third, fourth] = [
        site.first("lab"),
        site.machine("b"),
        site.machine("c"),
        site.machine("d"),
    ];
    for machine in [&second, &third] {
        machine.does(&["join"], &first.token(&[]));
    }
    first.is_whole(&["node-1", "node-2", "node-3"]).await;
    third.kill();
    // The node that recovers has at least as much as the one that follows it.
    first.client().apply(&config_map("last", "kept")).await.unwrap();
    second.does(&["get", "ConfigMap", "last"], "");
    for machine in [&first, &second] {
        machine.kill();
    }
    // Both have learned of blocks that never reached their logs.
    for machine in [&second, &third] {
        let path = machine.folder.join("directory.json");
        let mut listed: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        listed["blocks"] = 1_000.into();
        fs::write(&path, listed.to_string()).unwrap();
    }
    // It starts the node, and then waits in vain for the others.
    let mut starting = second.spawn(&["join"], "");
    until("the node recovers the cluster", PATIENCE, async || {
        second
            .client()
            .recover("a fire")
            .await
            .map_err(|error| error.to_string())
    })
    .await;
    starting.wait().unwrap();
    third.does(&["join"], "");
    fourth.does(&["join"], &second.token(&[]));
    until("both accept the new machine as a voter", PATIENCE, async || {
        let redundancy = second.status().await?.cluster.redundancy;
        let seen = third.status().await?.nodes;
        let is_seen = seen
            .iter()
            .any(|node| node.name == "node-4" && node.membership == MemberLiveness::Alive);
        (redundancy.voters_caught_up == 3 && is_seen)
            .then_some(())
            .ok_or_else(|| format!("{redundancy:?} {seen:?}"))
    })
    .await;
    second.kill();
    until("they continue without the recovered node", PATIENCE, async || {
        third
            .client()
            .apply(&config_map("after", "kept"))
            .await
            .map_err(|error| error.to_string())
    })
    .await;
}
