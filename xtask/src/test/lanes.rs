//! Steps that run side by side.
//!
//! Most tests of real processes wait, so one lane of steps leaves the processors half idle. Each lane is a thread with a
//! report of its own. Rejected: a scheduler with a cost for each step; fixed pairs of lanes are easier to read, and
//! a failure always has the same neighbours.

use std::process::Command;
use std::{panic, thread};

use anyhow::Result;

use super::report::TestRunReport;

/// Runs two lanes of steps at the same time, and adds the steps of both to `report`, those of `first` first.
pub fn side_by_side<T>(
    report: &mut TestRunReport,
    first: impl FnOnce(&mut TestRunReport) -> Result<T>,
    second: impl FnOnce(&mut TestRunReport) -> Result<()> + Send,
) -> Result<T> {
    let mut other = report.for_lane();
    let (of_first, of_second) = thread::scope(|scope| {
        let running = scope.spawn(|| second(&mut other));
        (first(report), running.join())
    });
    report.add_lane(other);
    of_second.unwrap_or_else(|payload| panic::resume_unwind(payload))?;
    of_first
}

/// Returns the same command with the lowest priority, so that it takes only the time that other steps leave.
pub fn in_spare_time(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program());
    nice.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    if let Some(folder) = command.get_current_dir() {
        nice.current_dir(folder);
    }
    nice
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::super::step;
    use super::*;

    #[test]
    fn lanes_run_at_the_same_time_and_a_failure_of_either_fails_the_run() {
        let (began, has_begun) = mpsc::channel();
        let mut report = TestRunReport {
            only: vec!["wanted".to_owned()],
            ..TestRunReport::default()
        };
        let first = |report: &mut TestRunReport| {
            step(report, "wanted first", || {
                has_begun.recv_timeout(Duration::from_secs(30))?;
                Ok(Ok("passed".to_owned()))
            })
        };
        let second = |report: &mut TestRunReport| {
            step(report, "left out", || unreachable!("its name is not wanted"))?;
            step(report, "wanted second", || {
                began.send(())?;
                Ok(Err("failed".to_owned()))
            })
        };
        side_by_side(&mut report, first, second).unwrap();
        let names: Vec<&str> = report.steps.iter().map(|step| step.name.as_str()).collect();
        assert_eq!(names, ["wanted first", "wanted second"]);
        assert!(!report.passed(false));
    }

    #[test]
    fn a_command_in_spare_time_keeps_its_folder_and_environment() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo $(nice) $PWD $KEPT ${HOME:-removed}"]);
        command.current_dir("/").env("KEPT", "kept").env_remove("HOME");
        let output = in_spare_time(&command).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "19 / kept removed\n");
    }
}
