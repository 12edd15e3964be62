//! `cargo xtask faults`: runs the tests of real processes many times, to find flakes.
//!
//! They are built once, and every round runs all of them, one at a time. A test that fails in some rounds only is
//! reported by name: that is a bug of the test or of the program. Rejected: running a failed test again and counting
//! the second result, which hides what this command looks for.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::{cargo, peers, test};

/// The number of slow tests that a report lists.
const SLOWEST: usize = 10;
/// Modules with tests of other projects' clients and stores, which break little: left out, unless `--only` names them.
const CLIENTS: [&str; 4] = ["bridges::", "etcd::", "kubernetes::", "machines::"];

/// The arguments, for `--help`.
pub const USAGE: &str = "\
usage: cargo xtask faults [--times N] [--jobs ROUNDS] [--only NAME] [-o json]

Repeats the process tests N times, to find flaky tests. They run with CI=1, so
a test fails if a prerequisite is missing (root, nft, libfaketime, the
linearizability checker).

  --times N      number of rounds (default: 1)
  --jobs ROUNDS  number of rounds that run in parallel (default: 1)
  --only NAME    runs only the tests whose names contain NAME (default: all
                 except bridges::, etcd::, kubernetes:: and machines::)
  -o json        prints one JSON object
";

/// The arguments of the command.
#[derive(Debug, PartialEq, Eq)]
pub struct FaultTestPlan {
    times: u32,
    /// The number of rounds that run at once.
    jobs: usize,
    json: bool,
    /// Only tests whose names contain this.
    only: Option<String>,
}

impl FaultTestPlan {
    /// Reads the arguments; none where they are no plan.
    pub fn parse(arguments: &[&str]) -> Option<Self> {
        let mut plan = Self {
            times: 1,
            jobs: 1,
            json: false,
            only: None,
        };
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let value = words.next()?;
            match *word {
                "--times" => plan.times = value.parse().ok().filter(|times| *times > 0)?,
                "--jobs" => plan.jobs = value.parse().ok().filter(|jobs| *jobs > 0)?,
                "--only" => plan.only = Some((*value).to_owned()),
                "-o" if *value == "json" => plan.json = true,
                _ => return None,
            }
        }
        Some(plan)
    }
}

/// Builds the program with the tests of real processes, and returns its path.
pub fn program() -> Result<PathBuf> {
    let arguments = [
        "test",
        "--locked",
        // With one package, cargo would choose other features than for the tests, and compile most crates again.
        "--workspace",
        "--test",
        "processes",
        "--no-run",
        "--message-format",
        "json-render-diagnostics",
    ];
    let output = cargo::command(&cargo::target()?, &arguments)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo test")?;
    if !output.status.success() {
        bail!("cannot build the process tests");
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let messages = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut programs = messages.filter(|message| message["target"]["name"] == "processes");
    let program = programs.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    program.context("cargo reports no executable for the process tests")
}

/// Runs all rounds and prints the results; tells whether no test failed in any.
pub fn run(plan: &FaultTestPlan) -> Result<bool> {
    test::install_tools();
    let target = cargo::target()?;
    let logs = target.join("xtask/faults");
    fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let (program, binary) = (program()?, cargo::binary(&target, cargo::Profile::Release)?);
    let listed = round(&program, plan.only.as_deref()).arg("--list").output();
    let listed = listed.context("cannot start the tests")?;
    let peers = match peers::build(&needed_peers(&String::from_utf8_lossy(&listed.stdout))) {
        Ok(bin) => Some(bin),
        Err(error) => {
            eprintln!("cannot build the peers: {error:#}");
            None
        }
    };
    let command = || {
        let mut command = round(&program, plan.only.as_deref());
        command
            .env(test::BINARY, &binary)
            .envs(peers.as_ref().map(|peers| (test::PEERS, peers)));
        command
    };
    let next = AtomicU32::new(1);
    let lane = || {
        let mut rounds = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number > plan.times {
                return Ok(rounds);
            }
            let round = FaultTestRound::run(&mut command(), logs.join(format!("round-{number}.log")))?;
            eprintln!("round {number:3} of {}: {}", plan.times, round.summary());
            rounds.push((number, round));
        }
    };
    let lanes: Vec<Result<Vec<_>>> = thread::scope(|scope| {
        let lanes: Vec<_> = (0..plan.jobs).map(|_| scope.spawn(lane)).collect();
        let joined = lanes.into_iter().map(|lane| lane.join());
        joined
            .map(|lane| lane.unwrap_or_else(|_| bail!("a round panicked")))
            .collect()
    });
    let mut rounds = Vec::new();
    for lane in lanes {
        rounds.extend(lane?);
    }
    rounds.sort_by_key(|(number, _)| *number);
    let rounds: Vec<_> = rounds.into_iter().map(|(_, round)| round).collect();
    if plan.json {
        println!("{}", as_json(&rounds));
    } else {
        print!("{}", as_table(&rounds));
    }
    Ok(rounds.iter().all(FaultTestRound::held))
}

