//! The events of tasks, with Nomad's names and, where it has one, its sentence.

use std::time::Duration;

use revoada_core::go_syntax::format_duration_ns;
use revoada_core::text::is_hidden;
use revoada_scheduler::TaskEvent;
use revoada_scheduler::limits::TASK_MESSAGE_BYTES_MAX;

use crate::clock::unix_time_ns;
use crate::supervisor::protocol::TaskExit;

/// Returns a duration as Go prints it, to the millisecond.
pub(super) fn duration_text(time: Duration) -> String {
    let ns = time.as_millis() * 1_000_000;
    format_duration_ns(ns.try_into().unwrap_or(u64::MAX))
}

/// Returns a text of limited length, which cannot control a terminal.
fn printable(text: &str) -> String {
    text[..text.floor_char_boundary(TASK_MESSAGE_BYTES_MAX)].replace(is_hidden, " ")
}

/// Returns an event of this moment.
pub(super) fn event(kind: &str, message: &str) -> TaskEvent {
    let mut event = TaskEvent {
        kind: kind.to_owned(),
        time_ns: unix_time_ns(),
        message: printable(message),
        ..TaskEvent::default()
    };
    let detail = match kind {
        "Driver" => "driver_message",
        "Driver Failure" => "driver_error",
        "Setup Failure" => "setup_error",
        "Failed Artifact Download" => "download_error",
        "Not Restarting" | "Restart Signaled" => "restart_reason",
        "Task Setup" => "message",
        _ => return event,
    };
    event.details.insert(detail.to_owned(), event.message.clone());
    event
}

/// Adds a detail to an event.
pub(super) fn with(mut event: TaskEvent, name: &str, value: &str) -> TaskEvent {
    event.details.insert(name.to_owned(), printable(value));
    event
}

/// Returns the event of an exit.
pub(super) fn terminated(exit: &TaskExit) -> TaskEvent {
    let note = if exit.is_out_of_memory {
        "OOM Killed"
    } else {
        &exit.message
    };
    let mut message = format!("Exit Code: {}", exit.code);
    if exit.signal != 0 {
        message += &format!(", Signal: {}", exit.signal);
    }
    if !note.is_empty() {
        message += &format!(", Exit Message: {note:?}");
    }
    let details = [
        ("exit_code", exit.code.to_string()),
        ("signal", exit.signal.to_string()),
        ("oom_killed", exit.is_out_of_memory.to_string()),
        ("exit_message", note.to_owned()),
    ];
    details
        .iter()
        .fold(event("Terminated", &message), |event, (name, value)| {
            with(event, name, value)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_in_nomad() {
        let texts = [0, 250, 5_000, 15_300, 1_800_000, 86_400_000].map(|ms| duration_text(Duration::from_millis(ms)));
        assert_eq!(texts, ["0s", "250ms", "5s", "15.3s", "30m0s", "24h0m0s"]);
    }
}
