//! The moments at which the private copies of an allocation's tasks are [kept](crate::containers::kept_copies).

use std::sync::Arc;

use revoada_scheduler::{StringMap, WritableCopyState};

use super::AllocationRunner;
use super::task_runner::TaskRunner;
use crate::containers::kept_copies::{self, CopyKeeper, KeepOccasion};
use crate::driver::TaskSetupError;
use crate::task::TaskContext;
use crate::volumes::VolumeHook;

impl AllocationRunner {
    /// Returns the tasks that may have copies.
    fn compose_tasks(&self) -> Vec<TaskContext> {
        let context = self.context();
        let specs = context.group.tasks.iter().filter(|_| context.has_group_names());
        let described = specs.filter_map(|spec| self.task_context(&context, spec, &StringMap::new()).ok());
        described.collect()
    }

    /// Returns those that have run. The copies of the others are incomplete.
    fn started_tasks(&self) -> Vec<TaskContext> {
        let mut tasks = self.compose_tasks();
        tasks.retain(|task| self.read(&|board| board.task(&task.spec.name).started_run > 0));
        tasks
    }

    async fn keep_copies_of(&self, task: &TaskContext, occasion: KeepOccasion) -> Result<(), TaskSetupError> {
        let volumes = VolumeHook(Arc::clone(&self.agent.volumes));
        let keeper = CopyKeeper {
            containers: &self.agent.containers,
            volumes: &volumes,
            task,
        };
        Box::pin(keeper.keep(occasion)).await
    }

    /// Saves the changed copies of all tasks, and returns when the leader knows of their volumes.
    pub async fn keep_copies(&self, occasion: KeepOccasion) -> Result<(), TaskSetupError> {
        for task in self.started_tasks() {
            self.keep_copies_of(&task, occasion).await?;
        }
        Ok(())
    }

    /// Describes the copies of all tasks.
    pub async fn copy_states(&self) -> Vec<WritableCopyState> {
        let mut states = Vec::new();
        for task in self.started_tasks() {
            states.extend(Box::pin(kept_copies::states(&task)).await);
        }
        states
    }
}

impl TaskRunner {
    /// Saves the copies after an exit of the task, before anybody learns of that.
    pub async fn keep_copies_after_exit(&self) {
        let own = self
            .of
            .compose_tasks()
            .into_iter()
            .find(|task| task.spec.name == self.name);
        if let Some(task) = own
            && let Err(error) = self.of.keep_copies_of(&task, KeepOccasion::Exit).await
        {
            self.note("Driver", &format!("Cannot keep the changes to a mounted file: {error}"));
        }
    }

    /// Saves the files of the running task whenever they have changed. It never returns.
    pub async fn follow_copies(&self, task: &TaskContext) {
        let volumes = VolumeHook(Arc::clone(&self.of.agent.volumes));
        let keeper = CopyKeeper {
            containers: &self.of.agent.containers,
            volumes: &volumes,
            task,
        };
        let progress = |message: String| self.note("Driver", &message);
        keeper.follow(&progress).await;
    }
}
