//! The sums and queues that the scheduler derives from the records.
//!
//! Every write of an allocation goes through [`WorkState::write_allocation`], which takes the old record out of the sums and
//! puts the new one in. So no decision has to add up a node's allocations. Rejected: to store the sums, which would double
//! the records of each commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::jobs::evaluations::EvaluationCause;
use crate::network::addresses::AddressBook;
use crate::placement::ports::PortTable;
use crate::{
    Allocation, ClientStatus, DesiredStatus, GroupSummary, JobDeployment, JobEvaluation, JobRecord, JobVersion,
    NamespacedName, TaskGroup, WorkId, WorkNode, WorkState,
};

/// Processor time, memory and disk space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ResourceAmount {
    pub cpu_mhz: u64,
    pub memory_mb: u64,
    pub disk_mb: u64,
}

impl ResourceAmount {
    pub fn of_allocation(allocation: &Allocation) -> Self {
        Self {
            cpu_mhz: allocation.reserved.values().map(|task| task.cpu_mhz).sum(),
            memory_mb: allocation.reserved.values().map(|task| task.memory_mb).sum(),
            disk_mb: allocation.disk_mb,
        }
    }

    /// Returns the resources of a group, without its whole cores.
    pub fn of_group(group: &TaskGroup) -> Self {
        let of_tasks = group.tasks.iter().map(|task| Self {
            cpu_mhz: if task.resources.cores == 0 {
                task.resources.cpu_mhz
            } else {
                0
            },
            memory_mb: task.resources.memory_mb,
            disk_mb: 0,
        });
        let disk = Self {
            disk_mb: group.ephemeral_disk.size_mb,
            ..Self::default()
        };
        of_tasks.fold(disk, Self::plus)
    }

    pub const fn of_node(node: &WorkNode) -> Self {
        Self {
            cpu_mhz: node.fingerprint.cpu_mhz,
            memory_mb: node.fingerprint.memory_mb,
            disk_mb: node.fingerprint.disk_mb,
        }
    }

    pub fn combine(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_mhz: by(self.cpu_mhz, other.cpu_mhz),
            memory_mb: by(self.memory_mb, other.memory_mb),
            disk_mb: by(self.disk_mb, other.disk_mb),
        }
    }

    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// Returns Nomad's name of the first resource of which this is more than `capacity`.
    pub const fn exceeds(self, capacity: Self) -> Option<&'static str> {
        if self.cpu_mhz > capacity.cpu_mhz {
            Some("cpu")
        } else if self.memory_mb > capacity.memory_mb {
            Some("memory")
        } else if self.disk_mb > capacity.disk_mb {
            Some("disk")
        } else {
            None
        }
    }
}

/// The resources that the allocations of a node hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NodeLoad {
    /// The resources of all allocations that have not ended.
    pub used: ResourceAmount,
    /// The part of `used` that stopping allocations hold.
    pub leaving: ResourceAmount,
    /// The number of live allocations.
    pub replicas: u32,
}

/// The number of live allocations that one group has on a node.
pub(crate) struct NodeOccupancy {
    pub node: WorkId,
    pub count: u32,
}

/// The sums over all allocations.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AllocationSums {
    pub loads: OrdMap<WorkId, NodeLoad>,
    pub ports: PortTable,
    /// Number of live allocations, by job, group and node.
    occupants: OrdMap<(NamespacedName, String, WorkId), u32>,
    /// The live allocations that offer services, by namespace.
    serving: OrdSet<(String, WorkId)>,
    /// The exclusive and the single allocations that may run, by job, which may be purged.
    exclusive: OrdSet<(NamespacedName, WorkId)>,
}

