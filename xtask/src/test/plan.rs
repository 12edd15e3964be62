//! The steps that a test run consists of, and what has to be built for them.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use crate::peers::{self, PeerVersions};

pub const FORMAT: &str = "format";
pub const TIDY: &str = "tidy";
pub const CARGO_DENY: &str = "cargo deny";
pub const BUILD_PEERS: &str = "peers";
pub const COMPILING: &str = "compiling";
pub const RELEASE_BUILD: &str = "release build";
pub const CLIPPY: &str = "clippy";
pub const WITHOUT_TEST_FEATURES: &str = "the program without test features";
pub const UNIT_TESTS: &str = "unit tests";
pub const DOCUMENTATION_TESTS: &str = "documentation tests";
pub const SIMULATION: &str = "simulation";
pub const INTEGRATION_TESTS: &str = "integration tests";
pub const ONE_AT_A_TIME: &str = "tests one at a time";
pub const MANUAL: &str = "commands of the manual";
pub const ETCDS_OWN_TESTS: &str = "etcd's own tests";
pub const PLANTED_BUGS: &str = "planted bugs";
pub const STORAGE_BENCHMARK: &str = "the storage benchmark";
pub const GENERATED_CODE: &str = "the generated code";
pub const MANUAL_IN_CLONE: &str = "the manual in a clone";
pub const APPLICATION_SOAK: &str = "the application's soak";
pub const LONG_RUNS: &str = "long runs";
pub const KUBERNETES_OWN_TESTS: &str = "Kubernetes' own tests";

/// The suffix of a step's second half, which runs the tests that the first half listed as ignored.
pub const IGNORED: &str = ", ignored";

/// The extent of a test run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestRunLength {
    /// Everything that CI runs.
    Usual,
    /// The long runs too, which take hours.
    Long,
}

/// A build that a step needs and does not start itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prerequisite {
    Peers,
    /// The program that cargo builds with the tests, in a usual run.
    TestProgram,
    /// The release binary, in a long run.
    ReleaseProgram,
}

/// A step that `--only` can select.
#[derive(Debug)]
pub struct SelectableStep {
    pub name: String,
    /// The only kind of run that has the step; none if both have it.
    pub only_in: Option<TestRunLength>,
    pub needs: &'static [Prerequisite],
}

/// The parts of a test run that were asked for.
#[derive(Debug, PartialEq, Eq)]
pub struct TestRunPlan {
    pub length: TestRunLength,
    /// Only steps whose names contain one of these; all if there are none.
    pub only: Vec<String>,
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
                "--only" => {
                    let part = words.next()?;
                    let first_half = part.strip_suffix(IGNORED).filter(|name| !name.is_empty());
                    plan.only.push(first_half.unwrap_or(part).to_owned());
                }
                _ => return None,
            }
        }
        Some(plan)
    }

    /// Returns the builds that the selected steps need. Refuses a value of `--only` that selects no step.
    pub fn builds(&self, steps: &[SelectableStep]) -> Result<RequiredBuilds> {
        let (offered, others): (Vec<_>, Vec<_>) = steps
            .iter()
            .partition(|step| step.only_in.is_none_or(|length| length == self.length));
        let is_long = self.length == TestRunLength::Long;
        let is_unknown = |part: &&String| !offered.iter().any(|step| step.name.contains(*part));
        if let Some(part) = self.only.iter().find(is_unknown) {
            if let Some(step) = others.iter().find(|step| step.name.contains(part)) {
                let condition = if is_long { "without" } else { "with" };
                bail!("the step {:?} runs only {condition} --long", step.name);
            }
            let names: Vec<&str> = offered.iter().map(|step| step.name.as_str()).collect();
            bail!(
                "--only {part:?} matches no step; the steps are:\n  {}",
                names.join("\n  ")
            );
        }
        let needs = |build| {
            let mut selected = offered.iter().filter(|step| selects(&self.only, &step.name));
            selected.any(|step| step.needs.contains(&build))
        };
        let (peers, peer_versions) = match self.length {
            _ if !needs(Prerequisite::Peers) => (BTreeSet::new(), PeerVersions::Any),
            TestRunLength::Usual => (peers::usual_names(), PeerVersions::Any),
            TestRunLength::Long => (peers::names(), PeerVersions::Pinned),
        };
        Ok(RequiredBuilds {
            peers,
            peer_versions,
            tests: selects(&self.only, COMPILING) || (!is_long && needs(Prerequisite::TestProgram)),
            release: is_long && needs(Prerequisite::ReleaseProgram),
        })
    }
}

/// The builds that come before the steps of a run.
#[derive(Debug)]
pub struct RequiredBuilds {
    pub peers: BTreeSet<&'static str>,
    pub peer_versions: PeerVersions,
    /// All tests, and the program with them.
    pub tests: bool,
    pub release: bool,
}

/// Returns true if the values of `--only` select a step.
pub fn selects(only: &[String], step: &str) -> bool {
    only.is_empty() || only.iter().any(|part| step.contains(part))
}
