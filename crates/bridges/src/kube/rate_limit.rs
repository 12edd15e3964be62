//! Rate limit of calls to an API server.
//!
//! Each call takes the next free slot of an even schedule; after a quiet time unused slots are left over. Only one
//! point in time is stored. Rejected: a token bucket that a task fills, which needs a task and another number.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::limits::{KUBE_CALLS_AT_ONCE_MAX, KUBE_CALLS_PER_SECOND_MAX};

/// Spreads calls over time.
#[derive(Debug)]
pub(super) struct CallPacer {
    next: Mutex<Instant>,
}

impl CallPacer {
    pub(super) fn new() -> Self {
        Self {
            next: Mutex::new(Instant::now()),
        }
    }

    /// Waits until the next call may be made.
    pub(super) async fn wait(&self) {
        sleep_until(self.take(Instant::now())).await;
    }

    fn take(&self, now: Instant) -> Instant {
        let step = Duration::from_secs(1) / KUBE_CALLS_PER_SECOND_MAX;
        let mut next = self.next.lock();
        let saved = now.checked_sub(step * KUBE_CALLS_AT_ONCE_MAX).unwrap_or(now);
        let mine = (*next).max(saved);
        *next = mine + step;
        mine
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_let_through_and_then_a_second_holds_what_it_may() {
        let pace = CallPacer::new();
        let now = Instant::now() + Duration::from_secs(60);
        let taken: Vec<_> = (0..KUBE_CALLS_AT_ONCE_MAX + KUBE_CALLS_PER_SECOND_MAX)
            .map(|_| pace.take(now))
            .collect();
        let at_once = taken.iter().filter(|moment| **moment <= now).count();
        assert_eq!(at_once as u32, KUBE_CALLS_AT_ONCE_MAX + 1);
        let last = taken.last().unwrap().duration_since(now);
        assert!(
            last > Duration::from_millis(950) && last <= Duration::from_secs(1),
            "{last:?}"
        );
    }
}
