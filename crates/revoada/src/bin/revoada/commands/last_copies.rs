//! The wait before a removal, so that no file or image loses its last copy.

use std::time::Duration;

use revoada::client::content::LastCopies;
use revoada_core::error::ErrorKind;
use revoada_core::text::byte_size;
use tokio::time::{Instant, sleep};

use crate::failure::CliError;
use crate::output::{FormattedOutput, note};

/// Time limit for the cluster to copy one more blob. One of 32 GiB needs 230 Mbit/s for that.
const PROGRESS_LIMIT: Duration = Duration::from_mins(20);
/// Time limit for an election.
const OUTAGE_LIMIT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);

/// Returns the blobs that only the nodes in question have, by asking with `ask`. There are none if the node that
/// answers is of an older version, has no content, or refuses the question.
pub async fn count(ask: &impl AsyncFn() -> Result<LastCopies, CliError>) -> Result<LastCopies, CliError> {
    let deadline = Instant::now() + OUTAGE_LIMIT;
    loop {
        match ask().await {
            Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < deadline => sleep(PAUSE).await,
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::Denied
                ) =>
            {
                return Ok(LastCopies::default());
            }
            answer => return answer,
        }
    }
}

/// Waits until another node has a copy of everything that `node` has. `ask` requests its last copies.
pub async fn wait(
    out: &FormattedOutput,
    node: &str,
    ask: impl AsyncFn() -> Result<LastCopies, CliError>,
) -> Result<(), CliError> {
    let mut left = count(&ask).await?;
    if left.blobs > 0 && !out.is_json() {
        let size = byte_size(left.size_bytes);
        note(format!(
            "waiting for other nodes to copy {size} of files and images that only {node} has"
        ));
    }
    let mut deadline = Instant::now() + PROGRESS_LIMIT;
    while left.blobs > 0 {
        if Instant::now() >= deadline {
            let message = format!(
                "{node} is not removed: it has the last copy of {}",
                byte_size(left.size_bytes)
            );
            return Err(CliError::new(ErrorKind::Unavailable, message).hint(format!(
                "the leader's log shows why; to discard the data, stop the node, and run `revoada remove {node}`"
            )));
        }
        sleep(PAUSE).await;
        let now = match count(&ask).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => continue,
            now => now?,
        };
        if now.blobs < std::mem::replace(&mut left, now).blobs {
            deadline = Instant::now() + PROGRESS_LIMIT;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Waits for a cluster that copies one of three blobs per `interval`, and has no leader in its first second and for a minute later.
    async fn waited(interval: Duration) -> Result<u64, ErrorKind> {
        let (start, last) = (Instant::now(), Cell::new(u64::MAX));
        let ask = async || {
            if matches!(start.elapsed().as_secs(), 0 | 60..120) {
                return Err(CliError::new(ErrorKind::Unavailable, "no leader"));
            }
            last.set(3_u64.saturating_sub(start.elapsed().as_secs() / interval.as_secs()));
            Ok(LastCopies {
                blobs: last.get(),
                size_bytes: 1,
            })
        };
        let waited = wait(&FormattedOutput::new(None), "node-1", ask).await;
        waited.map(|()| last.get()).map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn a_removal_waits_while_the_cluster_makes_progress() {
        assert_eq!(waited(PROGRESS_LIMIT / 2).await, Ok(0));
        assert_eq!(waited(PROGRESS_LIMIT * 2).await, Err(ErrorKind::Unavailable));
    }
}
