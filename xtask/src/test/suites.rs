//! The steps that run `cargo test`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::output::{self, LONG, TestOutcomes};
use super::plan::{
    CLIPPY, COMPILING, DOCUMENTATION_TESTS, IGNORED, INTEGRATION_TESTS, ONE_AT_A_TIME, PLANTED_BUGS, SIMULATION,
    TestRunLength, UNIT_TESTS,
};
use super::report::{NotRun, TestRunReport};
use super::{BINARY, PEERS, lanes, needed_step, passed, step};
use crate::{cargo, tidy};

/// Names a file to which a test that cannot run appends `NAME<TAB>REASON`, before it returns.
const NOT_RUN: &str = "REVOADA_NOT_RUN";

/// The target of the tests of real processes, and prefixes of those among them that need the machine for themselves: three
/// control planes of Kubernetes need more than two processors, a browser or a rollout under load nearly
/// as many, and times are measured.
const PROCESS_TARGET: &str = "processes";
const TESTS_ALONE: [&str; 4] = [
    "kubernetes::",
    "measured::",
    "web::",
    "content::rollout::a_signed_program",
];

/// The targets of the simulation. They run on virtual time, so a busy machine changes no result.
const SIMULATION_TARGETS: [&str; 6] = ["bootstrap", "jobs", "joins", "mirror", "mirror_seeds", "seeds"];

/// The arguments of `cargo test` that compile every test, and every example as a test.
const BUILD_ALL: [&str; 2] = ["--all-targets", "--no-run"];

/// Number of tests of real processes that run at the same time. They mostly wait, but many clusters on two cores would
/// measure each other.
const TESTS_AT_A_TIME: &str = "3";

/// The prefix of the test targets of bridges.
const BRIDGE_TESTS: &str = "bridge_";

/// The prefix of the tests of a bridge that every run has. The others are slow, and run only with `--long`.
const BRIDGE_CONFORMANCE: &str = "conformance::";

/// The settings that all runs of `cargo test` share.
pub struct CargoSuites {
    pub length: TestRunLength,
    /// The folder to build to.
    pub target: PathBuf,
    /// The file in which tests report that they did not run.
    pub not_run: PathBuf,
    /// The folder of the real peers.
    pub peers: Option<PathBuf>,
    /// The release binary. Without it, tests start the program that cargo built with them, so that each crate is compiled
    /// once.
    pub release: Option<PathBuf>,
}

/// Returns the names of the steps that test bridges.
pub fn bridge_steps() -> Result<Vec<String>> {
    let targets = cargo::test_targets()?;
    let bridges = targets.iter().filter(|target| target.starts_with(BRIDGE_TESTS));
    Ok(bridges.map(|target| bridge_step(target)).collect())
}

fn bridge_step(target: &str) -> String {
    target.replace('_', " ")
}

impl CargoSuites {
    /// Compiles all tests, so that no later step waits for cargo's lock while another one compiles.
    pub fn compile(&self, report: &mut TestRunReport) -> Result<()> {
        needed_step(report, COMPILING, || {
            let status = self.command(&BUILD_ALL).status().context("cannot start cargo test")?;
            Ok(passed(status.success()))
        })
    }

    /// Checks that neither clippy nor rustc has a warning.
    pub fn clippy(&self, report: &mut TestRunReport) -> Result<()> {
        step(report, CLIPPY, || {
            let status = lanes::in_spare_time(&tidy::clippy(&self.target)).status();
            Ok(passed(status.context("cannot start cargo clippy")?.success()))
        })
    }

    /// Runs the tests in the crates' sources.
    pub fn units(&self, report: &mut TestRunReport) -> Result<()> {
        // The one example that has tests: what `cargo xtask sim` runs.
        let units = ["--lib", "--bins", "--example", "simulate"];
        self.targets(report, UNIT_TESTS, &units, &[], |arguments| self.command(arguments))
    }

    /// Runs the examples in the crates' documentation, in the time that other steps leave.
    pub fn documentation(&self, report: &mut TestRunReport) -> Result<()> {
        let command = lanes::in_spare_time(&self.command(&["--doc"]));
        suite(report, DOCUMENTATION_TESTS, command)
    }

    /// Runs the tests that stand beside the crates, those of real processes among them, a few at a time.
    pub fn integration(&self, report: &mut TestRunReport) -> Result<()> {
        let mut targets = cargo::test_targets()?;
        targets.retain(|name| !name.starts_with(BRIDGE_TESTS) && !SIMULATION_TARGETS.contains(&name.as_str()));
        let targets = selection(targets.iter().map(String::as_str));
        let filter = TESTS_ALONE.map(|prefix| ["--skip", prefix]).concat();
        self.targets(report, INTEGRATION_TESTS, &targets, &filter, |arguments| {
            self.with_threads(arguments, TESTS_AT_A_TIME)
        })
    }

