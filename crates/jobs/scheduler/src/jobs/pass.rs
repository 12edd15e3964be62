//! One pass over one job: its groups, then its deployment, its evaluations, its status and its garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::evaluations::EvaluationCause;
use super::instances::NOT_NEEDED;
use crate::memory::ResourceAmount;
use crate::placement::ranking::PromisedRoom;
use crate::{
    Allocation, DesiredStatus, JobDeployment, JobEvaluation, JobPlan, JobRecord, JobStatus, JobType, JobVersion,
    NamespacedName, StringMap, WorkId, WorkState,
};

/// The progress and the findings of a pass.
pub(crate) struct JobPass<'a> {
    pub state: &'a mut WorkState,
    pub key: NamespacedName,
    /// The newest version. A purged job has an empty one that is stopped.
    pub version: Arc<JobVersion>,
    pub create_index: u64,
    pub cause: EvaluationCause,
    /// The pending evaluations whose time has come, oldest first.
    pub due: Vec<Arc<JobEvaluation>>,
    /// The evaluation that allocations name. A new one is only written if the pass has something to report.
    pub evaluation: WorkId,
    pub has_acted: bool,
    /// The deployment of the newest version.
    pub deployment: Option<JobDeployment>,
    pub plan: JobPlan,
    /// Number of allocations without a node, by group.
    pub queued: BTreeMap<String, u32>,
    pub waiting: StringMap,
    /// The least free room that may help those; none if none does.
    pub wanted: Option<ResourceAmount>,
    /// The groups whose metrics have the reasons of the nodes. A group may also have failed by waiting for another allocation.
    pub explained: BTreeSet<String>,
    pub promised: PromisedRoom,
    /// An exclusive or single allocation that may still run, of a group that the job no longer has, or has renamed.
    pub departing: Option<Arc<Allocation>>,
    /// The evaluations that this pass made for failed allocations, by their time.
    pub new_followups: BTreeMap<u64, WorkId>,
    /// The evaluations for which failed allocations wait.
    pub followups: BTreeSet<WorkId>,
    /// The next healthy allocation may allow another step.
    pub awaits_health: bool,
    /// An allocation stays on a draining node until another node can take it.
    pub awaits_node: bool,
    /// Work was left for the next commit.
    pub is_cut_short: bool,
    pub next_ns: Option<u64>,
}

impl WorkState {
    /// Makes a pass over a job, which may be purged, and returns what it did.
    pub(crate) fn reconcile(&mut self, key: &NamespacedName, cause: EvaluationCause) -> JobPlan {
        let purged = || JobVersion {
            stop: true,
            ..JobVersion::default()
        };
        let mut pass = JobPass {
            key: key.clone(),
            version: self.newest_version(key).cloned().unwrap_or_else(|| Arc::new(purged())),
            create_index: self.get::<JobRecord>(key).map_or(0, |job| job.indexes.create),
            state: self,
            cause,
            due: Vec::new(),
            evaluation: WorkId::default(),
            has_acted: false,
            deployment: None,
            plan: JobPlan::default(),
            queued: BTreeMap::new(),
            waiting: StringMap::new(),
            wanted: None,
            explained: BTreeSet::new(),
            promised: PromisedRoom::default(),
            departing: None,
            new_followups: BTreeMap::new(),
            followups: BTreeSet::new(),
            awaits_health: false,
            awaits_node: false,
            is_cut_short: false,
            next_ns: None,
        };
        pass.begin_evaluation();
        pass.begin_deployment();
        pass.reconcile_groups();
        pass.finish()
    }

    /// Sets the status of a job, and keeps the numbers of its parent in step.
    pub(crate) fn set_job_status(&mut self, key: &NamespacedName, status: JobStatus) {
        let before = self.get::<JobRecord>(key).map(|job| job.status);
        if before.is_none_or(|before| before == status) {
            return;
        }
        self.forget_end(key);
        let now_ns = self.now_ns();
        if let Some(job) = self.edit::<JobRecord>(key) {
            (job.status, job.status_ns) = (status, now_ns);
        }
        self.count_child(key, before, status);
    }
}

