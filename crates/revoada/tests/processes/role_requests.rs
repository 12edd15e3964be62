//! Requests of an operator, as a caller that waits for them sees them.

use std::cell::Cell;

use revoada::core::error::ErrorKind;
use revoada::core::roles::NodeState;
use revoada::store::admin::{ClusterStatus, QuorumState, RoleRequest};

use crate::support::{PATIENCE, Site, TestCluster, until};

#[tokio::test]
async fn an_awaited_role_change_is_complete_when_the_request_returns() {
    let cluster = TestCluster::start_steady("cluster-3m-nw", 5).await;
    let (followers, workers) = cluster.followers_and_workers().await;
    let leader = cluster.leader().await;
    // One asks the leader and the other a node that has to ask it; either is answered to the question after it at once.
    for (action, victim, asked) in [
        (RoleRequest::Quarantine, followers[0], leader),
        (RoleRequest::Drain, followers[1], workers[0]),
    ] {
        let name = cluster.nodes[victim].name();
        let client = cluster.nodes[asked].client();
        let granted = client.request_role(name, action, true).await.unwrap();
        let status = client.status().await.unwrap();
        assert!(granted.done && granted.why.is_empty(), "{granted:?}");
        let redundancy = &status.cluster.redundancy;
        assert_eq!(
            (redundancy.voters, redundancy.voters_caught_up),
            (redundancy.voters_declared, redundancy.voters_declared),
            "{status:?}"
        );
        let moves = |state: &NodeState| matches!(state, NodeState::Promoting | NodeState::Demoting);
        assert!(!status.nodes.iter().any(|node| moves(&node.state)), "{status:?}");
        assert!(
            !status.nodes.iter().any(|node| node.name == name && node.voter),
            "{status:?}"
        );
    }
}

#[tokio::test]
async fn a_node_without_a_replica_knows_if_the_cluster_has_a_quorum() {
    let mut cluster = TestCluster::start_steady("cluster-3m-nw", 6).await;
    let has_standbys = |status: &ClusterStatus| {
        let standbys = status.nodes.iter().filter(|node| node.learner).count();
        (status.cluster.redundancy.voters_caught_up, standbys) == (3, 2)
    };
    let (leader, status) = cluster.seen("two workers are standbys", PATIENCE, has_standbys).await;
    let find = |is_standby: bool| {
        let mut workers = status.nodes.iter().filter(|node| !node.voter);
        cluster.index_of(&workers.find(|node| node.learner == is_standby).unwrap().name)
    };
    // One has never had the log, and the other has an old one.
    let (worker, drained) = (find(false), find(true));
    let check = async |node: usize| {
        let client = cluster.nodes[node].client();
        until("the node is healthy without a replica", PATIENCE, async || {
            let health = client.health().await.map_err(|error| error.to_string())?;
            let has_no_replica = health.checks.iter().any(|check| check.name == "replica");
            (health.healthy && has_no_replica)
                .then_some(())
                .ok_or(format!("{health:?}"))
        })
        .await;
        until("its metrics leave out what it cannot know", PATIENCE, async || {
            let metrics = client.metrics().await.map_err(|error| error.to_string())?;
            let is_silent = !metrics.contains("revoada_redundancy_") && !metrics.contains("revoada_node_alive{");
            is_silent.then_some(()).ok_or(metrics)
        })
        .await;
        let refused = client.recover("a mistake").await.unwrap_err();
        assert!(refused.to_string().contains("has a quorum"), "{refused}");
        for refusal in [
            client.history().await.unwrap_err(),
            client.chain_export().await.unwrap_err(),
            client.chain_trust().await.unwrap_err(),
            client.join_permits().await.unwrap_err(),
            cluster.content(node, "any", false).await.unwrap_err(),
        ] {
            assert_eq!(refusal.kind(), ErrorKind::Unavailable, "{refusal}");
            assert!(refusal.to_string().contains("standby"), "{refusal}");
        }
    };
    check(worker).await;
    // It has no roles of its own in which it could see the change.
    let (client, name) = (cluster.nodes[worker].client(), cluster.nodes[worker].name());
    for request in [RoleRequest::Drain, RoleRequest::Restore] {
        let granted = tokio::time::timeout(PATIENCE, client.request_role(name, request, true)).await;
        assert!(granted.unwrap().unwrap().done);
    }
    let (client, name) = (cluster.nodes[leader].client(), cluster.nodes[drained].name());
    client.request_role(name, RoleRequest::Drain, true).await.unwrap();
    check(drained).await;
    let metrics = client.metrics().await.unwrap();
    let has_lag = |name: &str| metrics.contains(&format!("revoada_node_lag_entries{{node=\"{name}\""));
    assert!(has_lag(cluster.nodes[leader].name()) && !has_lag(name), "{metrics}");
    assert!(metrics.contains("revoada_redundancy_survives 1"), "{metrics}");

    // The worker has replaced the drained node as a standby. The leader stays alive, without a quorum.
    let followers = status.nodes.iter().filter(|node| node.voter && !node.leader);
    let followers: Vec<usize> = followers.map(|node| cluster.index_of(&node.name)).collect();
    cluster.apply_patiently(leader, "after-the-drain", "x").await;
    for follower in followers {
        cluster.nodes[follower].kill();
    }
    until(
        "the drained node reports the lost quorum as a replica does",
        PATIENCE,
        async || {
            let seen = cluster.status(drained).await.map_err(|error| error.to_string())?;
            let own = cluster.status(leader).await.map_err(|error| error.to_string())?;
            let is_lost = seen.cluster.state == QuorumState::NoQuorum && seen.cluster.revision == own.cluster.revision;
            let has_no_leader = own.cluster.state == QuorumState::NoQuorum && own.nodes.iter().all(|node| !node.leader);
            (is_lost && has_no_leader)
                .then_some(())
                .ok_or(format!("{seen:?} {own:?}"))
        },
    )
    .await;
    let refusal = cluster.nodes[drained].client().recover("a mistake").await.unwrap_err();
    assert!(refusal.to_string().contains("has applied the most"), "{refusal}");
    let refusal = cluster.nodes[drained].client().history().await.unwrap_err();
    assert!(refusal.to_string().contains("standby"), "{refusal}");
}

