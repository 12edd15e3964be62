//! `alloc exec`: a command in a running task. The command is killed when the client leaves.

use axum::body::Body;
use axum::response::IntoResponse as _;

use super::AllocationHost;
use super::request::{ClientAnswer, ClientQuery, ClientRefusal};
use super::session::{CommandSession, StartedCommand, TerminalSize};
use crate::driver::RunningTask;
use crate::duplex::{BodyDuplex, stream_of};
use crate::task::AllocationContext;

/// A request for a command.
struct ExecRequest {
    /// The task, or the reason why it takes no command.
    task: Result<RunningTask, String>,
    command: Vec<String>,
    terminal: Option<TerminalSize>,
    /// The first message has the client's token, which the leader has dealt with.
    has_handshake: bool,
}

pub(super) fn answer(
    host: &dyn AllocationHost,
    of: &AllocationContext,
    query: &ClientQuery,
    body: Body,
) -> ClientAnswer {
    let command = serde_json::from_str(query.text("command").unwrap_or("[]"));
    // Nomad's clients send the size only in a message, which may arrive after the command has asked for it.
    let cells = |name| query.text(name).and_then(|text| text.parse().ok()).unwrap_or(0);
    let size = TerminalSize {
        height: cells("height"),
        width: cells("width"),
    };
    let request = ExecRequest {
        task: running_task(host, of, query.text("task").unwrap_or_default()),
        command: command
            .map_err(|error| ClientRefusal::invalid(format!("failed to parse command as a JSON list: {error}")))?,
        terminal: query.flag("tty", false)?.then_some(size),
        has_handshake: query.flag("ws_handshake", false)?,
    };
    let BodyDuplex {
        stream,
        outgoing: answer,
    } = stream_of(body);
    tokio::spawn(async move {
        let mut session = CommandSession::open(stream).await;
        let outcome = run(request, &mut session).await;
        session.finish(outcome).await;
    });
    Ok(answer.into_response())
}

fn running_task(host: &dyn AllocationHost, of: &AllocationContext, name: &str) -> Result<RunningTask, String> {
    if name.is_empty() {
        return Err("must provide task name".into());
    }
    if !of.group.tasks.iter().any(|task| task.name == name) {
        return Err(format!("unknown task name {name:?}"));
    }
    host.running(of.allocation.id, name)
        .ok_or_else(|| format!("task {name:?} is not running."))
}

async fn run(request: ExecRequest, session: &mut CommandSession) -> Result<Option<i32>, String> {
    if request.has_handshake {
        session.first_message().await?;
    }
    run_in_task(session, &request.task?, &request.command, request.terminal).await
}

/// Runs a command in a task for the client of a session.
pub(super) async fn run_in_task(
    session: &mut CommandSession,
    task: &RunningTask,
    command: &[String],
    terminal: Option<TerminalSize>,
) -> Result<Option<i32>, String> {
    if command.is_empty() {
        return Err("command is not present".into());
    }
    let line = task.driver.exec(task, command, terminal.is_some()).await?;
    session.attach(&mut StartedCommand::start(&line, terminal)?, None).await
}
