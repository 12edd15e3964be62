//! The agent's side of a run: starts or finds the supervisor, sends it heartbeats, and stops the task when the board says so.
//!
//! Only the supervisor's report or its exit ends a run. So a task never starts while a process of its last run is
//! alive.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use revoada_core::timestamp::milliseconds;
use revoada_net::backoff::Backoff;
use revoada_scheduler::StringMap;
use revoada_scheduler::limits::TASKS_OUTLIVE_NODE;
use revoada_supervise::guard::RESET_WITHIN;
use revoada_system::task;
use rustix::process::Signal;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::board::{AllocationBoard, AllocationEnding};
use super::events::{self, duration_text, event};
use super::interruption::SUPERVISOR_KILLED;
use super::lifecycle::TaskStopReason;
use super::preparation::{DescribedTask, PreparedTask};
use super::sleep_until_ms;
use super::succession::SupervisorSuccession;
use super::task_runner::{StartFailure, TaskRunner};
use crate::clock::{boot_time_ms, unix_time_ns};
use crate::containers::engine::CHANGE_TIME;
use crate::containers::image_checks;
use crate::driver::{RunningTask, StartedContainer};
use crate::folders::write_failure;
use crate::supervisor::link::HelperLink;
use crate::supervisor::protocol::{
    LogDestination, SOCKET, SupervisorOrder, SupervisorPlan, SupervisorReport, SupervisorTerms, TaskEndCause, TaskExit,
    TaskRun, line,
};
use crate::supervisor::{guard, halt};
use crate::{process_table, signals};

/// The interval at which the agent sends a supervisor a heartbeat. All get theirs at the same time, so the node wakes once.
const HEARTBEAT_INTERVAL_MS: u64 = 2_000;
/// Time after a supervisor should have killed its task at which the agent does that itself.
const OVERDUE_MS: u64 = 1_000;
/// The shortest pause between two of those kills, each of which reads all of `/proc`.
const KILL_PAUSE_MS: u64 = 200;
/// Time after the end of its stop at which a task that survives SIGKILL counts as waiting for a stalled mirrored volume.
const STALLED_MS: u64 = 15_000;
/// The first and the longest pause before the agent tries again to reach a supervisor, or to kill what one has left.
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));
/// The pauses before the agent replaces a guard. They stay short: another task's guard must learn of this run in time.
const GUARD_RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The state of the agent's connection to one supervisor.
struct RunMonitor {
    link: HelperLink,
    /// The run with its newest lease, for the guard and for the wait for its container.
    guarded: watch::Sender<Option<TaskRun>>,
    /// The run, as far as it is known.
    run: Option<TaskRun>,
    /// Gets the run and the variables of its templates with the first report.
    running: Option<oneshot::Sender<(TaskRun, StringMap)>>,
    succession: SupervisorSuccession,
}

impl TaskRunner {
    /// Returns the time between the stop signal and SIGKILL.
    fn kill_timeout(&self, board: &AllocationBoard) -> Duration {
        let rest = board.live.get(&self.name).and_then(|live| live.rest_of_grace);
        rest.unwrap_or(Duration::from_nanos(self.spec(board).kill_timeout))
    }

    /// Returns the terms of the supervisor, without the time at which it gives up on the agent.
    pub fn terms(&self, board: &AllocationBoard) -> SupervisorTerms {
        let spec = self.spec(board);
        let logs = &self.of.agent.logs;
        SupervisorTerms {
            abandon_at_ms: 0,
            lease: board.lease.deadlines,
            stop_signal: signals::parse(&spec.kill_signal)
                .map_or_else(|_| spec.kill_signal.clone(), |signal| signal.name),
            kill_timeout_ms: milliseconds(self.kill_timeout(board)),
            logs: logs.rotation(&board.context, spec),
            log_limits: logs.limits(spec.meta.log_bytes),
            should_stop: board.live.get(&self.name).is_some_and(|live| live.should_stop),
        }
    }

    /// Returns the place of the task's lines in the node's log store.
    pub fn log_destination(&self) -> LogDestination {
        LogDestination {
            store: self.of.agent.logs.store.folder().to_owned(),
            source: crate::logs::source_of(&self.of.context(), &self.name),
        }
    }

