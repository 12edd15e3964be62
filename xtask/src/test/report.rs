//! The end of a test run: what ran, what did not and why, and what counts as failed.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result};

use super::failures;
use super::output::{LONG, TestOutcomes, TimedTestPart};
use crate::etcd_suite::EtcdSuiteOutcome;

/// Prefixes of the reasons of `#[ignore]` for tests that are left out on purpose, and run on demand.
const ON_DEMAND: &[&str] = &[LONG, "measures:", "on demand:"];

/// Data that no registry serves, a toolchain that no package of the machine's brings in a known version, and released
/// programs, which are too large for the repository: what needs one of them cannot be held against CI.
const UNSERVED: &[&str] = &[
    "the advisory database",
    "a Go toolchain",
    crate::released::BESIDE_CHECKOUT,
];

/// The failure of a whole run in which cargo ran no test, or changed the format of its output.
const NO_CARGO_TEST: &str = "cargo's output shows no passed test";

/// Number of parts in the list of the slowest ones.
const SLOWEST_SHOWN: usize = 10;

/// One step that ran.
pub struct TestRunStep {
    pub name: String,
    /// The step's own summary, or its failures.
    pub outcome: Result<String, String>,
    pub took: Duration,
    /// The test programs that it ran, each with its time.
    pub tests: Vec<TimedTestPart>,
}

/// One thing that did not run.
#[derive(Debug, PartialEq, Eq)]
pub struct NotRun {
    name: String,
    reason: String,
}

impl NotRun {
    /// `name` did not run for `reason`.
    pub fn new(name: impl Into<String>, reason: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            reason: reason.into(),
        }
    }

    fn is_excused(&self) -> bool {
        UNSERVED.iter().any(|peer| self.reason.contains(peer))
            || ON_DEMAND.iter().any(|kind| self.reason.starts_with(kind))
    }
}

/// All of a run.
#[derive(Default)]
pub struct TestRunReport {
    /// Parts of the names of the steps that are wanted; all steps if there are none.
    pub only: Vec<String>,
    pub steps: Vec<TestRunStep>,
    pub not_run: Vec<NotRun>,
    pub outcomes: TestOutcomes,
    /// The result of etcd's own tests. It is separate from `outcomes`, so that it cannot hide that cargo ran no test.
    pub etcd_suite: Option<EtcdSuiteOutcome>,
}

impl TestRunReport {
    /// Returns an empty report that wants the same steps, for steps that run beside those of this one.
    pub fn for_lane(&self) -> Self {
        Self {
            only: self.only.clone(),
            ..Self::default()
        }
    }

    /// Adds the results of steps that ran beside those of this report.
    pub fn add_lane(&mut self, lane: Self) {
        self.steps.extend(lane.steps);
        self.not_run.extend(lane.not_run);
        self.outcomes.extend(lane.outcomes);
        self.etcd_suite = self.etcd_suite.take().or(lane.etcd_suite);
    }

    /// Returns true if the user asked for a step.
    pub fn wants(&self, step: &str) -> bool {
        super::plan::selects(&self.only, step)
    }

    /// Returns true if the step of this name has run and failed.
    pub fn has_failed(&self, name: &str) -> bool {
        self.steps.iter().any(|step| step.name == name && step.outcome.is_err())
    }

    /// Returns the values of `--only` for which no step ran.
    fn unmatched(&self) -> impl Iterator<Item = &String> {
        let is_matched = |part: &str| self.steps.iter().any(|step| step.name.contains(part));
        self.only.iter().filter(move |part| !is_matched(part))
    }

    /// Returns true if this is a whole run, and cargo's output shows no passed test.
    fn lacks_cargo_tests(&self) -> bool {
        self.only.is_empty() && self.outcomes.passed() == 0
    }

