//! Sends an operation on backups to the cluster, and shows its progress until it has a result.

use indicatif::{ProgressBar, ProgressFinish};
use revoada_backup::{BackupEvent, BackupProgress};
use revoada_core::error::ErrorKind;
use revoada_core::text::byte_size;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::printable::printable;

fn unreadable(error: &serde_json::Error) -> CliError {
    CliError::because(ErrorKind::Unsupported, "cannot read the leader's answer", error)
}

pub async fn call<T: DeserializeOwned>(
    context: &CommandContext,
    operation: &str,
    request: &impl Serialize,
) -> Result<T, CliError> {
    let request = json!(request);
    let begun = context.call(async |client| client.backup_operation(operation, &request).await);
    let mut answer = begun.await?;
    let (spinner, mut unread) = (
        ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear),
        Vec::new(),
    );
    while let Ok(Some(chunk)) = answer.chunk().await {
        unread.extend_from_slice(&chunk);
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            match serde_json::from_slice(&unread[..end]).map_err(|error| unreadable(&error))? {
                BackupEvent::Progress(BackupProgress { step, bytes: 0 }) => spinner.set_message(printable(&step)),
                BackupEvent::Progress(BackupProgress { step, bytes }) => {
                    spinner.set_message(format!("{}: {}", printable(&step), byte_size(bytes)));
                }
                BackupEvent::Done(result) => return serde_json::from_value(result).map_err(|error| unreadable(&error)),
                BackupEvent::Failed(failure) => return Err(CliError::new(failure.kind, failure.message)),
            }
            unread.drain(..=end);
            spinner.tick();
        }
    }
    let broken = CliError::new(
        ErrorKind::OutcomeUnknown,
        "the connection to the cluster's leader broke",
    );
    Err(broken.hint("unless the leader has failed, it goes on; see `revoada backup list` and `revoada volume list`"))
}
