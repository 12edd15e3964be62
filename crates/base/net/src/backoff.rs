//! Pauses between attempts, each twice as long as the one before.
//!
//! Bootstrap has its own pauses, which depend on the answers of the other members. The delay before a job is
//! rescheduled follows that job's policy, in `revoada_scheduler`.

use std::time::Duration;

use crate::random::insecure_random_u64;

/// The pauses between failed attempts in a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    last: Option<Duration>,
}

impl Backoff {
    /// Pauses that start with `first` and double up to `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            last: None,
        }
    }

    /// Returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let next = self.last.map_or(self.first, |last| last.saturating_mul(2));
        let next = next.min(self.longest);
        self.last = Some(next);
        next
    }

    /// Returns the first pause doubled so many times, up to the longest, for callers that count their attempts themselves.
    pub fn pause_after(&self, doublings: u32) -> Duration {
        let factor = 2_u32.saturating_pow(doublings);
        self.first.saturating_mul(factor).min(self.longest)
    }

    /// Sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
    }

    /// Starts again with the first pause, after an attempt that succeeded.
    pub const fn reset(&mut self) {
        self.last = None;
    }
}

/// Returns a random time between half of `pause` and all of it, so that callers that failed together do not retry
/// together.
pub fn jittered(pause: Duration) -> Duration {
    pause / 2 + pause.mul_f64((insecure_random_u64() % 1_000) as f64 / 2_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_start_again_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let mut next = || backoff.next_pause().as_secs();
        assert_eq!([next(), next(), next(), next(), next()], [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_pause().as_secs(), 1);
    }

    #[test]
    fn a_count_of_doublings_gives_the_same_pauses_and_does_not_overflow() {
        let mut backoff = Backoff::new(Duration::from_millis(125), Duration::from_secs(300));
        for doublings in (0..40).chain([u32::MAX]) {
            let next = backoff.next_pause();
            assert_eq!(backoff.pause_after(doublings), next);
        }
    }

    #[test]
    fn jitter_shortens_a_pause_by_at_most_half() {
        let pause = Duration::from_secs(2);
        for _ in 0..100 {
            let jittered = jittered(pause);
            assert!(jittered >= pause / 2 && jittered <= pause, "{jittered:?}");
        }
    }
}
