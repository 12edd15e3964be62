//! The services of an allocation, and their health checks.
//!
//! A check runs as soon as its task does, and gets extra tries until it first passes. Rejected: counting failures for
//! `check_restart`, which those tries would use up; the time for which a check has failed decides instead.
//!
//! The startup probe of a Pod runs until its first success. The other checks of its container begin then.

mod grpc;
mod pause_gate;
mod probe;
mod schedule;
mod services;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use revoada_scheduler::{ImageCheckTiming, STARTUP_CHECK, ServiceCheck, ServiceInstance};
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::pause_gate::PauseGate;
use self::probe::{CheckProbe, ProbeOutcome};
use self::schedule::{NextRun, STARTING_TIME};
use self::services::OfferedCheck;
use crate::clock::since_epoch;
use crate::driver::RunningTask;
use crate::start_queue::StartQueue;
use crate::subprocess::{self, ProgramExit};
use crate::task::TaskContext;

/// The shortest interval of a check.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The interval of a check that has none.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);

/// The verdict of a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CheckStatus {
    /// It has not run yet.
    #[default]
    Pending,
    /// It passes.
    Success,
    /// Its script exited with 1. That is a failure, except for a deployment with `on_update = "ignore_warnings"`.
    Warning,
    /// It fails.
    Failure,
}

/// The last result of a check.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CheckResult {
    /// 32 hex digits, which change only with the check's definition.
    pub id: String,
    /// The check's name.
    pub check: String,
    /// The allocation's name.
    pub group: String,
    /// The service's name.
    pub service: String,
    /// The service's task; empty for one of the group.
    pub task: String,
    /// It does not decide about a deployment.
    pub is_ignored: bool,
    /// Its timing, if it is the `HEALTHCHECK` of an image.
    pub of_image: Option<ImageCheckTiming>,
    /// Its verdict.
    pub status: CheckStatus,
    /// It does not pass, and its task has had the time to start: it has passed before, or [`STARTING_TIME`] is over.
    pub is_failing: bool,
    /// The start of its output.
    pub output: String,
    /// The status of an HTTP answer; 0 without one.
    pub status_code: u16,
    /// Time of the run, in seconds since 1970.
    pub timestamp_s: u64,
}

/// The services of an allocation, and their checks.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ServiceHealth {
    /// The services of the group while any task runs, and those of the tasks that run.
    pub services: Vec<ServiceInstance>,
    /// The results of their checks.
    pub results: Vec<CheckResult>,
    /// All checks that decide about a deployment pass; true without any.
    pub passing: bool,
}

/// A check that runs.
struct ActiveCheck {
    offered: OfferedCheck,
    /// The position of its service.
    service: usize,
    result: CheckResult,
    /// It is the startup probe of a Pod.
    is_startup: bool,
    /// The last start of a task that it is about, or the success of the startup probe after that.
    started: Instant,
    /// The first of its failures in a row after the grace period.
    failing_since: Option<Instant>,
    /// The failures in a row that count against the `retries` of an image's check.
    failures: u64,
    /// The time of the last of those.
    counted_at: Option<Instant>,
    /// It has passed since `started`.
    has_passed: bool,
}

/// The things of a node that its checks wait for.
#[derive(Clone, Copy)]
pub(crate) struct CheckLimits<'a> {
    /// The pauses of its containers.
    pub pauses: &'a PauseGate,
    /// The limit of calls to its container engine.
    pub starts: &'a StartQueue,
}

/// A run of a check that has ended.
struct FinishedRun {
    /// The position of its check.
    position: usize,
    outcome: ProbeOutcome,
    duration: Duration,
}

impl ActiveCheck {
    fn interval(&self) -> Duration {
        match self.offered.probe.check.interval {
            0 => DEFAULT_INTERVAL,
            interval => Duration::from_nanos(interval).max(INTERVAL_MIN),
        }
    }

