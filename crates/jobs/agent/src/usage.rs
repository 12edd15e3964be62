//! Measures the CPU and memory of the node's tasks and of its machine, and keeps a short history in memory.
//!
//! Requests are answered from the last measurements, so their number does not change the cost. Rejected: measuring twice
//! for each request, as Nomad's routes for statistics do. That gives no history, and `/metrics` cannot wait.

mod machine;
mod meter;
mod metrics;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use revoada_scheduler::{MeasuredMachine, MeasuredTask, USAGE_STEP, WorkId};
use revoada_system::task;
use tokio::time::{Instant, sleep, timeout};

use self::machine::MachineReading;
use self::meter::TaskMeter;
pub(crate) use self::metrics::text as metrics_text;
use crate::allocation::AgentShared;
use crate::clock::unix_time_ns;
use crate::driver::RunningTask;

/// The shortest and the longest time between two measurements of all tasks.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(5);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Within those bounds, the pause after a round is this many times as long as the round. Measuring a task without a
/// cgroup reads all processes of the machine.
const PAUSE_PER_ROUND: u32 = 50;
/// The time between the first two measurements of a task or of the machine.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for one measurement.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(3);
/// The most tasks that are measured at a time.
const MEASURED_AT_ONCE_MAX: usize = 4;

/// A task of an allocation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct TaskKey {
    allocation: WorkId,
    task: String,
}

/// The measurements of a node.
pub(crate) struct NodeUsage {
    /// The start of the first step of all histories.
    began: Instant,
    tasks: Mutex<BTreeMap<TaskKey, TaskMeter>>,
    machine: Mutex<Option<MeasuredMachine>>,
}

impl NodeUsage {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            tasks: Mutex::default(),
            machine: Mutex::default(),
        }
    }

    /// Returns the load of the machine; none in the first second.
    pub fn machine(&self) -> Option<MeasuredMachine> {
        *self.machine.lock()
    }

    /// Returns the tasks that run, and those that have ended within the time of a history. Only the allocations that
    /// `wants_history` accepts have their history.
    pub fn tasks(&self, wants_history: &dyn Fn(WorkId) -> bool) -> Vec<MeasuredTask> {
        let tasks = self.tasks.lock();
        let measured = tasks.iter().map(|(key, meter)| MeasuredTask {
            allocation: key.allocation,
            task: key.task.clone(),
            current: meter.current(),
            history: match wants_history(key.allocation) {
                true => meter.history(),
                false => Vec::new(),
            },
        });
        measured.collect()
    }

    /// Measures until it is dropped.
    pub async fn keep(&self, agent: &AgentShared) {
        tokio::join!(self.keep_machine(), self.keep_tasks(agent));
    }

    async fn keep_machine(&self) {
        let (mut before, mut pause) = (task::blocking(MachineReading::take).await, FIRST_INTERVAL);
        loop {
            sleep(pause).await;
            let after = task::blocking(MachineReading::take).await;
            *self.machine.lock() = before.zip(after).map(|(before, after)| after.since(&before));
            (before, pause) = (after, ROUND_INTERVAL_MIN);
        }
    }

    async fn keep_tasks(&self, agent: &AgentShared) {
        let (mut changes, mut next_round) = (agent.states.subscribe(), Instant::now());
        loop {
            let (began, running) = (Instant::now(), running_tasks(agent));
            let is_round = began >= next_round;
            let due = self.select_due(agent, running, is_round);
            let measurements = futures::stream::iter(due);
            measurements
                .for_each_concurrent(MEASURED_AT_ONCE_MAX, |(key, task)| self.measure(agent, key, task))
                .await;
            if is_round {
                let pause = began.elapsed() * PAUSE_PER_ROUND;
                next_round = Instant::now() + pause.clamp(ROUND_INTERVAL_MIN, ROUND_INTERVAL_MAX);
            }
            // A task that has just started is measured at once.
            drop(timeout(FIRST_INTERVAL, changes.changed()).await);
        }
    }

    /// Notes which tasks have ended, and returns the running ones that have to be measured now.
    fn select_due(
        &self,
        agent: &AgentShared,
        mut running: BTreeMap<TaskKey, RunningTask>,
        is_round: bool,
    ) -> BTreeMap<TaskKey, RunningTask> {
        let (states, now, step) = (agent.states.borrow(), Instant::now(), self.step());
        let mut meters = self.tasks.lock();
        meters.retain(|key, meter| {
            if !running.contains_key(key) {
                meter.record_absence(step);
            }
            states.contains_key(&key.allocation) && (running.contains_key(key) || !meter.is_blank())
        });
        running.retain(|key, task| meters.entry(key.clone()).or_default().begin(task.pid, now, is_round));
        running
    }

    async fn measure(&self, agent: &AgentShared, key: TaskKey, task: RunningTask) {
        let Ok(Some(usage)) = timeout(MEASURE_TIME_MAX, task.driver.usage(&task)).await else {
            return;
        };
        let started_ns = || {
            Some(
                agent
                    .states
                    .borrow()
                    .get(&key.allocation)?
                    .tasks
                    .get(&key.task)?
                    .started_ns,
            )
        };
        let uptime = Duration::from_nanos(unix_time_ns().saturating_sub(started_ns().unwrap_or_default()));
        if let Some(meter) = self.tasks.lock().get_mut(&key) {
            meter.record(usage, uptime, Instant::now(), self.step());
        }
    }

    /// Returns the number of the present step of the histories.
    fn step(&self) -> u64 {
        self.began.elapsed().as_secs() / USAGE_STEP.as_secs()
    }
}

fn running_tasks(agent: &AgentShared) -> BTreeMap<TaskKey, RunningTask> {
    let mut running = BTreeMap::new();
    for runner in agent.all_runners() {
        let context = runner.context();
        for task in context.group.tasks.iter().filter_map(|spec| runner.running(&spec.name)) {
            let key = TaskKey {
                allocation: runner.id,
                task: task.task.spec.name.clone(),
            };
            running.insert(key, task);
        }
    }
    running
}
