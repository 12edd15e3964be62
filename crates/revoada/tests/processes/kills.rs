//! SIGKILL: to all nodes at once, and to one of them.

use std::time::Duration;

use revoada::attest::{Role, TransitionKind};
use revoada::core::limits::FLAPPING_LOSSES;
use revoada::core::roles::{MemberLiveness, NodeState};
use revoada::store::admin::ClusterStatus;

use crate::support::{Load, PATIENCE, TestCluster, Written, until};

/// Within what a lost voter is replaced. It takes about a second; the rest is for machines that do other things.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);

async fn kill_all_under_load(rounds: usize, writes_per_round: usize) {
    let mut cluster = TestCluster::start("cluster-3m-nw", 5).await;
    let mut written = Written::default();
    for round in 1..=rounds {
        let load = Load::start(&cluster.sockets(), 8, &format!("round-{round}"));
        load.more(writes_per_round).await;
        cluster.kill_all();
        written.absorb(load.stop().await);
        cluster.start_all();
        let (leader, _) = cluster.settled().await;
        written.assert_kept(&cluster, leader).await;
    }
    let leader = cluster.leader().await;
    cluster.assert_chain_verifies(leader).await;
}

#[tokio::test]
async fn every_acknowledged_write_survives_the_kill_of_all_nodes_at_once() {
    kill_all_under_load(3, 300).await;
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn every_acknowledged_write_survives_twenty_kills_of_all_nodes() {
    kill_all_under_load(20, 2_000).await;
}

/// Kills a voter, sees a worker in its place, and starts the voter again.
async fn replace(cluster: &mut TestCluster, victim: usize) {
    let name = cluster.nodes[victim].name().to_owned();
    let from = cluster.nodes[cluster.leader().await]
        .client()
        .history()
        .await
        .unwrap()
        .items
        .len();
    let load = Load::start(&cluster.sockets(), 2, &format!("while-{name}-is-lost"));
    load.more(50).await;
    cluster.nodes[victim].kill();
    let (_, status) = cluster
        .seen("three voters again, without the lost one", REPLACED_WITHIN, |status| {
            status.cluster.redundancy.voters_caught_up == 3
                && status.nodes.iter().any(|node| node.name == name && !node.voter)
        })
        .await;
    let lost = status.nodes.iter().find(|node| node.name == name).unwrap();
    assert_eq!(lost.membership, MemberLiveness::Dead);
    load.more(50).await;

    cluster.nodes[victim].start();
    let (leader, status) = cluster.settled().await;
    let back = status.nodes.iter().find(|node| node.name == name).unwrap();
    assert_eq!(
        (back.role, back.voter),
        (Role::Worker, false),
        "who comes back does not take its place back"
    );
    load.stop().await.assert_kept(cluster, leader).await;

    let client = cluster.nodes[leader].client();
    until(
        "history tells of the replacement, with witnesses",
        PATIENCE,
        async || {
            let items = client.history().await.unwrap().items.split_off(from);
            let promoted = items
                .iter()
                .find(|item| item.transition == TransitionKind::Promote && item.node != name);
            let demoted = items
                .iter()
                .find(|item| item.transition == TransitionKind::Demote && item.node == name);
            let reported = [promoted, demoted]
                .iter()
                .all(|item| item.is_some_and(|item| !item.witnesses.is_empty()));
            if reported { Ok(()) } else { Err(format!("{items:?}")) }
        },
    )
    .await;
    cluster.assert_chain_verifies(leader).await;
}

#[tokio::test]
async fn a_killed_voter_is_replaced_by_a_worker_and_comes_back_as_one() {
    let mut cluster = TestCluster::start("cluster-3m-nw", 5).await;
    let (followers, _) = cluster.followers_and_workers().await;
    replace(&mut cluster, followers[0]).await;
}

#[tokio::test]
async fn a_killed_leader_is_replaced_by_a_worker_and_comes_back_as_one() {
    let mut cluster = TestCluster::start("cluster-3m-nw", 5).await;
    let leader = cluster.leader().await;
    replace(&mut cluster, leader).await;
}

#[tokio::test]
async fn a_node_that_neither_votes_nor_replicates_takes_writes() {
    let mut cluster = TestCluster::prepare("cluster-3m-nw", 7);
    cluster.start_all();
    cluster.apply_patiently(0, "first", "by a founder").await;
    let client = cluster.nodes[0].client();
    let apart = until("every node has its place", PATIENCE, async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let holders = status.nodes.iter().filter(|node| node.voter || node.learner).count();
        let apart = status.nodes.iter().find(|node| !node.voter && !node.learner);
        match apart {
            Some(node) if holders == 5 => Ok(node.name.clone()),
            _ => Err(format!("{status:?}")),
        }
    })
    .await;
    let apart = cluster.index_of(&apart);
    cluster.apply_patiently(apart, "through-it", "kept").await;
    // And so it does when another one leads.
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    cluster.apply_patiently(apart, "after", "kept").await;
    let holder = cluster.leader().await;
    assert_eq!(cluster.content(holder, "through-it", false).await.unwrap(), "kept");
}

