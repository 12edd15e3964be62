//! Operators who upgrade a cluster, one node after the other, and sometimes go back.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use revoada_core::FeatureLevel;

use crate::cluster::SimCluster;
use crate::entropy::SeededRng;
use crate::executor::SimRuntime;
use crate::plan::PlannedFault;
use crate::wire::MachineIndex;
use crate::workload::Clients;

/// Time for which a node is off while it gets another version, in milliseconds.
const OFF_MS: (u64, u64) = (5, 400);
/// Pause between two nodes, in milliseconds.
const PAUSE_MS: (u64, u64) = (50, 1_500);
/// Nodes per thousand that get the old version again.
const BACK_PERMILLE: u64 = 400;

/// Upgrades all members, and finishes the upgrade.
pub(super) async fn upgrade(clients: &Clients, planned: &PlannedFault, goes_back: bool) {
    let cluster = &clients.cluster;
    let _alone = cluster.upgrading.lock().await;
    let mut chance = SeededRng::of(cluster.seed, &format!("upgrade {}", planned.number));
    let old = FeatureLevel::OLDEST_SERVED;
    for place in cluster.members() {
        for level in [FeatureLevel::NEWEST, old] {
            let is_wanted = level != old || (goes_back && chance.permille(BACK_PERMILLE));
            if clients.has_hands_off() || cluster.is_upgraded() {
                return;
            }
            if !is_wanted || cluster.supports(place) == level {
                continue;
            }
            cluster.kill(place, false);
            SimRuntime::sleep(chance.ms(OFF_MS.0, OFF_MS.1)).await;
            install(cluster, place, level);
            SimRuntime::sleep(chance.ms(PAUSE_MS.0, PAUSE_MS.1)).await;
        }
    }
    while !goes_back && !clients.has_hands_off() && !cluster.is_upgraded() {
        if let Some((_, running)) = clients.somebody(&mut chance) {
            drop(clients.within(running.admin.finish_upgrade()).await);
        }
        SimRuntime::sleep(Duration::from_millis(PAUSE_MS.0)).await;
    }
}

/// Starts the node at a place with another version.
pub(super) fn install(cluster: &Arc<SimCluster>, place: MachineIndex, supports: FeatureLevel) {
    cluster.kill(place, false);
    cluster.install(place, supports);
    cluster
        .trace
        .say(format_args!("node-{place} gets feature level {supports}"));
    cluster.start(place);
}
