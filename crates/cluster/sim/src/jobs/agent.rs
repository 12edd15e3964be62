//! A model of the agent: it starts and stops the one task of each assigned allocation, and reports their states.
//!
//! It keeps the promises of the real agent on which the leader relies. No task starts before the first assignment, and an
//! exclusive one only under a lease. An allocation is reported as ended only when its task is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use revoada_core::timestamp::milliseconds;
use revoada_failover::{HeldLease, LeaseDeadlines, StopTerms, TaskEndCause, state_without_runner};
use revoada_scheduler::limits::TASKS_OUTLIVE_NODE;
use revoada_scheduler::{
    Allocation, AllocationHealth, AllocationState, ClientStatus, DesiredStatus, MountedVolume, NodeAssignment,
    TaskPhase, TaskState, VolumeReport, VolumeSource, WorkId, engine_volume_name,
};
use tokio::sync::Notify;

use super::machine::{JobMachine, MachineState, SimTask};
use super::operator::{JobData, SimJob, TASK};
use crate::runtime::SimNodeRuntime;

/// The interval at which the agent sends its supervisors a sign of life.
const SIGN_OF_LIFE: Duration = Duration::from_secs(2);
/// The longest preparation of a task, such as the pull of its image, in milliseconds.
const PREPARATION_MS_MAX: u64 = 3_000;
/// The `kill_timeout` of every task, in milliseconds.
const KILL_TIMEOUT_MS: u64 = 5_000;

/// The reason why an allocation ends. A later one replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    Failed,
    Stopped,
    Lost,
}

/// An allocation on its node.
pub(super) struct SimAllocation {
    allocation: Arc<Allocation>,
    ending: Option<Ending>,
    has_started: bool,
    /// Its task has ended for good.
    is_over: bool,
    /// The assignment has it; none before this agent's first one.
    is_assigned: Option<bool>,
    lease: HeldLease,
    /// The time at which its task is prepared; none before the preparation begins.
    prepared_at_ms: Option<u64>,
}

/// The news of an agent for its leader.
#[derive(Default)]
pub(super) struct AgentReports {
    pub states: BTreeMap<WorkId, Arc<AllocationState>>,
    pub volumes: Option<Arc<VolumeReport>>,
}

/// The agent in one process of a node.
pub struct SimAgent {
    machine: Arc<JobMachine>,
    /// The states of assigned allocations that it does not have and never starts.
    absent: Mutex<BTreeMap<WorkId, Arc<AllocationState>>>,
    /// The allocations of the last lease, which may arrive before their assignment.
    leased: Mutex<BTreeMap<WorkId, LeaseDeadlines>>,
    pub(super) reports: Mutex<AgentReports>,
    /// Asks for a heartbeat at once.
    pub(super) has_news: Notify,
}

impl SimAllocation {
    fn new(allocation: &Arc<Allocation>) -> Self {
        Self {
            allocation: allocation.clone(),
            ending: None,
            has_started: allocation.state.tasks.values().any(|task| task.started_ns > 0),
            is_over: false,
            is_assigned: None,
            lease: HeldLease::default(),
            prepared_at_ms: None,
        }
    }

    fn end(&mut self, ending: Ending) {
        if !self.is_over {
            self.ending = self.ending.max(Some(ending));
        }
    }

    fn terms(&self, now_ms: u64) -> StopTerms {
        StopTerms {
            abandon_at_ms: now_ms + milliseconds(TASKS_OUTLIVE_NODE),
            lease: self.lease.deadlines,
            kill_timeout_ms: KILL_TIMEOUT_MS,
            should_stop: self.ending.is_some(),
        }
    }

    /// Returns its named volume, as a node's engine has it.
    fn mounted(&self) -> Option<MountedVolume> {
        let Allocation { id, job, node, .. } = &*self.allocation;
        (SimJob::of(&self.allocation)?.data == JobData::NamedVolume).then(|| MountedVolume {
            allocation: *id,
            source: VolumeSource::Named(job.name.clone()),
            engine_name: engine_volume_name(*node, &job.namespace, &job.name),
        })
    }