#[tokio::test]
async fn a_removal_keeps_the_quorum_if_the_voters_that_would_stay_have_just_died() {
    let mut cluster = TestCluster::start_steady("mesh-all-peers", 5).await;
    let (followers, _) = cluster.followers_and_workers().await;
    let leader = cluster.leader().await;
    // Four nodes have three voters: the leader and the first two by name, whose death gossip reports only later.
    for node in &followers[..2] {
        cluster.nodes[*node].kill();
    }
    let (client, name) = (cluster.nodes[leader].client(), cluster.nodes[followers[3]].name());
    client.request_role(name, RoleRequest::Remove, false).await.unwrap();
    cluster
        .seen("the node is removed", PATIENCE, |status| {
            status.nodes.iter().all(|node| node.name != name)
        })
        .await;
    cluster.apply_patiently(leader, "after", "kept").await;
}

#[tokio::test]
async fn a_request_during_an_election_waits_for_the_new_leader() {
    let mut cluster = TestCluster::start_steady("quorum-3m", 3).await;
    let leader = cluster.leader().await;
    let asked = (leader + 1) % 3;
    cluster.nodes[leader].kill();
    // After this call the node knows that its link to the leader is closed, and sends nothing into it.
    cluster.status(asked).await.unwrap();
    let refusal = cluster.nodes[asked].client().revoke_join_permit("unknown").await;
    assert_eq!(refusal.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn a_role_request_reports_why_the_desired_topology_is_unreachable() {
    let mut cluster = TestCluster::start("quorum-3m", 3).await;
    let (followers, _) = cluster.followers_and_workers().await;
    let leader = cluster.leader().await;
    cluster.nodes[followers[0]].kill();
    cluster
        .seen("the loss is seen", PATIENCE, |status| {
            status.cluster.redundancy.voters_caught_up == 2
        })
        .await;
    let client = cluster.nodes[leader].client();
    let granted = client
        .request_role(cluster.nodes[followers[1]].name(), RoleRequest::Restore, true)
        .await
        .unwrap();
    assert!(granted.done && granted.already.is_some(), "{granted:?}");
    assert!(!granted.why.is_empty(), "{granted:?}");
}

#[tokio::test]
async fn a_role_request_succeeds_while_the_leader_hands_over() {
    let cluster = TestCluster::start_steady("cluster-3m-nw", 5).await;
    let (followers, workers) = cluster.followers_and_workers().await;
    let (leader, other) = (&cluster.nodes[cluster.leader().await], &cluster.nodes[followers[0]]);
    let client = cluster.nodes[workers[0]].client();
    let is_drained = Cell::new(false);
    let drain = async {
        client
            .request_role(leader.name(), RoleRequest::Drain, true)
            .await
            .unwrap();
        is_drained.set(true);
    };
    let repeat = async || {
        while !is_drained.get() {
            client
                .request_role(other.name(), RoleRequest::Restore, false)
                .await
                .unwrap();
        }
    };
    tokio::join!(drain, repeat(), repeat(), repeat());
}

#[tokio::test]
async fn commands_on_a_drained_machine_name_the_nodes_that_serve_reads() {
    let site = Site::new();
    let first = site.first("lab");
    let others = ["b", "c", "d"].map(|name| site.machine(name));
    for machine in &others {
        machine.does(&["join"], &first.token(&[]));
    }
    first.is_whole(&["node-1", "node-2", "node-3", "node-4"]).await;
    let drained = &others[2];
    drained.does(&["drain", "node-4", "--wait"], "");
    let hint = "on a voter or a standby (node-1, node-2, node-3)";
    until("a stale read warns", PATIENCE, async || {
        let stderr = drained.run(&["list", "ConfigMap", "--stale"], "").stderr;
        let stderr = String::from_utf8_lossy(&stderr).into_owned();
        (stderr.contains("old data or none") && stderr.contains(hint))
            .then_some(())
            .ok_or(stderr)
    })
    .await;
    let refusal = drained.refuses(&["list", "ConfigMap"], "");
    assert!(refusal.contains(hint), "{refusal}");
}
