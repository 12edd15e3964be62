//! Everything that CI runs, in one command, with one report at its end.
//!
//! A failed step does not stop the next one unless that one needs what it made: one run tells all. Rejected: a test
//! runner of its own (nextest), one more thing to install where `cargo test` does.

mod failures;
mod lanes;
mod output;
mod packages;
mod released;
mod report;
mod suites;
mod tools;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};

use crate::peers::PeerVersions;
use crate::{cargo, docs, etcd_suite, kubernetes_suite, long, peers, tidy};
use lanes::side_by_side;
use report::{NotRun, TestRunReport, TestRunStep};
use suites::{BridgedSystem, CargoSuites};

/// Installs the machine's own programs that tests of real processes use, where that is possible.
pub fn install_tools() {
    tools::install();
}

/// The extent of a test run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestRunLength {
    /// Everything that CI runs.
    Usual,
    /// The long runs too, which take hours.
    Long,
}

/// The parts of a test run that were asked for.
#[derive(Debug, PartialEq, Eq)]
pub struct TestRunPlan {
    length: TestRunLength,
    /// Only steps whose names contain one of these; all if there are none.
    only: Vec<String>,
}

impl TestRunPlan {
    /// Reads the arguments of `cargo xtask test`; none if one is unknown.
    pub fn parse(arguments: &[&str]) -> Option<Self> {
        let mut plan = Self {
            length: TestRunLength::Usual,
            only: Vec::new(),
        };
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            match *word {
                "--long" => plan.length = TestRunLength::Long,
                "--only" => plan.only.push((*words.next()?).to_owned()),
                _ => return None,
            }
        }
        Some(plan)
    }

    /// Returns the peers to build before the tests. The long steps build their own, and all of them take an hour.
    fn peers(&self) -> (BTreeSet<&'static str>, PeerVersions) {
        match self.length {
            _ if self.is_limited_to(&[&LONG_STEPS[..], &[SIMULATION]].concat()) => (BTreeSet::new(), PeerVersions::Any),
            TestRunLength::Usual => (peers::usual_names(), PeerVersions::Any),
            TestRunLength::Long => (peers::names(), PeerVersions::Pinned),
        }
    }

    /// Returns true for a long run, unless it is limited to steps that build their own programs.
    fn needs_release(&self) -> bool {
        self.length == TestRunLength::Long
            && !self.is_limited_to(&[SIMULATION, PLANTED_BUGS, PACKAGES, STORAGE_BENCHMARK, GENERATED_CODE])
    }

    /// Returns true if the user asked for nothing but these steps or their parts.
    fn is_limited_to(&self, steps: &[&str]) -> bool {
        let bare = |name: &str| name.trim_start_matches("the ").to_owned();
        let is_among = |name: &String| steps.iter().any(|step| bare(name).starts_with(&bare(step)));
        !self.only.is_empty() && self.only.iter().all(is_among)
    }
}

/// Names the release binary to tests that start processes of it.
pub const BINARY: &str = "REVOADA_BIN";

/// Names the folder of the real peers to tests that start them.
pub const PEERS: &str = "REVOADA_PEERS";

/// The step that runs the commands of the manual that need the repository.
const MANUAL_IN_CLONE: &str = "the manual in a clone";

/// The step that runs the seeds of the simulation.
const SIMULATION: &str = "simulation";

/// The step that looks for planted bugs with the simulation.
const PLANTED_BUGS: &str = "planted bugs";

/// The prefix of the steps that build and install the packages.
const PACKAGES: &str = "packages";

/// The step that compiles `benches/storage`, which no build of the workspace includes.
const STORAGE_BENCHMARK: &str = "the storage benchmark";

/// The step that compares the committed code of etcd's API with the output of its generator.
const GENERATED_CODE: &str = "the generated code";

/// The step that runs etcd's end-to-end tests.
const ETCDS_OWN_TESTS: &str = "etcd's own tests";

