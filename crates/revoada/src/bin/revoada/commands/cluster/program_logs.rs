//! `logs NODE PROGRAM`: the log of a Kubernetes component that a node runs. In a cluster of `up` it is read from the
//! node's folder, since the log of a dead node is wanted most; elsewhere any node is asked.

use std::io;
use std::path::Path;
use std::time::Duration;

use revoada::client::Client;
use revoada::node::{KUBERNETES_NODES_PATH, log_begin, log_part, programs_with_logs};
use revoada::pods::LogOptions;
use revoada_core::error::ErrorKind;

use super::kubeconfig::no_kubernetes;
use crate::connect::{CommandContext, FoundLocalCluster};
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// Polling interval for a log that is followed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Prints the last lines of a component's log, or its whole newest file, and then follows it if requested.
pub async fn run(context: &CommandContext, node: &str, program: &str, wanted: LogOptions) -> CommandOutcome {
    if !context.is_of_up() {
        return from_node(context, node, program, wanted).await;
    }
    let FoundLocalCluster { folder, record } = context.local()?;
    let folder = folder.node(&record.node(node)?.name).join("kubernetes");
    let path = folder.join(format!("{program}.log"));
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            let there = programs_with_logs(&folder);
            let hint = match there.as_slice() {
                [] => "it has never run a Kubernetes component".to_owned(),
                there => format!("it has run {}", there.join(", ")),
            };
            CliError::new(ErrorKind::NotFound, format!("{node} has no log of {program}")).hint(hint)
        }
        _ => CliError::unreadable(&path, &error),
    };
    print_file(context, &path, wanted, unreadable).await
}

/// Prints a log file, or its last lines, and then follows it if requested.
pub async fn print_file(
    context: &CommandContext,
    path: &Path,
    wanted: LogOptions,
    unreadable: impl Fn(io::Error) -> CliError,
) -> CommandOutcome {
    let mut at = log_begin(path, wanted.tail).map_err(&unreadable)?;
    loop {
        let part = log_part(path, at).map_err(&unreadable)?;
        at = part.next;
        if !part.bytes.is_empty() {
            context.out.bytes(&part.bytes)?;
        } else if wanted.follow {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else {
            return Ok(CommandExit::Done);
        }
    }
}

async fn from_node(context: &CommandContext, node: &str, program: &str, wanted: LogOptions) -> CommandOutcome {
    let asked = async |client: &Client| client.program_logs(node, program, wanted).await;
    let logs = context.call(asked).await;
    let mut logs = logs.map_err(|error| match error.failure.message.contains(KUBERNETES_NODES_PATH) {
        true => no_kubernetes(error),
        false => error,
    })?;
    while let Some(chunk) = logs.chunk().await? {
        context.out.bytes(&chunk)?;
    }
    Ok(CommandExit::Done)
}