    /// Returns true if every step passed and cargo ran a test, or a step for each `--only`. With `strict`, also
    /// only if nothing was left out that could have run.
    pub fn passed(&self, strict: bool) -> bool {
        let any = !self.lacks_cargo_tests() && self.unmatched().next().is_none();
        let ran = self.steps.iter().all(|step| step.outcome.is_ok()) && any;
        ran && (!strict || self.left_out().iter().all(NotRun::is_excused))
    }

    /// Prints it; the last line is `N passed, N failed`, alone.
    pub fn print(&self, took: Duration, strict: bool) {
        println!("\nresults");
        for (binary, result) in &self.outcomes.results {
            println!("  {binary}\n    {result}");
        }
        println!("\nstep                                took  result");
        for step in &self.steps {
            let (Ok(printed) | Err(printed)) = &step.outcome;
            let mark = if step.outcome.is_ok() { "" } else { "FAILED: " };
            println!(
                "  {:<30} {:>6.1} s  {mark}{printed}",
                step.name,
                step.took.as_secs_f64()
            );
        }
        println!("  {:<30} {:>6.1} s", "all", took.as_secs_f64());
        println!("\nnot run");
        for left_out in self.left_out() {
            let mark = if strict && !left_out.is_excused() {
                "FAILED: "
            } else {
                ""
            };
            println!("  {mark}{}: {}", left_out.name, left_out.reason);
        }
        println!("\nslowest parts");
        for TimedTestPart { name, took } in self.slowest() {
            println!("  {:>6.1} s  {name}", took.as_secs_f64());
        }
        let failures = failures::excerpt(&self.failures());
        if !failures.is_empty() {
            println!("\nfailures\n  {}", failures.join("\n  "));
        }
        println!("\n{}", self.totals());
    }

    /// Returns the last line, which counts cargo's tests and etcd's own.
    fn totals(&self) -> String {
        let (mut passed, mut failed) = (self.outcomes.passed(), self.outcomes.failed());
        if let Some(suite) = &self.etcd_suite {
            passed += suite.passed as u64;
            failed += suite.failed.len() as u64;
        }
        format!("{passed} passed, {failed} failed")
    }

    /// Returns the steps that are missing or failed, and then the output of each failed test and command.
    fn failures(&self) -> Vec<String> {
        let failed = |step: &TestRunStep| Some(format!("{}: {}", step.name, step.outcome.as_ref().err()?));
        let steps = self.steps.iter().filter_map(failed);
        let unmatched = self.unmatched().map(|part| {
            format!(
                "--only {part:?}: no step with this in its name ran; a tool or a build that it needs may be missing"
            )
        });
        let tests = self.outcomes.failures.iter().cloned();
        let no_test = self.lacks_cargo_tests().then(|| NO_CARGO_TEST.to_owned());
        unmatched.chain(no_test).chain(steps).chain(tests).collect()
    }

    /// Returns the ten slowest parts, the slowest first. A step with tests counts as its test programs, and the rest of it
    /// as a part of its own.
    fn slowest(&self) -> Vec<TimedTestPart> {
        let mut parts = Vec::new();
        for step in &self.steps {
            let tests: Duration = step.tests.iter().map(|test| test.took).sum();
            let rest = step.took.saturating_sub(tests);
            let name = match step.tests.is_empty() {
                true => step.name.clone(),
                false => format!("{}: cargo", step.name),
            };
            parts.push(TimedTestPart { name, took: rest });
            parts.extend(step.tests.iter().cloned());
        }
        parts.sort_by_key(|part| std::cmp::Reverse(part.took));
        parts.truncate(SLOWEST_SHOWN);
        parts
    }

    fn left_out(&self) -> Vec<NotRun> {
        let ignored = self
            .outcomes
            .ignored
            .iter()
            .map(|(name, reason)| NotRun::new(name, reason));
        ignored
            .chain(
                self.not_run
                    .iter()
                    .map(|left_out| NotRun::new(&left_out.name, &left_out.reason)),
            )
            .collect()
    }
}