/// Everything that the scheduler derives from the records. A clone shares all of it.
#[derive(Clone, Default)]
pub(crate) struct SchedulerMemory {
    /// The time of the present command or run.
    pub(crate) now_ns: u64,
    /// The time at which this leader took over, or saw its clock go back.
    pub(crate) taken_over_ns: u64,
    /// The value of [`WorkState::written`] at which the present run ends.
    pub(crate) written_max: u64,
    pub(crate) sums: AllocationSums,
    pub(crate) addresses: AddressBook,
    /// The jobs that need a pass.
    pub(crate) marked: OrdMap<NamespacedName, EvaluationCause>,
    /// The jobs with allocations that have no node, and the least room that may help; none if only a node's change does.
    pub(crate) blocked: OrdMap<NamespacedName, Option<ResourceAmount>>,
    /// The nodes on which an allocation has ended, or was asked to stop, since blocked jobs were last tried.
    pub(crate) freed: OrdSet<WorkId>,
    /// The jobs whose last pass held nothing back until an allocation is healthy.
    pub(crate) rolled_out: OrdSet<NamespacedName>,
    /// The system and sysbatch jobs that are not stopped.
    pub(crate) system_jobs: OrdSet<NamespacedName>,
    /// The jobs of which a version has templates that ask for services.
    pub(crate) service_readers: OrdSet<NamespacedName>,
    /// The routes that each owner of a [`crate::RouteRecord`] asks for.
    pub(crate) routes: OrdMap<revoada_routes::RouteOwner, Arc<revoada_routes::RouteSet>>,
    /// The jobs and files that define middlewares, by namespace.
    pub(crate) lenders: OrdMap<String, Arc<revoada_routes::MiddlewareLenders>>,
    /// The middlewares that the routes of each job borrow, if there are any.
    pub(crate) borrowed: OrdMap<revoada_routes::RouteOwner, Arc<revoada_routes::BorrowedMiddlewares>>,
    /// The name of the declared witness.
    pub(crate) witness: Option<String>,
    pub(crate) draining: OrdSet<WorkId>,
    /// The draining nodes whose allocations have changed.
    pub(crate) marked_drains: OrdSet<WorkId>,
    /// The deadlines of drains. One whose drain has ended costs one check.
    pub(crate) drain_deadlines: OrdSet<(u64, WorkId)>,
    /// The jobs that may be deleted, with the time of their end; by parent, which is the default for none.
    pub(crate) ended: OrdMap<NamespacedName, OrdSet<(u64, NamespacedName)>>,
    /// Everything that had ended at this index is deleted, whatever its age.
    pub(crate) collected_index: u64,
    /// The last report of each node about its engine. The nodes send them again to each new leader.
    pub(crate) volume_reports: OrdMap<WorkId, Arc<crate::VolumeReport>>,
    pub(crate) mirrors: crate::mirrors::MirrorMemory,
    timers: OrdSet<(u64, NamespacedName)>,
    timer_of_job: OrdMap<NamespacedName, u64>,
}

impl SchedulerMemory {
    /// Asks for a pass over a job. The first cause more specific than "try again" names its evaluation.
    pub(crate) fn mark(&mut self, job: &NamespacedName, cause: EvaluationCause) {
        if self
            .marked
            .get(job)
            .is_none_or(|known| *known == EvaluationCause::QUEUED)
        {
            self.marked.insert(job.clone(), cause);
        }
    }

    pub(crate) fn mark_blocked(&mut self) {
        for job in self.blocked.clone().keys() {
            self.mark(job, EvaluationCause::QUEUED);
        }
    }

    /// Sets the time of a job's next pass.
    pub(crate) fn set_timer(&mut self, job: &NamespacedName, due_ns: Option<u64>) {
        if let Some(old_ns) = self.timer_of_job.remove(job) {
            self.timers.remove(&(old_ns, job.clone()));
        }
        if let Some(due_ns) = due_ns {
            self.timer_of_job.insert(job.clone(), due_ns);
            self.timers.insert((due_ns, job.clone()));
        }
    }

    pub(crate) fn mark_due(&mut self) {
        let now_ns = self.now_ns;
        while let Some((_, job)) = self.timers.get_min().filter(|timer| timer.0 <= now_ns).cloned() {
            self.set_timer(&job, None);
            self.mark(&job, EvaluationCause::QUEUED);
        }
        while let Some(&(_, node)) = self.drain_deadlines.get_min().filter(|timer| timer.0 <= now_ns) {
            self.drain_deadlines.remove_min();
            self.marked_drains.insert(node);
        }
    }

    pub(crate) fn has_work(&self) -> bool {
        !(self.marked.is_empty() && self.freed.is_empty() && self.marked_drains.is_empty())
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        let job = self.timers.get_min().map(|timer| timer.0);
        job.into_iter()
            .chain(self.drain_deadlines.get_min().map(|timer| timer.0))
            .chain(self.mirrors.due_ns)
            .min()
    }

    pub(crate) fn load_of(&self, node: WorkId) -> NodeLoad {
        self.sums.loads.get(&node).copied().unwrap_or_default()
    }
}

impl Allocation {
    /// Returns its name, `JOB.GROUP[INDEX]`.
    pub fn name(&self) -> String {
        format!("{}.{}[{}]", self.job.name, self.group, self.index)
    }

    /// Returns true if it should run, and has not ended.
    pub(crate) fn is_live(&self) -> bool {
        self.desired == DesiredStatus::Run && !self.state.status.is_terminal()
    }

