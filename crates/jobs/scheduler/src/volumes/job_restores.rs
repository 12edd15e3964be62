//! The stop of a job while its volumes are restored.
//!
//! The volumes are replaced one after the other, so the job is stopped until all are back. The author of the version that stops
//! it is the only record of that. It keeps the job from expiring, and lets a second attempt start the job after an interrupted one.

use crate::{JobRecord, JobStatus, JobType, JobVersion, NamespacedName, WorkCommand, WorkState};

/// The author of the versions that stop a job for a restore, and start it again.
const RESTORE_AUTHOR: &str = "job restore";
/// The author of the versions of a new copy.
pub(super) const COPY_AUTHOR: &str = "job restore (copy)";

impl JobVersion {
    /// Returns true if a restore has stopped the job. No user has given it up, so it stays whatever its age.
    pub(crate) fn is_stopped_by_restore(&self) -> bool {
        self.stop && matches!(self.author.as_str(), RESTORE_AUTHOR | COPY_AUTHOR)
    }
}

impl WorkState {
    /// Returns the command that stops a job for a restore; none if it is stopped, or is a batch that would only run again.
    pub fn stop_for_restore(&self, job: &NamespacedName) -> Option<WorkCommand> {
        let version = self.newest_version(job).filter(|version| !version.stop)?;
        let is_batch = matches!(version.job.kind, JobType::Batch | JobType::Sysbatch);
        let has_ended = is_batch && self.get::<JobRecord>(job)?.status == JobStatus::Dead;
        (!has_ended).then(|| WorkCommand::Deregister {
            job: job.clone(),
            purge: false,
            no_shutdown_delay: false,
            author: RESTORE_AUTHOR.to_owned(),
        })
    }

    /// Returns the command that undoes [`Self::stop_for_restore`]; none if a user has stopped the job, or has changed it since.
    pub fn start_after_restore(&self, job: &NamespacedName) -> Option<WorkCommand> {
        let stopped = self.newest_version(job)?;
        let before = stopped.version.checked_sub(1)?;
        (stopped.stop && stopped.author == RESTORE_AUTHOR).then(|| WorkCommand::Revert {
            job: job.clone(),
            version: before,
            enforce_prior_version: Some(stopped.version),
            keeps_migrated: false,
            untouched: Default::default(),
            author: RESTORE_AUTHOR.to_owned(),
        })
    }
}
