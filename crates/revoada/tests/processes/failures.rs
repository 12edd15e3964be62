//! Nodes that have failed: what the others report about them, and what they tell an operator to do.

use revoada::core::roles::MemberLiveness;
use revoada::store::admin::{ClusterEventKind, NodeStatus, RoleRequest};

use crate::support::{PATIENCE, TestCluster, until};

#[tokio::test]
async fn the_status_right_after_a_kill_reports_the_reduced_redundancy() {
    let mut cluster = TestCluster::start("quorum-3m", 3).await;
    let (followers, _) = cluster.followers_and_workers().await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.status(leader).await.unwrap().cluster.redundancy.survives, 1);
    cluster.nodes[followers[0]].kill();
    for asked in [leader, followers[1]] {
        let status = cluster.status(asked).await.unwrap();
        let redundancy = status.cluster.redundancy;
        assert_eq!((redundancy.voters_caught_up, redundancy.survives), (2, 0), "{status:?}");
        assert_ne!(status.nodes[followers[0]].membership, MemberLiveness::Alive);
    }
}

#[tokio::test]
async fn health_reports_each_node_that_is_down_or_quarantined_with_its_time_and_the_command() {
    let mut cluster = TestCluster::start("cluster-3m-nw", 5).await;
    let (_, workers) = cluster.followers_and_workers().await;
    let client = cluster.nodes[cluster.leader().await].client();
    let [down, quarantined] = [workers[0], workers[1]].map(|node| cluster.nodes[node].name().to_owned());
    cluster.nodes[workers[0]].kill();
    client
        .request_role(&quarantined, RoleRequest::Quarantine, true)
        .await
        .unwrap();
    let report = until("both are reported", PATIENCE, async || {
        let report = client.health().await.map_err(|error| error.to_string())?;
        let is_reported = |name: &String| report.checks.iter().any(|check| check.name == *name && !check.ok);
        match is_reported(&down) && is_reported(&quarantined) {
            true => Ok(report),
            false => Err(format!("{report:?}")),
        }
    })
    .await;
    assert!(!report.healthy);
    let detail = |name: &String| &report.checks.iter().find(|check| check.name == *name).unwrap().detail;
    assert!(
        detail(&down).starts_with("since 20") && detail(&down).contains("--replace"),
        "{report:?}"
    );
    let command = format!("`revoada restore {quarantined}`");
    assert!(detail(&quarantined).contains(&command), "{report:?}");

    let status = client.status().await.unwrap();
    let of = |name: &String| -> &NodeStatus { status.nodes.iter().find(|node| node.name == *name).unwrap() };
    assert!(of(&down).down.is_some() && of(&down).quarantine.is_none());
    assert!(of(&quarantined).down.is_none() && of(&quarantined).quarantine.is_some());
}

#[tokio::test]
async fn every_node_reports_the_same_events() {
    let mut cluster = TestCluster::start("quorum-3m", 3).await;
    let leader = cluster.leader().await;
    let name = cluster.nodes[leader].name().to_owned();
    cluster.nodes[leader].kill();
    cluster
        .seen("it is down", PATIENCE, |status| {
            let lost = status.nodes.iter().find(|node| node.name == name);
            lost.is_some_and(|node| node.down.is_some())
        })
        .await;
    cluster.nodes[leader].start();
    cluster.settled().await;
    let wanted = [
        (ClusterEventKind::Joined, 1),
        (ClusterEventKind::NodeDown, 1),
        (ClusterEventKind::NodeBack, 1),
    ];
    for node in &cluster.nodes {
        until("its events are complete", PATIENCE, async || {
            let events = node.client().events().await.map_err(|error| error.to_string())?.items;
            let count = |kind| {
                let of_kind = events.iter().filter(|event| event.event == kind && event.node == name);
                of_kind.count()
            };
            let is_complete = wanted.iter().all(|(kind, number)| count(*kind) == *number)
                && events
                    .iter()
                    .any(|event| event.event == ClusterEventKind::LeaderChanged);
            is_complete.then_some(()).ok_or(format!("{events:?}"))
        })
        .await;
    }
}