    /// Returns true if it has not ended, or is exclusive or single and was lost without proof of its end.
    pub(crate) fn may_run(&self) -> bool {
        !self.state.status.is_terminal()
            || ((self.exclusive || self.single) && self.state.status == ClientStatus::Lost && !self.fenced)
    }

    /// Returns its verdict, if that counts for its present deployment.
    pub(crate) fn verdict(&self) -> Option<bool> {
        let health = self.state.health.as_ref()?;
        (health.deployment == self.deployment).then_some(health.healthy)
    }
}

impl WorkState {
    pub(crate) fn derive_memory(&mut self) {
        self.memory = SchedulerMemory::default();
        let records = self.clone();
        for allocation in records.all::<Allocation>() {
            self.account(allocation, true);
        }
        for node in records.all::<WorkNode>() {
            self.memory.sums.ports.account_node(node, true);
        }
        for lease in records.all::<crate::AddressLease>() {
            self.memory.addresses.account(lease, true);
        }
        for service in records.all::<crate::PodService>() {
            self.memory.sums.ports.account_service(service, true);
        }
        for version in records.all::<JobVersion>() {
            self.note_version(version);
        }
        self.derive_routes();
        let draining = records.all::<WorkNode>().filter(|node| node.drain.is_some());
        self.memory.marked_drains = draining.map(|node| node.id).collect();
        let shedding = records.all::<WorkNode>().filter(|node| node.sheds_allocations());
        self.memory.draining = shedding.map(|node| node.id).collect();
    }

    /// Marks every job, also the purged ones of which records are left.
    pub(crate) fn mark_all_jobs(&mut self) {
        let mut jobs: BTreeSet<&NamespacedName> = self.all::<JobRecord>().map(|job| &job.key).collect();
        jobs.extend(self.all::<Allocation>().map(|allocation| &allocation.job));
        jobs.extend(self.all::<JobEvaluation>().map(|evaluation| &evaluation.job));
        jobs.extend(self.all::<JobDeployment>().map(|deployment| &deployment.job));
        for job in jobs.into_iter().cloned().collect::<Vec<_>>() {
            self.memory.mark(&job, EvaluationCause::QUEUED);
        }
    }

    pub(crate) fn has_room_for_blocked(&self, job: &NamespacedName, node: WorkId) -> bool {
        let (Some(Some(wanted)), Some(node)) = (self.memory.blocked.get(job), self.get::<WorkNode>(&node)) else {
            return false;
        };
        let load = self.memory.load_of(node.id);
        let free = ResourceAmount::of_node(node).minus(load.used.minus(load.leaving));
        wanted.exceeds(free).is_none()
    }

    /// Changes an allocation, and returns it as it is now.
    pub(crate) fn change_allocation(
        &mut self,
        old: &Allocation,
        change: impl FnOnce(&mut Allocation),
    ) -> Arc<Allocation> {
        let mut allocation = self.get::<Allocation>(&old.id).map_or(old, Arc::as_ref).clone();
        change(&mut allocation);
        self.write_allocation(allocation)
    }

    /// Writes an allocation, and keeps the sums and its job's summary in step. Returns it as it is stored.
    pub(crate) fn write_allocation(&mut self, mut allocation: Allocation) -> Arc<Allocation> {
        let (id, node) = (allocation.id, allocation.node);
        let before = self.get::<Allocation>(&id).cloned();
        if let Some(before) = &before {
            self.note_withdrawal(before, &mut allocation);
            if **before == allocation {
                return before.clone();
            }
            self.account(before, false);
        }
        allocation.modify_ns = self.now_ns();
        self.account(&allocation, true);
        let status_before = before.map(|before| before.state.status);
        let held_room = status_before.is_some_and(|status| !status.is_terminal());
        if status_before != Some(allocation.state.status) {
            self.count_in_summary(&allocation, status_before);
        }
        if held_room && allocation.state.status.is_terminal() && allocation.address.is_some() {
            self.release_address_of(&allocation);
        }
        if held_room && !allocation.is_live() {
            self.memory.freed.insert(node);
        }
        if !allocation.is_live() && self.is_draining(node) {
            self.memory.marked_drains.insert(node);
        }
        self.put(allocation);
        self.get::<Allocation>(&id).cloned().unwrap_or_default()
    }

