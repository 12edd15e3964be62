//! Decides when an agent deletes stray containers and unused images.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use revoada_scheduler::{NodeFingerprint, WorkId};
use tokio::time::Instant;

use crate::allocation::AgentShared;
use crate::containers::pulled_images::ImageCollection;

/// The interval of the ordinary rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(300);
/// The interval at which the disk is checked, and a deletion of containers that has failed is repeated.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

fn ended_allocations(agent: &AgentShared) -> BTreeSet<WorkId> {
    let runners = agent.all_runners().into_iter();
    runners.filter(|one| one.has_ended()).map(|one| one.id).collect()
}

async fn sweep(agent: &AgentShared) {
    if let Err(error) = agent.containers.sweep_containers(&|| ended_allocations(agent)).await {
        tracing::debug!(%error, "cannot delete stray containers");
        agent.containers.has_strays.store(true, Ordering::Relaxed);
    }
}

async fn collect_images(agent: &AgentShared, which: ImageCollection) {
    agent
        .containers
        .collect_images(&|| ended_allocations(agent), which)
        .await;
}

/// Deletes the stray containers and all unused images at once, for a user who asks for a collection.
pub(crate) async fn collect_now(agent: &AgentShared) {
    sweep(agent).await;
    collect_images(agent, ImageCollection::All).await;
}

/// Cleans up whenever the engine begins to answer, and then at intervals. Runs until it is dropped.
pub(crate) async fn run(agent: &AgentShared) {
    let has_engine = |machine: &NodeFingerprint| machine.drivers.get("docker").is_some_and(|driver| driver.healthy);
    let mut machine = agent.fingerprint.subscribe();
    while machine.wait_for(has_engine).await.is_ok() {
        let mut next_round = Instant::now();
        while has_engine(&machine.borrow()) {
            let is_due = Instant::now() >= next_round;
            if agent.containers.has_strays.swap(false, Ordering::Relaxed) || is_due {
                sweep(agent).await;
            }
            if is_due {
                collect_images(agent, ImageCollection::Old).await;
                next_round = Instant::now() + ROUND_INTERVAL;
            }
            if agent.containers.is_disk_full().await {
                collect_images(agent, ImageCollection::ForSpace).await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
