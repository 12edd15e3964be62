//! The events of tasks, with Nomad's names and, where it has one, its sentence.

use std::time::Duration;

use revoada_core::go_syntax::format_duration_ns;
use revoada_core::text::is_hidden;
use revoada_scheduler::limits::TASK_MESSAGE_BYTES_MAX;
use revoada_scheduler::{CHECK_FAILED_EVENT, CHECK_ID_DETAIL, CHECK_PASSED_EVENT, TaskEvent};

use crate::checks::CheckResult;
use crate::clock::unix_time_ns;
use crate::image_check::IMAGE_CHECK_WORDS;
use crate::supervisor::protocol::TaskExit;

/// The most characters of the output of a check in its event.
const CHECK_OUTPUT_CHARS_MAX: usize = 200;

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

/// Returns the words for a check. One without a name of its own is named after its service.
fn check_name(result: &CheckResult) -> String {
    match result.check.as_str() {
        _ if result.of_image.is_some() => IMAGE_CHECK_WORDS.to_owned(),
        "healthcheck" => "The health check".to_owned(),
        name if name.starts_with("service: ") => format!("The check of the service {:?}", result.service),
        name => format!("The check {name:?}"),
    }
}

/// Returns the event of a check that has begun to fail, with the start of its output.
pub(super) fn check_failed(result: &CheckResult) -> TaskEvent {
    let mut message = format!("{} fails", check_name(result));
    if result.status_code != 0 {
        message += &format!(" with HTTP status {}", result.status_code);
    }
    let words: Vec<&str> = result.output.trim_start_matches("nomad: ").split_whitespace().collect();
    if !words.is_empty() {
        message += ": ";
        message.extend(words.join(" ").chars().take(CHECK_OUTPUT_CHARS_MAX));
    }
    with(event(CHECK_FAILED_EVENT, &message), CHECK_ID_DETAIL, &result.id)
}

/// Returns the event of a check that passes after it has failed.
pub(super) fn check_passed(result: &CheckResult) -> TaskEvent {
    let message = format!("{} passes again", check_name(result));
    with(event(CHECK_PASSED_EVENT, &message), CHECK_ID_DETAIL, &result.id)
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
