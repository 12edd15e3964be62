//! Waiting for a condition.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const PAUSE: Duration = Duration::from_millis(50);

/// Calls `look` until it succeeds, at least once, and returns its value.
///
/// An error of `look` means "not yet", and says what it saw. After `limit` the last one is returned, with `what` was
/// awaited. To give up earlier, `look` returns a `Result` as its value.
pub fn wait_until<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(seen) if began.elapsed() >= limit => bail!("waited {limit:?} in vain until {what}: {seen:#}"),
            Err(_) => thread::sleep(PAUSE),
        }
    }
}