    /// Connects to the guard, if the task is exclusive and the node has a watchdog.
    ///
    /// A new guard restarts the watchdog's timer, so none starts while any allocation of the node needs the reset.
    async fn guard(&self, starts_missing: bool) -> Result<Option<HelperLink>, String> {
        let (agent, is_exclusive) = (&self.of.agent, self.of.context().allocation.exclusive);
        let Some(device) = agent.settings.watchdog.as_ref().filter(|_| is_exclusive) else {
            return Ok(None);
        };
        let _alone = agent.guard_start.lock().await;
        let may_start = || starts_missing && !agent.all_runners().iter().any(|runner| runner.read(&is_reset_due));
        guard::connect(&agent.settings, device, &may_start).await.map(Some)
    }

    /// Announces each renewal to the guard, and replaces a guard that has exited. Returns if the task needs none.
    async fn keep_guard(&self, link: &mut Option<HelperLink>, mut runs: watch::Receiver<Option<TaskRun>>) {
        let mut backoff = GUARD_RETRY;
        // A successor that lacks the run would feed the watchdog while the task outlives its lease.
        drop(runs.wait_for(Option::is_some).await);
        loop {
            if let Some(link) = link.as_mut() {
                announce_until_closed(link, &mut runs, &self.folder).await;
            }
            *link = None;
            backoff.wait().await;
            match self.guard(true).await {
                Ok(None) => return,
                Ok(next) => *link = next,
                Err(reason) => self.note("Driver", &reason),
            }
        }
    }

    /// Has a new supervisor run the task, and returns when that has ended.
    pub async fn launch(&self, prepared: PreparedTask<'_>) -> Result<TaskRun, StartFailure> {
        let PreparedTask {
            task,
            driver,
            launch,
            template_env,
            place,
        } = prepared;
        let failed = |message| StartFailure::recoverable("Driver Failure", message);
        let guard = self.guard(true).await.map_err(failed)?;
        let program = &task.of.settings.program;
        let started = HelperLink::start(program, "supervise", &self.folder, self.folder.join(SOCKET)).await;
        let mut link = started.map_err(|error| match error.kind() {
            std::io::ErrorKind::StorageFull => failed(write_failure(&self.folder, &error)),
            _ => failed(format!("cannot start the task's supervisor, {program:?}: {error}")),
        })?;
        let allocation = task.of.folder.clone();
        let (logs, id, name) = (Arc::clone(&self.of.agent.logs), self.of.id, self.name.clone());
        task::blocking(move || logs.finish_import(id, &name)).await;
        let (notes, noted) = std::sync::mpsc::channel();
        let confinement = task::blocking(move || driver.confine(&task, &|message| drop(notes.send(message)))).await;
        noted.try_iter().for_each(|message| self.note("Driver", &message));
        let mut plan = SupervisorPlan {
            number: unix_time_ns().max(self.of.board.borrow().task(&self.name).ended_run + 1),
            allocation,
            task: self.name.clone(),
            log: Some(self.log_destination()),
            launch,
            confinement: confinement.map_err(failed)?,
            template_env,
            terms: SupervisorTerms::default(),
            resumed: None,
        };
        self.of.change(&mut |board| {
            board.lease.note_start();
            plan.terms = with_heartbeat(self.terms(board));
        });
        link.send(&line(&plan)).await;
        let run = TaskRun::of(&plan);
        let keep_turn = async {
            let has_started = |board: &AllocationBoard| board.task(&self.name).started_run == run.number;
            // An engine that hangs over one container does not keep the others from starting.
            drop(timeout(CHANGE_TIME, self.of.until(&has_started)).await);
            place.give_back();
            pending().await
        };
        let ended = tokio::select! {
            ended = self.monitor_run(link, guard, Some(run.clone())) => ended,
            ended = keep_turn => ended,
        };
        drop(place);
        Ok(match ended {
            Some(ended) => ended,
            None => self.remains(Some(run.clone())).await.unwrap_or(run),
        })
    }

    /// Follows the supervisor that an earlier agent has started. Returns the last run when it has ended; none if there
    /// was none.
    pub async fn attach(&self) -> Option<TaskRun> {
        let link = match self.connect().await {
            None => self.replace_supervisor(None).await,
            link => link,
        };
        if let Some(link) = link {
            // `keep_guard` starts a missing guard, or reports the failure, once the lease of the run is known.
            let guard = self.guard(false).await;
            if let Some(ended) = self.monitor_run(link, guard.ok().flatten(), None).await {
                return Some(ended);
            }
        }
        self.remains(None).await
    }

    /// Connects to the supervisor; none if it has exited.
    async fn connect(&self) -> Option<HelperLink> {
        let mut backoff = RETRY;
        loop {
            match HelperLink::connect(&self.folder.join(SOCKET)).await {
                Ok(link) => return link,
                Err(error) => self.note("Driver", &format!("cannot reach the task's supervisor: {error}")),
            }
            backoff.wait().await;
        }
    }

