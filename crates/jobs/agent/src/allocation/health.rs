//! The verdict on an allocation for a deployment or a drain: healthy once it has worked without a break for long
//! enough.
//!
//! On a busy machine an engine reports the exit of a container seconds late. So the driver has to confirm, after that time, that
//! each task is still alive. Rejected: a longer time, which only needs a busier machine.

use std::time::Duration;

use revoada_scheduler::rollout_rules::{MONITOR_NS, START_LIMIT_NS, check_patience_ns, crashes_max};
use revoada_scheduler::{AllocationHealth, JobType, TaskPhase, WorkId};
use tokio::time::Instant;

use super::board::AllocationBoard;
use super::events::{duration_text, event};
use super::lifecycle::{LifecycleRole, is_sidecar};
use crate::checks::{CheckResult, CheckStatus};
use crate::clock::unix_time_ns;
use crate::driver::RunningTask;
use crate::image_check::{self, IMAGE_CHECK_WORDS};

/// The pause before a driver is asked again about a task that it has not confirmed.
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(500);

/// Time for which a container may listen on other ports, but not on the one that a route leads to.
const WRONG_PORT_PATIENCE: Duration = Duration::from_secs(60);
/// Time for which it may listen on no port at all.
const NO_PORT_PATIENCE: Duration = Duration::from_secs(300);

/// The conditions of a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HealthRule {
    deployment: Option<WorkId>,
    needs_checks: bool,
    min_healthy_time: Duration,
    healthy_deadline: Duration,
    /// The number of restarts that make it unhealthy before the deadline.
    crashes_max: Option<u64>,
    /// The time for which its checks may fail before the deadline.
    check_patience: Option<Duration>,
}

impl HealthRule {
    /// Returns the rule of the verdict that an allocation still needs.
    fn of(board: &AllocationBoard) -> Option<Self> {
        let (allocation, group) = (&board.context.allocation, &board.context.group);
        let judged = board.progress.health.as_ref().map(|health| health.deployment);
        let (job, is_replacement) = (&board.context.version.job, allocation.previous.is_some());
        let is_global = job.is_from_compose() && job.kind_of(group) == JobType::System;
        let fails_early = is_global || (job.is_from_compose() && allocation.deployment.is_some());
        let (kind, min_healthy_time, healthy_deadline) = if is_global {
            (judged.is_none() && is_replacement).then_some(("checks", MONITOR_NS, START_LIMIT_NS))?
        } else if allocation.deployment.is_some() {
            let update = group
                .update
                .as_ref()
                .filter(|_| judged != Some(allocation.deployment))?;
            (&*update.health_check, update.min_healthy_time, update.healthy_deadline)
        } else {
            let migrate = group.migrate.as_ref().filter(|_| judged.is_none() && is_replacement)?;
            (
                &*migrate.health_check,
                migrate.min_healthy_time,
                migrate.healthy_deadline,
            )
        };
        (kind != "manual" && board.progress.ending.is_none()).then(|| Self {
            deployment: allocation.deployment,
            needs_checks: kind != "task_states",
            min_healthy_time: Duration::from_nanos(min_healthy_time),
            healthy_deadline: Duration::from_nanos(if healthy_deadline == 0 {
                u64::MAX
            } else {
                healthy_deadline
            }),
            crashes_max: fails_early.then(|| crashes_max(!is_replacement)),
            check_patience: check_patience_ns(group)
                .filter(|_| fails_early)
                .map(Duration::from_nanos),
        })
    }
}

/// Returns true if each task runs or has done its work.
fn tasks_work(board: &AllocationBoard) -> bool {
    board
        .tasks()
        .all(|task| match (LifecycleRole::of(task.spec), task.stored.state.phase) {
            (LifecycleRole::Poststop, _) | (_, TaskPhase::Dead) => true,
            (LifecycleRole::Prestart, TaskPhase::Running) => is_sidecar(task.spec),
            (_, phase) => phase == TaskPhase::Running,
        })
}

/// Returns a check that decides about a deployment, and has failed.
fn failed_check(board: &AllocationBoard) -> Option<&CheckResult> {
    let mut results = board.services.results.iter();
    results.find(|result| !result.is_ignored && matches!(result.status, CheckStatus::Failure | CheckStatus::Warning))
}

/// Returns a port that the ingress needs, and on which nothing listens; 0 for any port.
fn missing_port(board: &AllocationBoard) -> Option<u16> {
    board.context.allocation.ingress.missing_port(&board.listening)
}