/// Reads the tests that reported themselves as not run in `file`, and removes the file.
pub fn printed(file: &Path) -> Result<Vec<NotRun>> {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
    };
    fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))?;
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    Ok(lines.map(|(name, reason)| NotRun::new(name, reason)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timed(name: &str, seconds: u64) -> TimedTestPart {
        TimedTestPart {
            name: name.to_owned(),
            took: Duration::from_secs(seconds),
        }
    }

    fn report(outcome: Result<String, String>, reason: &str) -> TestRunReport {
        let mut outcomes = TestOutcomes::default();
        super::super::output::feed(&mut outcomes, "test result: ok. 1 passed; 0 failed; 0 ignored");
        let steps = vec![TestRunStep {
            name: "x".to_owned(),
            outcome,
            took: Duration::from_secs(5),
            tests: vec![timed("y", 3)],
        }];
        TestRunReport {
            only: Vec::new(),
            steps,
            not_run: vec![NotRun::new("peer", reason)],
            outcomes,
            etcd_suite: None,
        }
    }

    #[test]
    fn the_last_line_counts_etcds_own_tests_of_any_lane() {
        let mut whole = report(Ok("passed".to_owned()), "");
        let (mut etcd, other) = (whole.for_lane(), whole.for_lane());
        let failed = vec!["TestWatch".to_owned()];
        etcd.etcd_suite = Some(EtcdSuiteOutcome {
            passed: 2,
            skipped: 4,
            failed,
        });
        assert_eq!(etcd.totals(), "2 passed, 1 failed");
        whole.add_lane(etcd);
        whole.add_lane(other);
        assert_eq!(whole.totals(), "3 passed, 1 failed");
    }

    #[test]
    fn etcds_own_tests_alone_do_not_pass_a_whole_run() {
        let mut run = report(Ok("3 passed".to_owned()), "");
        run.outcomes = TestOutcomes::default();
        run.etcd_suite = Some(EtcdSuiteOutcome {
            passed: 3,
            ..EtcdSuiteOutcome::default()
        });
        assert!(!run.passed(false));
        assert_eq!(run.failures(), [NO_CARGO_TEST]);
        run.only = vec!["x".to_owned()];
        assert!(run.passed(false) && run.failures().is_empty());
    }

    #[test]
    fn what_did_not_run_fails_only_in_ci_and_only_where_a_registry_serves_the_peer() {
        let served = report(Ok("passed".to_owned()), "needs strace");
        assert!(served.passed(false));
        assert!(!served.passed(true));
        assert!(report(Ok("passed".to_owned()), "needs a Go toolchain").passed(true));
    }

    #[test]
    fn a_failed_step_and_a_run_without_tests_fail() {
        assert!(!report(Err("failed".to_owned()), "needs a Go toolchain").passed(false));
        assert!(!TestRunReport::default().passed(false));
    }

    #[test]
    fn a_run_of_some_steps_needs_each_of_them() {
        let mut some = report(Ok("passed".to_owned()), "long: all");
        some.only = vec!["x".to_owned()];
        assert!(some.wants("max") && !some.wants("clippy"));
        assert!(some.passed(false));
        some.only.push("clipy".to_owned());
        assert!(!some.passed(false));
        assert!(some.failures()[0].starts_with("--only \"clipy\": no step"));
    }

    #[test]
    fn cargo_and_each_test_program_are_parts() {
        let parts = report(Ok("passed".to_owned()), "").slowest();
        assert_eq!(parts, [timed("y", 3), timed("x: cargo", 2)]);
    }

    #[test]
    fn what_tests_said_is_read_once() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("said");
        fs::write(&file, "counts_syncs\tneeds strace\n").unwrap();
        assert_eq!(printed(&file).unwrap(), [NotRun::new("counts_syncs", "needs strace")]);
        assert!(printed(&file).unwrap().is_empty());
    }
}
