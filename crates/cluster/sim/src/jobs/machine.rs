//! The parts of a machine that outlive its node's process: its clock, its supervisors with their tasks, and its files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::{Mutex, MutexGuard};
use revoada_core::fencing::BootTime;
use revoada_failover::{StopAction, StopSchedule, StopTerms, TaskEndCause, since_boot_ms};
use revoada_mesh::runtime::Runtime;
use revoada_scheduler::{Allocation, WorkId};
use tokio::sync::Notify;

use super::agent::SimAllocation;
use super::leader::SimTerm;
use crate::entropy::SeededRng;
use crate::executor::SimInstant;
use crate::fencing::RATE_DEVIATION;
use crate::oracles::jobs::TaskLedger;
use crate::runtime::{RIGHT, SimNodeRuntime, SimProcess};
use crate::wire::MachineIndex;

/// The longest time that a task survives SIGKILL, in milliseconds. A watchdog resets the machine before the lease ends.
const SURVIVES_KILL_MS_MAX: u64 = 4_800;

/// One run of a task, with its supervisor.
pub(super) struct SimTask {
    /// The supervisor's deadlines.
    pub schedule: StopSchedule,
    /// The reason of its end, once it has ended.
    pub end: Option<TaskEndCause>,
    /// The time at which it exits without SIGKILL.
    exits_at_ms: u64,
    /// Wakes the supervisor.
    changed: Arc<Notify>,
}

/// The state of a machine.
pub(super) struct MachineState {
    /// The supervisors' processes; none while the machine is off.
    processes: Option<Arc<SimProcess>>,
    booted: Option<SimInstant>,
    /// The last run of each allocation since the boot, until an agent has seen its end.
    pub tasks: BTreeMap<WorkId, SimTask>,
    /// The agent's allocations. The next agent reads them from files, which are not synced.
    pub allocations: BTreeMap<WorkId, SimAllocation>,
    /// The engine's names of its volumes.
    pub volumes: BTreeSet<String>,
    /// The connections that wait in the queue of a frozen node's port.
    pub queued_connections: u32,
    pub chance: SeededRng,
}

/// A machine that runs jobs.
pub struct JobMachine {
    /// Its place.
    pub place: MachineIndex,
    /// The rate of its clock, in parts per million.
    pub rate: u64,
    state: Mutex<MachineState>,
    /// The term of its node, while that leads.
    pub(super) term: Mutex<Weak<SimTerm>>,
    /// Wakes its agent.
    pub(super) changed: Notify,
    ledger: Arc<TaskLedger>,
}