    fn run_after<'a>(&self, next: NextRun, position: usize, limits: CheckLimits<'a>) -> BoxFuture<'a, FinishedRun> {
        let probe = self.offered.probe.clone();
        Box::pin(async move {
            let timed_run = async || {
                let began = Instant::now();
                FinishedRun {
                    position,
                    outcome: probe.run().await,
                    duration: began.elapsed(),
                }
            };
            let is_good = |run: &FinishedRun| run.outcome.status == CheckStatus::Success;
            let run = Box::pin(limits.pauses.between_pauses(timed_run, is_good));
            next.run(probe.calls_engine().then_some(limits.starts), run).await
        })
    }

    /// Takes the outcome of a run that took `duration`, and returns the time of the next one.
    fn record(&mut self, outcome: ProbeOutcome, duration: Duration) -> NextRun {
        let (is_tolerated, age) = (self.tolerates(outcome.status), self.started.elapsed());
        if is_tolerated && self.result.status == CheckStatus::Success {
            return NextRun::after(self.interval());
        }
        self.result.status = outcome.status;
        self.result.output = outcome.output;
        self.result.status_code = outcome.status_code;
        self.result.timestamp_s = since_epoch().as_secs();
        self.has_passed |= outcome.status == CheckStatus::Success;
        let has_had_time = self.has_passed || age >= STARTING_TIME;
        self.result.is_failing = outcome.status != CheckStatus::Success && has_had_time && !is_tolerated;
        if self.has_passed {
            return NextRun::after(self.interval());
        }
        let until_verdict = self.counts_at().saturating_duration_since(Instant::now());
        let regular = match self.result.is_failing {
            true => self.interval(),
            false => self.interval().min(until_verdict),
        };
        NextRun::after(regular).with_extra_try(age, duration)
    }

    /// Returns the time from which a failure counts while the check has never passed. Extra tries before it do not.
    fn counts_at(&self) -> Instant {
        let start_period = self.result.of_image.map_or(0, |timing| timing.start_period_ns);
        match self.counted_at {
            Some(counted_at) => counted_at + self.interval(),
            None => self.started + Duration::from_nanos(start_period).max(STARTING_TIME),
        }
    }

    /// Counts a run of an image's check, and returns true for a failure that its `retries` or its start period allow.
    fn tolerates(&mut self, status: CheckStatus) -> bool {
        let Some(timing) = self.result.of_image.filter(|_| status != CheckStatus::Success) else {
            self.failures = 0;
            return false;
        };
        // The first success ends the start period.
        if self.result.status == CheckStatus::Success || Instant::now() >= self.counts_at() {
            (self.failures, self.counted_at) = (self.failures + 1, Some(Instant::now()));
        }
        self.failures < timing.retries && !self.result.is_failing
    }

    /// Returns true once the check has failed for as long as `limit` runs take.
    fn asks_for_restart(&mut self) -> bool {
        let Some(rule) = self
            .offered
            .probe
            .check
            .check_restart
            .as_ref()
            .filter(|rule| rule.limit > 0)
        else {
            return false;
        };
        if self.result.status == CheckStatus::Success || self.started.elapsed() < Duration::from_nanos(rule.grace) {
            self.failing_since = None;
            return false;
        }
        let patience = self.interval().saturating_mul(rule.limit - 1);
        self.failing_since.get_or_insert_with(Instant::now).elapsed() >= patience
    }

    /// Returns true for a startup probe that has not passed yet.
    fn is_starting(&self) -> bool {
        self.is_startup && self.result.status != CheckStatus::Success
    }

    fn is_about(&self, task: &str) -> bool {
        self.offered.subject.is_empty() || self.offered.subject == task
    }

    fn allows_deployment(&self) -> bool {
        let ignores_warnings = self.offered.probe.check.on_update == "ignore_warnings";
        let status = self.result.status;
        self.result.is_ignored || status == CheckStatus::Success || status == CheckStatus::Warning && ignores_warnings
    }
}

/// Asks for the restart of a task, by its name and with the reason.
type RestartRequester = Box<dyn Fn(&str, String) + Send + Sync>;