/// The steps that only a long run has, besides its long tests.
const LONG_STEPS: [&str; 7] = [
    PLANTED_BUGS,
    PACKAGES,
    STORAGE_BENCHMARK,
    GENERATED_CODE,
    MANUAL_IN_CLONE,
    "long runs",
    "Kubernetes' own tests",
];

/// Runs the steps of the plan and reports; returns true if all passed.
pub fn run(plan: &TestRunPlan) -> Result<bool> {
    let (length, began) = (plan.length, Instant::now());
    let target = cargo::target()?;
    let mut report = TestRunReport {
        only: plan.only.clone(),
        ..TestRunReport::default()
    };
    println!("building to {}", target.display());

    step(&mut report, "format", || Ok(passed(tidy::formatting(&target)?)))?;
    step(&mut report, "tidy", || Ok(passed(tidy::check()?)))?;
    dependencies(&mut report, &target)?;
    // Peers wait for the network while cargo compiles.
    let peers = side_by_side(
        &mut report,
        |report| real_peers(report, plan),
        |report| suites::compile(report, &target, length),
    )?;
    let release = match plan.needs_release() {
        true => release_build(&mut report, &target)?,
        false => None,
    };
    let suites = CargoSuites {
        length,
        began,
        target,
        not_run: std::env::temp_dir().join(format!("revoada-not-run-{}", std::process::id())),
        peers,
        release,
    };
    match length {
        TestRunLength::Usual => usual_steps(&mut report, &suites)?,
        TestRunLength::Long => long_steps(&mut report, &suites)?,
    }
    report.not_run.extend(report::printed(&suites.not_run)?);
    report.print(began.elapsed(), cargo::in_ci());
    Ok(report.passed(cargo::in_ci()))
}

/// Runs the tests of CI. Most of them wait much, and the steps that only compute take the time that they leave.
fn usual_steps(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    suites.alone(report)?;
    side_by_side(
        report,
        |report| waiting_steps(report, suites),
        |report| {
            suites.simulation(report)?;
            suites.documentation(report)?;
            clippy(report, suites)?;
            without_test_features(report, suites)
        },
    )?;
    let left_out = LONG_STEPS.map(|name| NotRun::new(name, "long: cargo xtask test --long"));
    report.not_run.extend(left_out);
    Ok(())
}

/// Runs the steps of CI that wait much. Those that run one test at a time share three lanes of similar length.
fn waiting_steps(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    suites.integration(report)?;
    let machines = |report: &mut TestRunReport| {
        suites.bridges(report, BridgedSystem::Machine)?;
        etcds_own_tests(report, suites)
    };
    let servers = |report: &mut TestRunReport| suites.bridges(report, BridgedSystem::Server);
    let others = |report: &mut TestRunReport| {
        as_a_user(report, suites)?;
        suites.units(report)
    };
    side_by_side(report, machines, |report| side_by_side(report, servers, others))
}

/// Runs all tests, and the long ones. Many of those measure times, so each has the machine for itself.
fn long_steps(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    clippy(report, suites)?;
    suites.units(report)?;
    suites.documentation(report)?;
    suites.simulation(report)?;
    suites.integration(report)?;
    suites.alone(report)?;
    suites.bridges(report, BridgedSystem::Machine)?;
    suites.bridges(report, BridgedSystem::Server)?;
    as_a_user(report, suites)?;
    side_by_side(
        report,
        |report| etcds_own_tests(report, suites),
        |report| suites.planted_bugs(report),
    )?;
    packages::check(report, &suites.target)?;
    outside_the_workspace(report, &suites.target)?;
    let Some(binary) = &suites.release else { return Ok(()) };
    manual_step(report, MANUAL_IN_CLONE, || docs::check_in_clone(binary, &suites.target))?;
    step(report, "long runs", || Ok(passed(long::run(binary)?)))?;
    step(report, "Kubernetes' own tests", || {
        Ok(passed(kubernetes_suite::run(binary, &[])?))
    })
}