    /// Returns the status and the phase that it has with this task.
    fn status(&self, task: Option<&SimTask>) -> (ClientStatus, TaskPhase) {
        match self.ending.filter(|_| self.is_over) {
            Some(Ending::Failed) => (ClientStatus::Failed, TaskPhase::Dead),
            Some(Ending::Stopped) => (ClientStatus::Complete, TaskPhase::Dead),
            Some(Ending::Lost) => (ClientStatus::Lost, TaskPhase::Dead),
            None if task.is_some() => (ClientStatus::Running, TaskPhase::Running),
            None => (ClientStatus::Pending, TaskPhase::Pending),
        }
    }

    /// Returns its state, which is `known` if nothing has changed.
    fn state(&self, task: Option<&SimTask>, known: Option<&Arc<AllocationState>>) -> Arc<AllocationState> {
        let (status, phase) = self.status(task);
        let health = (status == ClientStatus::Running).then_some(AllocationHealth {
            healthy: true,
            deployment: self.allocation.deployment,
            time_ns: 1,
        });
        if let Some(known) = known.filter(|known| (known.status, &known.health) == (status, &health)) {
            return known.clone();
        }
        let task = TaskState {
            phase,
            started_ns: self.has_started.into(),
            ..TaskState::default()
        };
        let description = match status {
            ClientStatus::Complete => AllocationState::INTERRUPTED,
            _ => "",
        };
        Arc::new(AllocationState {
            status,
            description: description.to_owned(),
            tasks: [(TASK.to_owned(), task)].into(),
            health,
            ..AllocationState::default()
        })
    }
}

impl SimAgent {
    /// Adopts the allocations and the tasks that an earlier agent has left on a machine.
    pub(super) fn start(machine: Arc<JobMachine>) -> Arc<Self> {
        let now_ms = machine.now_ms();
        let mut state = machine.state();
        let MachineState { allocations, tasks, .. } = &mut *state;
        for (id, one) in allocations {
            (one.is_assigned, one.lease, one.prepared_at_ms) = (None, HeldLease::default(), None);
            if let Some(lease) = tasks.get(id).and_then(|task| task.schedule.lease) {
                one.lease.adopt(lease, now_ms);
            }
        }
        drop(state);
        Arc::new(Self {
            machine,
            absent: Mutex::default(),
            leased: Mutex::default(),
            reports: Mutex::default(),
            has_news: Notify::new(),
        })
    }

