//! The state of an allocation on its node: one value that all parts of its runner read, change and wait on.
//!
//! [`AllocationProgress`] is the part that is stored for the next agent. Rejected: messages between the tasks' runners,
//! whose order would have to be restored after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use revoada_failover::HeldLease;
use revoada_scheduler::limits::TASK_EVENTS_KEPT;
use revoada_scheduler::{
    AllocationHealth, AllocationState, ClientStatus, StringMap, TaskEvent, TaskPhase, TaskSpec, TaskState,
};
use serde::{Deserialize, Serialize};

use super::events::{self, event};
use super::lifecycle::LifecycleRole;
use super::restarts::RestartCount;
use crate::checks::{CheckResult, CheckStatus, ServiceHealth};
use crate::clock::unix_time_ns;
use crate::driver::{AllocationResources, RunningTask};
use crate::supervisor::protocol::LeaseDeadlines;
use crate::task::AllocationContext;

/// The most signals that wait for one supervisor.
const SIGNALS_MAX: usize = 16;

/// The reason why an allocation ends before its tasks do. A later one replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum AllocationEnding {
    /// It should stop. Its poststop tasks still run.
    Stopped,
    /// The leader does not have it, or has it as ended. Nothing starts.
    Withdrawn,
    /// The leader has it as lost.
    Lost,
    /// A supervisor has stopped a task because no agent showed life.
    Abandoned,
    /// Its lease has run out.
    LeaseOver,
}

impl AllocationEnding {
    /// Returns the reason why it is lost, if it is.
    pub fn loss(self) -> Option<&'static str> {
        match self {
            Self::Stopped | Self::Withdrawn => None,
            Self::Lost => Some("alloc is lost since its node is down"),
            Self::Abandoned => Some("alloc is lost since its node's process was down for too long"),
            Self::LeaseOver => Some("alloc is lost since it is exclusive and no leader renewed its lease"),
        }
    }
}

/// The stored state of a task.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredTask {
    /// The state that the leader gets.
    pub state: TaskState,
    /// Its recent restarts.
    pub recent: RestartCount,
    /// The earliest time of its next start.
    pub not_before_ns: u64,
    /// The last run whose start is among its events.
    pub started_run: u64,
    /// The last run whose end is among them.
    pub ended_run: u64,
    /// It has started, for the tasks that wait for that.
    pub has_started: bool,
    /// Its artifacts are downloaded.
    pub has_artifacts: bool,
    /// It is stopped in order to restart; with true, that counts as a failure.
    pub restart: Option<bool>,
    /// It is stopped because the mount of a mirrored volume has failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_mount: bool,
    /// It is stopped for good.
    pub is_killed: bool,
    /// The positions of the templates whose files have changed, until the task has been restarted or told.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub changed_templates: BTreeSet<usize>,
}

/// The stored state of an allocation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AllocationProgress {
    /// Its tasks.
    pub tasks: BTreeMap<String, StoredTask>,
    /// The verdict on it.
    pub health: Option<AllocationHealth>,
    /// The reason of its early end.
    pub ending: Option<AllocationEnding>,
    /// The allocations that it waited for have ended, and it has their data.
    pub has_succeeded: bool,
    /// It waits for nothing more.
    pub is_admitted: bool,
    /// Its ports were free.
    pub has_ports: bool,
    /// Its tasks have ended, and their drivers hold nothing more.
    pub is_over: bool,
    /// The ids of its checks that pass.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub passing_checks: BTreeSet<String>,
}

