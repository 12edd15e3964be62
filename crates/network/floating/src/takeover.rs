//! The administrator's program that a node runs when it becomes the owner, such as a call to a cloud's API.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::FloatingObstacle;

const RUN_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `PROGRAM ADDRESS`. Dropping the future kills it.
///
/// Its output goes to the node's log only. It may quote a credential, and every user can read the obstacle.
pub(crate) async fn run(program: PathBuf, address: IpAddr, node: String) -> Result<(), FloatingObstacle> {
    let mut command = Command::new(&program);
    command.arg(address.to_string()).env("REVOADA_NODE", node);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let what = match tokio::time::timeout(RUN_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            tracing::warn!(output = ?errors.lines().last().unwrap_or_default(), "the takeover program has failed");
            format!("has failed ({}); the node's log has its output", output.status)
        }
        Ok(Err(error)) => format!("cannot be started: {error}"),
        Err(_) => format!("has not ended within {} seconds", RUN_TIMEOUT.as_secs()),
    };
    Err(FloatingObstacle::Takeover(format!("{} {what}", program.display())))
}