/// Returns the peers that the listed tests need. No round runs a long test, whose peers take an hour to build.
fn needed_peers(listed: &str) -> Vec<&'static str> {
    match CLIENTS.iter().any(|clients| listed.contains(clients)) {
        true => peers::usual_names().into_iter().collect(),
        false => vec!["checker"],
    }
}

/// The command of a round of `program`.
pub fn round(program: &Path, only: Option<&str>) -> Command {
    let mut command = Command::new(program);
    match only {
        Some(only) => command.arg(only),
        None => command.args(CLIENTS.iter().flat_map(|clients| ["--skip", clients])),
    };
    command
        .current_dir(cargo::root().join("crates/revoada"))
        // Without it, a test that skips itself would count as passed.
        .env("CI", "1")
        .env("RUST_TEST_THREADS", "1")
        .stdin(Stdio::null());
    command
}

/// All tests once.
struct FaultTestRound {
    /// By name: how long it took, and whether it passed.
    tests: BTreeMap<String, (Duration, bool)>,
    /// The test runner exited with 0.
    succeeded: bool,
    took: Duration,
    log: PathBuf,
}

impl FaultTestRound {
    fn run(command: &mut Command, log: PathBuf) -> Result<Self> {
        let (reader, writer) = io::pipe().context("cannot create a pipe")?;
        command
            .stdout(writer.try_clone().context("cannot duplicate a pipe")?)
            .stderr(writer);
        let began = Instant::now();
        let mut child = command.spawn().context("cannot start the tests")?;
        // The command would keep the writing ends open, and with them the loop below.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut kept = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let (mut tests, mut before) = (BTreeMap::new(), began);
        for line in BufReader::new(reader).lines() {
            let line = line.context("cannot read the output of the tests")?;
            writeln!(kept, "{line}").with_context(|| format!("cannot write {}", log.display()))?;
            // One at a time: what has passed since the end of the test before is this one's.
            if let Some((name, passed)) = ended(&line) {
                let now = Instant::now();
                tests.insert(name.to_owned(), (now - before, passed));
                before = now;
            }
        }
        let succeeded = child.wait().context("cannot wait for the tests")?.success();
        Ok(Self {
            tests,
            succeeded,
            took: began.elapsed(),
            log,
        })
    }

    fn failed(&self) -> impl Iterator<Item = &str> {
        self.tests
            .iter()
            .filter(|(_, (_, passed))| !passed)
            .map(|(name, _)| name.as_str())
    }

    fn held(&self) -> bool {
        self.succeeded && !self.tests.is_empty()
    }

    fn summary(&self) -> String {
        let failed: Vec<&str> = self.failed().collect();
        let passed = self.tests.len() - failed.len();
        let mut text = format!(
            "{passed} passed, {} failed, {:.0} s",
            failed.len(),
            self.took.as_secs_f64()
        );
        for name in &failed {
            write!(text, "\n  {name}: {}", self.log.display()).expect("text can be appended to");
        }
        if !self.succeeded && failed.is_empty() {
            write!(text, ", and exited early: {}", self.log.display()).expect("text can be appended to");
        }
        text
    }
}

/// Reads the name and the result of a test from the line that ends it.
fn ended(line: &str) -> Option<(&str, bool)> {
    let (name, fate) = line.strip_prefix("test ")?.split_once(" ... ")?;
    // The output of the test may come before the result, never after it.
    match fate {
        _ if fate.ends_with("ok") => Some((name, true)),
        _ if fate.ends_with("FAILED") => Some((name, false)),
        _ => None,
    }
}

/// By name, from the slowest: the mean and the longest time, in seconds.
fn slowest(rounds: &[FaultTestRound]) -> Vec<(&str, f64, f64)> {
    let mut times: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (name, (took, _)) in rounds.iter().flat_map(|round| &round.tests) {
        times.entry(name).or_default().push(took.as_secs_f64());
    }
    let mut all: Vec<_> = times
        .into_iter()
        .map(|(name, times)| {
            let mean = times.iter().sum::<f64>() / times.len() as f64;
            (name, mean, times.iter().copied().fold(0.0, f64::max))
        })
        .collect();
    all.sort_by(|a, b| b.1.total_cmp(&a.1));
    all.truncate(SLOWEST);
    all
}

/// By name: the logs of the rounds in which a test failed.
fn failures(rounds: &[FaultTestRound]) -> BTreeMap<&str, Vec<&Path>> {
    let mut failures: BTreeMap<&str, Vec<&Path>> = BTreeMap::new();
    for round in rounds {
        for name in round.failed() {
            failures.entry(name).or_default().push(&round.log);
        }
    }
    failures
}

