//! Work that must never run twice, and has no lease.
//!
//! Its allocations are *single*. One that is lost with its node may still run behind a partition, so it holds up its
//! replacement until the node reports its end, is reported dead, or is removed. Rejected: giving such work a lease unasked. It
//! would then stop whenever the cluster loses its majority.

use std::collections::BTreeSet;

use revoada_core::text::shell_word;
use serde::{Deserialize, Serialize};

use crate::volumes::data_claims::{EPHEMERAL_DISK, NAMED_VOLUME, shared_volume, volumes_of};
use crate::{
    Allocation, ClientStatus, JobResource, JobSpec, JobVersion, NamespacedName, TaskGroup, WorkId, WorkNode,
    WorkRefused, WorkState,
};

/// The instances of a job's version that must never run twice, even if they are not exclusive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SingleInstances {
    /// None of them.
    #[default]
    None,
    /// Those that are the only writer of a network share, or of a path that their node declares as shared.
    PathWriters,
    /// All: the job runs a StatefulSet, or a CronJob with `Forbid`.
    All,
}

impl SingleInstances {
    /// Returns the rule for a new version of a job.
    pub(crate) fn of(job: &JobSpec, resource: Option<&JobResource>) -> Self {
        let may_overlap = job.is_parameterized() || job.periodic.as_ref().is_some_and(|one| !one.prohibit_overlap);
        let is_only_writer = |group: &TaskGroup| has_own_share(job, group) || !own_paths(job, group, 0).is_empty();
        if may_overlap {
            Self::None
        } else if resource.is_some_and(|resource| matches!(&*resource.kind, "StatefulSet" | "CronJob")) {
            Self::All
        } else if job.task_groups.iter().any(is_only_writer) {
            Self::PathWriters
        } else {
            Self::None
        }
    }

    pub(crate) fn is_none(&self) -> bool {
        *self == Self::None
    }
}

fn has_own_share(job: &JobSpec, group: &TaskGroup) -> bool {
    !job.is_per_node(&group.name) && group.is_only_writer_of_share()
}

/// Returns the host paths and host volumes that an instance writes, and no other instance of its group does.
fn own_paths(job: &JobSpec, group: &TaskGroup, index: u32) -> BTreeSet<String> {
    if job.is_per_node(&group.name) {
        return BTreeSet::new();
    }
    let (mut paths, of_next) = (volumes_of(group, index), volumes_of(group, index + 1));
    paths.retain(|path| path != EPHEMERAL_DISK && !path.starts_with(NAMED_VOLUME));
    paths.retain(|path| group.count <= 1 || !of_next.contains(path));
    paths
}

impl JobVersion {
    /// Returns true if an instance is single on a node.
    pub(crate) fn is_single_on(&self, node: &WorkNode, group: &TaskGroup, index: u32) -> bool {
        match self.single {
            SingleInstances::None => false,
            SingleInstances::PathWriters => {
                let paths = own_paths(&self.job, group, index);
                has_own_share(&self.job, group) || paths.iter().any(|path| shared_volume(node, path).is_some())
            }
            SingleInstances::All => true,
        }
    }
}

impl Allocation {
    /// Returns true if no other allocation of its instance may run beside it.
    pub const fn forbids_overlap(&self) -> bool {
        self.exclusive || self.single || self.guarded
    }

    /// Returns true if it is single, and was lost without proof of its end.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.single && self.state.status == ClientStatus::Lost && !self.fenced
    }

    /// Returns true if it may use data on a node that answers, or under a lease.
    pub(crate) fn may_use_data(&self) -> bool {
        self.may_run() && !self.is_unconfirmed()
    }

    /// Explains that work waits for the end of this single allocation, with the remedies.
    pub(crate) fn awaited_end(&self) -> String {
        format!(
            "waits for the end of the replica {} on node {}, which may still run; bring that node back, or switch its \
             machine off and run `revoada remove {}`; only exclusive work fails over by itself",
            self.id.short(),
            self.node_name,
            shell_word(&self.node_name),
        )
    }
}

impl WorkState {
    /// Returns true if an allocation is single with this version of its job.
    pub(crate) fn is_single(&self, allocation: &Allocation, version: &JobVersion) -> bool {
        let group = version.job.group(&allocation.group);
        let place = self.get::<WorkNode>(&allocation.node).zip(group);
        !allocation.exclusive
            && !allocation.guarded
            && place.is_some_and(|(node, group)| version.is_single_on(node, group, allocation.index))
    }

    /// Returns true if an instance of a version is single on some node.
    pub(crate) fn may_be_single(&self, version: &JobVersion, group: &TaskGroup, index: u32) -> bool {
        let mut nodes = self.all::<WorkNode>();
        !version.single.is_none() && nodes.any(|node| version.is_single_on(node, group, index))
    }

    /// Leaves the rule out of a new version during an upgrade, because a leader of 0.8.0 would drop it.
    ///
    /// # Errors
    /// The upgrade is not finished, and the job has changed and needs the rule.
    pub(crate) fn admit_single(&self, mut version: JobVersion) -> Result<JobVersion, WorkRefused> {
        if !self.is_upgrading() {
            return Ok(version);
        }
        let (job, newest) = (&version.job, self.newest_version(&version.job.key()));
        let needs_rule = |group: &TaskGroup| !job.runs_alone(group) && self.may_be_single(&version, group, 0);
        if newest.is_none_or(|newest| newest.job != *job) && job.task_groups.iter().any(needs_rule) {
            self.require_finished_upgrade("a new version of work that must never run twice")?;
        }
        version.single = SingleInstances::None;
        Ok(version)
    }

    /// Records that the single allocations of a node that is down have ended.
    pub(crate) fn confirm_ends_on(&mut self, node: WorkId) {
        let unconfirmed = self.allocations_of_node(node).filter(|one| one.is_unconfirmed());
        for allocation in unconfirmed.cloned().collect::<Vec<_>>() {
            self.fence_allocation(&allocation);
        }
    }

    /// Returns true if a job, or its next launch, waits for a single allocation that was lost. A launch's parent stands for it.
    pub fn awaits_lost_allocation(&self, job: &NamespacedName) -> bool {
        let has_own = self.allocations_of_job(job).any(|one| one.is_unconfirmed());
        (has_own && self.parent_of(job).is_none()) || self.launch_obstacle(job).is_some()
    }

    /// Returns the reason why a periodic job skips its launches, if an earlier one was lost and may still run.
    pub fn launch_obstacle(&self, job: &NamespacedName) -> Option<String> {
        let prefix = format!("{}/periodic-", job.name);
        let launch = self.memory.sums.exclusive_job_with_prefix(&job.namespace, &prefix)?;
        let lost = self.allocations_of_job(launch).find(|one| one.is_unconfirmed())?;
        Some(lost.awaited_end())
    }
}