fn describe_missing_port(board: &AllocationBoard) -> String {
    let open: Vec<String> = board.listening.iter().map(u16::to_string).collect();
    match (missing_port(board), open.join(", ")) {
        (Some(0) | None, _) => "A route leads to the container, but it listens on no port".to_owned(),
        (Some(port), open) if open.is_empty() => {
            format!("A route leads to port {port}, but the container listens on no port except on localhost")
        }
        (Some(port), open) => format!("A route leads to port {port}, but the container listens only on {open}"),
    }
}

/// Returns the tasks that are marked as running; none if this agent has not found one of them yet.
pub(super) fn tasks_to_confirm(board: &AllocationBoard) -> Option<Vec<RunningTask>> {
    let running = board
        .tasks()
        .filter(|task| task.stored.state.phase == TaskPhase::Running);
    running
        .map(|task| board.live.get(&task.spec.name)?.running.clone())
        .collect()
}

/// The watch over one allocation.
#[derive(Debug, Default)]
pub(super) struct HealthWatch {
    /// The rule, and the time since which it applies.
    rule: Option<(HealthRule, Instant)>,
    /// The last check at which a task waited for its turn to start. The rule's time moves on by such a wait.
    queued_at: Option<Instant>,
    /// The number of restarts of all tasks when the rule began to apply.
    earlier_restarts: u64,
    /// The number of restarts of all tasks, and the time since which the allocation works with that number.
    working: Option<(u64, Instant)>,
    /// The time since which its tasks run and a check fails.
    failing_since: Option<Instant>,
    /// The time for which that check may fail, if it is an image's. Only the node knows it.
    image_patience: Option<Duration>,
    /// The time at which it gives up waiting for a port, and whether other ports listen.
    port_deadline: Option<(Instant, bool)>,
    /// The last time at which its tasks are known to have been alive.
    confirmed: Option<Instant>,
}