fn as_table(rounds: &[FaultTestRound]) -> String {
    let mut text = String::from("\nround  passed  failed  seconds\n");
    let mut add = |line: String| text.push_str(&(line + "\n"));
    for (number, round) in rounds.iter().enumerate() {
        let failed = round.failed().count();
        add(format!(
            "{:5}  {:6}  {failed:6}  {:7.0}{}",
            number + 1,
            round.tests.len() - failed,
            round.took.as_secs_f64(),
            if round.held() || failed > 0 {
                ""
            } else {
                "  exited early"
            }
        ));
    }
    add("\nmean s   max s  the slowest tests".to_owned());
    for (name, mean, max) in slowest(rounds) {
        add(format!("{mean:6.1}  {max:6.1}  {name}"));
    }
    add(String::new());
    for (name, logs) in failures(rounds) {
        let logs: Vec<String> = logs.iter().map(|log| log.display().to_string()).collect();
        add(format!(
            "{name}: failed {} of {} times: {}",
            logs.len(),
            rounds.len(),
            logs.join(", ")
        ));
    }
    let held = rounds.iter().filter(|round| round.held()).count();
    add(format!("{held} of {} rounds passed", rounds.len()));
    text
}

fn as_json(rounds: &[FaultTestRound]) -> Value {
    let reported = rounds.iter().map(|round| {
        let failed: Vec<&str> = round.failed().collect();
        json!({
            "passed": round.tests.len() - failed.len(),
            "failed": failed,
            "ended_early": !round.held() && failed.is_empty(),
            "seconds": round.took.as_secs_f64(),
            "log": round.log,
        })
    });
    let slowest = slowest(rounds).into_iter();
    let slowest = slowest.map(|(name, mean, max)| json!({"name": name, "mean_seconds": mean, "max_seconds": max}));
    json!({
        "rounds": reported.collect::<Vec<_>>(),
        "slowest": slowest.collect::<Vec<_>>(),
        "failures": failures(rounds).iter().map(|(name, logs)| ((*name).to_owned(), json!(logs.len()))).collect::<serde_json::Map<_, _>>(),
        "held": rounds.iter().all(FaultTestRound::held),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(tests: &[(&str, u64, bool)]) -> FaultTestRound {
        let of = |(name, seconds, passed): &(&str, u64, bool)| {
            ((*name).to_owned(), (Duration::from_secs(*seconds), *passed))
        };
        FaultTestRound {
            tests: tests.iter().map(of).collect(),
            succeeded: tests.iter().all(|(_, _, passed)| *passed),
            took: Duration::from_secs(tests.iter().map(|(_, seconds, _)| seconds).sum()),
            log: PathBuf::from("round.log"),
        }
    }

    #[test]
    fn a_plan_has_times_and_nothing_that_is_not_known() {
        let plan = FaultTestPlan::parse(&["--times", "20", "-o", "json"]).unwrap();
        assert_eq!((plan.times, plan.json, plan.only), (20, true, None));
        assert_eq!(FaultTestPlan::parse(&[]).unwrap().times, 1);
        for bad in [&["--times"][..], &["--times", "0"], &["-o", "yaml"], &["20"]] {
            assert_eq!(FaultTestPlan::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_test_that_cannot_run_fails() {
        let command = round(Path::new("processes"), None);
        let ci = command.get_envs().find(|(name, _)| *name == "CI");
        assert_eq!(ci.and_then(|(_, value)| value), Some("1".as_ref()));
    }

    #[test]
    fn only_tests_of_clients_wait_for_their_peers() {
        assert_eq!(needed_peers("kills::a: test\nkills::b: test\n"), ["checker"]);
        let for_clients = needed_peers("kills::a: test\netcd::etcdctl::b: test\n");
        assert!(for_clients.contains(&"etcd") && for_clients.contains(&"checker"));
        assert!(!for_clients.contains(&"kubernetes-e2e"));
    }

    #[test]
    fn the_end_of_a_test_is_read_from_what_the_runner_says() {
        assert_eq!(ended("test a::b ... ok"), Some(("a::b", true)));
        assert_eq!(ended("test a::b ... said by itself: ok"), Some(("a::b", true)));
        assert_eq!(ended("test a::b ... FAILED"), Some(("a::b", false)));
        for other in [
            "test a ... ignored, long: x",
            "test result: ok. 1 passed",
            "running 2 tests",
        ] {
            assert_eq!(ended(other), None, "{other}");
        }
    }

    #[test]
    fn a_test_that_fails_once_is_named_and_the_slowest_comes_first() {
        let rounds = [
            reported(&[("a", 1, true), ("b", 5, true)]),
            reported(&[("a", 3, false), ("b", 7, true)]),
        ];
        let text = as_table(&rounds);
        assert!(text.contains("a: failed 1 of 2 times: round.log"), "{text}");
        assert!(text.contains("1 of 2 rounds passed"), "{text}");
        assert_eq!(slowest(&rounds), [("b", 6.0, 7.0), ("a", 2.0, 3.0)]);
        let reported = as_json(&rounds);
        assert_eq!(
            (&reported["held"], &reported["failures"]["a"]),
            (&json!(false), &json!(1))
        );
    }
}
