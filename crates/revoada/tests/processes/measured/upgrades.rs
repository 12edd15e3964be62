//! Five nodes of the newest release get the program under test one after the other, and go back, under load.
//!
//! Every request has to be answered.

use std::path::PathBuf;

use super::writer::SteadyWriter;
use crate::released::local_cluster::names;
use crate::released::mixed_cluster::{MixedCluster, UpgradeOrder};
use crate::released::programs::newest_release;
use crate::support::program;

/// Names the number of times that all nodes are upgraded and go back.
const TIMES: &str = "REVOADA_UPGRADES";

#[tokio::test]
async fn five_nodes_are_upgraded_and_go_back_under_load() {
    let released = newest_release("an upgrade of the newest release without an unanswered request");
    upgrade_and_go_back(released.unwrap_or_else(|| program().into())).await;
}

async fn upgrade_and_go_back(released: PathBuf) {
    let times = std::env::var(TIMES).map_or(1, |times| times.parse().unwrap());
    let mut mixed = MixedCluster::start(released).await;
    let all = names(&mixed.cluster.status().await.unwrap(), |_| true);
    let sockets: Vec<_> = all
        .iter()
        .map(|name| mixed.cluster.folder().join("nodes").join(name).join("control.sock"))
        .collect();
    let writers: Vec<_> = (0..2).map(|n| SteadyWriter::start(sockets.clone(), n)).collect();
    for _ in 0..times {
        while let Some(node) = mixed.next(&mixed.cluster.fully_redundant().await, UpgradeOrder::LeaderLast) {
            mixed.stop(&node).await;
            mixed.upgrade(&node).await;
        }
        for node in &all {
            mixed.cluster.fully_redundant().await;
            mixed.stop(node).await;
            mixed.downgrade(node).await;
        }
        for writer in &writers {
            writer.more().await;
        }
    }
    for writer in writers {
        writer.stops_without_a_loss().await;
    }
}
