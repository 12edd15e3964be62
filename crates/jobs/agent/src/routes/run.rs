//! `revoada run`: a one-off command, for as long as its client stays or [returns](super::reattachment).
//!
//! The leader begins the request's body with the assignment of the allocation, because the node's own lacks the job and the
//! variables of one that has ended. A WebSocket follows, whose first message describes the command.

use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use revoada_scheduler::{NodeAssignment, StringMap};
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, DuplexStream};
use tokio::time::timeout;

use super::exec::run_in_task;
use super::limits::{REQUEST_TIME_MAX, RUN_ASSIGNMENT_BYTES_MAX};
use super::reattachment::{ATTACHABLE, ClientPosition};
use super::session::{CommandSession, StartedCommand, TerminalSize};
use crate::NodeAgent;
use crate::containers::interruption::TaskInterruption;
use crate::duplex::{BodyDuplex, stream_of};
use crate::one_off::{OneOffCommand, OneOffTask};

/// The client's first message.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RunRequest {
    task: String,
    command: Vec<String>,
    entrypoint: Option<String>,
    env: StringMap,
    /// The command gets a terminal of this size.
    tty_size: Option<TerminalSize>,
    /// The client returns if it loses the connection.
    returns: bool,
    /// It has returned to a command that runs. No other field counts.
    position: Option<ClientPosition>,
}

pub(super) fn answer(agent: &NodeAgent, body: Body) -> Response {
    let BodyDuplex { mut stream, outgoing } = stream_of(body);
    let own = agent.clone();
    agent.spawn(Box::pin(async move {
        let assignment = timeout(REQUEST_TIME_MAX, read_assignment(&mut stream)).await;
        let mut session = CommandSession::open(stream).await;
        let Ok(Some(assignment)) = assignment else {
            let reason = "the node cannot read the leader's description of the job";
            return session.finish(Err(reason.to_owned())).await;
        };
        let mut request = match read_request(&mut session).await {
            Ok(request) => request,
            Err(reason) => return session.finish(Err(reason)).await,
        };
        if let Some(position) = request.position.take() {
            let model = assignment.allocations.first().map(|one| one.id).unwrap_or_default();
            return ATTACHABLE.hand_over(model, position, session).await;
        }
        let outcome = Box::pin(run(&own, assignment, request, &mut session)).await;
        session.finish(outcome).await;
    }));
    outgoing.into_response()
}

/// Reads the length of the assignment, in four bytes with the highest first, and then its JSON.
async fn read_assignment(stream: &mut DuplexStream) -> Option<NodeAssignment> {
    let length = usize::try_from(stream.read_u32().await.ok()?).ok();
    let mut bytes = vec![0; length.filter(|length| *length <= RUN_ASSIGNMENT_BYTES_MAX)?];
    stream.read_exact(&mut bytes).await.ok()?;
    serde_json::from_slice(&bytes).ok()
}

async fn read_request(session: &mut CommandSession) -> Result<RunRequest, String> {
    let request = RunRequest::deserialize(&session.first_message().await?);
    request.map_err(|error| format!("invalid message: {error}"))
}

async fn run(
    agent: &NodeAgent,
    assignment: NodeAssignment,
    request: RunRequest,
    session: &mut CommandSession,
) -> Result<Option<i32>, String> {
    let (shared, terminal) = (agent.shared(), request.tty_size);
    let stopping = || Err("the command was killed, because its node is stopping".to_owned());
    let command = OneOffCommand {
        task: request.task,
        command: request.command,
        entrypoint: request.entrypoint,
        env: request.env,
        tty: terminal.is_some(),
    };
    let one_off = OneOffTask::new(shared, assignment, command)?;
    if !one_off.has_image() {
        let beside = Box::pin(run_beside(agent, &one_off, terminal, session));
        return (shared.detached.run_until_cancelled(beside).await).unwrap_or_else(stopping);
    }
    // The engine's client outlives the container: killing it first could take the engine's monitor with it.
    let mut client = None;
    let running = Box::pin(run_container(&one_off, terminal, request.returns, session, &mut client));
    let outcome = shared.detached.run_until_cancelled(running).await;
    let mut removal: BoxFuture<'_, ()> = Box::pin(one_off.remove());
    if session.wait_for(&mut removal, stream::empty().boxed()).await.is_err() {
        removal.await;
    }
    outcome.unwrap_or_else(stopping)
}

/// Runs the command of a task that has no image in the running task, as `exec` does.
async fn run_beside(
    agent: &NodeAgent,
    one_off: &OneOffTask<'_>,
    terminal: Option<TerminalSize>,
    session: &mut CommandSession,
) -> Result<Option<i32>, String> {
    let wanted = &one_off.command;
    let running = agent.running(one_off.model, &wanted.task);
    let mut running = running.ok_or("the task has no image, so a command can run only while the task does")?;
    Arc::make_mut(&mut running.task).env.extend(wanted.env.clone());
    let command: Vec<String> = wanted.entrypoint.iter().chain(&wanted.command).cloned().collect();
    if command.is_empty() {
        return Err("the task has no image: pass a command after --".to_owned());
    }
    session.send(json!({"started": true})).await?;
    run_in_task(session, &running, &command, terminal).await
}

async fn run_container(
    one_off: &OneOffTask<'_>,
    terminal: Option<TerminalSize>,
    client_returns: bool,
    session: &mut CommandSession,
    client: &mut Option<StartedCommand>,
) -> Result<Option<i32>, String> {
    let (sender, notes) = futures::channel::mpsc::unbounded();
    let progress = move |note: String| drop(sender.unbounded_send(note));
    let mut creation: BoxFuture<'_, _> = Box::pin(one_off.create(&progress));
    let container = session.wait_for(&mut creation, notes.boxed()).await??;
    let attached = async {
        let client = client.insert(StartedCommand::start(&container.start, terminal)?);
        if client_returns {
            return Box::pin(ATTACHABLE.attach(one_off.model, session, client, Some(&container.control))).await;
        }
        session.send(json!({"started": true})).await?;
        session.attach(client, Some(&container.control)).await
    };
    let interrupted = |cause: TaskInterruption| Err(format!("it was interrupted, and may not have finished. {cause}"));
    let exit_code = tokio::select! {
        biased;
        never = Box::pin(container.keep_network()) => match never {},
        () = one_off.until_volume_ends(&container) => return interrupted(TaskInterruption::Mirror),
        outcome = attached => outcome?,
    };
    let Some(exit_code) = exit_code else { return Ok(None) };
    let mut asking: BoxFuture<'_, _> = Box::pin(one_off.interruption_of(&container));
    let interruption = session.wait_for(&mut asking, stream::empty().boxed()).await?;
    interruption.map_or(Ok(Some(exit_code)), interrupted)
}
