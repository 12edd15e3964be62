//! A leader that is stopped in order.

use std::time::Duration;

use crate::support::{TestCluster, patient};

/// Several times, so that the order of the nodes' keys cannot decide the result.
#[tokio::test]
async fn a_leader_that_stops_has_a_successor_without_an_election_timeout() {
    let mut cluster = TestCluster::prepare_as("quorum-3m", 3, |draft| {
        draft.strategy.consensus.election_timeout = Duration::from_millis(1_500);
        patient(draft);
    });
    cluster.start_all();
    for _ in 0..4 {
        let (leader, _) = cluster.settled().await;
        cluster.apply_patiently(leader, "fact", "any").await;
        let name = cluster.nodes[leader].name().to_owned();
        cluster.nodes[leader].stop().await;
        let mut leaders = Vec::new();
        for other in (0..3).filter(|other| *other != leader) {
            leaders.extend(cluster.status(other).await.unwrap().cluster.leader);
        }
        assert!(leaders.iter().any(|leader| *leader != name), "{leaders:?}");
        cluster.nodes[leader].start();
    }
}