    /// Returns the run of a supervisor that has exited, from its record or else from `known`. If that has no exit, it
    /// kills what is left.
    async fn remains(&self, known: Option<TaskRun>) -> Option<TaskRun> {
        let folder = self.folder.clone();
        let (recorded, boot) = task::blocking(move || (TaskRun::read(&folder), process_table::boot_id())).await;
        let recorded = recorded.filter(|run| known.as_ref().is_none_or(|known| known.number == run.number));
        let mut run = recorded.or(known)?;
        if run.boot != boot {
            run.lease = None;
        }
        if run.exit.is_some() || self.of.read(&|board| board.task(&self.name).ended_run >= run.number) {
            return Some(run);
        }
        let (left, mut backoff) = (Arc::new(run.clone()), RETRY);
        loop {
            let left = Arc::clone(&left);
            if task::blocking(move || halt::clean_up(&left)).await {
                break;
            }
            self.note(
                "Driver",
                "A process of the task survives SIGKILL; waiting for it to exit",
            );
            backoff.wait().await;
        }
        let cause = match run.leader {
            _ if run.boot != boot => TaskEndCause::Halted,
            Some(_) => TaskEndCause::Itself,
            None => TaskEndCause::StartFailure,
        };
        run.exit = Some(TaskExit {
            cause,
            code: 128 + Signal::KILL.as_raw(),
            signal: Signal::KILL.as_raw(),
            is_out_of_memory: false,
            message: SUPERVISOR_KILLED.to_owned(),
        });
        Some(run)
    }

    /// Monitors a run until its supervisor reports the end; none if that exits without.
    async fn monitor_run(
        &self,
        link: HelperLink,
        mut guard: Option<HelperLink>,
        run: Option<TaskRun>,
    ) -> Option<TaskRun> {
        let (sender, report) = oneshot::channel();
        let (guarded, runs) = watch::channel(None);
        let reported = runs.clone();
        let mut monitor = RunMonitor {
            link,
            guarded,
            run,
            running: Some(sender),
            succession: SupervisorSuccession::default(),
        };
        let accompany = async {
            if let Ok((run, template_env)) = report.await {
                self.accompany(&run, template_env, reported).await;
            }
            pending().await
        };
        let supervised = Box::pin(async {
            let ended = tokio::select! {
                biased;
                ended = self.follow(&mut monitor) => ended,
                ended = accompany => ended,
                ended = async { self.stop_when_due().await; pending().await } => ended,
            };
            match (ended, monitor.run.take()) {
                (None, known @ Some(_)) => self.remains(known).await,
                (ended, _) => ended,
            }
        });
        let ended = tokio::select! {
            biased;
            ended = supervised => ended,
            ended = async { self.keep_guard(&mut guard, runs).await; pending().await } => ended,
        };
        if let (Some(guard), Some(ended)) = (&mut guard, &ended) {
            guard::announce(guard, ended, &self.folder);
        }
        ended
    }

