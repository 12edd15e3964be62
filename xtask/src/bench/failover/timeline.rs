//! The steps of one failover, read afterwards so that looking costs it nothing. All machines have the same clock.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use serde_json::Value;
use test_machines::SystemdMachine;

use crate::application::servers::{node_name, shell};

const ALLOCATIONS: &str =
    "curl -sf --unix-socket /var/lib/revoada/control.sock http://localhost/v1/nomad/v1/job/guestbook/allocations";
const DATABASE_LOG: &str = "revoada logs guestbook db 2>&1 | tail -n 50";
/// The longest text of a step.
const TEXT_CHARS_MAX: usize = 130;

/// A step with its time in seconds since 1970.
struct TimedStep {
    time_s: f64,
    text: String,
}

/// Returns the lines of revoada and podman in a server's journal.
fn journal_steps(server: &SystemdMachine<'_>, node: &str, since_s: f64) -> Result<Vec<TimedStep>> {
    let script = format!(
        "journalctl --output short-unix --no-hostname --since @{} -t revoada -t podman",
        since_s.floor()
    );
    let journal = shell(server, &script)?;
    let step = |line: &str| {
        let (time, text) = line.split_once(' ')?;
        // podman's events begin with a time of their own.
        let text = text
            .split_once(" m=+")
            .map_or(text, |(_, event)| event.trim_start_matches(|c| c != ' '));
        Some(TimedStep {
            time_s: time.parse().ok()?,
            text: format!("{node} {}", text.trim()),
        })
    };
    Ok(journal.lines().filter_map(step).collect())
}

/// Returns the placement of each allocation, and the events of its tasks.
fn allocation_steps(allocations: &Value) -> Vec<TimedStep> {
    let mut steps = Vec::new();
    for allocation in allocations.as_array().into_iter().flatten() {
        let [node, group] = ["NodeName", "TaskGroup"].map(|key| allocation[key].as_str().unwrap_or_default());
        let mut add = |time_ns: &Value, text: &str| {
            steps.push(TimedStep {
                time_s: time_ns.as_f64().unwrap_or_default() / 1e9,
                text: format!("{node} {group}: {text}"),
            });
        };
        add(&allocation["CreateTime"], "placed");
        let tasks = allocation["TaskStates"].as_object().into_iter().flatten();
        for event in tasks.filter_map(|(_, task)| task["Events"].as_array()).flatten() {
            add(&event["Time"], event["DisplayMessage"].as_str().unwrap_or_default());
        }
    }
    steps
}

/// Returns the lines of PostgreSQL, which have the time of day in UTC.
fn database_steps(log: &str, midnight_s: f64) -> impl Iterator<Item = TimedStep> {
    log.lines().filter_map(move |line| {
        let (before, text) = line.split_once(" UTC ")?;
        let mut parts = before.rsplit(' ').next()?.split(':');
        let time_s = parts.try_fold(0.0, |sum, part| Some(sum * 60.0 + part.parse::<f64>().ok()?))?;
        Some(TimedStep {
            time_s: midnight_s + time_s,
            text: format!("PostgreSQL {text}"),
        })
    })
}

/// Returns a line for each step between a power cut and the first commit after it.
pub fn of_failover(
    servers: &[SystemdMachine<'_>],
    survivors: [usize; 2],
    cut: SystemTime,
    took: Duration,
) -> Result<String> {
    let cut_s = cut.duration_since(SystemTime::UNIX_EPOCH)?.as_secs_f64();
    let mut steps = allocation_steps(&serde_json::from_str(&shell(&servers[survivors[0]], ALLOCATIONS)?)?);
    steps.extend(database_steps(
        &shell(&servers[survivors[0]], DATABASE_LOG)?,
        cut_s - cut_s % 86_400.0,
    ));
    for number in survivors {
        steps.extend(journal_steps(&servers[number], &node_name(number), cut_s)?);
    }
    steps.retain(|step| (cut_s..cut_s + took.as_secs_f64()).contains(&step.time_s));
    steps.sort_by(|one, other| one.time_s.total_cmp(&other.time_s));
    let line = |seconds: f64, text: &str| format!("{seconds:>7.2} s  {text:.TEXT_CHARS_MAX$}\n");
    let lines: String = steps.iter().map(|step| line(step.time_s - cut_s, &step.text)).collect();
    Ok(lines + &line(took.as_secs_f64(), "the first commit"))
}