impl JobMachine {
    pub(super) fn new(seed: u64, place: MachineIndex, ledger: Arc<TaskLedger>) -> Arc<Self> {
        let mut chance = SeededRng::of(seed, &format!("job machine {place}"));
        // Mostly the extremes, for which the margin of a lease is made.
        let (slowest, fastest) = (RIGHT - RATE_DEVIATION, RIGHT + RATE_DEVIATION);
        let rates = [slowest, fastest, chance.between(slowest, fastest)];
        Arc::new(Self {
            place,
            rate: *chance.pick(&rates),
            state: Mutex::new(MachineState {
                processes: None,
                booted: None,
                tasks: BTreeMap::new(),
                allocations: BTreeMap::new(),
                volumes: BTreeSet::new(),
                queued_connections: 0,
                chance,
            }),
            term: Mutex::default(),
            changed: Notify::new(),
            ledger,
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock()
    }

    /// Returns the term of its node, unless that knows that the term has ended.
    pub fn current_term(&self) -> Option<Arc<SimTerm>> {
        let term = self.term.lock().upgrade();
        term.filter(|term| term.is_current())
    }

    /// Boots it, unless it is on. Its node's next process has no term.
    pub fn power_on(&self, panics: &Arc<Mutex<Vec<String>>>) {
        *self.term.lock() = Weak::new();
        let mut state = self.state();
        if state.processes.is_none() {
            let processes = SimProcess::new(panics.clone());
            processes.set_rate(self.rate);
            (state.processes, state.booted) = (Some(processes), Some(SimInstant::now()));
        }
    }

    /// Ends its tasks, and loses the files of some allocations.
    pub fn power_off(&self) {
        let state = &mut *self.state();
        if let Some(processes) = state.processes.take() {
            processes.kill();
        }
        for allocation in std::mem::take(&mut state.tasks).into_keys() {
            self.ledger.ended(allocation, "with its machine");
        }
        state.allocations.retain(|_, _| state.chance.permille(700));
    }

    /// Returns the time on its `CLOCK_BOOTTIME`.
    pub(super) fn boot_time(&self) -> BootTime {
        let booted = self.state().booted;
        let passed = booted.map_or(Duration::ZERO, |booted| SimInstant::now() - booted);
        let nanos = passed.as_nanos() * u128::from(self.rate) / u128::from(RIGHT);
        BootTime::since_boot(Duration::from_nanos(nanos as u64))
    }

    pub(super) fn now_ms(&self) -> u64 {
        since_boot_ms(self.boot_time())
    }

    /// Makes the task of an allocation exit with an error.
    pub fn crash_task(&self, allocation: WorkId) {
        if let Some(task) = self.state().tasks.get_mut(&allocation) {
            task.exits_at_ms = 0;
            task.changed.notify_one();
        }
    }

    /// Starts a supervisor with the task of an allocation.
    pub(super) fn start_task(
        self: &Arc<Self>,
        state: &mut MachineState,
        allocation: &Arc<Allocation>,
        terms: &StopTerms,
        now_ms: u64,
    ) {
        let Some(processes) = &state.processes else { return };
        let mut task = SimTask {
            schedule: StopSchedule::default(),
            end: None,
            exits_at_ms: u64::MAX,
            changed: Arc::default(),
        };
        task.accept(terms, now_ms);
        let supervisor = self.clone().supervise(allocation.id, task.changed.clone());
        state.tasks.insert(allocation.id, task);
        self.ledger.started(allocation, self.place);
        processes.enter(|| SimNodeRuntime::detach(supervisor));
    }

    async fn supervise(self: Arc<Self>, allocation: WorkId, changed: Arc<Notify>) {
        while let Some(pause) = self.check_task(allocation) {
            // Both a change and the time lead to the next check.
            let _ = SimNodeRuntime::timeout(pause, changed.notified()).await;
        }
        self.changed.notify_one();
    }

    /// Does what the supervisor's schedule says. Returns the time until the next check; none once the task has ended.
    fn check_task(&self, allocation: WorkId) -> Option<Duration> {
        let now_ms = self.now_ms();
        let MachineState { tasks, chance, .. } = &mut *self.state();
        let task = tasks.get_mut(&allocation)?;
        while now_ms < task.exits_at_ms {
            let until_ms = match task.schedule.check(now_ms) {
                StopAction::WaitUntil(time_ms) => time_ms,
                StopAction::Signal => {
                    // The others ignore their stop signal.
                    if chance.permille(400) {
                        task.exits_at_ms = now_ms + chance.below(2_000);
                    }
                    continue;
                }
                StopAction::Kill => {
                    let longest_ms = *chance.pick(&[1, SURVIVES_KILL_MS_MAX]);
                    task.exits_at_ms = task.exits_at_ms.min(now_ms + chance.between(1, longest_ms));
                    task.exits_at_ms
                }
            };
            return Some(Duration::from_millis(until_ms.min(task.exits_at_ms) - now_ms));
        }
        task.end = Some(task.schedule.cause);
        self.ledger.ended(allocation, &format!("({:?})", task.schedule.cause));
        None
    }
}

impl SimTask {
    /// Takes a sign of life from the agent.
    pub fn accept(&mut self, terms: &StopTerms, now_ms: u64) {
        let was_running = !self.is_stopping();
        self.schedule.accept(terms, now_ms);
        // Other terms only postpone its deadlines.
        if was_running && self.is_stopping() {
            self.changed.notify_one();
        }
    }

    /// Returns true if its supervisor has begun to stop it.
    pub fn is_stopping(&self) -> bool {
        self.schedule.cause != TaskEndCause::Itself
    }
}
