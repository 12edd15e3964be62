//! `run`: a one-off command in a new container of a service.

use std::io::{self, IsTerminal as _};

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Allocation;
use revoada_core::error::ErrorKind;
use revoada_scheduler::StringMap;
use serde_json::json;

use super::session::{CommandSession, CommandStreams};
use super::tasks::ChosenTasks;
use crate::commands::apps::logs_exec::OfPod;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandOutcome};
use crate::terminal::TerminalSize;

/// Runs a one-off command in a new container of a service
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada run shop web -- python manage.py migrate
  revoada run shop db -- psql -h db -U postgres     with a terminal
  revoada run shop migrate                          the service's own command
  revoada run shop web -e DEBUG=1 --entrypoint sh

The container has the service's image, environment, secrets and volumes, and
reaches all services by name. It publishes no port. It is deleted when the
command exits, or when this program ends. The exit code is that of the command.
It needs the same permissions as `revoada exec`.")]
pub struct RunArguments {
    #[command(flatten)]
    of: OfPod,
    /// Compose service or task, if the job has several; the same as -c
    #[arg(conflicts_with = "container")]
    service: Option<String>,
    /// Sets a variable; NAME alone takes its value from this shell; repeatable
    #[arg(short = 'e', long = "env", value_name = "NAME=VALUE")]
    variables: Vec<String>,
    /// Replaces the entrypoint of the image or the service
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Gives the command a terminal [default: if stdin and stdout are terminals]
    #[arg(short = 't', long, conflicts_with = "no_tty")]
    tty: bool,
    /// Gives the command no terminal
    #[arg(short = 'T', long)]
    no_tty: bool,
    /// Docker's flags for what always happens here.
    #[arg(short = 'i', long = "interactive", hide = true)]
    _interactive: bool,
    #[arg(long = "rm", hide = true)]
    _remove: bool,
    /// Command to run, after -- [default: the service's own]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub async fn run(context: &CommandContext, mut arguments: RunArguments) -> CommandOutcome {
    arguments.of.select(arguments.service.take());
    let variables = arguments.variables.iter().map(|text| variable(text));
    let env: StringMap = variables.collect::<Result<_, _>>()?;
    let chosen = ChosenTasks::require(context, &arguments.of).await?;
    let [task] = &chosen.declared().collect::<Vec<_>>()[..] else {
        return Err(chosen.ambiguous());
    };
    let all = chosen.named.allocations(context).await?;
    let prefix = arguments.of.alloc.as_deref().unwrap_or_default();
    let model = model_of(&all, &task.group.name, prefix).ok_or_else(|| {
        let message = format!("no node has a replica of {:?} that the command could copy", task.name);
        let hint = format!(
            "start one first; `revoada job status {}` shows the replicas",
            chosen.named.as_arguments()
        );
        CliError::new(ErrorKind::NotFound, message).hint(hint)
    })?;
    let tty = arguments.tty || !arguments.no_tty && io::stdin().is_terminal() && io::stdout().is_terminal();
    let request = NomadRequest::get(&["client", "allocation", &model.id, "run"]);
    let mut session = CommandSession::open(context, &chosen.named.scoped(request)).await?;
    let command = json!({
        "task": task.name, "command": arguments.command, "entrypoint": arguments.entrypoint, "env": env,
        "tty_size": tty.then(TerminalSize::current), "returns": true,
    });
    session.start(&command).await?;
    session.attach(CommandStreams { stdin: true, tty }).await
}

/// Reads `NAME=VALUE`, or the name of a variable of this process.
fn variable(text: &str) -> Result<(String, String), CliError> {
    let pair = match text.split_once('=') {
        Some(("", _)) => return Err(CliError::invalid("-e needs a name before the =")),
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => std::env::var(text).ok().map(|value| (text.to_owned(), value)),
    };
    pair.ok_or_else(|| CliError::invalid(format!("the variable {text} is not set")).hint("pass -e NAME=VALUE"))
}

/// Returns the allocation to copy: one of the newest version, and if possible one that is meant to run and does.
fn model_of<'a>(all: &'a [Allocation], group: &str, prefix: &str) -> Option<&'a Allocation> {
    let of_group = all
        .iter()
        .filter(|one| one.task_group == group && one.id.starts_with(prefix));
    of_group.filter(|one| !one.is_lost()).max_by_key(|one| {
        let state = (!one.has_ended(), one.is_running());
        (one.job_version, one.is_desired(), state, one.create_index)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_of_the_newest_version_even_if_that_crashes() {
        let one = |id: &str, version: u64, status: &str| json!({"ID": id, "TaskGroup": "web", "JobVersion": version, "DesiredStatus": "run", "ClientStatus": status});
        let all = json!([
            one("a", 0, "running"),
            one("b", 1, "pending"),
            one("c", 1, "failed"),
            one("d", 2, "lost")
        ]);
        let all: Vec<Allocation> = serde_json::from_value(all).unwrap();
        let model = |group, prefix| model_of(&all, group, prefix).map(|one| one.id.as_str());
        assert_eq!(
            [model("web", ""), model("web", "a"), model("db", "")],
            [Some("b"), Some("a"), None]
        );
    }
}
