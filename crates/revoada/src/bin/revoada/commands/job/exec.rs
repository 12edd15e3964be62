//! `exec` in a task of a job, over the WebSocket of Nomad's API.

use std::io::{self, Write as _};

use futures::{SinkExt as _, StreamExt as _};
use revoada::client::nomad::{NomadRequest, frame_field};
use revoada::client::nomad_answers::{Allocation, ExecFrame};
use revoada_core::error::ErrorKind;
use revoada_net::random::random_bytes;
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::tasks::{ChosenTasks, selecting_flags};
use crate::commands::pods::{self, ExecArguments};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};

pub async fn run(context: &CommandContext, chosen: &ChosenTasks<'_>, arguments: &ExecArguments) -> CommandOutcome {
    let all = chosen.named.allocations(context).await?;
    let (allocation, task) = running_task(chosen, &all)?;
    let request = NomadRequest::get(&["client", "allocation", &allocation.id, "exec"])
        .with("task", task)
        .with("tty", "false")
        .with("command", &json!(arguments.command).to_string());
    let request = chosen.named.scoped(request);
    let nonce = random_bytes().map_err(|error| CliError::file("cannot generate random bytes", &error))?;
    let stream = context
        .call(async |client| client.nomad_socket(&request, nonce).await)
        .await?;
    let (mut sink, mut messages) = WebSocketStream::from_raw_socket(stream, Role::Client, None)
        .await
        .split();
    // Input and output flow independently: a command may write much before it reads.
    let sending = async {
        let mut stdin = arguments.stdin.then(pods::stdin);
        let mut send = async |frame: Value| sink.send(Message::text(frame.to_string())).await.is_ok();
        while let Some(stdin) = &mut stdin
            && let Some(bytes) = stdin.recv().await
            && send(json!({"stdin": {"data": frame_field(&bytes)}})).await
        {}
        // The receiving side reports a broken connection.
        send(json!({"stdin": {"close": true}})).await;
        std::future::pending().await
    };
    let receiving = async {
        while let Some(Ok(message)) = messages.next().await {
            if let Some(exit) = handle(context, message)? {
                return Ok(exit);
            }
        }
        Err(CliError::new(
            ErrorKind::OutcomeUnknown,
            "the connection closed before the command exited",
        ))
    };
    tokio::select! {
        outcome = receiving => outcome,
        never = sending => never,
    }
}

/// Prints the output in a message, and returns the exit of the command once that has ended.
fn handle(context: &CommandContext, message: Message) -> Result<Option<CommandExit>, CliError> {
    let frame: ExecFrame = match message {
        Message::Close(Some(close)) if !close.reason.is_empty() => {
            let message = format!("the command cannot run: {}", close.reason);
            return Err(CliError::new(ErrorKind::Unavailable, message));
        }
        message => serde_json::from_slice(&message.into_data()).unwrap_or_default(),
    };
    context.out.bytes(&frame.stdout.data)?;
    // A closed stderr is not an error.
    drop(io::stderr().lock().write_all(&frame.stderr.data));
    Ok(frame
        .exit_code()
        .map(|code| CommandExit::Code(u8::try_from(code).unwrap_or(1))))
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
        [] => Err(CliError::new(
            ErrorKind::NotFound,
            format!("no such task of the job {:?} is running", chosen.named.name),
        )
        .hint(format!(
            "`revoada job status {}` shows why",
            chosen.named.as_arguments()
        ))),
        _ => {
            let mut error = CliError::invalid("the job runs several tasks; select one with:");
            let choice = |(one, task): &(&Allocation, &str)| selecting_flags(&one.task_group, task);
            error.failure.causes = running.iter().map(choice).collect();
            Err(error)
        }
    }
}
