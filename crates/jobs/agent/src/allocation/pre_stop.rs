//! The `preStop` hook of a Pod's container, which runs before the stop signal.
//!
//! The hook and the container share the grace period, as in Kubernetes. A hook that fails does not prevent the stop.

use std::time::Duration;

use revoada_scheduler::ServiceCheck;
use serde::Deserialize as _;
use tokio::time::{Instant, sleep};

use super::board::AllocationBoard;
use super::task_runner::TaskRunner;
use crate::checks;
use crate::containers::options::ContainerOptions;
use crate::driver::RunningTask;

/// The time that a container has after a hook that used up the grace period, as in Kubernetes.
const GRACE_AFTER_HOOK_MIN: Duration = Duration::from_secs(2);
/// The name of the hook's events.
const EVENT: &str = "PreStop Hook";

/// Returns the hook of a task, with its variables replaced. It is a check, or has the kind `sleep` and lasts for its timeout.
fn hook_of(running: &RunningTask) -> Option<ServiceCheck> {
    let pod = ContainerOptions(&running.task.spec.config).block("pod").ok()??;
    ServiceCheck::deserialize(pod.0.get("pre_stop")?).ok()
}

impl TaskRunner {
    /// Runs the task's hook, if it has one, until it ends or the stop `is_urgent`. Leaves the rest of the grace period on the board.
    pub(super) async fn run_pre_stop(&self, is_urgent: &(dyn Fn(&AllocationBoard) -> bool + Sync)) {
        let (running, grace_ns) = {
            let board = self.of.board.borrow();
            let running = board.live.get(&self.name).and_then(|live| live.running.clone());
            (running.filter(|_| !is_urgent(&board)), self.spec(&board).kill_timeout)
        };
        let Some(running) = running.filter(|_| grace_ns > 0) else {
            return;
        };
        let Some(mut hook) = hook_of(&running) else { return };
        self.note(EVENT, "Running the preStop hook");
        let began = Instant::now();
        let run = async {
            if hook.kind == "sleep" {
                sleep(Duration::from_nanos(hook.timeout.min(grace_ns))).await;
                return Ok(());
            }
            hook.timeout = grace_ns;
            checks::run_hook(&running, hook).await
        };
        tokio::select! {
            ended = run => if let Err(reason) = ended {
                self.note(EVENT, &format!("The preStop hook failed: {reason}"));
            },
            () = self.of.until(is_urgent) => {}
        }
        let rest = Duration::from_nanos(grace_ns).saturating_sub(began.elapsed());
        self.of
            .change(&mut |board| board.live_mut(&self.name).rest_of_grace = Some(rest.max(GRACE_AFTER_HOOK_MIN)));
    }
}