/// Kills a voter, and returns its name once it is replaced.
async fn lose(cluster: &mut TestCluster, victim: usize) -> String {
    cluster.nodes[victim].kill();
    replaced(cluster, victim).await
}

/// Returns the name of a voter that is down, once it is replaced.
async fn replaced(cluster: &TestCluster, victim: usize) -> String {
    let name = cluster.nodes[victim].name().to_owned();
    let is_replaced = |status: &ClusterStatus| {
        let lost = status.nodes.iter().find(|node| node.name == name);
        status.cluster.redundancy.voters_caught_up == 3 && lost.is_some_and(|node| !node.voter)
    };
    cluster.seen("it is replaced", PATIENCE, is_replaced).await;
    name
}

#[tokio::test]
async fn nodes_that_an_operator_starts_again_and_again_are_not_flapping() {
    let mut cluster = TestCluster::start("cluster-3m-nw", 5).await;
    for node in &mut cluster.nodes {
        node.config.operator = true;
    }
    let mut lost = vec![0; cluster.nodes.len()];
    // Four losses make a node flapping.
    while lost.iter().max() < Some(&5) {
        let (followers, _) = cluster.followers_and_workers().await;
        let victim = followers.into_iter().max_by_key(|node| lost[*node]).unwrap();
        lost[victim] += 1;
        let name = lose(&mut cluster, victim).await;
        cluster.nodes[victim].start();
        let (_, status) = cluster.settled().await;
        let back = status.nodes.iter().find(|node| node.name == name).unwrap();
        assert_eq!(back.state, NodeState::Active, "{lost:?}");
    }
}

#[tokio::test]
async fn orderly_restarts_are_not_flapping_and_kills_are() {
    let mut cluster = TestCluster::start("cluster-3m-nw", 4).await;
    let mut stopped = vec![0; cluster.nodes.len()];
    while stopped.iter().max() < Some(&FLAPPING_LOSSES) {
        let (followers, _) = cluster.followers_and_workers().await;
        let victim = followers.into_iter().max_by_key(|node| stopped[*node]).unwrap();
        stopped[victim] += 1;
        cluster.nodes[victim].stop().await;
        replaced(&cluster, victim).await;
        cluster.nodes[victim].start();
    }
    // A quarantined node is not settled.
    cluster.settled().await;
    let mut killed = vec![0; cluster.nodes.len()];
    while killed.iter().max() < Some(&FLAPPING_LOSSES) {
        let (followers, _) = cluster.followers_and_workers().await;
        let victim = followers.into_iter().max_by_key(|node| killed[*node]).unwrap();
        killed[victim] += 1;
        lose(&mut cluster, victim).await;
        cluster.nodes[victim].start();
    }
    let stays_quarantined = |status: &ClusterStatus| {
        let mut alive = status
            .nodes
            .iter()
            .filter(|node| node.membership == MemberLiveness::Alive);
        alive.any(|node| node.state == NodeState::Quarantined)
    };
    cluster.seen("it is quarantined", PATIENCE, stays_quarantined).await;
}

#[tokio::test]
async fn a_voter_that_was_replaced_before_the_leader_was_takes_writes_when_it_is_back() {
    let mut cluster = TestCluster::start("cluster-3m-nw", 7).await;
    let (followers, _) = cluster.followers_and_workers().await;
    let voter = followers[0];
    for victim in [voter, cluster.leader().await] {
        lose(&mut cluster, victim).await;
    }
    cluster.nodes[voter].start();
    // It no longer receives log entries, and its own log still lists it as a voter.
    cluster
        .apply_patiently(voter, "written", "by whom nobody speaks with")
        .await;
}
