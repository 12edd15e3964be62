//! An untrusted node gets only the work and the data that ask for it.
//!
//! Such a node may lie about everything but its name, its id and its lack of trust. So only a constraint on one of these
//! asks, or an administrator's allowance. Allowances are stored beside the jobs, so no file grants or loses one.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::constraints::NodeCondition;
use super::ranking::NodeRanking;
use crate::jobs::evaluations::EvaluationCause;
use crate::jobs::instances::MIGRATED;
use crate::{
    Allocation, ClientStatus, DataClaim, DesiredStatus, JobRecord, JobSpec, JobStatus, JobVersion, NamespacedName,
    RecordIndexes, TaskGroup, VolumeRecord, VolumeStatus, WorkId, WorkNode, WorkRefused, WorkState,
};

/// The longest name of a job or a namespace in an allowance.
const NAME_BYTES_MAX: usize = 512;

/// The jobs that any untrusted node may run. The rule is enforced once this record exists.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UntrustedAllowances {
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The jobs, which need not exist. An empty name stands for all jobs of the namespace.
    pub jobs: BTreeSet<NamespacedName>,
}

/// A change of the [`UntrustedAllowances`].
#[derive(Debug, Clone)]
pub enum UntrustedCommand {
    /// Starts to enforce the rule, with an allowance for each job that depends on untrusted nodes.
    Enforce,
    /// Adds an allowance.
    Allow(NamespacedName),
    /// Removes an allowance, and stops the allocations that needed it.
    Revoke(NamespacedName),
}

/// The untrusted nodes that may run one group.
pub(crate) struct UntrustedAccess {
    is_allowed_anywhere: bool,
    requests: Vec<NodeCondition>,
}

impl UntrustedAccess {
    pub fn of(state: &WorkState, job: &JobSpec, group: &TaskGroup) -> Self {
        let is_allowed_anywhere = state.allows_untrusted(&launcher_of(job));
        let of_tasks = group.tasks.iter().flat_map(|task| &task.constraints);
        let constraints = job.constraints.iter().chain(&group.constraints).chain(of_tasks);
        let requests = constraints
            .filter(|one| !is_allowed_anywhere && one.operand != "regexp")
            .map(|one| NodeCondition::new(&one.l_target, &one.operand, &one.r_target));
        Self {
            is_allowed_anywhere,
            requests: requests.collect(),
        }
    }

    pub fn admits(&self, node: &WorkNode) -> bool {
        node.trusted || self.is_allowed_anywhere || self.requests.iter().any(|one| one.asks_for_untrusted(node))
    }
}

/// Returns the job whose allowance counts: the one that has launched this job, or else the job itself.
fn launcher_of(job: &JobSpec) -> NamespacedName {
    let name = if job.parent_id.is_empty() {
        &job.id
    } else {
        &job.parent_id
    };
    NamespacedName::new(&job.namespace, name)
}

impl WorkState {
    /// Returns true if [`UntrustedCommand::Enforce`] is due.
    pub fn awaits_untrusted_rule(&self) -> bool {
        !self.is_upgrading() && self.get::<UntrustedAllowances>(&()).is_none()
    }

    /// Returns the allowances. Before the rule is enforced, these are the ones that it would start with.
    pub fn untrusted_allowances(&self) -> BTreeSet<NamespacedName> {
        match self.get::<UntrustedAllowances>(&()) {
            Some(record) => record.jobs.clone(),
            None => self.jobs_on_untrusted_nodes(),
        }
    }

    fn allows_untrusted(&self, job: &NamespacedName) -> bool {
        self.get::<UntrustedAllowances>(&()).is_none_or(|record| {
            record.jobs.contains(job) || record.jobs.contains(&NamespacedName::new(&job.namespace, ""))
        })
    }

    fn untrusted_nodes(&self) -> impl Iterator<Item = &Arc<WorkNode>> {
        self.all::<WorkNode>().filter(|node| !node.trusted && !node.purged)
    }

    /// Returns the jobs that have work or data on untrusted nodes, or launch work there.
    fn jobs_on_untrusted_nodes(&self) -> BTreeSet<NamespacedName> {
        let nodes: BTreeSet<WorkId> = self.untrusted_nodes().map(|node| node.id).collect();
        if nodes.is_empty() {
            return BTreeSet::new();
        }
        let claims = self.all::<DataClaim>().filter(|claim| nodes.contains(&claim.node));
        let mut jobs: BTreeSet<NamespacedName> = claims.map(|claim| claim.key.job.clone()).collect();
        for node in nodes {
            let allocations = self.allocations_of_node(node).filter(|one| self.is_lasting_work(one));
            jobs.extend(allocations.map(|one| one.job.clone()));
            let volumes = self.volumes_on_node(node);
            for volume in volumes.filter(|volume| volume.status == VolumeStatus::Active) {
                let users = self.volume_users(volume).into_iter();
                jobs.extend(users.map(|user| NamespacedName::new(&volume.key.namespace, user.job)));
            }
        }
        let newest = self.all::<JobRecord>().filter_map(|job| self.newest_version(&job.key));
        let launchers = newest.filter(|version| self.launches_only_on_untrusted(version));
        jobs.extend(launchers.map(|version| version.job.key()));
        let launcher = |job: NamespacedName| self.parent_of(&job).unwrap_or(job);
        jobs.into_iter().map(launcher).collect()
    }

