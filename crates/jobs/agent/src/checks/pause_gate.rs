//! Keeps health checks out of the pauses of backups, and out of frozen containers.
//!
//! A backup holds the checks of the whole node, because that of an application often asks its database. A freeze may last, so it
//! holds only those of its allocation.

use tokio::sync::watch;

#[derive(Clone, Copy, Default)]
struct PauseCount {
    begun: u64,
    ended: u64,
}

/// The pauses of a node's containers. Cloning it is cheap.
#[derive(Clone, Default)]
pub(crate) struct PauseGate {
    own: watch::Sender<PauseCount>,
    /// The pauses of the whole node, if this is the gate of one allocation.
    outer: Option<watch::Sender<PauseCount>>,
}

/// A pause, which lasts until this is dropped.
pub(crate) struct ClosedGate(PauseGate);

impl PauseGate {
    /// Returns a gate that is closed with this one, and can also be closed alone.
    pub fn inner(&self) -> Self {
        Self {
            own: watch::Sender::default(),
            outer: Some(self.own.clone()),
        }
    }

    fn counts(&self) -> impl Iterator<Item = &watch::Sender<PauseCount>> {
        self.outer.iter().chain([&self.own])
    }

    /// Begins a pause.
    pub fn close(&self) -> ClosedGate {
        self.own.send_modify(|count| count.begun += 1);
        ClosedGate(self.clone())
    }

    /// Runs a check when nothing is paused, and runs it again if it has failed after a pause has begun.
    pub async fn between_pauses<T, F: Future<Output = T>>(&self, run: impl Fn() -> F, is_good: fn(&T) -> bool) -> T {
        loop {
            let mut begun = 0;
            for mut counts in Vec::from_iter(self.counts().map(watch::Sender::subscribe)) {
                let open = counts.wait_for(|count| count.begun == count.ended).await;
                begun += open.map_or(0, |count| count.begun);
            }
            let outcome = run().await;
            if is_good(&outcome) || self.counts().map(|counts| counts.borrow().begun).sum::<u64>() == begun {
                return outcome;
            }
        }
    }
}

impl Drop for ClosedGate {
    fn drop(&mut self) {
        self.0.own.send_modify(|count| count.ended += 1);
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

    #[test]
    fn an_inner_gate_holds_only_its_own_checks_and_obeys_the_outer_one() {
        let node = PauseGate::default();
        let (frozen, other) = (node.inner(), node.inner());
        let is_open = |gate: &PauseGate| {
            gate.between_pauses(|| std::future::ready(()), |()| true)
                .now_or_never()
                .is_some()
        };
        let _freeze = frozen.close();
        assert_eq!([&frozen, &other, &node].map(is_open), [false, true, true]);
        let _backup = node.close();
        assert!(!is_open(&other));
    }
}
