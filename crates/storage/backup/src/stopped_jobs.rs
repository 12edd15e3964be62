//! The stop of the jobs whose data the restore of a cluster replaces, so that none runs on a mix of old and new data.
//!
//! The backup's snapshot starts them again. Other jobs keep running, because a stop would empty their sticky disks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use revoada_scheduler::{Allocation, NamespacedName, VolumeKey, VolumeRecord, WorkNode, WorkNodeStatus, WorkState};

use crate::BackupFailure;
use crate::node::{BackupNode, ProgressReporter};

/// The longest wait for the end of their allocations.
const STOP_WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// Returns the jobs that use a volume.
pub(crate) fn jobs_using(state: &WorkState, volume: &VolumeKey) -> Vec<NamespacedName> {
    let users = state
        .get::<VolumeRecord>(volume)
        .map(|record| state.volume_users(record));
    let users = users.into_iter().flatten();
    users
        .map(|user| NamespacedName::new(&volume.namespace, user.job))
        .collect()
}

/// Returns true if no allocation of the jobs runs on a node that is up.
fn have_ended(state: &WorkState, jobs: &BTreeSet<NamespacedName>) -> bool {
    let runs = |one: &Arc<Allocation>| {
        let node = state.get::<WorkNode>(&one.node);
        !one.state.status.is_terminal() && node.is_some_and(|node| node.status == WorkNodeStatus::Ready)
    };
    !jobs.iter().flat_map(|job| state.allocations_of_job(job)).any(runs)
}

/// The jobs that this attempt has stopped. An earlier one may have left others with a mix.
#[derive(Default)]
pub(crate) struct StoppedJobs(Vec<NamespacedName>);

impl StoppedJobs {
    /// Stops jobs, and waits for their end.
    pub async fn stop(
        &mut self,
        node: &BackupNode,
        jobs: &BTreeSet<NamespacedName>,
        progress: &ProgressReporter,
    ) -> Result<(), BackupFailure> {
        if jobs.is_empty() {
            return Ok(());
        }
        progress.step("stopping the jobs");
        for job in jobs {
            if node.execute_decided(|state| state.stop_for_restore(job)).await? {
                self.0.push(job.clone());
            }
        }
        let mut states = node.require_jobs().await?.0.cluster().states();
        let ended = async { states.wait_for(|state| have_ended(state, jobs)).await.is_ok() };
        match tokio::time::timeout(STOP_WAIT_MAX, ended).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(BackupFailure::deposed()),
            Err(_) => Err(BackupFailure::unavailable(
                "the jobs have not stopped within ten minutes; `revoada ps -A` shows them",
            )),
        }
    }

    /// Starts the jobs again unless the restore `has_replaced` some data, and adds their state to its failure.
    pub async fn after_failure(self, node: &BackupNode, failure: BackupFailure, has_replaced: bool) -> BackupFailure {
        let mut are_stopped = has_replaced && !self.0.is_empty();
        if !has_replaced {
            for job in &self.0 {
                are_stopped |= node
                    .execute_decided(|state| state.start_after_restore(job))
                    .await
                    .is_err();
            }
        }
        if !are_stopped {
            return failure;
        }
        let remedy =
            "jobs with data stay stopped until you run the command again, or start one with `revoada job rollback JOB`";
        BackupFailure::new(failure.kind, format!("{failure}; {remedy}"))
    }
}