/// Checks the packages that no build of the workspace includes.
fn outside_the_workspace(report: &mut TestRunReport, target: &Path) -> Result<()> {
    let run = |folder: &str, arguments: &[&str]| {
        let status = cargo::command(&target.join(folder), arguments).status();
        Ok(passed(status.context("cargo does not start")?.success()))
    };
    step(report, STORAGE_BENCHMARK, || {
        let manifest = "--manifest-path=benches/storage/Cargo.toml";
        run("storage-bench", &["check", "--locked", manifest])
    })?;
    step(report, GENERATED_CODE, || {
        let manifest = "--manifest-path=crates/revoada-etcd-api/generate/Cargo.toml";
        run("generate", &["run", "--locked", manifest, "--", "--check"])
    })
}

/// Runs clippy in the time that other steps leave.
fn clippy(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    step(report, "clippy", || {
        let status = lanes::in_spare_time(&tidy::clippy(&suites.target)).status();
        Ok(passed(status.context("cargo clippy does not start")?.success()))
    })
}

/// Checks the program with the features of `cargo build`. Tests and clippy compile it with those that tests enable.
fn without_test_features(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    step(report, "the program without test features", || {
        let arguments = ["check", "--locked", "--package", "revoada"];
        let status = lanes::in_spare_time(&cargo::command(&suites.target.join("clippy"), &arguments)).status();
        Ok(passed(status.context("cargo check does not start")?.success()))
    })
}

/// Builds the release binary, which the steps of a long run start, unless the user has named one.
fn release_build(report: &mut TestRunReport, target: &Path) -> Result<Option<PathBuf>> {
    if let Some(given) = std::env::var_os(BINARY) {
        return Ok(Some(given.into()));
    }
    let mut release = None;
    needed_step(report, "release build", || {
        release = cargo::release_binary(target)?;
        Ok(passed(release.is_some()))
    })?;
    Ok(release)
}

/// Returns the program under test, unless it failed to build.
fn program(suites: &CargoSuites) -> Option<PathBuf> {
    let built_with_tests = || suites.target.join("debug").join("revoada");
    Some(suites.release.clone().unwrap_or_else(built_with_tests)).filter(|program| program.is_file())
}

/// Uses the program as users do: with the files and commands of released versions, and with the commands of the manual.
fn as_a_user(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    let Some(program) = program(suites) else { return Ok(()) };
    released::check(report, &program)?;
    manual_step(report, "commands of the manual", || {
        suites.peers.as_deref().map_or(Ok(()), released::provide_old_program)?;
        docs::check(&program, suites.peers.as_deref())
    })
}

/// Runs a step that checks pages, and keeps the output of the commands that failed.
fn manual_step(report: &mut TestRunReport, name: &str, check: impl FnOnce() -> Result<docs::DocsReport>) -> Result<()> {
    let mut details = Vec::new();
    step(report, name, || {
        let checked = check()?;
        let summary = checked.summary();
        details = checked.details;
        details.iter().for_each(|details| print!("{details}"));
        Ok(summary)
    })?;
    report.outcomes.failures.extend(details);
    Ok(())
}

/// etcd's own end-to-end tests with revoada in its place: some of every kind, or all. Without the peers they are not run,
/// which the report says.
fn etcds_own_tests(report: &mut TestRunReport, suites: &CargoSuites) -> Result<()> {
    if !report.wants(ETCDS_OWN_TESTS) {
        return Ok(());
    }
    let Some(program) = program(suites) else { return Ok(()) };
    if let Err(error) = peers::build(&["etcd", "etcd-e2e"]) {
        let reason = format!("needs a toolchain of Go and its modules: {error:#}");
        report.not_run.push(NotRun::new(ETCDS_OWN_TESTS, reason));
        return Ok(());
    }
    let names = match suites.length {
        TestRunLength::Usual => etcd_suite::USUAL,
        TestRunLength::Long => &[],
    };
    step(report, ETCDS_OWN_TESTS, || {
        let outcome = etcd_suite::run(&program, names)?;
        let summary = outcome.summary();
        Ok(if outcome.failed.is_empty() {
            Ok(summary)
        } else {
            Err(summary)
        })
    })
}