    /// Sends the terms and the signals, and reads the reports.
    async fn follow(&self, monitor: &mut RunMonitor) -> Option<TaskRun> {
        let mut changes = self.of.board.subscribe();
        let (mut sent, mut repeat_at_ms, mut stop_due_ms) = (SupervisorTerms::default(), 0, None);
        loop {
            let terms = self.terms(&changes.borrow_and_update());
            if terms != sent || boot_time_ms() >= repeat_at_ms {
                monitor.send_terms(&terms);
                (sent, repeat_at_ms) = (terms, (boot_time_ms() + 1).next_multiple_of(HEARTBEAT_INTERVAL_MS));
            }
            self.of.board.send_if_modified(|board| {
                for name in board.live_mut(&self.name).signals.drain(..) {
                    monitor.link.offer(&line(&SupervisorOrder::Signal(name)));
                }
                false
            });
            stop_due_ms = stop_due_ms.or(sent.should_stop.then(|| boot_time_ms() + sent.kill_timeout_ms));
            let due_ms = stop_due_ms
                .into_iter()
                .chain(sent.lease.map(|lease| lease.kill_at_ms))
                .min();
            let overdue_ms = due_ms.map(|due_ms| due_ms.saturating_add(OVERDUE_MS));
            let is_overdue = overdue_ms.is_some_and(|time| boot_time_ms() >= time);
            if monitor.run.is_none() {
                self.wake_supervisor(is_overdue).await;
            } else if is_overdue && let Some(run) = monitor.run.clone() {
                // The supervisor may be frozen.
                let fence_ms = stop_due_ms.map(|due_ms| due_ms.saturating_add(STALLED_MS));
                let mut limits = fence_ms.into_iter().chain(sent.lease.map(|lease| lease.kill_at_ms));
                let end = match limits.any(|time| boot_time_ms() >= time) {
                    true => TaskRun::fence,
                    false => TaskRun::kill,
                };
                task::blocking(move || (end(&run), run.supervisor.signal(Signal::CONT))).await;
            }
            if is_overdue {
                repeat_at_ms = repeat_at_ms.max(boot_time_ms() + KILL_PAUSE_MS);
            }
            let next_ms = overdue_ms
                .filter(|time| *time > boot_time_ms())
                .unwrap_or(u64::MAX)
                .min(repeat_at_ms);
            let report = tokio::select! {
                report = monitor.link.receive() => report,
                _ = changes.changed() => continue,
                () = sleep_until_ms(Some(next_ms)) => continue,
            };
            match report.map(|report| serde_json::from_slice(report.as_bytes())) {
                Some(Ok(SupervisorReport::Ended(run))) => return Some(run),
                Some(Ok(SupervisorReport::Running(run, template_env))) => {
                    monitor.run = Some(run.clone());
                    monitor.succession.template_env.clone_from(&template_env);
                    if let Some(running) = monitor.running.take() {
                        drop(running.send((run, template_env)));
                    }
                    repeat_at_ms = 0;
                }
                Some(Ok(SupervisorReport::Logs(problem))) => self.note("Logs", &problem),
                // It is of a later version.
                Some(Err(_)) => {}
                None => {
                    let mut pause = RETRY;
                    pause.wait().await;
                    repeat_at_ms = 0;
                    monitor.link = match self.connect().await {
                        Some(link) => link,
                        None => Box::pin(self.replace_supervisor(Some(&mut monitor.succession))).await?,
                    };
                }
            }
        }
    }

    /// Sends SIGCONT to a supervisor that has not greeted, so that it enforces its lease, and kills an overdue task.
    ///
    /// The record only identifies the processes: its lease dates from the task's start. Silence alone kills nothing,
    /// because the machine may be slow.
    async fn wake_supervisor(&self, is_overdue: bool) {
        let folder = self.folder.clone();
        let wake = move || {
            if let Some(run) = TaskRun::read(&folder).filter(|run| run.boot == process_table::boot_id()) {
                if is_overdue && run.exit.is_none() {
                    run.fence();
                }
                run.supervisor.signal(Signal::CONT);
            }
        };
        task::blocking(wake).await;
    }

    /// Marks the task as running, and keeps its templates.
    async fn accompany(&self, run: &TaskRun, template_env: StringMap, mut runs: watch::Receiver<Option<TaskRun>>) {
        self.of.change(&mut |board| {
            if !std::mem::replace(&mut board.live_mut(&self.name).is_examined, true) {
                self.adopt_lease(board, run);
            }
        });
        let Ok(DescribedTask { task, driver }) = self.describe(&template_env) else {
            return;
        };
        if self.of.read(&|board| board.task(&self.name).started_run != run.number) {
            let container = match run.watch() {
                Some(_) => Some(started_container(&mut runs).await),
                None => None,
            };
            driver.started(&task, container).await;
        }
        let pid = run.leader.map_or(0, |leader| leader.pid.unsigned_abs());
        let image_check = image_checks::recorded(&task).await;
        let running = RunningTask {
            task,
            driver,
            pid,
            image_check,
        };
        self.of.change(&mut |board| {
            self.mark_started(board, run.number);
            let live = board.live_mut(&self.name);
            (live.running, live.template_env) = (Some(running.clone()), template_env.clone());
        });
        tokio::join!(
            Box::pin(self.keep_templates(&running)),
            Box::pin(self.follow_copies(&running.task)),
            Box::pin(self.complete_image_check(&running))
        );
    }

    /// Adds the check of the image to a container of 0.8.0, for its job's next version. Its adoption does not wait for that.
    async fn complete_image_check(&self, running: &RunningTask) {
        let Some(check) = running.driver.unrecorded_image_check(&running.task).await else {
            return;
        };
        self.of.change(&mut |board| {
            if let Some(running) = &mut board.live_mut(&self.name).running {
                running.image_check = Some(check.clone());
            }
        });
    }

