//! The runner of a task: prepares it, has a supervisor run it, and decides after each end what follows.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use revoada_net::random::insecure_random_u64;
use revoada_scheduler::{TaskEvent, TaskPhase, TaskSpec};

use super::AllocationRunner;
use super::board::{AllocationBoard, AllocationEnding};
use super::events::{self, duration_text, event};
use super::lifecycle::TaskStopReason;
use super::restarts::{AttemptEnd, RestartVerdict, restarted_exits};
use crate::clock::{boot_time_ms, unix_time_ns};
use crate::containers::interruption::TaskInterruption;
use crate::folders;
use crate::supervisor::protocol::{TaskEndCause, TaskExit, TaskRun};

/// The pause before a task starts again that its supervisor had to stop.
pub(super) const INTERRUPTION_PAUSE: Duration = Duration::from_millis(100);

/// The reason why an attempt to start a task has failed.
pub(super) struct StartFailure {
    /// The name of its event.
    pub kind: &'static str,
    /// Its sentence.
    pub message: String,
    /// Another attempt may work.
    pub is_recoverable: bool,
}

/// The runner of one task.
pub(super) struct TaskRunner {
    /// The runner of its allocation.
    pub of: Arc<AllocationRunner>,
    /// Its name.
    pub name: String,
    /// The folder of its supervisor.
    pub folder: PathBuf,
}

impl TaskRunner {
    /// Makes the runner of one of an allocation's tasks.
    pub fn new(of: &Arc<AllocationRunner>, spec: &TaskSpec) -> Self {
        // A task with any other name never starts.
        let name = Some(spec.name.as_str()).filter(|name| folders::is_task_name(name));
        Self {
            folder: of
                .context()
                .runtime
                .join(folders::SUPERVISORS)
                .join(name.unwrap_or("alloc")),
            of: Arc::clone(of),
            name: spec.name.clone(),
        }
    }

