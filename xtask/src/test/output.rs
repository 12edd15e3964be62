//! What `cargo test` prints, passed on as it comes and read along.
//!
//! The text for people is read: libtest's JSON is not stable. Lines that are read: which binary runs, `test NAME ...
//! ignored, REASON`, the output of failed tests, and `test result: …`. A changed text would show as zero tests, which
//! fails the run.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Write};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

/// The prefix of the reason of a test that only `--long` runs.
pub const LONG: &str = "long:";

/// Number of lines that are kept of a run that failed without a failed test.
const LAST_LINES: usize = 30;

/// Number of lines that are kept of a test program that crashed. Its message is at their end.
const CRASH_LINES: usize = 6;

/// A test program or a step, with its duration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedTestPart {
    pub name: String,
    pub took: Duration,
}

/// The results of one or more runs of `cargo test`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TestOutcomes {
    /// By binary, in the order they ran: the rest of cargo's result line.
    pub results: Vec<(String, String)>,
    /// Ignored tests, by name, with the reason that they state.
    pub ignored: BTreeMap<String, String>,
    /// The output of each failure, with a title as its first line.
    pub failures: Vec<String>,
    /// The lines that are read belong to the last of `failures`.
    is_in_failure: bool,
    passed: u64,
    failed: u64,
    running: String,
    /// The program in `running` has not printed its result yet.
    is_unfinished: bool,
    last_lines: VecDeque<String>,
}

impl TestOutcomes {
    /// Returns the number of tests that passed.
    pub fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns the number of tests that failed.
    pub fn failed(&self) -> u64 {
        self.failed
    }

    /// Returns the time of each test program, as it printed it (`finished in 1.23s`).
    pub fn times(&self) -> Vec<TimedTestPart> {
        let time = |result: &str| {
            let (_, seconds) = result.rsplit_once("finished in ")?;
            seconds.trim_end_matches('s').parse().ok().map(Duration::from_secs_f64)
        };
        let times = self.results.iter();
        times
            .filter_map(|(name, result)| {
                Some(TimedTestPart {
                    name: name.clone(),
                    took: time(result)?,
                })
            })
            .collect()
    }

    /// Adds what came later.
    pub fn extend(&mut self, later: Self) {
        self.results.extend(later.results);
        self.ignored.extend(later.ignored);
        self.failures.extend(later.failures);
        self.passed += later.passed;
        self.failed += later.failed;
    }

    /// Takes out the ignored tests that need (`needs A, B`) only what `is_met`, and returns their names. With `long` also
    /// those that take too long for every run: `long: needs A, B`, or `long:` and any other text if they need nothing.
    pub fn take_ignored_with_met_needs(&mut self, long: bool, is_met: impl Fn(&str) -> bool) -> Vec<String> {
        let needs_are_met = |reason: &str| {
            let needs = reason.trim_start().strip_prefix("needs ")?;
            Some(needs.split([',', ' ']).filter(|need| !need.is_empty()).all(&is_met))
        };
        let met = |reason: &str| match reason.strip_prefix(LONG) {
            Some(rest) => long && needs_are_met(rest).unwrap_or(true),
            None => needs_are_met(reason).unwrap_or(false),
        };
        let able: Vec<String> = self
            .ignored
            .iter()
            .filter(|(_, reason)| met(reason))
            .map(|(name, _)| name.clone())
            .collect();
        self.ignored.retain(|name, _| !able.contains(name));
        able
    }

