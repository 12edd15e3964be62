//! Pauses between attempts at something that has failed.

use std::time::Duration;

use revoada_core::limits;
use revoada_net::backoff::Backoff;
use tokio::time::Instant;

/// Growing pauses between attempts of something that is checked periodically, and not waited for. The first attempt is
/// due immediately.
#[derive(Debug)]
pub struct RetryBackoff {
    pauses: Backoff,
    /// The time of the last failure, and the pause after it.
    last: Option<(Instant, Duration)>,
}

impl Default for RetryBackoff {
    fn default() -> Self {
        Self {
            pauses: Backoff::new(limits::COMPONENT_BACKOFF_MIN, limits::COMPONENT_BACKOFF_MAX),
            last: None,
        }
    }
}

impl RetryBackoff {
    /// Records a failure. Returns the pause before the next attempt.
    pub fn failed(&mut self) -> Duration {
        let pause = self.pauses.next_pause();
        self.last = Some((Instant::now(), pause));
        pause
    }

    /// Starts over after a success, or with something else.
    pub fn reset(&mut self) {
        self.pauses.reset();
        self.last = None;
    }

    /// Returns true if the pause is over.
    pub fn is_due(&self) -> bool {
        self.last.is_none_or(|(failed, pause)| failed.elapsed() >= pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_something_succeeds() {
        let mut retry = RetryBackoff::default();
        assert!(retry.is_due());
        let pauses: Vec<u64> = (0..8).map(|_| retry.failed().as_secs()).collect();
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30]);
        assert!(!retry.is_due());
        retry.reset();
        assert!(retry.is_due());
        assert_eq!(retry.failed(), limits::COMPONENT_BACKOFF_MIN);
    }
}