    /// Waits until the task has to stop or to restart, takes its services away, waits for the delays, and orders the
    /// stop.
    async fn stop_when_due(&self) {
        let reason = |board: &AllocationBoard| board.stop_reason(self.spec(board));
        self.of
            .until(&|board| reason(board).is_some() || board.task(&self.name).restart.is_some())
            .await;
        let mut group_due_ms = None;
        self.of.change(&mut |board| {
            if let Some(reason) = reason(board) {
                self.explain(board, &reason);
                let delay_ms = board.context.group.shutdown_delay / 1_000_000;
                let is_of_group = matches!(reason, TaskStopReason::Ending(_));
                group_due_ms = is_of_group.then(|| *board.shutdown_at_ms.get_or_insert(boot_time_ms() + delay_ms));
            }
            board.live_mut(&self.name).is_leaving = true;
        });
        let is_urgent = |board: &AllocationBoard| {
            board
                .progress
                .ending
                .is_some_and(|ending| ending >= AllocationEnding::Lost || board.context.allocation.no_shutdown_delay)
        };
        let group_delay = Duration::from_millis(group_due_ms.map_or(0, |due| due.saturating_sub(boot_time_ms())));
        self.delay(group_delay, &is_urgent).await;
        self.of
            .until(&|board| reason(board).is_none() || board.is_next_to_stop(self.spec(board)))
            .await;
        let own_delay = Duration::from_nanos(self.spec(&self.of.board.borrow()).shutdown_delay);
        self.delay(own_delay, &is_urgent).await;
        Box::pin(self.run_pre_stop(&is_urgent)).await;
        self.of.change(&mut |board| {
            if reason(board).is_some() && !std::mem::replace(&mut board.task_mut(&self.name).is_killed, true) {
                let limit = duration_text(self.kill_timeout(board));
                let killing = event(
                    "Killing",
                    &format!("Sent interrupt. Waiting {limit} before force killing"),
                );
                board.record(&self.name, events::with(killing, "kill_timeout", &limit));
            }
            board.live_mut(&self.name).should_stop = true;
        });
    }

    async fn delay(&self, delay: Duration, is_urgent: &(dyn Fn(&AllocationBoard) -> bool + Sync)) {
        if !delay.is_zero() && !self.of.read(is_urgent) {
            let message = format!(
                "Waiting for shutdown_delay of {} before killing the task.",
                duration_text(delay)
            );
            self.note("Waiting for shutdown delay", &message);
            drop(timeout(delay, self.of.until(is_urgent)).await);
        }
    }
}

/// Returns true if a task may have outlived its lease, and the watchdog may be about to reset the machine.
fn is_reset_due(board: &AllocationBoard) -> bool {
    let lease = board
        .lease
        .deadlines
        .filter(|_| board.lease.is_used && !board.is_dead());
    lease.is_some_and(|lease| {
        let reset_by_ms = lease.starve_at_ms.saturating_add(milliseconds(RESET_WITHIN));
        (lease.kill_at_ms..reset_by_ms).contains(&boot_time_ms())
    })
}

/// Waits until the supervisor reports that its container runs.
async fn started_container(runs: &mut watch::Receiver<Option<TaskRun>>) -> StartedContainer {
    let of_run = |run: &TaskRun| {
        let (id, pid) = (run.container.as_ref()?.id.clone(), run.container_pid?);
        Some(StartedContainer { id, pid })
    };
    loop {
        let started = runs.borrow_and_update().as_ref().and_then(of_run);
        match started {
            Some(container) => return container,
            None if runs.changed().await.is_err() => pending().await,
            None => {}
        }
    }
}

/// Announces a run and each of its changes, until the guard closes the connection.
async fn announce_until_closed(link: &mut HelperLink, runs: &mut watch::Receiver<Option<TaskRun>>, folder: &Path) {
    loop {
        let run = runs.borrow_and_update().clone();
        if let Some(run) = run {
            guard::announce(link, &run, folder);
        }
        let is_closed = tokio::select! {
            Ok(()) = runs.changed() => false,
            line = link.receive() => line.is_none(),
        };
        if is_closed {
            return;
        }
    }
}

/// Adds the heartbeat to terms.
pub(super) fn with_heartbeat(terms: SupervisorTerms) -> SupervisorTerms {
    let abandon_at_ms = boot_time_ms() + milliseconds(TASKS_OUTLIVE_NODE);
    SupervisorTerms { abandon_at_ms, ..terms }
}

impl RunMonitor {
    fn send_terms(&mut self, terms: &SupervisorTerms) {
        if let Some(run) = &mut self.run {
            run.lease = run.lease.max(terms.lease);
            self.guarded.send_replace(Some(run.clone()));
        }
        self.link
            .offer(&line(&SupervisorOrder::Terms(with_heartbeat(terms.clone()))));
    }
}