/// The folder of the peers that tests start, built if need be. Where one cannot be, the tests that need it say so, and so
/// does this.
fn real_peers(report: &mut TestRunReport, plan: &TestRunPlan) -> Result<Option<PathBuf>> {
    let (names, versions) = plan.peers();
    let (mut folder, mut missing) = (None, Vec::new());
    needed_step(report, "peers", || {
        tools::install();
        let mut printed = Vec::new();
        for name in names {
            match peers::build_versions(&[name], versions) {
                Ok(bin) => {
                    folder = Some(bin);
                    printed.push(name.to_owned());
                }
                Err(error) => {
                    printed.push(format!("{name} not built: {error:#}"));
                    missing.push(name);
                }
            }
        }
        Ok(Ok(printed.join(", ")))
    })?;
    for name in missing {
        let reason = "it could not be made; see the step peers";
        report
            .not_run
            .push(NotRun::new(format!("tests with the peer {name}"), reason));
    }
    Ok(folder)
}

/// cargo-deny where it is installed. Licences are checked by `tidy` in any case.
fn dependencies(report: &mut TestRunReport, target: &Path) -> Result<()> {
    if cargo::on_path("cargo-deny").is_some() {
        step(report, "cargo deny", || {
            let arguments = ["deny", "check", "licenses", "bans", "sources"];
            let status = cargo::command(target, &arguments)
                .status()
                .context("cargo deny does not start")?;
            Ok(passed(status.success()))
        })?;
    }
    let reason = "needs the advisory database, which no registry serves: cargo deny check advisories";
    report.not_run.push(NotRun::new("advisories", reason));
    Ok(())
}

fn passed(passed: bool) -> Result<String, String> {
    if passed {
        Ok("passed".to_owned())
    } else {
        Err("failed".to_owned())
    }
}

/// Runs one step if the user asked for it.
fn step(report: &mut TestRunReport, name: &str, run: impl FnOnce() -> Result<Result<String, String>>) -> Result<()> {
    match report.wants(name) {
        true => needed_step(report, name, run),
        false => Ok(()),
    }
}

/// Runs one step in any case, with a line before and after it. An error of the step itself ends the whole run.
fn needed_step(
    report: &mut TestRunReport,
    name: &str,
    run: impl FnOnce() -> Result<Result<String, String>>,
) -> Result<()> {
    println!("==> {name}");
    let began = Instant::now();
    let outcome = run().with_context(|| format!("in the step {name}"))?;
    let took = began.elapsed();
    let (Ok(printed) | Err(printed)) = &outcome;
    println!("<== {name}: {printed}, {:.1} s", took.as_secs_f64());
    report.steps.push(TestRunStep {
        name: name.to_owned(),
        outcome,
        took,
        tests: Vec::new(),
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_step_alone_waits_for_no_peers() {
        let peers = |arguments: &[&str]| TestRunPlan::parse(arguments).unwrap().peers().0;
        assert!(peers(&["--long", "--only", "long runs"]).is_empty());
        assert!(peers(&["--long", "--only", "generated code"]).is_empty());
        assert_eq!(
            peers(&["--long", "--only", "long runs", "--only", "unit"]),
            peers::names()
        );
        assert_eq!(peers(&["--long"]), peers::names());
    }

    #[test]
    fn packages_and_the_simulation_wait_for_no_peers_and_no_release_build() {
        for name in [PACKAGES, "packages: the .deb", SIMULATION] {
            let plan = TestRunPlan::parse(&["--long", "--only", name]).unwrap();
            assert!(plan.peers().0.is_empty() && !plan.needs_release(), "{name}");
        }
        let both = TestRunPlan::parse(&["--long", "--only", PACKAGES, "--only", "long runs"]);
        assert!(both.unwrap().needs_release());
    }
}
