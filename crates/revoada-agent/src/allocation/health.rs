//! The verdict on an allocation for a deployment or a drain: healthy once it has worked without a break for long
//! enough.

use std::time::Duration;

use revoada_scheduler::{AllocationHealth, TaskPhase, WorkId};
use tokio::time::Instant;

use super::board::AllocationBoard;
use super::events::{duration_text, event};
use super::lifecycle::{LifecycleRole, is_sidecar};
use crate::clock::unix_time_ns;

/// The conditions of a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HealthRule {
    deployment: Option<WorkId>,
    needs_checks: bool,
    min_healthy_time: Duration,
    healthy_deadline: Duration,
}

impl HealthRule {
    /// Returns the rule of the verdict that an allocation still needs.
    fn of(board: &AllocationBoard) -> Option<Self> {
        let (allocation, group) = (&board.context.allocation, &board.context.group);
        let judged = board.progress.health.as_ref().map(|health| health.deployment);
        let (kind, min_healthy_time, healthy_deadline) = if allocation.deployment.is_some() {
            let update = group
                .update
                .as_ref()
                .filter(|_| judged != Some(allocation.deployment))?;
            (&update.health_check, update.min_healthy_time, update.healthy_deadline)
        } else {
            let migrate = group
                .migrate
                .as_ref()
                .filter(|_| judged.is_none() && allocation.previous.is_some())?;
            (
                &migrate.health_check,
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

/// The watch over one allocation.
#[derive(Debug, Default)]
pub(super) struct HealthWatch {
    /// The rule, and the time since which it applies.
    rule: Option<(HealthRule, Instant)>,
    /// The number of restarts of all tasks, and the time since which the allocation works with that number.
    working: Option<(u64, Instant)>,
}

impl HealthWatch {
    /// Gives the verdict if it is due. Returns true if it did.
    pub fn check(&mut self, board: &mut AllocationBoard, now: Instant) -> bool {
        let Some(rule) = HealthRule::of(board).filter(|_| board.progress.is_admitted || board.has_failed()) else {
            *self = Self::default();
            return false;
        };
        if self.rule.is_none_or(|(known, _)| known != rule) {
            (self.rule, self.working) = (Some((rule, now)), None);
        }
        let restarts = board.tasks().map(|task| u64::from(task.stored.state.restarts)).sum();
        let works = tasks_work(board) && (board.checks_pass() || !rule.needs_checks);
        let unbroken = self.working.filter(|(known, _)| *known == restarts);
        self.working = works.then(|| unbroken.unwrap_or((restarts, now)));
        let has_lasted = self
            .working
            .is_some_and(|(_, since)| now >= since + rule.min_healthy_time);
        let healthy = !board.has_failed() && (has_lasted || board.is_dead());
        if !healthy && !board.has_failed() {
            if self.next_check().is_some_and(|time| now < time) {
                return false;
            }
            let subject = if tasks_work(board) && !works {
                "Checks not passing"
            } else {
                "Task not running"
            };
            let (least, deadline) = (
                duration_text(rule.min_healthy_time),
                duration_text(rule.healthy_deadline),
            );
            let message = format!("{subject} for min_healthy_time of {least} by healthy_deadline of {deadline}");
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

    /// Returns the time at which a verdict is due if nothing changes.
    pub fn next_check(&self) -> Option<Instant> {
        let (rule, since) = self.rule?;
        let healthy = self.working.map(|(_, since)| since + rule.min_healthy_time);
        healthy.into_iter().chain([since + rule.healthy_deadline]).min()
    }
}
