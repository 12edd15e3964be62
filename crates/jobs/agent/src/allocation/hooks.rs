//! The runner's use of the hooks: it prepares them once, and follows the network that they provide.

use std::time::Duration;

use revoada_core::error::ErrorChain;
use revoada_net::backoff::Backoff;
use revoada_scheduler::TaskPhase;
use tokio::sync::watch;

use super::AllocationRunner;
use super::events::event;
use crate::driver::AllocationResources;

/// The first and the longest pause before the hooks of adopted tasks are prepared again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

impl AllocationRunner {
    /// Prepares the hooks once nothing but other groups holds the allocation up, and then keeps its network.
    pub(super) async fn keep_hooks(&self) {
        self.until(&|board| board.may_prepare_hooks()).await;
        let Some(resources) = self.prepare_hooks().await else {
            return;
        };
        self.change(&mut |board| board.resources = Some(resources.clone()));
        let Some(network) = resources.network else {
            return;
        };
        let (sender, mut listening) = watch::channel(Vec::new());
        let copy = async {
            while listening.changed().await.is_ok() {
                let ports = listening.borrow().clone();
                self.change(&mut |board| board.listening.clone_from(&ports));
            }
        };
        let context = self.context();
        tokio::join!(network.keep(&context, &sender), copy);
    }

    /// Returns none after it has failed the tasks. The end of the allocation then releases the hooks.
    async fn prepare_hooks(&self) -> Option<AllocationResources> {
        let progress = |message: String| self.change(&mut |board| board.note_all(&event("Waiting", &message)));
        let mut pauses = RETRY;
        loop {
            let error = match self.agent.hooks.prepare(&self.context(), &progress).await {
                Ok(resources) => return Some(resources),
                Err(error) => error,
            };
            // A restart of the node must not end the tasks that it adopts.
            let runs = self.read(&|board| board.tasks().any(|task| task.stored.state.phase == TaskPhase::Running));
            let mut failure = event("Setup Failure", &ErrorChain(&error).to_string());
            failure.fails_task = !runs;
            self.change(&mut |board| {
                if runs {
                    return board.note_all(&failure);
                }
                let waiting = board.tasks().filter(|task| task.stored.state.phase != TaskPhase::Dead);
                for name in waiting.map(|task| task.spec.name.clone()).collect::<Vec<_>>() {
                    board.record(&name, failure.clone());
                }
            });
            if !runs {
                return None;
            }
            pauses.wait().await;
        }
    }
}
