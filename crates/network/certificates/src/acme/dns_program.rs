//! The administrator's program that publishes the DNS records of DNS-01 challenges.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use super::AcmeFailure;
use crate::names::without_wildcard;

/// The time limit of a call. It includes the wait until all name servers have the record.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Calls `PROGRAM present|cleanup NAME VALUE`, where `NAME` is the fully qualified name of the TXT record.
///
/// The program's output goes to the node's log only. It may quote a credential, and every user of the host's namespace can read
/// the reason of a failure.
pub(super) async fn call(program: &Path, action: &str, host: &str, value: &str) -> Result<(), AcmeFailure> {
    let name = format!("_acme-challenge.{}.", without_wildcard(host));
    let mut command = Command::new(program);
    command
        .args([action, &name, value])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let what = match tokio::time::timeout(CALL_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            tracing::warn!(action, name, output = ?errors.lines().last().unwrap_or_default(), "the DNS program has failed");
            format!("has failed ({}); the leader's log has its output", output.status)
        }
        Ok(Err(error)) => format!("cannot be started on the leader: {error}"),
        Err(_) => format!("has not ended within {} seconds", CALL_TIMEOUT.as_secs()),
    };
    Err(AcmeFailure::temporary(format!(
        "the DNS program {} {what}",
        program.display()
    )))
}
