//! The handover of mirrored volumes when the machine shuts down.
//!
//! systemd stops the node before the network and before all containers, which the unit and its drop-in for podman's scopes
//! arrange. So the node alone signals the tasks, and it still renews their leases meanwhile. The limits of all steps
//! together stay below the unit's `TimeoutStopSec`.

mod detection;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use revoada_core::error::ErrorChain;
use revoada_scheduler::{CopyDuty, CopyOrder, WorkId};
use revoada_system::task;
use tokio::time::timeout;

use crate::allocation::{AgentShared, AllocationRunner};
use crate::mirrors::machine::announce_shutdown;
use crate::supervisor::halt;

/// The time after which tasks are killed, whatever their grace period is.
const STOP_TIME_MAX: Duration = Duration::from_secs(65);
/// The longest wait for the unmounts.
const UNMOUNT_TIME_MAX: Duration = Duration::from_secs(25);
/// The longest wait for the leader to commit the handover.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(10);

/// Hands the node's mirrored volumes over, if its machine is shutting down.
pub(crate) async fn prepare(agent: &AgentShared) {
    let copies = &agent.volumes.mirrors;
    if !copies.has_copies() {
        return;
    }
    let evidence = detection::examine().await;
    if !evidence.is_shutting_down() {
        return tracing::info!("only the node stops ({evidence}), so its mirrored volumes stay here");
    }
    tracing::info!("the machine shuts down ({evidence}), so the node hands its mirrored volumes over");
    agent.fingerprint.send_modify(announce_shutdown);
    end_users(agent).await;
    if timeout(UNMOUNT_TIME_MAX, copies.close()).await.is_err() {
        tracing::warn!("a mirrored volume is still mounted, so its next writer has to compare the copies");
    }
    match timeout(COMMIT_TIME_MAX, until_committed(agent)).await {
        Ok(()) => tracing::info!("the mirrored volumes are handed over"),
        Err(_) => tracing::warn!("no leader has confirmed the handover, so services may move only after their leases"),
    }
}

/// Tells the allocations that use mirrored volumes to stop, and returns them.
fn stop_users(agent: &AgentShared) -> Vec<Arc<AllocationRunner>> {
    let users = agent.volumes.mirrors.users().into_iter();
    let runners = Vec::from_iter(users.filter_map(|id| agent.runner(id)));
    runners.iter().for_each(|runner| runner.stop());
    runners
}

/// Stops them, and kills those that take too long. An unmount would fail their writes.
async fn end_users(agent: &AgentShared) {
    let runners = stop_users(agent);
    let ended = join_all(runners.iter().map(|runner| runner.ended()));
    if timeout(STOP_TIME_MAX, ended).await.is_ok() {
        return;
    }
    let late = runners.iter().filter(|runner| !runner.has_ended());
    let (folder, late) = (
        agent.settings.folder.clone(),
        Vec::from_iter(late.map(|runner| runner.id)),
    );
    tracing::warn!("tasks with mirrored volumes have not stopped within {STOP_TIME_MAX:?}, and are killed");
    if let Err(error) = task::blocking(move || halt::halt(&folder, &late, false)).await {
        tracing::warn!(error = %ErrorChain(&error), "cannot kill the tasks of a mirrored volume");
    }
}

/// Waits until the leader needs nothing more from this node. Without the end of a task, it would wait for the task's lease.
async fn until_committed(agent: &AgentShared) {
    let mut assignment = agent.assignment.subscribe();
    loop {
        let newest = Arc::clone(&assignment.borrow_and_update());
        // The leader may have placed another one before it got the announcement.
        stop_users(agent);
        let is_local = |id| agent.runner(id).is_some();
        if newest.mirrors.iter().all(|order| is_handed_over(order, &is_local)) || assignment.changed().await.is_err() {
            return;
        }
    }
}

/// Returns true if the leader has recorded the end of a volume's local users, and either the unmount or the next mount.
/// That mount needs a commit, for which a node that leads should not let it wait until the next election.
fn is_handed_over(order: &CopyOrder, is_local: &dyn Fn(WorkId) -> bool) -> bool {
    let record = &order.record;
    let is_settled = match record
        .writer
        .filter(|_| order.duty == CopyDuty::Serve && record.formatted)
    {
        Some(writer) if writer == order.copy => record.clean,
        Some(_) => record.opened_epoch == record.epoch,
        None => true,
    };
    is_settled && !order.users.iter().any(|id| is_local(*id))
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::CopyId;

    use super::*;

    #[test]
    fn a_volume_is_handed_over_once_the_leader_has_its_users_end_and_its_unmount() {
        let (local, remote) = (WorkId(1), WorkId(2));
        let is_done = |order: &CopyOrder| is_handed_over(order, &|id| id == local);
        let mut order = CopyOrder {
            copy: CopyId(1),
            duty: CopyDuty::Serve,
            ..CopyOrder::default()
        };
        (order.record.writer, order.record.formatted) = (Some(order.copy), true);
        assert!(!is_done(&order), "it is still mounted");
        (order.record.clean, order.users) = (true, [local].into());
        assert!(!is_done(&order), "its user may still run");
        order.users.clear();
        assert!(is_done(&order), "no other copy takes over");
        (order.record.writer, order.record.epoch, order.users) = (Some(CopyId(2)), 1, [remote].into());
        assert!(!is_done(&order), "the next writer has not opened");
        order.record.opened_epoch = 1;
        assert!(is_done(&order));
    }
}