    /// Runs the seeds of the simulation in the time that other steps leave.
    pub fn simulation(&self, report: &mut TestRunReport) -> Result<()> {
        self.targets(report, SIMULATION, &selection(SIMULATION_TARGETS), &[], |arguments| {
            lanes::in_spare_time(&self.command(arguments))
        })
    }

    /// Runs the tests that need the machine for themselves.
    pub fn alone(&self, report: &mut TestRunReport) -> Result<()> {
        let test = |arguments: &[&str]| self.with_threads(arguments, "1");
        self.targets(report, ONE_AT_A_TIME, &["--test", PROCESS_TARGET], &TESTS_ALONE, test)
    }

    /// Runs the tests of the bridges, one at a time.
    pub fn bridges(&self, report: &mut TestRunReport) -> Result<()> {
        for bridge in cargo::test_targets()? {
            if !bridge.starts_with(BRIDGE_TESTS) {
                continue;
            }
            let name = bridge_step(&bridge);
            let filter: &[&str] = match self.length {
                TestRunLength::Long => &[],
                TestRunLength::Usual => {
                    let left_out = format!("{name}, except its conformance suite");
                    let reason = format!("{LONG} cargo xtask test --long");
                    report.not_run.push(NotRun::new(left_out, reason));
                    &[BRIDGE_CONFORMANCE]
                }
            };
            let test = |arguments: &[&str]| self.with_threads(arguments, "1");
            self.targets(report, &name, &["--test", &bridge], filter, test)?;
        }
        Ok(())
    }

    /// Runs the simulation with each planted bug, for which every crate is built once more.
    pub fn planted_bugs(&self, report: &mut TestRunReport) -> Result<()> {
        let arguments = [
            "--features",
            "revoada-sim/planted,mirror-model/planted",
            "--test",
            "planted",
        ];
        suite(report, PLANTED_BUGS, lanes::in_spare_time(&self.command(&arguments)))
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = cargo::command(&self.target, &["test", "--locked", "--no-fail-fast", "--workspace"]);
        command.args(arguments).env(NOT_RUN, &self.not_run);
        command.envs(self.peers.as_ref().map(|peers| (PEERS, peers)));
        command.envs(self.release.as_ref().map(|binary| (BINARY, binary)));
        command
    }

    fn with_threads(&self, arguments: &[&str], threads: &str) -> Command {
        let mut command = self.command(arguments);
        command.env("RUST_TEST_THREADS", threads);
        command
    }

    /// Runs the tests that pass the filter, and then those that are ignored for a need that is met here. `targets` are
    /// arguments of cargo.
    fn targets(
        &self,
        report: &mut TestRunReport,
        name: &str,
        targets: &[&str],
        filter: &[&str],
        test: impl Fn(&[&str]) -> Command,
    ) -> Result<()> {
        let mut arguments = targets.to_vec();
        suite(report, name, test(&[&arguments[..], &["--"], filter].concat()))?;
        let is_long = self.length == TestRunLength::Long;
        let is_met = |need: &str| [BINARY, PEERS].contains(&need) || is_met(need);
        let able = report.outcomes.take_ignored_with_met_needs(is_long, is_met);
        if able.is_empty() {
            return Ok(());
        }
        arguments.extend(["--", "--ignored", "--exact"]);
        arguments.extend(able.iter().map(String::as_str));
        suite(report, &format!("{name}{IGNORED}"), test(&arguments))
    }
}

/// Returns the arguments of cargo that select these test targets.
fn selection<'a>(targets: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    targets.into_iter().flat_map(|target| ["--test", target]).collect()
}

/// A need is a variable that is set, or a program on the search path.
fn is_met(need: &str) -> bool {
    std::env::var_os(need).is_some_and(|value| !value.is_empty()) || cargo::on_path(need).is_some()
}

fn suite(report: &mut TestRunReport, name: &str, mut command: Command) -> Result<()> {
    if !report.wants(name) {
        return Ok(());
    }
    let mut outcomes = TestOutcomes::default();
    step(report, name, || {
        let succeeded = output::follow(&mut command, &mut outcomes)?;
        let failed = outcomes.failed();
        Ok(match (succeeded, failed) {
            (true, _) if outcomes.passed() == 0 && outcomes.ignored.is_empty() => Err("no test ran".to_owned()),
            (true, _) => Ok(format!("{} passed", outcomes.passed())),
            (false, 0) => Err("the build failed, or a test process exited early".to_owned()),
            (false, failed) => Err(format!("{} passed, {failed} failed", outcomes.passed())),
        })
    })?;
    if let Some(step) = report.steps.last_mut() {
        step.tests = outcomes.times();
    }
    report.outcomes.extend(outcomes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_selects_no_test_fails() {
        let mut report = TestRunReport::default();
        suite(&mut report, "empty", Command::new("true")).unwrap();
        assert_eq!(report.steps[0].outcome, Err("no test ran".to_owned()));
    }
}
