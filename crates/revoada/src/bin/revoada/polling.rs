//! The repeated reads of commands with `--follow`.

use std::time::Duration;

use revoada_core::error::ErrorKind;

use crate::failure::CliError;
use crate::output::note;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Pauses, and then reads. While no node responds, it repeats both and tells the user once.
pub async fn next_poll<T>(read: impl AsyncFn() -> Result<T, CliError>) -> Result<T, CliError> {
    let mut has_warned = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match read().await {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                if !std::mem::replace(&mut has_warned, true) {
                    note("no node is responding: waiting for one");
                }
            }
            outcome => return outcome,
        }
    }
}