impl HealthWatch {
    /// Gives the verdict if it is due. Returns true if it has changed the board.
    pub fn check(&mut self, board: &mut AllocationBoard, now: Instant) -> bool {
        let Some(rule) = HealthRule::of(board).filter(|_| board.progress.is_admitted || board.has_failed()) else {
            *self = Self::default();
            return false;
        };
        let restarts = board.tasks().map(|task| u64::from(task.stored.state.restarts)).sum();
        if self.rule.is_none_or(|(known, _)| known != rule) {
            *self = Self {
                rule: Some((rule, now)),
                earlier_restarts: restarts,
                ..Self::default()
            };
        }
        self.leave_out_queue(board.live.values().any(|live| live.is_queued), now);
        let works = tasks_work(board) && (board.checks_pass() || !rule.needs_checks);
        let missing = missing_port(board).filter(|_| works);
        let has_noted = self.await_port(board, missing, now);
        let works = works && missing.is_none();
        let unbroken = self.working.filter(|(known, _)| *known == restarts);
        self.working = works.then(|| unbroken.unwrap_or((restarts, now)));
        let is_failing = tasks_work(board) && !works && failed_check(board).is_some();
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or(now));
        self.image_patience = failed_check(board)
            .and_then(|check| check.of_image)
            .map(image_check::patience);
        let has_lasted = self.healthy_at().is_some_and(|time| self.confirmed >= Some(time));
        let healthy = !board.has_failed() && (has_lasted || board.is_dead());
        if !healthy && !board.has_failed() {
            let Some(message) = self.reason_to_give_up(board, restarts, now) else {
                return has_noted;
            };
            board.note_all(&event("Alloc Unhealthy", &message));
        }
        board.progress.health = Some(AllocationHealth {
            healthy,
            deployment: rule.deployment,
            time_ns: unix_time_ns(),
        });
        *self = Self::default();
        true
    }

    /// Postpones the deadline by the time for which a task has waited for its turn since the last check.
    fn leave_out_queue(&mut self, is_queued: bool, now: Instant) {
        let last = std::mem::replace(&mut self.queued_at, is_queued.then_some(now));
        if let (Some(last), Some((_, since))) = (last, &mut self.rule) {
            *since += now - last;
        }
    }

    /// Keeps the deadline for a port that is missing. Returns true if it has told the user what the allocation waits for.
    fn await_port(&mut self, board: &mut AllocationBoard, missing: Option<u16>, now: Instant) -> bool {
        let has_others = !board.listening.is_empty();
        let running = self.port_deadline.filter(|(_, known)| *known == has_others);
        let patience = if has_others {
            WRONG_PORT_PATIENCE
        } else {
            NO_PORT_PATIENCE
        };
        self.port_deadline = missing.map(|_| running.unwrap_or((now + patience, has_others)));
        let is_news = missing.is_some() && running.is_none() && has_others;
        if is_news {
            board.note_all(&event("Waiting", &describe_missing_port(board)));
        }
        is_news
    }

    /// Returns the reason why an allocation that is not healthy yet is unhealthy now.
    fn reason_to_give_up(&self, board: &AllocationBoard, restarts: u64, now: Instant) -> Option<String> {
        let (rule, since) = self.rule?;
        let crashes = restarts.saturating_sub(self.earlier_restarts);
        if rule.crashes_max.is_some_and(|most| crashes >= most) {
            return Some(format!("Restarted {crashes} times without becoming healthy"));
        }
        if self.check_fails_at().is_some_and(|time| now >= time) {
            let output = failed_check(board).map_or("", |check| check.output.trim());
            let colon = if output.is_empty() { "" } else { ": " };
            let patience = duration_text(self.check_patience()?);
            let subject = self.image_patience.map_or("The health check", |_| IMAGE_CHECK_WORDS);
            return Some(format!("{subject} has failed for {patience}{colon}{output}"));
        }
        if let Some((deadline, _)) = self.port_deadline {
            return (now >= deadline.min(since + rule.healthy_deadline)).then(|| describe_missing_port(board));
        }
        let subject = if tasks_work(board) && self.working.is_none() {
            "Checks not passing"
        } else {
            "Task not running"
        };
        (now >= since + rule.healthy_deadline).then(|| {
            let [least, deadline] = [rule.min_healthy_time, rule.healthy_deadline].map(duration_text);
            format!("{subject} for min_healthy_time of {least} by healthy_deadline of {deadline}")
        })
    }

    fn healthy_at(&self) -> Option<Instant> {
        Some(self.working?.1 + self.rule?.0.min_healthy_time)
    }

    fn check_fails_at(&self) -> Option<Instant> {
        Some(self.failing_since? + self.check_patience()?)
    }

    fn check_patience(&self) -> Option<Duration> {
        let of_group = self.rule?.0.check_patience?;
        Some(self.image_patience.unwrap_or(of_group))
    }

    /// Returns true if the allocation is healthy as soon as [`Self::confirm`] finds its tasks alive.
    pub fn awaits_confirmation(&self, now: Instant) -> bool {
        self.healthy_at().is_some_and(|time| now >= time)
    }

    /// Asks the drivers about the result of [`tasks_to_confirm`]. It pauses if a task is not alive. Cancel safe.
    pub async fn confirm(&mut self, tasks: Option<Vec<RunningTask>>) {
        let (asked, mut are_alive) = (Instant::now(), tasks.is_some());
        for task in tasks.unwrap_or_default() {
            are_alive = are_alive && task.driver.is_alive(&task).await;
        }
        if are_alive {
            self.confirmed = Some(asked);
        } else {
            tokio::time::sleep(CONFIRMATION_PAUSE).await;
        }
    }

    /// Returns the time at which a verdict is due if nothing changes.
    pub fn next_check(&self) -> Option<Instant> {
        let (rule, since) = self.rule?;
        let times = [
            self.healthy_at(),
            self.check_fails_at(),
            self.port_deadline.map(|(deadline, _)| deadline),
            self.queued_at.is_none().then(|| since + rule.healthy_deadline),
        ];
        times.into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::board::AllocationProgress;
    use super::*;
    use crate::fixtures::SampleTask;

    #[test]
    fn the_wait_for_a_turn_does_not_count_against_the_deadline() {
        let sample = SampleTask::changed(json!({}), |job, allocation| {
            job["TaskGroups"][0]["Update"] = json!({"MaxParallel": 1, "HealthyDeadline": 60_000_000_000_u64});
            allocation.deployment = Some(WorkId(2));
        });
        let progress = AllocationProgress {
            is_admitted: true,
            ..AllocationProgress::default()
        };
        let mut board = AllocationBoard::new(Arc::clone(&sample.task.of), progress, false);
        let (mut watch, start) = (HealthWatch::default(), Instant::now());
        let verdicts = [
            (0, false),
            (10, true),
            (500, true),
            (900, false),
            (949, false),
            (950, false),
        ];
        let verdicts = verdicts.map(|(second, is_queued)| {
            board.live_mut("t").is_queued = is_queued;
            watch.check(&mut board, start + Duration::from_secs(second));
            board.progress.health.as_ref().map(|health| health.healthy)
        });
        assert_eq!(verdicts, [None, None, None, None, None, Some(false)]);
    }
}