/// Returns true if the check with this id passed under the last agent, and its tasks have run on since.
type EarlierVerdicts<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// One start of a task.
#[derive(Clone, Copy)]
struct TaskStart {
    pid: u32,
    time: Instant,
    /// A check has asked for its restart.
    is_condemned: bool,
}

/// The services and checks for the tasks that run.
#[derive(Default)]
struct CheckBoard {
    starts: BTreeMap<String, TaskStart>,
    services: Vec<ServiceInstance>,
    checks: Vec<ActiveCheck>,
}

impl CheckBoard {
    /// Takes a new set of running tasks. A check keeps its result from `published` unless its task has restarted.
    fn update(
        &mut self,
        tasks: &[Arc<TaskContext>],
        running: &[RunningTask],
        published: &[CheckResult],
        has_passed: EarlierVerdicts<'_>,
    ) {
        let (now, before) = (Instant::now(), std::mem::take(self));
        let mut restarted = Vec::new();
        for task in running {
            let (name, pid) = (&task.task.spec.name, task.pid);
            let known = before.starts.get(name).copied();
            restarted.extend(known.filter(|start| start.pid != pid).map(|_| name));
            let fresh = TaskStart {
                pid,
                time: now,
                is_condemned: false,
            };
            self.starts
                .insert(name.clone(), known.filter(|start| start.pid == pid).unwrap_or(fresh));
        }
        let is_pod = tasks.iter().any(|task| task.of.group.meta.is_pod);
        for (service, offer) in services::offered(tasks, running).into_iter().enumerate() {
            self.services.push(offer.instance);
            for offered in offer.checks {
                let result = offered.pending.clone();
                // In the jobs of earlier versions it has no rule for restarts, and the liveness probe allows for its time.
                let ServiceCheck {
                    name, check_restart, ..
                } = &offered.probe.check;
                let mut check = ActiveCheck {
                    is_startup: is_pod && name == STARTUP_CHECK && check_restart.is_some(),
                    offered,
                    service,
                    result,
                    started: now,
                    failing_since: None,
                    failures: 0,
                    counted_at: None,
                    has_passed: false,
                };
                let starts = self.starts.iter().filter(|(name, _)| check.is_about(name));
                check.started = starts.map(|(_, start)| start.time).max().unwrap_or(now);
                if !restarted.iter().any(|name| check.is_about(name)) {
                    let last = before.checks.iter().find(|last| last.result.id == check.result.id);
                    check.failing_since = last.and_then(|last| last.failing_since);
                    check.has_passed = last.is_some_and(|last| last.has_passed);
                    check.started = last.map_or(check.started, |last| last.started.max(check.started));
                    if has_passed(&check.result.id) {
                        check.result.status = CheckStatus::Success;
                    }
                    check.result = published
                        .iter()
                        .find(|last| last.id == check.result.id)
                        .cloned()
                        .unwrap_or(check.result);
                }
                self.checks.push(check);
            }
        }
    }

    /// Returns true if a check has to run: a startup probe until it passes, and the others of its service from then on.
    fn is_due(&self, check: &ActiveCheck) -> bool {
        let holds_back = |other: &ActiveCheck| other.service == check.service && other.is_starting();
        check.is_starting() || !(check.is_startup || self.checks.iter().any(holds_back))
    }