    /// Returns the task in the current version of its job.
    pub fn spec<'a>(&self, board: &'a AllocationBoard) -> &'a TaskSpec {
        let tasks = &board.context.group.tasks;
        &tasks[tasks.iter().position(|task| task.name == self.name).unwrap_or(0)]
    }

    /// Adds an event.
    pub fn record(&self, event: &TaskEvent) {
        self.of.change(&mut |board| board.record(&self.name, event.clone()));
    }

    /// Adds an event, unless the last one says the same.
    pub fn note(&self, kind: &str, message: &str) {
        self.of
            .change(&mut |board| board.note(&self.name, event(kind, message)));
    }

    /// Runs the task whenever it should run. It never returns.
    pub async fn run(&self) {
        self.adopt().await;
        loop {
            self.of
                .until(&|board| board.task(&self.name).state.phase != TaskPhase::Dead)
                .await;
            let must_stop = |board: &AllocationBoard| board.stop_reason(self.spec(board)).is_some();
            let prepared = tokio::select! {
                biased;
                () = self.of.until(&must_stop) => None,
                prepared = Box::pin(self.prepare()) => Some(prepared),
            };
            let ended = match prepared {
                None => Ok(None),
                Some(Ok(prepared)) => Box::pin(self.launch(prepared)).await.map(Some),
                Some(Err(failure)) => Err(failure),
            };
            let interruption = match &ended {
                Ok(Some(run)) => self.interruption_of(run).await,
                _ => None,
            };
            if matches!(ended, Ok(Some(_))) {
                Box::pin(self.keep_copies_after_exit()).await;
            }
            self.of.change(&mut |board| match &ended {
                Ok(None) => self.end_waiting(board),
                Ok(Some(run)) => self.conclude(board, run, interruption),
                Err(failure) => self.fail_start(board, failure),
            });
        }
    }

    /// Follows a run that an earlier agent has started, and deals with one that has ended since.
    async fn adopt(&self) {
        let found = Box::pin(self.attach()).await;
        let found = found.filter(|run| self.of.read(&|board| run.number > board.task(&self.name).ended_run));
        let interruption = match &found {
            Some(run) => self.interruption_of(run).await,
            None => None,
        };
        if found.is_some() {
            Box::pin(self.keep_copies_after_exit()).await;
        }
        self.of.change(&mut |board| {
            match &found {
                Some(run) => self.conclude(board, run, interruption),
                None if board.task(&self.name).state.phase == TaskPhase::Running => {
                    let exit = Some(TaskExit {
                        cause: TaskEndCause::Halted,
                        ..TaskExit::default()
                    });
                    self.conclude(
                        board,
                        &TaskRun {
                            exit,
                            ..TaskRun::default()
                        },
                        None,
                    );
                }
                None => {}
            }
            board.live_mut(&self.name).is_examined = true;
        });
    }

    /// Adds the event that says why the task has to stop, if its next one does not.
    pub fn explain(&self, board: &mut AllocationBoard, reason: &TaskStopReason) {
        let event = match reason {
            TaskStopReason::Sibling(name) => {
                let failed = event("Sibling Task Failed", &format!("Task's sibling {name:?} failed"));
                events::with(failed, "failed_sibling", name)
            }
            TaskStopReason::Leader => event("Leader Task Dead", "Leader Task in Group dead"),
            TaskStopReason::MainTasks => event("Main Tasks Dead", "Main tasks in the group died"),
            TaskStopReason::Ending(ending) => match ending.loss() {
                Some(reason) => event("Lost", reason),
                None => return,
            },
            TaskStopReason::Failed => return,
        };
        if !board
            .task(&self.name)
            .state
            .events
            .iter()
            .any(|earlier| earlier.message == event.message)
        {
            board.record(&self.name, event);
        }
    }

    /// Ends a task for good that does not run.
    pub fn end_waiting(&self, board: &mut AllocationBoard) {
        if let Some(reason) = board.stop_reason(self.spec(board)) {
            self.explain(board, &reason);
        }
        board.live_mut(&self.name).is_queued = false;
        board.record(&self.name, event("Killed", "Task successfully killed"));
        board.mark_dead(&self.name);
    }

    /// Records the start of a run, once.
    pub fn mark_started(&self, board: &mut AllocationBoard, number: u64) {
        let task = board.task_mut(&self.name);
        task.state.phase = TaskPhase::Running;
        if std::mem::replace(&mut task.started_run, number) != number {
            (task.has_started, task.state.started_ns) = (true, unix_time_ns());
            board.record(&self.name, event("Started", "Task started by client"));
        }
    }

    /// Deals with the end of a run.
    fn conclude(&self, board: &mut AllocationBoard, run: &TaskRun, interruption: Option<TaskInterruption>) {
        let exit = run.exit.clone().unwrap_or_default();
        if run.leader.is_some() && !matches!(exit.cause, TaskEndCause::Halted | TaskEndCause::StartFailure) {
            self.mark_started(board, run.number);
            board.record(&self.name, events::terminated(&exit));
        }
        board.adopted_checks.clear();
        board.progress.passing_checks.clear();
        let live = board.live_mut(&self.name);
        let was_examined = std::mem::take(live).is_examined;
        live.is_examined = true;
        let task = board.task_mut(&self.name);
        (task.state.phase, task.ended_run) = (TaskPhase::Pending, run.number.max(task.ended_run));
        task.changed_templates.clear();
        task.has_lost_mount = false;
        let (restart, is_killed) = (task.restart.take(), std::mem::take(&mut task.is_killed));
        match exit.cause {
            TaskEndCause::Abandoned => board.end(AllocationEnding::Abandoned),
            TaskEndCause::Lease if !was_examined => self.adopt_lease(board, run),
            _ => board.check_lease(boot_time_ms()),
        }
        let is_stopped = board.progress.ending.is_some() && exit.cause != TaskEndCause::Itself;
        if is_killed || is_stopped || board.task(&self.name).state.failed {
            return self.end_waiting(board);
        }
        if let Some(interruption) = interruption {
            return self.recover_from(board, interruption);
        }
        match (exit.cause, restart) {
            (_, Some(true)) => self.apply_policy(board, AttemptEnd::Failure),
            (TaskEndCause::Halted, _) => {
                let task = board.task_mut(&self.name);
                (task.has_started, task.has_artifacts) = (false, false);
                self.restart_after(
                    board,
                    INTERRUPTION_PAUSE,
                    "The node's machine or its tasks were stopped",
                );
            }
            (TaskEndCause::Lease | TaskEndCause::Abandoned, _) => {
                self.restart_after(board, INTERRUPTION_PAUSE, "No leader renewed the lease in time");
            }
            (TaskEndCause::Ordered, _) | (_, Some(false)) => self.restart_after(board, Duration::ZERO, ""),
            (TaskEndCause::StartFailure, _) => {
                board.record(&self.name, event("Driver Failure", &exit.message));
                self.apply_policy(board, AttemptEnd::Obstacle);
            }
            (TaskEndCause::Itself, _) if exit.code == 0 => self.apply_policy(board, AttemptEnd::Success),
            (TaskEndCause::Itself, _) => self.apply_policy(board, AttemptEnd::Failure),
        }
    }

    /// Takes over the lease under which an earlier agent has started a run.
    pub fn adopt_lease(&self, board: &mut AllocationBoard, run: &TaskRun) {
        if let Some(lease) = run.lease {
            let now_ms = boot_time_ms();
            board.lease.adopt(lease, now_ms);
            board.check_lease(now_ms);
        }
    }

    fn fail_start(&self, board: &mut AllocationBoard, failure: &StartFailure) {
        board.record(&self.name, event(failure.kind, &failure.message));
        self.apply_policy(
            board,
            if failure.is_recoverable {
                AttemptEnd::Obstacle
            } else {
                AttemptEnd::Unrecoverable
            },
        );
    }

    pub fn apply_policy(&self, board: &mut AllocationBoard, end: AttemptEnd) {
        let spec = self.spec(board);
        let exits = restarted_exits(board.context.version.job.kind, &board.context.group, spec);
        let (policy, must_stop) = (spec.restart_policy.clone(), board.stop_reason(spec).is_some());
        match board
            .task_mut(&self.name)
            .recent
            .decide(&policy, exits, end, unix_time_ns(), insecure_random_u64())
        {
            RestartVerdict::Complete => board.mark_dead(&self.name),
            _ if must_stop => self.end_waiting(board),
            RestartVerdict::Restart(delay, reason) => self.restart_after(board, delay, reason),
            RestartVerdict::Fail(reason) => {
                let mut failure = events::with(event("Not Restarting", &reason), "fails_task", "true");
                failure.fails_task = true;
                board.record(&self.name, failure);
                board.mark_dead(&self.name);
            }
        }
    }

    pub fn restart_after(&self, board: &mut AllocationBoard, delay: Duration, reason: &str) {
        let is_usual = matches!(reason, "" | "Restart within policy");
        let prefix = if is_usual {
            String::new()
        } else {
            format!("{reason} - ")
        };
        let restarting = event(
            "Restarting",
            &format!("{prefix}Task restarting in {}", duration_text(delay)),
        );
        let restarting = events::with(restarting, "start_delay", &delay.as_nanos().to_string());
        board.record(&self.name, events::with(restarting, "restart_reason", reason));
        let task = board.task_mut(&self.name);
        task.state.restarts = task.state.restarts.saturating_add(1);
        task.state.last_restart_ns = unix_time_ns();
        task.not_before_ns = unix_time_ns().saturating_add(delay.as_nanos().try_into().unwrap_or(u64::MAX));
    }
}