    /// Collects the lines below `---- NAME stdout ----`, from the first panic on if there is one. A backtrace is left out:
    /// it would push the message out of the end of the log, which is all that CI keeps.
    fn read_failure(&mut self, line: &str) {
        const PANIC: &str = " panicked at ";
        let name = line
            .strip_prefix("---- ")
            .and_then(|rest| rest.strip_suffix(" stdout ----"));
        if let Some(name) = name {
            self.failures.push(format!("test {name}\n"));
            self.is_in_failure = true;
        } else if line == "failures:" || line == "stack backtrace:" || line.starts_with("test result: ") {
            self.is_in_failure = false;
        } else if self.is_in_failure
            && let Some(failure) = self.failures.last_mut()
        {
            if line.contains(PANIC) && !failure.contains(PANIC) {
                failure.truncate(failure.find('\n').map_or(0, |end| end + 1));
            }
            failure.extend(["    ", line, "\n"]);
        }
    }

    fn read(&mut self, line: &str) {
        if !line.trim().is_empty() {
            self.read_failure(line.trim_end());
        }
        let text = line.trim();
        if let Some(running) = text
            .strip_prefix("Running ")
            .or_else(|| text.strip_prefix("Doc-tests "))
        {
            self.is_unfinished = true;
            self.running = running.split(" (").next().unwrap_or(running).to_owned();
            if let Some(file) = running.rsplit('/').next().filter(|_| running.contains(" (")) {
                let hashed = file.trim_end_matches(')');
                let binary = hashed.rsplit_once('-').map_or(hashed, |(binary, _)| binary);
                self.running = format!("{binary}: {}", self.running);
            }
        } else if let Some(result) = text.strip_prefix("test result: ") {
            self.is_unfinished = false;
            self.passed += count(result, "passed");
            self.failed += count(result, "failed");
            self.results.push((self.running.clone(), text.to_owned()));
        } else if let Some((name, reason)) = ignored(text) {
            self.ignored.insert(name.to_owned(), reason.to_owned());
        } else if self.is_unfinished && text.starts_with("error: test failed") {
            self.fail_with_last_lines(&format!("{} exited without a result", self.running), CRASH_LINES);
        }
        if self.last_lines.len() == LAST_LINES {
            self.last_lines.pop_front();
        }
        self.last_lines.push_back(format!("    {}\n", line.trim_end()));
    }

    fn fail_with_last_lines(&mut self, title: &str, count: usize) {
        let first = self.last_lines.len().saturating_sub(count);
        let lines: String = self.last_lines.range(first..).map(String::as_str).collect();
        self.failures.push(format!("{title}; its last lines:\n{lines}"));
    }
}

/// Runs `command`, passing on what it says on both streams in the order it says it; whether it succeeded.
pub fn follow(command: &mut Command, outcomes: &mut TestOutcomes) -> Result<bool> {
    let (reader, writer) = io::pipe().context("cannot create a pipe")?;
    command
        .stdout(writer.try_clone().context("cannot duplicate a pipe")?)
        .stderr(writer);
    let mut child = command.spawn().context("cannot start cargo test")?;
    // The command keeps the writing ends open, and with them the loop below, unless it gets others.
    command
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null());
    let mut lines = BufReader::new(reader);
    let mut line = Vec::new();
    while lines
        .read_until(b'\n', &mut line)
        .context("cannot read the output of cargo test")?
        > 0
    {
        io::stdout()
            .write_all(&line)
            .context("cannot forward the output of cargo test")?;
        outcomes.read(&String::from_utf8_lossy(&line));
        line.clear();
    }
    let succeeded = child.wait().context("cannot wait for cargo test")?.success();
    if !succeeded && outcomes.failures.is_empty() {
        outcomes.fail_with_last_lines("cargo test failed", LAST_LINES);
    }
    Ok(succeeded)
}

fn count(result: &str, what: &str) -> u64 {
    let number = result.split([';', '.']).find_map(|part| part.trim().strip_suffix(what));
    number.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}

/// The name and the reason of `test NAME ... ignored, REASON`.
fn ignored(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.strip_prefix("test ")?.split_once(" ... ignored")?;
    Some((name, rest.strip_prefix(", ").unwrap_or("no reason given")))
}

