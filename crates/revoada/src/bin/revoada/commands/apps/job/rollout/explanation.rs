//! Says what has become of an allocation, from the events and the log of its tasks.

use std::time::Duration;

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{Allocation, LogFrame, TaskEvent, TaskState};

use crate::commands::apps::job::api::NamedJob;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The most lines that are shown of each stream, and the bytes at its end in which they are looked for.
const LINES_MAX: usize = 10;
const TAIL_BYTES: usize = 8 << 10;
/// Time limit for one stream, whose node may be down.
const LOG_TIME_MAX: Duration = Duration::from_secs(5);

/// Returns `web[0] on node-1`.
pub fn subject(allocation: &Allocation) -> String {
    format!("{} on {}", allocation.instance(), allocation.node_name)
}

/// Returns the task that has failed, or else the one with the most restarts.
fn worst_task(allocation: &Allocation) -> Option<(&String, &TaskState)> {
    let tasks = allocation.task_states.iter();
    tasks.max_by_key(|(_, state)| (state.failed, state.restarts))
}

/// Returns the events of that task before its node began to stop it.
fn own_events(allocation: &Allocation) -> impl Iterator<Item = &TaskEvent> {
    let events = worst_task(allocation).into_iter().flat_map(|(_, state)| &state.events);
    events.take_while(|event| event.kind != "Killing")
}

/// Describes the last exit of an allocation, or its last failure to start.
pub fn last_crash(allocation: &Allocation) -> Option<String> {
    let kinds = [
        "Terminated",
        "Driver Failure",
        "Setup Failure",
        "Failed Artifact Download",
    ];
    let event = own_events(allocation)
        .filter(|event| kinds.contains(&&*event.kind))
        .last()?;
    Some(match event.display_message.strip_prefix("Exit Code: ") {
        Some(code) => format!("exited with code {code}"),
        None => event.display_message.clone(),
    })
}

/// Returns the reason for which its node has found an allocation unhealthy, if that is not its restarts.
pub fn failed_check(allocation: &Allocation) -> Option<String> {
    let event = own_events(allocation)
        .filter(|event| event.kind == "Alloc Unhealthy")
        .last()?;
    Some(event.display_message.clone()).filter(|message| !message.starts_with("Restarted"))
}

/// Describes an allocation that does not run yet, or not again.
pub fn preparation(allocation: &Allocation) -> String {
    let last = own_events(allocation).last();
    match last.map(|event| (&*event.kind, &event.display_message)) {
        Some(("Waiting" | "Driver", message)) => message.clone(),
        Some(("Restarting" | "Alloc Unhealthy", _)) => {
            last_crash(allocation).map_or_else(|| "restarting".to_owned(), |crash| format!("{crash}; restarting"))
        }
        _ => "starting".to_owned(),
    }
}

/// Describes an allocation that runs, and is not healthy yet.
pub fn running(allocation: &Allocation) -> String {
    let waiting = own_events(allocation).last().filter(|event| event.kind == "Waiting");
    waiting.map_or_else(
        || "running".to_owned(),
        |event| format!("running. {}", event.display_message),
    )
}

/// Returns the last lines of the failing task's stdout, and then of its stderr; none that the user may not read.
pub async fn last_lines(context: &CommandContext, job: &NamedJob, allocation: &Allocation) -> Vec<String> {
    let Some((task, _)) = worst_task(allocation) else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    for stream in ["stdout", "stderr"] {
        let request = NomadRequest::get(&["client", "fs", "logs", &allocation.id])
            .with("task", task)
            .with("type", stream)
            .with("origin", "end")
            .with("offset", &TAIL_BYTES.to_string());
        if let Ok(Ok(bytes)) = tokio::time::timeout(LOG_TIME_MAX, read_log(context, &job.scoped(request))).await {
            let text = String::from_utf8_lossy(&bytes);
            let all: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
            lines.extend(
                all[all.len().saturating_sub(LINES_MAX)..]
                    .iter()
                    .map(|line| (*line).to_owned()),
            );
        }
    }
    lines
}

async fn read_log(context: &CommandContext, request: &NomadRequest) -> Result<Vec<u8>, CliError> {
    let mut frames = context.find().await?.client.nomad_frames(request).await?;
    let mut bytes = Vec::new();
    while let Some(frame) = frames.next::<LogFrame>().await? {
        bytes.extend(frame.data);
    }
    Ok(bytes)
}
