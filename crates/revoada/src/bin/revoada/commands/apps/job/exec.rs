//! `exec` in a task of a job, over the WebSocket of Nomad's API.

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Allocation;
use serde_json::json;

use super::session::{CommandSession, CommandStreams};
use super::tasks::{ChosenTasks, selecting_flags};
use crate::commands::apps::logs_exec::ExecArguments;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandOutcome};
use crate::terminal::TerminalSize;

pub async fn run(context: &CommandContext, chosen: &ChosenTasks<'_>, arguments: &ExecArguments) -> CommandOutcome {
    let all = chosen.named.allocations(context).await?;
    let (allocation, task) = running_task(chosen, &all)?;
    let (stdin, tty, size) = (arguments.stdin, arguments.tty, TerminalSize::current());
    let request = NomadRequest::get(&["client", "allocation", &allocation.id, "exec"])
        .with("task", task)
        .with("tty", &tty.to_string())
        .with("height", &size.height.to_string())
        .with("width", &size.width.to_string())
        .with("command", &json!(arguments.command).to_string());
    let session = CommandSession::open(context, &chosen.named.scoped(request)).await?;
    session.attach(CommandStreams { stdin, tty }).await
}

/// Returns the only chosen task that runs, in the first allocation that runs it.
fn running_task<'v>(chosen: &ChosenTasks<'_>, all: &'v [Allocation]) -> Result<(&'v Allocation, &'v str), CliError> {
    let mut running: Vec<(&Allocation, &str)> = Vec::new();
    for allocation in chosen.allocations(all).into_iter().filter(|one| one.is_running()) {
        for (task, _) in chosen
            .tasks_in(allocation)
            .into_iter()
            .filter(|(_, state)| state.is_running())
        {
            if !running
                .iter()
                .any(|(other, name)| other.task_group == allocation.task_group && name == task)
            {
                running.push((allocation, task));
            }
        }
    }
    match running[..] {
        [one] => Ok(one),
        [] => Err(chosen.not_running()),
        _ => {
            let mut error = CliError::invalid("the job runs several tasks; select one with:");
            let choice = |(one, task): &(&Allocation, &str)| selecting_flags(&one.task_group, task);
            error.failure.causes = running.iter().map(choice).collect();
            Err(error)
        }
    }
}