    /// Adds an allocation to the sums, or takes it out. Its node's address has to be the same for both.
    pub(crate) fn account(&mut self, allocation: &Allocation, is_added: bool) {
        if allocation.forbids_overlap() && allocation.may_run() {
            let key = (allocation.job.clone(), allocation.id);
            if is_added {
                self.memory.sums.exclusive.insert(key);
            } else {
                self.memory.sums.exclusive.remove(&key);
            }
        }
        if allocation.state.status.is_terminal() {
            return;
        }
        let node = self.get::<WorkNode>(&allocation.node).cloned().unwrap_or_default();
        let change = if is_added {
            ResourceAmount::plus
        } else {
            ResourceAmount::minus
        };
        let (amount, mut load) = (
            ResourceAmount::of_allocation(allocation),
            self.memory.load_of(allocation.node),
        );
        let sums = &mut self.memory.sums;
        load.used = change(load.used, amount);
        if allocation.is_live() {
            sums.count_live(allocation, is_added);
            load.replicas = load.replicas.saturating_add_signed(if is_added { 1 } else { -1 });
        } else {
            load.leaving = change(load.leaving, amount);
        }
        if load == NodeLoad::default() {
            sums.loads.remove(&allocation.node);
        } else {
            sums.loads.insert(allocation.node, load);
        }
        sums.ports.account(&node.fingerprint.address, allocation, is_added);
    }

    /// As in Nomad, the numbers of ended allocations only grow: deleting one does not change them.
    fn count_in_summary(&mut self, allocation: &Allocation, before: Option<ClientStatus>) {
        fn counter(summary: &mut GroupSummary, status: ClientStatus) -> &mut u32 {
            match status {
                ClientStatus::Pending => &mut summary.starting,
                ClientStatus::Running => &mut summary.running,
                ClientStatus::Complete => &mut summary.complete,
                ClientStatus::Failed => &mut summary.failed,
                ClientStatus::Lost => &mut summary.lost,
            }
        }
        let job = self.get::<JobRecord>(&allocation.job);
        if job.is_none_or(|job| job.indexes.create != allocation.job_create_index) {
            return;
        }
        let Some(job) = self.edit::<JobRecord>(&allocation.job) else {
            return;
        };
        let summary = job.summary.entry(allocation.group.clone()).or_default();
        if let Some(before) = before {
            let count = counter(summary, before);
            *count = count.saturating_sub(1);
        }
        let count = counter(summary, allocation.state.status);
        *count = count.saturating_add(1);
    }
}

impl AllocationSums {
    fn count_live(&mut self, allocation: &Allocation, is_added: bool) {
        let key = (allocation.job.clone(), allocation.group.clone(), allocation.node);
        match (self.occupants.get(&key).copied().unwrap_or(0), is_added) {
            (count, true) => self.occupants.insert(key, count + 1),
            (0 | 1, false) => self.occupants.remove(&key),
            (count, false) => self.occupants.insert(key, count - 1),
        };
        if !allocation.state.services.is_empty() {
            let key = (allocation.job.namespace.clone(), allocation.id);
            if is_added {
                self.serving.insert(key);
            } else {
                self.serving.remove(&key);
            }
        }
    }

    /// Returns the live allocations that offer services, in one namespace or in all.
    pub fn serving_in<'a>(&'a self, namespace: Option<&'a str>) -> impl Iterator<Item = &'a WorkId> {
        let first = (namespace.unwrap_or_default().to_owned(), WorkId(0));
        let entries = self.serving.range(first..);
        let entries = entries.take_while(move |(name, _)| namespace.is_none_or(|namespace| name == namespace));
        entries.map(|(_, id)| id)
    }

    /// Returns the first job whose name begins with `prefix` and that has an exclusive or single allocation that may run.
    pub fn exclusive_job_with_prefix(&self, namespace: &str, prefix: &str) -> Option<&NamespacedName> {
        let first = (NamespacedName::new(namespace, prefix), WorkId(0));
        let (job, _) = self.exclusive.range(first..).next()?;
        (job.namespace == namespace && job.name.starts_with(prefix)).then_some(job)
    }

    /// Returns the nodes with live allocations of a group, and their numbers.
    pub fn nodes_of_group(&self, job: &NamespacedName, group: &str) -> impl Iterator<Item = NodeOccupancy> {
        let key = |node| (job.clone(), group.to_owned(), WorkId(node));
        let entries = self.occupants.range(key(0)..=key(u128::MAX));
        entries.map(|(&(_, _, node), &count)| NodeOccupancy { node, count })
    }

    /// Returns the same for each group of a job.
    pub fn nodes_of_job<'a>(&'a self, job: &'a NamespacedName) -> impl Iterator<Item = NodeOccupancy> {
        let entries = self.occupants.range((job.clone(), String::new(), WorkId(0))..);
        let entries = entries.take_while(move |(key, _)| key.0 == *job);
        entries.map(|(&(_, _, node), &count)| NodeOccupancy { node, count })
    }
}
