//! The allocations that must not start from a cached image if their pull fails.
//!
//! A file that asks for a pull wants the registry's newest image, so its rollout fails without one. Everything that only keeps
//! or restores a service has to work without the registry: restarts, failovers, scaling and rollbacks.

use crate::volumes::data_claims::has_started;
use crate::{Allocation, ClientStatus, JobRecord, JobSpec, JobVersion, TaskGroup, WorkState};

/// Time after its submission for which a version without a deployment counts as rolling out.
const ROLLOUT_NS: u64 = 15 * 60 * 1_000_000_000;

fn asks_for_pull(group: &TaskGroup) -> bool {
    let mut options = group.tasks.iter().filter_map(|task| task.config.get("force_pull"));
    options.any(|value| value == true || value == "true")
}

impl WorkState {
    /// Records that a user has just submitted `job` as a new version.
    pub(crate) fn require_pulls(&mut self, job: &JobSpec) {
        if self.is_upgrading() || !job.task_groups.iter().any(asks_for_pull) {
            return;
        }
        if let Some(record) = self.edit::<JobRecord>(&job.key()) {
            record.pulled_version = Some(record.version);
        }
    }

    /// Returns true if a new allocation of a group, which replaces `previous`, is part of the rollout of such a version.
    pub(crate) fn requires_pull(
        &self,
        version: &JobVersion,
        group: &TaskGroup,
        previous: Option<&Allocation>,
        has_deployment: bool,
    ) -> bool {
        let is_submitted = || {
            let record = self.get::<JobRecord>(&version.job.key());
            record.is_some_and(|record| record.pulled_version == Some(version.version))
        };
        let is_young = self.now_ns() < version.submit_ns.saturating_add(ROLLOUT_NS);
        let is_failover = |previous: &Allocation| {
            let is_same_version = previous.job_version == version.version;
            previous.state.status == ClientStatus::Lost
                || previous.migrate
                || (is_same_version && (has_started(previous) || !previous.requires_pull))
        };
        asks_for_pull(group)
            && is_submitted()
            && !version.stable
            && (has_deployment || is_young)
            && !previous.is_some_and(is_failover)
    }
}
