//! Waiting for a condition: one blocking way, and one for tasks.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The result of one check of a condition: a `bool`, an `Option`, or a `Result` whose error describes what was seen instead.
pub trait Observation<Seen> {
    /// The value that is waited for.
    type Found;

    /// Returns the value, or else what was seen.
    fn found(self) -> Result<Self::Found, Option<Seen>>;
}

impl<Seen> Observation<Seen> for bool {
    type Found = ();

    fn found(self) -> Result<(), Option<Seen>> {
        self.then_some(()).ok_or(None)
    }
}

impl<T, Seen> Observation<Seen> for Option<T> {
    type Found = T;

    fn found(self) -> Result<T, Option<Seen>> {
        self.ok_or(None)
    }
}

impl<T, Seen> Observation<Seen> for Result<T, Seen> {
    type Found = T;

    fn found(self) -> Result<T, Option<Seen>> {
        self.map_err(Some)
    }
}

/// Calls `look` until it succeeds, at least once, and returns its value.
///
/// An error of `look` means "not yet", and says what it saw. After `limit` the last one is returned, with `what` was
/// awaited. To give up earlier, `look` returns a `Result` as its value.
pub fn wait_until<O>(what: &str, limit: Duration, mut look: impl FnMut() -> O) -> Result<O::Found>
where
    O: Observation<anyhow::Error>,
{
    let began = Instant::now();
    loop {
        match look().found() {
            Ok(found) => return Ok(found),
            Err(seen) if began.elapsed() >= limit => return Err(anyhow!(timed_out(what, limit, seen))),
            Err(_) => thread::sleep(pause(began)),
        }
    }
}

/// As [`wait_until`], for the task of a test. It panics after `limit`, which is real time even if tokio's clock is paused.
#[cfg(feature = "tokio")]
pub async fn until<O>(what: &str, limit: Duration, mut look: impl AsyncFnMut() -> O) -> O::Found
where
    O: Observation<String>,
{
    let began = Instant::now();
    loop {
        match look().await.found() {
            Ok(found) => return found,
            Err(seen) => assert!(began.elapsed() < limit, "{}", timed_out(what, limit, seen)),
        }
        tokio::time::sleep(pause(began)).await;
    }
}

/// The pauses grow, so that a short wait ends soon and a long one costs little.
fn pause(began: Instant) -> Duration {
    (began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

fn timed_out(what: &str, limit: Duration, seen: Option<impl std::fmt::Display>) -> String {
    let seen = seen.map(|seen| format!("; last seen: {seen:#}")).unwrap_or_default();
    format!("not within {limit:?}: {what}{seen}")
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, ensure};

    use super::*;

    #[test]
    fn a_wait_returns_the_first_value() {
        let mut looks = 0;
        let found = wait_until("the third look", Duration::from_secs(60), || {
            looks += 1;
            ensure!(looks >= 3, "only {looks}");
            Ok(looks)
        });
        assert_eq!(found.unwrap(), 3);
    }

    #[test]
    fn a_wait_looks_once_without_time_and_reports_what_it_saw() {
        assert!(wait_until("it is so", Duration::ZERO, || true).is_ok());
        let failed = wait_until("a number", Duration::ZERO, || "x".parse::<u8>().context("no number"));
        assert_eq!(
            failed.unwrap_err().to_string(),
            "not within 0ns: a number; last seen: no number: invalid digit found in string"
        );
    }

    #[cfg(feature = "tokio")]
    #[tokio::test]
    #[should_panic = "not within 10ms: a leader; last seen: an election"]
    async fn a_task_that_waits_in_vain_panics() {
        let look = async || Err::<(), _>("an election".to_owned());
        until("a leader", Duration::from_millis(10), look).await;
    }
}
