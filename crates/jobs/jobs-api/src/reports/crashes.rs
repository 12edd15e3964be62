//! Finds the crashes of a task among its events, and decides whether they are a loop.
//!
//! A crash is an end after which the restart policy has decided. So a restart by a user or for a changed secret is none, while
//! a failed pull and a restart for a failing check are.

use std::time::Duration;

use revoada_scheduler::{TaskEvent, TaskPhase, TaskState};

use super::clause;

/// Two crashes within this time are a loop.
const LOOP_GAP_MAX: Duration = Duration::from_secs(600);
/// A loop is over when the task has run twice as long as before its last crash, and at least this long.
const STEADY_AFTER_MIN: Duration = Duration::from_secs(10);

/// The beginnings of the `restart_reason`s with which the restart policy starts a task again.
const POLICY_REASONS: [&str; 2] = ["Restart within policy", "Exceeded allowed attempts"];

/// One crash of a task.
pub(super) struct TaskCrash {
    pub time_ns: u64,
    /// Its cause, such as `exit code 1`.
    pub cause: String,
    /// It follows soon after another one.
    pub is_repeated: bool,
    /// The time for which the task had run; zero if it did not start.
    uptime: Duration,
}

/// Returns the crashes among the kept events of a task, oldest first.
pub(super) fn of_task(task: &TaskState) -> Vec<TaskCrash> {
    let (mut crashes, mut attempt_start) = (Vec::<TaskCrash>::new(), 0);
    for (position, event) in task.events.iter().enumerate() {
        let by_policy = |reason: &String| POLICY_REASONS.iter().any(|known| reason.starts_with(known));
        let is_restart = event.kind == "Restarting";
        if !is_restart && !event.fails_task {
            continue;
        }
        let attempt = &task.events[std::mem::replace(&mut attempt_start, position + 1)..position];
        if is_restart && !event.details.get("restart_reason").is_some_and(by_policy) {
            continue;
        }
        let since = |earlier_ns: u64| Duration::from_nanos(event.time_ns.saturating_sub(earlier_ns));
        let is_verdict = is_restart || event.kind == "Not Restarting";
        let started = attempt.iter().rfind(|earlier| earlier.kind == "Started");
        crashes.push(TaskCrash {
            time_ns: event.time_ns,
            cause: if is_verdict {
                cause(attempt)
            } else {
                clause(&event.message)
            },
            is_repeated: crashes.last().is_some_and(|last| since(last.time_ns) <= LOOP_GAP_MAX),
            uptime: started.map_or(Duration::ZERO, |started| since(started.time_ns)),
        });
    }
    crashes
}

/// Returns the cause of the crash that ends these events; empty if it is no longer among them.
fn cause(attempt: &[TaskEvent]) -> String {
    let Some(last) = attempt.last() else {
        return String::new();
    };
    let detail = |name: &str| last.details.get(name).map_or("", String::as_str);
    match attempt.iter().rfind(|event| event.kind == "Restart Signaled") {
        _ if last.kind != "Terminated" => clause(&last.message),
        Some(_) => "restarted because its health check failed".to_owned(),
        None if detail("oom_killed") == "true" => "out of memory".to_owned(),
        None if !matches!(detail("signal"), "" | "0") => format!("killed by signal {}", detail("signal")),
        None => format!("exit code {}", detail("exit_code")),
    }
}

/// Returns the last crash of a task unless the task has recovered from it: it has not started since, or it is in a loop and
/// has not run steadily yet.
pub(super) fn unrecovered(task: &TaskState, now_ns: u64) -> Option<TaskCrash> {
    let crash = of_task(task).pop()?;
    let uptime = Duration::from_nanos(now_ns.saturating_sub(task.started_ns));
    // After a later restart by a user, the time since the last start says nothing about the crash.
    let is_last_end = task.last_restart_ns.saturating_sub(crash.time_ns) < 1_000_000_000;
    let is_unrecovered = match task.phase {
        TaskPhase::Dead => task.failed,
        TaskPhase::Pending => is_last_end,
        TaskPhase::Running => is_last_end && crash.is_repeated && uptime < STEADY_AFTER_MIN.max(2 * crash.uptime),
    };
    is_unrecovered.then_some(crash)
}