/// Reads `line` into `outcomes`, for tests of what is made of them.
#[cfg(test)]
pub fn feed(outcomes: &mut TestOutcomes, line: &str) {
    outcomes.read(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRINTED: &str = "\
   Compiling x v0.1.0
     Running unittests src/lib.rs (target/debug/deps/revoada_core-0123456789abcdef)
running 3 tests
test a ... ok
test b ... ignored, needs strace
test c ... FAILED
test result: FAILED. 1 passed; 1 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s
     Running tests/faults.rs (target/debug/deps/faults-0123456789abcdef)
test d ... ignored, needs podman
test e ... ignored
test result: ok. 12 passed; 0 failed; 2 ignored; 0 measured; 0 filtered out; finished in 0.01s
   Doc-tests revoada_core
test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s
";

    fn read() -> TestOutcomes {
        let mut outcomes = TestOutcomes::default();
        PRINTED.lines().for_each(|line| outcomes.read(line));
        outcomes
    }

    #[test]
    fn results_are_summed_over_binaries() {
        let outcomes = read();
        assert_eq!((outcomes.passed(), outcomes.failed()), (15, 1));
        let names: Vec<&str> = outcomes.results.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(
            names,
            [
                "revoada_core: unittests src/lib.rs",
                "faults: tests/faults.rs",
                "revoada_core"
            ]
        );
    }

    #[test]
    fn ignored_tests_are_listed_with_their_reason_until_their_need_is_met() {
        let mut outcomes = read();
        assert_eq!(
            outcomes.take_ignored_with_met_needs(false, |need| need == "strace"),
            ["b"]
        );
        let left: Vec<(&str, &str)> = outcomes
            .ignored
            .iter()
            .map(|(name, why)| (name.as_str(), why.as_str()))
            .collect();
        assert_eq!(left, [("d", "needs podman"), ("e", "no reason given")]);
    }

    #[test]
    fn the_output_of_a_failed_test_is_kept_from_its_panic_on() {
        let printed = "failures:\n\n---- a stdout ----\nprogress\nthread 'a' panicked at a.rs:1:\nwrong\n\
            stack backtrace:\n0: a\n\n---- b stdout ----\nError: no\n\nfailures:\n    a\n    b\n";
        let mut outcomes = TestOutcomes::default();
        printed.lines().for_each(|line| outcomes.read(line));
        assert_eq!(
            outcomes.failures,
            [
                "test a\n    thread 'a' panicked at a.rs:1:\n    wrong\n",
                "test b\n    Error: no\n"
            ]
        );
    }

    #[test]
    fn the_message_of_a_crashed_program_is_kept_although_others_follow() {
        let crashed = "Running tests/a.rs (deps/a-01)\nthread 'deep' has overflowed its stack\n\
            error: test failed, to rerun pass `--test a`\n";
        let finished = "Running tests/b.rs (deps/b-01)\ntest result: FAILED. 0 passed; 1 failed\n\
            error: test failed, to rerun pass `--test b`\n";
        let mut outcomes = TestOutcomes::default();
        crashed
            .lines()
            .chain(finished.lines())
            .for_each(|line| outcomes.read(line));
        let expected = "a: tests/a.rs exited without a result; its last lines:\n    \
            Running tests/a.rs (deps/a-01)\n    thread 'deep' has overflowed its stack\n";
        assert_eq!(outcomes.failures, [expected]);
    }

    #[test]
    fn what_takes_long_is_left_to_long_runs() {
        let mut outcomes = TestOutcomes::default();
        outcomes.read("test f ... ignored, long: needs strace");
        outcomes.read("test g ... ignored, long: it takes minutes");
        outcomes.read("test h ... ignored, on demand: cargo xtask soak");
        assert!(outcomes.take_ignored_with_met_needs(false, |_| true).is_empty());
        assert_eq!(outcomes.take_ignored_with_met_needs(true, |_| false), ["g"]);
        assert_eq!(outcomes.take_ignored_with_met_needs(true, |_| true), ["f"]);
    }
}