    /// Takes the outcome of a run, and returns the runs that follow from it.
    fn record<'a>(&mut self, run: FinishedRun, limits: CheckLimits<'a>) -> Vec<BoxFuture<'a, FinishedRun>> {
        let check = &mut self.checks[run.position];
        let (next, service) = (check.record(run.outcome, run.duration), check.service);
        if !check.is_startup || check.is_starting() {
            return vec![check.run_after(next, run.position, limits)];
        }
        let mut runs = Vec::new();
        for (position, other) in self.checks.iter_mut().enumerate() {
            if other.service == service && !other.is_startup {
                other.started = Instant::now();
                runs.push(other.run_after(NextRun::default(), position, limits));
            }
        }
        runs
    }

    /// Asks for the restart of the tasks that a failing check is about, once for each of their starts.
    fn enforce(&mut self, position: usize, restart: &dyn Fn(&str, String)) {
        let check = &mut self.checks[position];
        if !check.asks_for_restart() {
            return;
        }
        for (name, start) in self.starts.iter_mut().filter(|(name, _)| check.is_about(name)) {
            if !std::mem::replace(&mut start.is_condemned, true) {
                restart(name, format!("healthcheck: check {:?} unhealthy", check.result.check));
            }
        }
    }

    /// Stores the results, and wakes the receivers unless only timestamps differ.
    fn publish(&self, health: &watch::Sender<ServiceHealth>) {
        let mut new = ServiceHealth {
            services: self.services.clone(),
            results: self.checks.iter().map(|check| check.result.clone()).collect(),
            passing: self.checks.iter().all(ActiveCheck::allows_deployment),
        };
        for (position, service) in new.services.iter_mut().enumerate() {
            let mut own = self.checks.iter().filter(|check| check.service == position);
            service.healthy = own.all(|check| check.result.status == CheckStatus::Success);
        }
        health.send_if_modified(|old| {
            for (old, new) in old.results.iter_mut().zip(&new.results) {
                old.timestamp_s = new.timestamp_s;
            }
            std::mem::replace(old, new) != *old
        });
    }
}

/// Runs the checks of an allocation until it is dropped. `tasks` are all its tasks, and `running` those that run. `restart`
/// gets the name of a task and the reason, when `check_restart` asks for that.
pub(crate) async fn keep(
    tasks: Vec<Arc<TaskContext>>,
    mut running: watch::Receiver<Vec<RunningTask>>,
    health: watch::Sender<ServiceHealth>,
    restart: RestartRequester,
    has_passed: EarlierVerdicts<'_>,
    limits: CheckLimits<'_>,
) {
    let mut board = CheckBoard::default();
    loop {
        let published = health.borrow().results.clone();
        let now_running = running.borrow_and_update().clone();
        board.update(&tasks, &now_running, &published, has_passed);
        let first_runs = board
            .checks
            .iter()
            .enumerate()
            .filter(|(_, check)| board.is_due(check))
            .map(|(position, check)| check.run_after(NextRun::default(), position, limits));
        let mut runs: FuturesUnordered<_> = first_runs.collect();
        loop {
            board.publish(&health);
            tokio::select! {
                Ok(()) = running.changed() => break,
                Some(run) = runs.next() => {
                    let position = run.position;
                    runs.extend(board.record(run, limits));
                    board.enforce(position, &restart);
                }
                else => std::future::pending().await,
            }
        }
    }
}

/// Runs a hook that has the form of a check, and returns the reason of its failure. It reaches only the task and the ports of
/// its allocation, so it needs no host access.
pub(crate) async fn run_hook(task: &RunningTask, hook: ServiceCheck) -> Result<(), String> {
    let of = &task.task.of;
    let published = of.allocation.ports.iter().find(|port| port.label == hook.port_label);
    let inside = services::inner_address_of(of, &hook.port_label);
    let on_node = || services::address_of(of, published.map_or("", |port| &port.label));
    let (host, port) = inside.clone().unwrap_or_else(on_node);
    let probe = CheckProbe {
        check: hook,
        host,
        port,
        task: Some(task.clone()),
        published: published.cloned(),
        inside: inside.map(|_| Arc::clone(of)),
        running: vec![task.clone()],
    };
    match probe.run().await {
        ProbeOutcome {
            status: CheckStatus::Success,
            ..
        } => Ok(()),
        ProbeOutcome { output, .. } => Err(output),
    }
}

/// Runs a program inside a task.
pub(crate) async fn run_script(task: &RunningTask, command: &[String], limit: Duration) -> Result<ProgramExit, String> {
    let run = async {
        let line = task.driver.exec(task, command, false).await?;
        subprocess::output(&line).await.map_err(|error| error.to_string())
    };
    let ended = tokio::time::timeout(limit, run).await;
    ended.unwrap_or_else(|_| Err(format!("the script timed out after {limit:?}")))
}
