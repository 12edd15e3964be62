//! `logs node/NAME`: the log of a node itself. A node that `up` started writes it to a file in its folder, and a systemd
//! unit to the journal of its machine.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use revoada::client::Endpoint;
use revoada::node::config::NodeConfig;
use revoada::pods::LogOptions;
use revoada_core::error::ErrorKind;
use tokio::process::Command;

use super::program_logs;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::trial::record::LocalClusterRecord;

/// The unit that the docs create.
const UNIT: &str = "revoada";
/// Name of a node's log in its folder.
const LOG: &str = "node.log";

/// Prints the log of a node, or its last lines, and then follows it if requested.
pub async fn run(context: &CommandContext, name: &str, wanted: LogOptions) -> CommandOutcome {
    match file(&context.on_this_machine()?, name)? {
        Some(path) => {
            program_logs::print_file(context, &path, wanted, |error| CliError::unreadable(&path, &error)).await
        }
        None => journal(name, wanted).await,
    }
}

/// Returns the file with the log; none if the node runs as a service.
fn file(context: &CommandContext, name: &str) -> Result<Option<PathBuf>, CliError> {
    if let Some(endpoint) = &context.endpoint {
        if endpoint.to_str().is_some_and(Endpoint::is_url) {
            let message = "the API does not serve the log of a node";
            return Err(
                CliError::invalid(message).hint(format!("run this on the machine of {name}, without --endpoint"))
            );
        }
        let path = Path::new(endpoint).join(LOG);
        return Ok(path.is_file().then_some(path));
    }
    let folder = context.folder()?;
    if folder.record().exists() {
        let record = LocalClusterRecord::of(&folder)?;
        return Ok(Some(folder.log(&record.node(name)?.name)));
    }
    let machine = context.machine()?;
    // A configuration that cannot be read is no reason to keep the log from the operator.
    if let Some(config) = NodeConfig::load(&machine.config())
        .ok()
        .filter(|config| config.name != name)
    {
        let message = format!("this machine runs {}, and has no log of {name}", config.name);
        return Err(CliError::new(ErrorKind::NotFound, message).hint(format!("run this on the machine of {name}")));
    }
    Ok(Some(machine.log()).filter(|log| log.is_file()))
}

async fn journal(name: &str, wanted: LogOptions) -> CommandOutcome {
    let mut command = Command::new("journalctl");
    command.args(["--unit", UNIT, "--no-pager"]).stdin(Stdio::null());
    if let Some(lines) = wanted.tail {
        command.args(["--lines", &lines.to_string()]);
    }
    if wanted.follow {
        command.arg("--follow");
    }
    let elsewhere = || format!("run this on the machine of {name}, with --dir if its node has its own folder");
    let cannot_run =
        |error| CliError::because(ErrorKind::Unavailable, "cannot run journalctl", &error).hint(elsewhere());
    if !wanted.follow {
        let mut newest = Command::new("journalctl");
        newest
            .args(["--unit", UNIT, "--quiet", "--lines", "1"])
            .stdin(Stdio::null());
        let newest = newest.output().await.map_err(cannot_run)?;
        if newest.status.success() && newest.stdout.is_empty() {
            let message = format!("the journal of this machine has no entries for the service {UNIT}");
            return Err(CliError::new(ErrorKind::NotFound, message).hint(elsewhere()));
        }
    }
    let ended = command.status().await.map_err(cannot_run)?;
    let code = ended.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(CommandExit::No, |code| match code {
        0 => CommandExit::Done,
        code => CommandExit::Code(code),
    }))
}
