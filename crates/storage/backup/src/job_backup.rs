//! The backup of one job: its data, without the cluster's snapshot, images and files.
//!
//! It has an operation of its own, because a leader of 0.8.0 would ignore the job in a request and back up everything. It needs a
//! finished upgrade, because that leader would delete its snapshots as belonging to no backup.

use revoada_core::error::ErrorKind;
use revoada_node::leadership::LeaderTerm;
use revoada_scheduler::{HostData, JobRecord, NamespacedName, VolumeRecord, VolumeStatus, WorkState};

use crate::node::{BackupNode, ProgressReporter};
use crate::{BackupFailure, BackupReport};

/// Returns true if a volume belongs in the backup of a job, or else of the cluster.
pub(crate) fn holds_volume(job: Option<&NamespacedName>, state: &WorkState, volume: &VolumeRecord) -> bool {
    job.is_none_or(|job| volume.status == VolumeStatus::Active && state.is_volume_of_job(job, volume))
}

/// Returns true if data outside volumes belongs in the backup of a job, or else of the cluster.
pub(crate) fn holds_host_data(job: Option<&NamespacedName>, data: &HostData) -> bool {
    job.is_none_or(|job| job.namespace == data.namespace && job.name == data.job)
}

/// Refuses a backup that would be empty.
fn require_data(state: &WorkState, job: &NamespacedName) -> Result<(), BackupFailure> {
    let NamespacedName { namespace, name } = job;
    let volumes = state.volumes_in(namespace);
    let volumes = Vec::from_iter(volumes.filter(|volume| holds_volume(Some(job), state, volume)));
    if volumes.iter().any(|volume| !state.is_left_out_of_backups(volume))
        || state.host_data().iter().any(|data| holds_host_data(Some(job), data))
    {
        return Ok(());
    }
    if state.get::<JobRecord>(job).is_none() {
        let message =
            format!("there is no job {name:?} in the namespace {namespace:?}; `revoada job list -A` shows all jobs");
        return Err(BackupFailure::new(ErrorKind::NotFound, message));
    }
    let reason = match volumes.is_empty() {
        true => "has no volumes",
        false => "has opted out of backups",
    };
    Err(BackupFailure::invalid(format!(
        "the job {name:?} {reason}; `revoada backup now` backs up the job itself with the cluster"
    )))
}

impl BackupNode {
    /// Makes a backup of one job. The caller has the turn.
    pub async fn back_up_job(
        &self,
        term: &LeaderTerm,
        job: NamespacedName,
        progress: &ProgressReporter,
    ) -> Result<BackupReport, BackupFailure> {
        let (_, state) = self.require_jobs().await?;
        state.require_finished_upgrade("the backup of one job")?;
        require_data(&state, &job)?;
        self.back_up(term, Some(&job), progress).await
    }
}
