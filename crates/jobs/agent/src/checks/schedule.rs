//! The times at which a check runs.
//!
//! A check runs at its interval. Until it first passes, it also gets extra tries, so that neither a deployment nor a failover
//! waits a whole interval for a server that needs a moment more. An extra try counts as no failure, and delays no run that does.

use std::time::Duration;

use crate::start_queue::{StartPlace, StartQueue};

/// Time after a task's start in which a check that has not passed yet is not reported as failing.
pub(super) const STARTING_TIME: Duration = Duration::from_secs(15);
/// The least pause before an extra try in that time.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The same after that time.
const LATER_PAUSE: Duration = Duration::from_secs(1);
/// Time after a task's start at which the extra tries end.
const EXTRA_TRIES_TIME: Duration = Duration::from_secs(300);
/// The longest time for which an extra try keeps a start from its turn.
const TURN_TIME_MAX: Duration = Duration::from_secs(2);

/// The pauses before the next run of a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct NextRun {
    /// The pause before an extra try.
    pub earliest: Duration,
    /// The pause after which it runs however busy the container engine is.
    pub latest: Duration,
}

impl NextRun {
    /// Returns a run without an extra try before it.
    pub const fn after(pause: Duration) -> Self {
        Self {
            earliest: pause,
            latest: pause,
        }
    }

    /// Adds an extra try for a task of this age. A check that takes long gets a pause as long.
    pub fn with_extra_try(self, age: Duration, last_run: Duration) -> Self {
        let pause = match age {
            _ if age < STARTING_TIME => FIRST_PAUSE,
            _ if age < EXTRA_TRIES_TIME => LATER_PAUSE,
            _ => return self,
        };
        Self {
            earliest: pause.max(last_run).min(self.latest),
            ..self
        }
    }

    /// Waits, and then does a run. With `starts`, an extra try takes a turn that no start of a container wants.
    pub async fn run<T>(self, starts: Option<&StartQueue>, run: impl Future<Output = T>) -> T {
        tokio::time::sleep(self.earliest).await;
        let patience = self.latest.saturating_sub(self.earliest);
        let mut place = starts.filter(|_| !patience.is_zero()).map(StartQueue::spare_place);
        if let Some(turn) = place.as_ref().map(StartPlace::take_turn)
            && tokio::time::timeout(patience, turn).await.is_err()
        {
            place.iter().for_each(StartPlace::give_back);
        }
        let mut run = std::pin::pin!(run);
        if let Ok(outcome) = tokio::time::timeout(TURN_TIME_MAX, &mut run).await {
            return outcome;
        }
        drop(place.take());
        run.await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const HALF_MINUTE: Duration = Duration::from_secs(30);

    #[test]
    fn extra_tries_slow_down_with_the_age_of_the_task_and_the_duration_of_the_check() {
        let pause_ms = |(age_s, run_ms)| {
            let (age, last_run) = (Duration::from_secs(age_s), Duration::from_millis(run_ms));
            NextRun::after(HALF_MINUTE)
                .with_extra_try(age, last_run)
                .earliest
                .as_millis()
        };
        let cases = [(0, 10), (14, 700), (15, 10), (299, 4_000), (20, 60_000), (300, 10)];
        assert_eq!(cases.map(pause_ms), [250, 700, 1_000, 4_000, 30_000, 30_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_extra_try_waits_for_the_starts_but_not_beyond_the_interval() {
        let starts = StartQueue::new(1);
        let next = NextRun::after(HALF_MINUTE).with_extra_try(Duration::ZERO, Duration::ZERO);
        let wait = async || {
            let began = Instant::now();
            next.run(Some(&starts), async { began.elapsed() }).await
        };
        assert_eq!(wait().await, FIRST_PAUSE);
        let start = starts.place(drop);
        start.take_turn().await;
        assert_eq!(wait().await, HALF_MINUTE);
    }
}
