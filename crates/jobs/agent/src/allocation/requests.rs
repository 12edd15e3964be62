//! The things that users ask of an allocation through the routes below `/v1/client/`.

use std::sync::Arc;

use revoada_scheduler::{ClientStatus, DesiredStatus, TaskPhase};
use revoada_system::task;

use super::AllocationRunner;
use super::board::AllocationBoard;
use super::events::event;
use super::lifecycle::LifecycleRole;
use crate::checks::CheckResult;
use crate::containers::interruption::TaskInterruption;
use crate::driver::RunningTask;
use crate::folders;
use crate::task::AllocationContext;

impl AllocationBoard {
    /// Returns the task with this name, or all that run. There is at least one.
    fn chosen(&self, task: Option<&str>) -> Result<Vec<String>, String> {
        if let Some(name) = task.filter(|name| !self.live.contains_key(*name)) {
            return Err(format!("Could not find task runner for task: {name}"));
        }
        let running = self
            .live
            .iter()
            .filter(|(_, live)| live.running.is_some())
            .map(|(name, _)| name);
        let names: Vec<String> = running
            .filter(|name| task.is_none_or(|task| task == *name))
            .cloned()
            .collect();
        if names.is_empty() {
            Err("Task not running".to_owned())
        } else {
            Ok(names)
        }
    }

    fn restart(&mut self, task: Option<&str>, all: bool) -> Result<(), String> {
        if self.is_ending() {
            return Err("restart of an alloc that should not run".to_owned());
        }
        if !all {
            let reason = match task {
                Some(_) => "User requested task to restart",
                None => "User requested running tasks to restart",
            };
            for name in self.chosen(task)? {
                self.ask_restart(&name, reason, false);
            }
            return Ok(());
        }
        let reason = "User requested all tasks to restart";
        for spec in &Arc::clone(&self.context).group.tasks {
            if LifecycleRole::of(spec) != LifecycleRole::Poststop && !self.ask_restart(&spec.name, reason, false) {
                self.record(&spec.name, event("Restart Signaled", reason));
                let task = self.task_mut(&spec.name);
                let has_ended = task.state.phase == TaskPhase::Dead;
                task.state.restarts = task.state.restarts.saturating_add(has_ended.into());
                (task.state.phase, task.state.finished_ns, task.not_before_ns) = (TaskPhase::Pending, 0, 0);
            }
            self.task_mut(&spec.name).has_started = false;
        }
        Ok(())
    }
}

impl AllocationRunner {
    /// Returns the allocation if its folder exists.
    pub fn with_folder(&self) -> Option<Arc<AllocationContext>> {
        self.read(&|board| board.has_folder).then(|| self.context())
    }

    /// Returns a task that runs now.
    pub fn running(&self, task: &str) -> Option<RunningTask> {
        self.board.borrow().live.get(task)?.running.clone()
    }

    /// Returns the time until its lease ends its tasks, unless a leader renews it; none if it needs no lease.
    pub fn lease_left(&self) -> Option<std::time::Duration> {
        let stop_at_ms = self.board.borrow().lease.deadlines?.stop_at_ms;
        let left_ms = stop_at_ms.saturating_sub(crate::clock::boot_time_ms());
        Some(std::time::Duration::from_millis(left_ms))
    }

    /// Returns the last results of its checks.
    pub fn checks(&self) -> Vec<CheckResult> {
        self.board.borrow().services.results.clone()
    }

    /// Restarts a task, or the tasks that run, or with `all` the whole allocation in the order of its hooks.
    pub fn restart(&self, task: Option<&str>, all: bool) -> Result<(), String> {
        let mut result = Ok(());
        self.change(&mut |board| result = board.restart(task, all));
        result
    }

    /// Sends a signal to a task, or to all that run.
    pub fn signal(&self, task: Option<&str>, signal: &str) -> Result<(), String> {
        let names = self.board.borrow().chosen(task)?;
        let mut result = Ok(());
        self.change(&mut |board| result = names.iter().try_for_each(|name| board.ask_signal(name, signal, "")));
        result
    }

    /// Stops the tasks that run, because the mount of a mirrored volume has failed. Their ends count as interruptions.
    pub fn interrupt_for_mount(&self) {
        let reason = TaskInterruption::Mirror.to_string();
        self.change(&mut |board| {
            let names = board.live.keys().filter(|_| !board.is_ending());
            for name in Vec::from_iter(names.cloned()) {
                let runs = board.ask_restart(&name, &reason, false);
                board.task_mut(&name).has_lost_mount |= runs;
            }
        });
    }

    /// Returns true if it has ended, and no replacement may want its data.
    pub fn is_garbage(&self) -> bool {
        let awaits_heir = |board: &AllocationBoard| {
            let allocation = &board.context.allocation;
            let has_left = allocation.migrate || allocation.state.status == ClientStatus::Lost;
            board.has_failed() && allocation.desired == DesiredStatus::Run || has_left && !board.has_handed_over
        };
        let is_kept = self.is_sticky() && self.read(&awaits_heir);
        self.read(&|board| board.progress.is_over) && !is_kept && !self.is_orphan() && self.data_successor().is_none()
    }

    /// Deletes its folder. Its record stays while it is assigned, so that it does not start again.
    pub async fn collect(self: &Arc<Self>) -> Result<(), String> {
        if !self.read(&|board| board.progress.is_over) || self.data_successor().is_some() {
            return Err("No such allocation on client, or allocation not eligible for GC".to_owned());
        }
        self.change(&mut |board| board.has_folder = false);
        let (runner, folder) = (Arc::clone(self), self.context().folder.clone());
        task::blocking(move || {
            // The runner itself, or another request, may be deleting the same folder.
            let _alone = runner.files.lock();
            folders::delete(&folder).map_err(|error| format!("cannot delete {folder:?}: {error}"))
        })
        .await
    }
}
