//! The order of an allocation's tasks: which may start now, and which has to stop.
//!
//! Both are functions of the board alone, so an agent that adopts an allocation continues wherever the last one was.
//! Rejected: Nomad's state machine of the allocation, which is a second state to store.

use revoada_scheduler::{StartCondition, TaskPhase, TaskSpec};

use super::board::{AllocationBoard, AllocationEnding, BoardTask, StoredTask};
use crate::checks::CheckStatus;

/// The place of a task among the others, in the order of their starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LifecycleRole {
    /// It starts before the main tasks.
    Prestart,
    /// It has no hook.
    Main,
    /// It starts once the main tasks have.
    Poststart,
    /// It starts once all others have ended.
    Poststop,
}

impl LifecycleRole {
    /// Returns the role of a task.
    pub fn of(task: &TaskSpec) -> Self {
        match task.lifecycle.as_ref().map(|lifecycle| lifecycle.hook.as_str()) {
            Some("prestart") => Self::Prestart,
            Some("poststart") => Self::Poststart,
            Some("poststop") => Self::Poststop,
            _ => Self::Main,
        }
    }
}

/// Returns true if a task runs as long as the main tasks do.
pub(super) fn is_sidecar(task: &TaskSpec) -> bool {
    task.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.sidecar)
        && LifecycleRole::of(task) != LifecycleRole::Poststop
}

fn is_dead(task: &StoredTask) -> bool {
    task.state.phase == TaskPhase::Dead
}

/// The reason why a task has to stop for good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TaskStopReason {
    /// Its allocation ends.
    Ending(AllocationEnding),
    /// It has failed itself.
    Failed,
    /// The task with this name has failed.
    Sibling(String),
    /// The group's leader has ended.
    Leader,
    /// It is a sidecar, and the others have ended.
    MainTasks,
}

impl AllocationBoard {
    /// Returns true if the allocation waits for nothing, or only for other groups.
    pub const fn may_prepare_hooks(&self) -> bool {
        self.progress.is_admitted || self.awaited_group.is_some()
    }

    /// Returns true if all tasks that come before this one are far enough. It starts once the allocation is admitted too.
    pub fn may_prepare(&self, task: &TaskSpec) -> bool {
        let role = LifecycleRole::of(task);
        let is_ordered = self.context.group.meta.is_pod;
        let earlier = self.tasks().take_while(|other| other.spec.name != task.name);
        let is_far_enough = |other: BoardTask<'_>| match LifecycleRole::of(other.spec) {
            _ if is_dead(other.stored) => true,
            _ if role == LifecycleRole::Poststop => false,
            LifecycleRole::Prestart if !is_sidecar(other.spec) => false,
            _ => other.stored.has_started,
        };
        let mut in_order = earlier
            .filter(|other| is_ordered && role == LifecycleRole::Prestart && LifecycleRole::of(other.spec) == role);
        self.is_assigned == Some(true)
            && self.may_prepare_hooks()
            && self.resources.is_some()
            && self.live.values().all(|live| live.is_examined)
            && self
                .tasks()
                .filter(|other| LifecycleRole::of(other.spec) < role)
                .all(is_far_enough)
            && in_order.all(is_far_enough)
            && (self.task(&task.name).has_started || self.has_dependencies(task))
    }

    /// Returns true if the tasks of its group that a task waits for have started, or are healthy.
    fn has_dependencies(&self, task: &TaskSpec) -> bool {
        task.meta.depends_on.iter().all(|dependency| {
            let (name, condition) = (dependency.name.as_str(), dependency.condition);
            self.tasks().find(|other| other.spec.name == name).is_none_or(|other| {
                let declared: usize = other.spec.services.iter().map(|service| service.checks.len()).sum();
                let running = self.live.get(name).and_then(|live| live.running.as_ref());
                let may_have_check = running.is_none_or(|running| running.image_check.is_some());
                let checks = declared + usize::from(other.spec.meta.image_check.is_some() && may_have_check);
                let results = self.services.results.iter();
                let passing = results.filter(|result| result.task == name && result.status == CheckStatus::Success);
                other.stored.has_started && (condition != StartCondition::Healthy || passing.count() >= checks)
            })
        })
    }

    /// Returns the reason why a task has to stop for good, if it has to.
    pub fn stop_reason(&self, task: &TaskSpec) -> Option<TaskStopReason> {
        if self.task(&task.name).state.failed {
            return Some(TaskStopReason::Failed);
        }
        if LifecycleRole::of(task) == LifecycleRole::Poststop {
            let has_run = || self.progress.is_admitted && self.tasks().any(|other| other.stored.state.started_ns > 0);
            let ending = self
                .progress
                .ending
                .filter(|ending| *ending > AllocationEnding::Stopped || !has_run());
            return ending.map(TaskStopReason::Ending);
        }
        let mut working = self
            .tasks()
            .filter(|other| LifecycleRole::of(other.spec) != LifecycleRole::Poststop);
        if let Some(ending) = self.progress.ending {
            Some(TaskStopReason::Ending(ending))
        } else if let Some(failed) = self.tasks().find(|other| other.stored.state.failed) {
            Some(TaskStopReason::Sibling(failed.spec.name.clone()))
        } else if self.tasks().any(|other| other.spec.leader && is_dead(other.stored)) {
            Some(TaskStopReason::Leader)
        } else {
            let has_main = working.clone().any(|other| !is_sidecar(other.spec));
            (has_main && working.all(|other| is_sidecar(other.spec) || is_dead(other.stored)))
                .then_some(TaskStopReason::MainTasks)
        }
    }

    /// Returns true if no task runs that has to stop before this one: the leader comes first, and the sidecars last.
    pub fn is_next_to_stop(&self, task: &TaskSpec) -> bool {
        let rank = |task: &TaskSpec| (!task.leader, is_sidecar(task));
        let is_lost = self.progress.ending.and_then(AllocationEnding::loss).is_some();
        is_lost
            || self
                .tasks()
                .all(|other| rank(other.spec) >= rank(task) || other.stored.state.phase != TaskPhase::Running)
    }
}