/// The state of a task that ends with the agent.
#[derive(Clone, Default)]
pub(super) struct LiveTask {
    /// Its runner has looked for a supervisor.
    pub is_examined: bool,
    /// It waits for its turn among the node's starts.
    pub is_queued: bool,
    /// The task, while it runs.
    pub running: Option<RunningTask>,
    /// The variables from its templates.
    pub template_env: StringMap,
    /// The digests of its templates' last texts. They are not stored, because they would let a reader guess secrets.
    pub template_digests: Vec<blake3::Hash>,
    /// Its services are deregistered, because it is about to stop.
    pub is_leaving: bool,
    /// The time between its stop signal and SIGKILL, if a `preStop` hook has used a part of its `kill_timeout`.
    pub rest_of_grace: Option<Duration>,
    /// Its supervisor should stop it.
    pub should_stop: bool,
    /// The signals that its supervisor should send.
    pub signals: Vec<String>,
}

/// A task's specification with its stored state.
pub(super) struct BoardTask<'a> {
    pub spec: &'a TaskSpec,
    pub stored: &'a StoredTask,
}

/// The whole state of an allocation.
pub(super) struct AllocationBoard {
    /// The allocation, with its job.
    pub context: Arc<AllocationContext>,
    /// The part that is stored.
    pub progress: AllocationProgress,
    /// The other part of each task.
    pub live: BTreeMap<String, LiveTask>,
    /// The assignment has it; none before the first one.
    pub is_assigned: Option<bool>,
    /// The sentence about the group for which only the start of its tasks still waits.
    pub awaited_group: Option<String>,
    /// Another allocation has taken its data.
    pub has_handed_over: bool,
    /// Its folder exists.
    pub has_folder: bool,
    /// The results of its hooks; none until this agent has prepared them.
    pub resources: Option<AllocationResources>,
    /// Its services and their checks.
    pub services: ServiceHealth,
    /// The ids of the checks that passed under the last agent; empty once a task has ended.
    pub adopted_checks: BTreeSet<String>,
    /// The processes that those results are about.
    pub checked_pids: Vec<Option<u32>>,
    /// The ports inside its network.
    pub listening: Vec<u16>,
    /// The end of the group's `shutdown_delay` on the clock of leases, once its services are deregistered.
    pub shutdown_at_ms: Option<u64>,
    /// Its lease, if it is exclusive.
    pub lease: HeldLease,
}

impl AllocationBoard {
    /// Makes the board of an allocation, and adds the tasks that `progress` lacks.
    pub fn new(context: Arc<AllocationContext>, progress: AllocationProgress, has_folder: bool) -> Self {
        let mut board = Self {
            context: Arc::clone(&context),
            adopted_checks: progress.passing_checks.clone(),
            progress,
            live: BTreeMap::new(),
            is_assigned: None,
            awaited_group: None,
            has_handed_over: false,
            has_folder,
            resources: None,
            services: ServiceHealth::default(),
            checked_pids: Vec::new(),
            listening: Vec::new(),
            shutdown_at_ms: None,
            lease: HeldLease::default(),
        };
        for task in &context.group.tasks {
            board.live_mut(&task.name);
            if board.task_mut(&task.name).state.events.is_empty() {
                board.record(&task.name, event("Received", "Task received by client"));
            }
        }
        board.progress.tasks.retain(|name, _| board.live.contains_key(name));
        board
    }

    /// Returns the stored state of one of its tasks.
    pub fn task(&self, name: &str) -> &StoredTask {
        &self.progress.tasks[name]
    }

    /// Returns the same, to be changed.
    pub fn task_mut(&mut self, name: &str) -> &mut StoredTask {
        self.progress.tasks.entry(name.to_owned()).or_default()
    }

    /// Returns the other state of a task, to be changed.
    pub fn live_mut(&mut self, name: &str) -> &mut LiveTask {
        self.live.entry(name.to_owned()).or_default()
    }

