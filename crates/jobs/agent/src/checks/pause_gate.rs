//! Keeps health checks out of the pauses of backups.
//!
//! It holds the checks of the whole node, because that of an application often asks its database.

use tokio::sync::watch;

#[derive(Clone, Copy, Default)]
struct PauseCount {
    begun: u64,
    ended: u64,
}

/// The pauses of a node's containers. Cloning it is cheap.
#[derive(Clone, Default)]
pub(crate) struct PauseGate(watch::Sender<PauseCount>);

/// A pause, which lasts until this is dropped.
pub(crate) struct ClosedGate(PauseGate);

impl PauseGate {
    /// Begins a pause.
    pub fn close(&self) -> ClosedGate {
        self.0.send_modify(|count| count.begun += 1);
        ClosedGate(self.clone())
    }

    /// Runs a check when nothing is paused, and runs it again if it has failed after a pause has begun.
    pub async fn between_pauses<T, F: Future<Output = T>>(&self, run: impl Fn() -> F, is_good: fn(&T) -> bool) -> T {
        loop {
            let mut counts = self.0.subscribe();
            let open = counts.wait_for(|count| count.begun == count.ended).await;
            let begun = open.map_or(0, |count| count.begun);
            let outcome = run().await;
            if is_good(&outcome) || self.0.borrow().begun == begun {
                return outcome;
            }
        }
    }
}

impl Drop for ClosedGate {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| count.ended += 1);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_check_that_fails_in_a_pause_is_repeated_after_it_and_any_other_failure_counts() {
        let (gate, runs, pause) = (PauseGate::default(), Cell::new(0), RefCell::new(None));
        let failing_check = || {
            runs.set(runs.get() + 1);
            if runs.get() == 1 {
                pause.replace(Some(gate.close()));
            }
            std::future::ready(false)
        };
        let mut checking = Box::pin(gate.between_pauses(failing_check, |passed| *passed));
        assert_eq!(((&mut checking).now_or_never(), runs.get()), (None, 1));
        pause.take();
        assert_eq!((checking.await, runs.get()), (false, 2));
    }
}