    /// Returns true if an allocation runs, or its job is expected to run something on that node again.
    fn is_lasting_work(&self, allocation: &Allocation) -> bool {
        let Some(version) = self.newest_version(&allocation.job) else {
            return false;
        };
        let launcher = self.get::<JobRecord>(&launcher_of(&version.job));
        let returns = allocation.state.status == ClientStatus::Lost && version.job.is_per_node(&allocation.group);
        let is_wanted = allocation.desired == DesiredStatus::Run || returns || !version.job.parent_id.is_empty();
        allocation.is_live() || (is_wanted && launcher.is_some_and(|job| job.status != JobStatus::Dead))
    }

    /// Returns true if a job launches a group that no trusted node could run. The records of its launches may be deleted.
    fn launches_only_on_untrusted(&self, version: &Arc<JobVersion>) -> bool {
        let needs_one = |position: usize| {
            let nodes = NodeRanking::new(&mut self.clone(), Arc::clone(version), position).possible_nodes();
            !nodes.is_empty() && nodes.iter().all(|node| !node.trusted)
        };
        version.job.has_children() && !version.stop && (0..version.job.task_groups.len()).any(needs_one)
    }

    pub(crate) fn run_untrusted_command(&mut self, command: UntrustedCommand) -> Result<(), WorkRefused> {
        self.require_finished_upgrade("an allowance for untrusted nodes")?;
        let mut jobs = self.untrusted_allowances();
        match &command {
            UntrustedCommand::Enforce => {}
            UntrustedCommand::Allow(job) => {
                if job.name.len().max(job.namespace.len()) > NAME_BYTES_MAX {
                    let reason = format!("a name has at most {NAME_BYTES_MAX} bytes");
                    return Err(WorkRefused::Invalid(reason));
                }
                jobs.insert(job.clone());
            }
            UntrustedCommand::Revoke(job) => {
                if !jobs.remove(job) {
                    let reason = "there is no such allowance; `revoada job untrusted list` shows all";
                    return Err(WorkRefused::NotFound(reason.to_owned()));
                }
            }
        }
        self.put(UntrustedAllowances {
            jobs,
            ..UntrustedAllowances::default()
        });
        match command {
            UntrustedCommand::Enforce => {}
            UntrustedCommand::Allow(_) => self.mark_all_jobs(),
            UntrustedCommand::Revoke(job) => self.stop_unasked_work(&job.namespace),
        }
        Ok(())
    }

    fn stop_unasked_work(&mut self, namespace: &str) {
        let mut unasked = Vec::new();
        for node in self.untrusted_nodes() {
            let is_unasked = |one: &&Arc<Allocation>| {
                let version = self.version_of(one);
                one.job.namespace == namespace
                    && one.is_live()
                    && version.is_some_and(|version| !self.may_run_on(&version.job, &one.group, node))
            };
            unasked.extend(self.allocations_of_node(node.id).filter(is_unasked).cloned());
        }
        for allocation in unasked {
            self.stop_allocation(&allocation, MIGRATED);
            let cause = EvaluationCause::node_update(allocation.node);
            self.memory.mark(&allocation.job, cause);
        }
    }

    fn may_run_on(&self, job: &JobSpec, group: &str, node: &WorkNode) -> bool {
        let group = job.group(group);
        group.is_none_or(|group| UntrustedAccess::of(self, job, group).admits(node))
    }

    /// Removes the allowances of a namespace that is deleted, so that a new one of its name starts without any.
    pub(crate) fn forget_untrusted_allowances(&mut self, namespace: &str) {
        if let Some(record) = self.get::<UntrustedAllowances>(&()) {
            let mut record = UntrustedAllowances::clone(record);
            record.jobs.retain(|job| job.namespace != namespace);
            self.put(record);
        }
    }

    /// Refuses to send the files of a volume to an untrusted node for which one of its users, running or not, does not ask.
    pub(crate) fn refuse_unasked_data(&self, volume: Option<&VolumeRecord>, to: WorkId) -> Result<(), WorkRefused> {
        let (Some(volume), Some(node)) = (volume, self.get::<WorkNode>(&to).filter(|node| !node.trusted)) else {
            return Ok(());
        };
        for user in self.volume_users(volume) {
            let version = self.newest_version(&NamespacedName::new(&volume.key.namespace, &user.job));
            if version.is_some_and(|version| !self.may_run_on(&version.job, &user.group, node)) {
                return Err(WorkRefused::Invalid(format!(
                    "the node {} is untrusted, and {:?} of the job {:?}, which uses the volume, does not ask for it; add a \
                     constraint with the node's name, or see `revoada job untrusted --help`",
                    node.name, user.group, user.job
                )));
            }
        }
        Ok(())
    }

    /// Refuses an import that names no node into a volume that no job uses, if that is on an untrusted node.
    ///
    /// # Errors
    /// [`WorkRefused::Invalid`], with the remedy.
    pub fn refuse_unnamed_import(&self, volume: &VolumeRecord) -> Result<(), WorkRefused> {
        let is_untrusted = self.get::<WorkNode>(&volume.key.node).is_some_and(|node| !node.trusted);
        let owner = NamespacedName::new(&volume.key.namespace, &volume.job);
        if !is_untrusted || self.allows_untrusted(&owner) || !self.volume_users(volume).is_empty() {
            return Ok(());
        }
        Err(WorkRefused::Invalid(format!(
            "the volume {:?} is on the untrusted node {node}; pass `--node {node}` to send the files there",
            volume.key.name,
            node = volume.node_name
        )))
    }
}
