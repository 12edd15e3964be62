//! Hooks: the things that an allocation needs on its node before its first task starts, and gives back after its last.
//!
//! The agent prepares the hooks in the order of their list, and releases them in reverse, so a hook can build on earlier
//! ones. The model is the hooks of Nomad's allocation runner. The agent stores nothing about them: after a restart it
//! prepares each allocation again, and in the end it releases every hook, whichever of them were prepared.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_scheduler::{Allocation, JobSpec, TaskGroup};

use crate::driver::{AllocationResources, TaskProgress};
use crate::task::AllocationContext;

/// Time for which the end of an allocation waits for the release of one hook.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(15);

/// The reason why a hook has failed. Users read it, with its sources, in the events of the allocation's tasks.
pub type HookError = Box<dyn std::error::Error + Send + Sync>;

/// Something that allocations need on their node. One value serves all allocations of an agent.
#[async_trait]
pub trait AllocationHook: Send + Sync {
    /// Returns its name for messages, such as `network`.
    fn name(&self) -> &'static str;

    /// Prepares an allocation. No task starts before all hooks have returned, so a hook may wait here for what it needs.
    ///
    /// It has to be idempotent: the next agent calls it again while the tasks run. The future is dropped if the
    /// allocation stops or the agent exits meanwhile.
    ///
    /// # Errors
    /// The allocation fails, and its hooks are released. While adopted tasks run, the agent tries again instead.
    async fn prepare(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError>;

    /// Undoes [`Self::prepare`] after all tasks have ended, within 15 s.
    ///
    /// It has to be idempotent, and to cope with an allocation that was prepared in part, by an earlier agent, or never.
    ///
    /// # Errors
    /// The agent logs the error, and releases the other hooks.
    async fn release(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError>;
}

/// An allocation, as hooks see it.
pub struct HookedAllocation<'a> {
    pub(crate) context: &'a Arc<AllocationContext>,
    progress: TaskProgress<'a>,
    /// The results of the hooks so far, for the drivers.
    pub(crate) resources: Mutex<AllocationResources>,
}

impl<'a> HookedAllocation<'a> {
    fn new(context: &'a Arc<AllocationContext>, progress: TaskProgress<'a>) -> Self {
        Self {
            context,
            progress,
            resources: Mutex::default(),
        }
    }

    /// Returns its record.
    pub fn allocation(&self) -> &Allocation {
        &self.context.allocation
    }

    /// Returns the version of its job that it runs.
    pub fn job(&self) -> &JobSpec {
        &self.context.version.job
    }

    /// Returns its group in that job.
    pub fn group(&self) -> &TaskGroup {
        &self.context.group
    }

    /// Returns the folder for files about it that no task reaches. It may not exist yet, and is deleted with the allocation.
    pub fn private_folder(&self) -> &Path {
        &self.context.runtime
    }

    /// Adds a sentence to the events of its tasks, such as the reason for a wait.
    pub fn note(&self, message: String) {
        (self.progress)(message);
    }
}

/// A hook could not prepare an allocation.
#[derive(Debug, thiserror::Error)]
#[error("the hook {hook:?} failed")]
pub(crate) struct HookFailure {
    hook: &'static str,
    source: HookError,
}

/// The hooks of an agent, in the order in which they prepare.
pub(crate) struct HookList(pub Vec<Arc<dyn AllocationHook>>);

impl HookList {
    /// Prepares an allocation, up to the first hook that fails.
    pub async fn prepare(
        &self,
        context: &Arc<AllocationContext>,
        progress: TaskProgress<'_>,
    ) -> Result<AllocationResources, HookFailure> {
        let allocation = HookedAllocation::new(context, progress);
        for hook in &self.0 {
            hook.prepare(&allocation).await.map_err(|source| HookFailure {
                hook: hook.name(),
                source,
            })?;
        }
        Ok(allocation.resources.into_inner())
    }

    /// Releases all hooks of an allocation, the last one first.
    pub async fn release(&self, context: &Arc<AllocationContext>) {
        let allocation = HookedAllocation::new(context, &drop);
        for hook in self.0.iter().rev() {
            let released = tokio::time::timeout(RELEASE_TIME_MAX, hook.release(&allocation)).await;
            if let Err(error) = released.unwrap_or_else(|late| Err(late.into())) {
                let (id, error) = (context.allocation.id, ErrorChain(&*error));
                tracing::warn!(allocation = %id, hook = hook.name(), %error, "cannot release a hook of an allocation");
            }
        }
    }
}