    /// Returns its tasks in the order of the job.
    pub fn tasks(&self) -> impl Iterator<Item = BoardTask<'_>> + Clone {
        self.context.group.tasks.iter().map(|spec| BoardTask {
            spec,
            stored: self.task(&spec.name),
        })
    }

    /// Returns true if all its tasks have ended for good.
    pub fn is_dead(&self) -> bool {
        self.progress
            .tasks
            .values()
            .all(|task| task.state.phase == TaskPhase::Dead)
    }

    /// Returns true if one of its tasks has failed for good.
    pub fn has_failed(&self) -> bool {
        self.progress.tasks.values().any(|task| task.state.failed)
    }

    /// Returns true if it has ended, or is about to.
    pub fn is_ending(&self) -> bool {
        self.progress.ending.is_some() || self.has_failed() || self.is_dead()
    }

    /// Returns the first process of each task.
    pub fn running_pids(&self) -> Vec<Option<u32>> {
        self.live
            .values()
            .map(|live| Some(live.running.as_ref()?.pid))
            .collect()
    }

    /// Returns true if the checks of the tasks that run now pass.
    pub fn checks_pass(&self) -> bool {
        self.services.passing && self.checked_pids == self.running_pids()
    }

    /// Takes the results of the checks, which are about these processes.
    pub fn set_services(&mut self, services: ServiceHealth, pids: Vec<Option<u32>>) {
        // A task that is not adopted yet has no results.
        let mut passing = self.adopted_checks.clone();
        for result in &services.results {
            match result.status {
                CheckStatus::Success => passing.insert(result.id.clone()),
                _ => passing.remove(&result.id),
            };
        }
        self.record_check_changes(&services.results);
        (self.progress.passing_checks, self.services, self.checked_pids) = (passing, services, pids);
    }

    /// Adds an event for each check that has begun to fail, or passes again. That of a group's check goes to its first main
    /// task.
    fn record_check_changes(&mut self, results: &[CheckResult]) {
        let context = Arc::clone(&self.context);
        for result in results {
            let last = self.services.results.iter().find(|last| last.id == result.id);
            let was_failing = last.is_some_and(|last| last.is_failing);
            let event = match (was_failing, result.is_failing) {
                (false, true) => events::check_failed(result),
                (true, false) if result.status == CheckStatus::Success => events::check_passed(result),
                _ => continue,
            };
            let is_owner = |task: &&TaskSpec| match &*result.task {
                "" => LifecycleRole::of(task) == LifecycleRole::Main,
                name => task.name == name,
            };
            // A task that is being stopped is expected to fail its checks.
            if let Some(task) = context.group.tasks.iter().find(is_owner).filter(|_| !self.is_ending()) {
                self.record(&task.name, event);
            }
        }
    }

    /// Adds an event to a task.
    pub fn record(&mut self, name: &str, event: TaskEvent) {
        let state = &mut self.task_mut(name).state;
        state.failed |= event.fails_task;
        state.events.push(event);
        state
            .events
            .drain(..state.events.len().saturating_sub(TASK_EVENTS_KEPT));
    }

    /// Adds an event to a task, unless its last one says the same.
    pub fn note(&mut self, name: &str, event: TaskEvent) {
        if self
            .task(name)
            .state
            .events
            .last()
            .is_none_or(|last| last.message != event.message)
        {
            self.record(name, event);
        }
    }

    /// Adds an event to each task that has not ended.
    pub fn note_all(&mut self, event: &TaskEvent) {
        for spec in &Arc::clone(&self.context).group.tasks {
            if self.task(&spec.name).state.phase != TaskPhase::Dead {
                self.note(&spec.name, event.clone());
            }
        }
    }

    /// Marks a task that does not run as ended for good.
    pub fn mark_dead(&mut self, name: &str) {
        let state = &mut self.task_mut(name).state;
        (state.phase, state.finished_ns) = (TaskPhase::Dead, unix_time_ns());
    }

    /// Lets the allocation end. One whose tasks have all ended keeps its outcome.
    pub fn end(&mut self, ending: AllocationEnding) {
        if !self.is_dead() {
            self.progress.ending = self.progress.ending.max(Some(ending));
        }
    }

    /// Ends the allocation if its lease has run out.
    pub fn check_lease(&mut self, now_ms: u64) {
        if self.lease.has_run_out(now_ms) {
            self.end(AllocationEnding::LeaseOver);
        }
    }

    /// Takes a lease, unless the last one has run out.
    pub fn renew(&mut self, lease: LeaseDeadlines, now_ms: u64) {
        self.check_lease(now_ms);
        if self.progress.ending != Some(AllocationEnding::LeaseOver) {
            self.lease.renew(lease, now_ms);
        }
    }

    /// Asks a task that runs to restart. Returns false if it does not run.
    pub fn ask_restart(&mut self, name: &str, reason: &str, is_failure: bool) -> bool {
        let runs = self
            .progress
            .tasks
            .get(name)
            .is_some_and(|task| task.state.phase == TaskPhase::Running);
        if runs && self.task(name).restart.is_none() {
            self.record(name, event("Restart Signaled", reason));
            self.task_mut(name).restart = Some(is_failure);
        }
        runs
    }

    /// Queues a signal for a task that runs.
    pub fn ask_signal(&mut self, name: &str, signal: &str, reason: &str) -> Result<(), String> {
        let live = self.live.get_mut(name).filter(|live| live.running.is_some());
        let signals = &mut live.ok_or("Task not running")?.signals;
        if signals.len() >= SIGNALS_MAX {
            return Err(format!(
                "{SIGNALS_MAX} signals are already pending for the task {name:?}: try again later"
            ));
        }
        signals.push(signal.to_owned());
        let message = format!("Task being sent signal {signal}{reason}");
        self.record(name, events::with(event("Signaling", &message), "task_signal", signal));
        Ok(())
    }

    fn status(&self) -> (ClientStatus, &'static str) {
        let has = |phase| self.progress.tasks.values().any(|task| task.state.phase == phase);
        let is_winding_up = || {
            let mut tasks = self.tasks();
            tasks.clone().any(|task| task.stored.state.started_ns > 0)
                && tasks.all(|BoardTask { spec, stored }| {
                    stored.state.phase == TaskPhase::Dead || LifecycleRole::of(spec) == LifecycleRole::Poststop
                })
        };
        match self.progress.ending.and_then(AllocationEnding::loss) {
            Some(reason) if self.progress.is_over => (ClientStatus::Lost, reason),
            _ if self.progress.is_over && self.has_failed() => (ClientStatus::Failed, "Failed tasks"),
            _ if self.progress.is_over => (ClientStatus::Complete, "All tasks have completed"),
            _ if has(TaskPhase::Running) || is_winding_up() => (ClientStatus::Running, "Tasks are running"),
            _ => (ClientStatus::Pending, "No tasks have started"),
        }
    }

    /// Returns the state that the leader gets.
    pub fn state(&self) -> AllocationState {
        let (status, description) = self.status();
        let mut description = description.to_owned();
        if self.progress.is_over && self.progress.ending.is_some_and(|ending| ending.loss().is_none()) {
            description += AllocationState::INTERRUPTED;
        }
        let is_serving = !self.is_ending();
        let stays = |name: &str| {
            self.live
                .get(name)
                .is_none_or(|live| live.running.is_some() && !live.is_leaving)
        };
        let services = self
            .services
            .services
            .iter()
            .filter(|service| is_serving && stays(&service.task));
        let mut main = self
            .tasks()
            .filter(|task| LifecycleRole::of(task.spec) == LifecycleRole::Main);
        AllocationState {
            status,
            description,
            tasks: self
                .tasks()
                .map(|task| (task.spec.name.clone(), task.stored.state.clone()))
                .collect(),
            health: self.progress.health.clone(),
            services: services.cloned().collect(),
            ready: is_serving && self.checks_pass() && main.all(|task| stays(&task.spec.name)),
            listening: if self.progress.is_over {
                Vec::new()
            } else {
                self.listening.clone()
            },
        }
    }
}