    /// Runs the allocations until the process ends.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let pause = self.advance();
            // Both a change and the time lead to the next step.
            let _ = SimNodeRuntime::timeout(pause, self.machine.changed.notified()).await;
        }
    }

    /// Replaces the node's work.
    pub(super) fn assign(&self, assignment: &NodeAssignment) {
        let now_ms = self.machine.now_ms();
        let (mut state, mut absent) = (self.machine.state(), BTreeMap::new());
        let assigned: BTreeSet<WorkId> = assignment.allocations.iter().map(|one| one.id).collect();
        for (_, one) in state.allocations.iter_mut().filter(|(id, _)| !assigned.contains(id)) {
            one.is_assigned = Some(false);
            one.end(Ending::Stopped);
        }
        for allocation in &assignment.allocations {
            let is_known = state.allocations.contains_key(&allocation.id);
            if !is_known && let Some(ended) = state_without_runner(allocation) {
                absent.insert(allocation.id, Arc::new(ended));
                continue;
            }
            let one = state.allocations.entry(allocation.id);
            let one = one.or_insert_with(|| SimAllocation::new(allocation));
            (one.allocation, one.is_assigned) = (allocation.clone(), Some(true));
            if allocation.state.status == ClientStatus::Lost {
                one.end(Ending::Lost);
            } else if allocation.state.status.is_terminal() || allocation.desired == DesiredStatus::Stop {
                one.end(Ending::Stopped);
            }
            if !is_known && allocation.exclusive {
                let lease = self.leased.lock().get(&allocation.id).copied();
                lease.inspect(|lease| one.lease.renew(*lease, now_ms));
                self.has_news.notify_one();
            }
        }
        *self.absent.lock() = absent;
        self.machine.changed.notify_one();
    }

    /// Renews the lease of exclusive allocations.
    pub(super) fn grant(&self, allocations: &[WorkId], lease: LeaseDeadlines) {
        let now_ms = self.machine.now_ms();
        *self.leased.lock() = allocations.iter().map(|id| (*id, lease)).collect();
        let mut state = self.machine.state();
        for id in allocations {
            if let Some(one) = state.allocations.get_mut(id) {
                one.lease.renew(lease, now_ms);
            }
        }
        self.machine.changed.notify_one();
    }

    /// Takes the next step with each allocation. Returns the time until the next step is due.
    fn advance(&self) -> Duration {
        let now_ms = self.machine.now_ms();
        let state = &mut *self.machine.state();
        let (mut allocations, mut pause) = (std::mem::take(&mut state.allocations), SIGN_OF_LIFE);
        for one in allocations.values_mut().filter(|one| !one.is_over) {
            self.advance_one(state, one, now_ms);
            if let Some(at_ms) = one.prepared_at_ms.filter(|at_ms| *at_ms > now_ms) {
                pause = pause.min(Duration::from_millis(at_ms - now_ms));
            }
        }
        allocations.retain(|_, one| !one.is_over || one.is_assigned != Some(false));
        state.allocations = allocations;
        self.publish(state);
        pause
    }

    fn advance_one(&self, state: &mut MachineState, one: &mut SimAllocation, now_ms: u64) {
        let id = one.allocation.id;
        if one.lease.has_run_out(now_ms) {
            one.end(Ending::Lost);
        }
        if let Some(task) = state.tasks.get_mut(&id) {
            match task.end {
                None => return task.accept(&one.terms(now_ms), now_ms),
                Some(TaskEndCause::Abandoned) => one.end(Ending::Lost),
                Some(TaskEndCause::Itself) => one.end(Ending::Failed),
                // The task starts again if its lease was renewed after the stop signal.
                Some(_) => {}
            }
            state.tasks.remove(&id);
        }
        one.is_over = one.ending.is_some();
        if one.is_over || one.is_assigned != Some(true) {
            return;
        }
        let prepare = || {
            let longest_ms = *state.chance.pick(&[50, 50, PREPARATION_MS_MAX]);
            now_ms + state.chance.below(longest_ms)
        };
        let is_prepared = now_ms >= *one.prepared_at_ms.get_or_insert_with(prepare);
        if is_prepared && (!one.allocation.exclusive || one.lease.allows_start(now_ms)) {
            one.lease.note_start();
            one.has_started = true;
            state.volumes.extend(one.mounted().map(|volume| volume.engine_name));
            let terms = one.terms(now_ms);
            self.machine.start_task(state, &one.allocation, &terms, now_ms);
        }
    }

    fn publish(&self, state: &MachineState) {
        let mut reports = self.reports.lock();
        let mut states = self.absent.lock().clone();
        for (id, one) in &state.allocations {
            states.insert(*id, one.state(state.tasks.get(id), reports.states.get(id)));
        }
        let started = state.allocations.values().filter(|one| one.has_started && !one.is_over);
        let volumes = VolumeReport {
            wishes: Vec::new(),
            engine: "docker".to_owned(),
            present: state.volumes.clone(),
            is_cut: false,
            mounted: started.filter_map(SimAllocation::mounted).collect(),
        };
        if states != reports.states || reports.volumes.as_deref() != Some(&volumes) {
            (reports.states, reports.volumes) = (states, Some(Arc::new(volumes)));
            self.has_news.notify_one();
        }
    }
}
