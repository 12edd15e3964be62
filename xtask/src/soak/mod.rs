//! `cargo xtask soak`: random faults and load on real processes, for some minutes.
//!
//! With `--application` it runs [`application`]. Otherwise the soak is a test, `crates/revoada/tests/processes/soak`. It is a debug build, because only that has
//! failpoints. This process replaces itself by the test's, so that Ctrl-C reaches only that one.

pub mod application;

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use crate::application::servers;
use crate::{cargo, faults, peers, test};

const TEST: &str = "soak::real_processes_under_load_survive_random_faults";

/// The arguments, for `--help`.
pub const USAGE: &str = "\
usage: cargo xtask soak [--application] --minutes M [--seed S] [-o json]

Runs real processes under load and random faults, and checks the history.

  --application  runs a Compose application on three machines instead, under
                 overlapping faults and operations, and checks its rows; needs
                 root, and builds the release program unless REVOADA_BIN is set
  --minutes M    duration, at most a year; without --application, Ctrl-C stops
                 early and checks the history so far
  --seed S       seed of the fault schedule (default: 1)
  -o json        prints one JSON object

Building the porcupine checker needs Go. Without porcupine, only the built-in
checker runs, and the soak fails if CI is set. The JSON field `judges` lists
the checkers that ran.
";

/// The longest, in minutes: a year.
const MINUTES_MAX: f64 = 366.0 * 24.0 * 60.0;

/// The arguments of the command.
#[derive(Debug, PartialEq)]
pub struct SoakTestPlan {
    minutes: f64,
    seed: u64,
    json: bool,
    is_of_application: bool,
}

impl SoakTestPlan {
    /// Reads the arguments; none where they are no plan.
    pub fn parse(arguments: &[&str]) -> Option<Self> {
        let (mut minutes, mut seed, mut json) = (None, 1, false);
        let mut is_of_application = false;
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            if *word == "--application" {
                is_of_application = true;
                continue;
            }
            let value = words.next()?;
            match *word {
                "--minutes" => {
                    let given = value.parse::<f64>().ok();
                    minutes = Some(given.filter(|given| *given > 0.0 && *given <= MINUTES_MAX)?);
                }
                "--seed" => seed = value.parse().ok()?,
                "-o" if *value == "json" => json = true,
                _ => return None,
            }
        }
        Some(Self {
            minutes: minutes?,
            seed,
            json,
            is_of_application,
        })
    }
}

/// Runs the soak that the plan names.
pub fn run(plan: &SoakTestPlan) -> Result<bool> {
    test::install_tools();
    match plan.is_of_application {
        true => soak_application(plan).map(|()| true),
        false => soak_processes(plan),
    }
}

fn soak_application(plan: &SoakTestPlan) -> Result<()> {
    if let Some(reason) = servers::reason_not_to_boot() {
        bail!("the soak cannot run here: {reason}");
    }
    let target = cargo::target()?;
    let program = cargo::binary(&target, cargo::Profile::Release)?;
    let summary = application::run(
        &program,
        &target,
        plan.seed,
        Duration::from_secs_f64(plan.minutes * 60.0),
    )?;
    if plan.json {
        let object = json!({
            "seed": plan.seed,
            "rounds": summary.rounds,
            "rows": summary.rows,
            "events": summary.events,
            "slowest_recovery_s": summary.slowest_recovery.as_secs_f64(),
        });
        println!("{object}");
    } else {
        println!("{summary}");
    }
    Ok(())
}

/// Builds the test and replaces this process by it. Returns only if that fails.
fn soak_processes(plan: &SoakTestPlan) -> Result<bool> {
    // The result goes to our stdout, and the test gets that as its stdin: the test runner prints lines of its own to
    // the test's stdout.
    let reported = io::stdout().as_fd().try_clone_to_owned().context("stdout is closed")?;
    let printed = io::stderr().as_fd().try_clone_to_owned().context("stderr is closed")?;
    let program = faults::program()?;
    // The test runner exits with 0 if the name selects nothing.
    let listed = Command::new(&program)
        .args(["--list", "--exact", "--ignored", TEST])
        .output();
    let listed = listed.context("cannot start the soak test")?;
    ensure!(listed.stdout.starts_with(TEST.as_bytes()), "there is no test {TEST}");
    let mut command = Command::new(program);
    command
        .args(["--exact", "--ignored", "--nocapture", TEST])
        .stdin(reported)
        .stdout(printed)
        .env("REVOADA_SOAK_TELLS", "stdin")
        .env("REVOADA_SOAK_MINUTES", plan.minutes.to_string())
        .env("REVOADA_SOAK_SEED", plan.seed.to_string());
    if plan.json {
        command.env("REVOADA_SOAK_JSON", "1");
    }
    match peers::build(&["checker"]) {
        Ok(bin) => {
            command.env(test::PEERS, bin);
        }
        Err(error) => eprintln!("warning: running without porcupine: {error:#}"),
    }
    Err(command.exec()).context("cannot start the soak test")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_has_minutes_and_nothing_that_is_not_known() {
        let plan = SoakTestPlan::parse(&["--minutes", "20", "--seed", "7", "-o", "json"]).unwrap();
        assert_eq!((plan.minutes, plan.seed, plan.json), (20.0, 7, true));
        assert!(!plan.is_of_application);
        assert!(
            SoakTestPlan::parse(&["--application", "--minutes", "1"])
                .unwrap()
                .is_of_application
        );
        for bad in [
            &["--seed", "7"][..],
            &["--minutes"],
            &["--minutes", "-1"],
            &["--minutes", "0"],
            &["--minutes", "inf"],
            &["--minutes", "NaN"],
            &["--minutes", "1e300"],
            &["--minutes", "1", "--x", "1"],
        ] {
            assert_eq!(SoakTestPlan::parse(bad), None, "{bad:?}");
        }
    }
}