impl JobPass<'_> {
    /// Returns true if the job should have allocations of its own.
    pub fn runs(&self) -> bool {
        !self.version.stop && !self.version.job.has_children()
    }

    /// Returns false, and asks for another pass, if the commit is full.
    pub fn may_write(&mut self) -> bool {
        self.is_cut_short |= !self.state.may_write();
        !self.is_cut_short
    }

    pub fn wake_at(&mut self, time_ns: u64) {
        self.next_ns = Some(self.next_ns.map_or(time_ns, |next_ns| next_ns.min(time_ns)));
    }

    fn reconcile_groups(&mut self) {
        let allocations: Vec<Arc<Allocation>> = self.state.allocations_of_job(&self.key).cloned().collect();
        let mut by_group: BTreeMap<&str, Vec<&Arc<Allocation>>> = BTreeMap::new();
        for allocation in &allocations {
            by_group.entry(&allocation.group).or_default().push(allocation);
        }
        let version = self.version.clone();
        let groups = if self.runs() {
            version.job.task_groups.as_slice()
        } else {
            &[]
        };
        let kept: Vec<_> = groups
            .iter()
            .map(|group| by_group.remove(group.name.as_str()).unwrap_or_default())
            .collect();
        for allocation in by_group.into_values().flatten() {
            if allocation.forbids_overlap() && allocation.may_run() {
                self.departing = Some(allocation.clone());
            }
            if allocation.desired == DesiredStatus::Run && self.may_write() {
                self.plan.updates.entry(allocation.group.clone()).or_default().stop += u32::from(allocation.is_live());
                self.state.stop_allocation(allocation, NOT_NEEDED);
                self.has_acted = true;
            }
        }
        for (group, allocations) in groups.iter().zip(kept) {
            match version.job.kind_of(group) {
                JobType::Service | JobType::Batch => self.reconcile_replicas(group, &allocations),
                JobType::System | JobType::Sysbatch => self.reconcile_system_group(group, &allocations),
            }
        }
    }

    fn finish(mut self) -> JobPlan {
        let allocations: Vec<Arc<Allocation>> = self.state.allocations_of_job(&self.key).cloned().collect();
        self.limit_withdrawals(&allocations);
        self.finish_evaluation();
        self.finish_deployment(&allocations);
        self.write_job(&allocations);
        self.update_service_addresses();
        self.collect_garbage(&allocations);
        let (memory, key) = (&mut self.state.memory, &self.key);
        memory.set_timer(key, self.next_ns);
        if self.awaits_node {
            memory.blocked.insert(key.clone(), Some(ResourceAmount::default()));
        } else if self.queued.is_empty() {
            memory.blocked.remove(key);
        } else {
            memory.blocked.insert(key.clone(), self.wanted);
        }
        if self.awaits_health || self.version.stop {
            memory.rolled_out.remove(key);
        } else {
            memory.rolled_out.insert(key.clone());
        }
        if self.is_cut_short {
            memory.mark(key, self.cause);
        }
        self.plan
    }

    fn write_job(&mut self, allocations: &[Arc<Allocation>]) {
        let Some(mut job) = self.state.get::<JobRecord>(&self.key).map(|job| (**job).clone()) else {
            return;
        };
        let spec = &self.version.job;
        job.summary
            .retain(|name, summary| spec.group(name).is_some() || summary.starting + summary.running > 0);
        job.scaling.retain(|name, _| spec.group(name).is_some());
        if !self.is_cut_short {
            for (name, summary) in &mut job.summary {
                summary.queued = self.queued.get(name).copied().unwrap_or(0);
            }
            job.waiting = std::mem::take(&mut self.waiting);
        }
        let has_global = spec
            .task_groups
            .iter()
            .any(|group| spec.kind_of(group) == JobType::System);
        let is_superseded = job.version != self.version.version;
        self.state.put(job);
        let status = if self.version.stop {
            JobStatus::Dead
        } else if spec.has_children() || has_global || allocations.iter().any(|one| one.is_live()) {
            JobStatus::Running
        } else if self.is_cut_short || is_superseded || !self.queued.is_empty() || !self.followups.is_empty() {
            JobStatus::Pending
        } else {
            JobStatus::Dead
        };
        self.state.set_job_status(&self.key, status);
    }
}
