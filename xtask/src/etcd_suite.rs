//! etcd's own end-to-end tests with revoada in the place of etcd: what its project expects of flags, logs, members,
//! certificates and every call.
//!
//! The tests start the program that is called `etcd` in a folder, and drive it with the `etcdctl` beside it. One test
//! at a time, since all use the same ports. Rejected: writing such tests ourselves, which would only expect what we
//! think of.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::{cargo, peers};

/// The time limit of one test.
const TEST_TIMEOUT: &str = "240s";

/// The arguments of `unshare` that run the command after them in a new network, which has only a loopback interface.
const OWN_NETWORK: [&str; 5] = ["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"];

/// The tests that CI runs: some of every kind, in three minutes.
pub const USUAL: &[&str] = &[
    "TestAlarm",
    "TestAuthEnable",
    "TestAuthMemberAdd",
    "TestAuthMemberRemove",
    "TestCompact",
    "TestDefragOnline",
    "TestEndpointHashKV",
    "TestKVGet",
    "TestKVGetNoQuorum",
    "TestLeaseGrantTimeToLive",
    "TestMemberList",
    "TestRoleAdd_Simple",
    "TestStatus",
    "TestTxnSucc",
    "TestUserAdd_DuplicateUserNotAllowed",
    "TestWaitLeader_MemberStop",
    "TestWatch",
];

/// The result of one test.
#[derive(Debug, PartialEq, Eq)]
enum EtcdTestResult {
    Passed,
    /// The test skipped itself, as those do that etcd has not finished writing.
    Skipped,
    Failed,
}

impl EtcdTestResult {
    /// Reads the log of a process that exited with 0, which it also does if the test did not run.
    fn from_log(name: &str, log: &str) -> Self {
        let reports = |result: &str| log.contains(&format!("--- {result}: {name} ("));
        if reports("PASS") {
            Self::Passed
        } else if reports("SKIP") {
            Self::Skipped
        } else {
            Self::Failed
        }
    }
}

/// The result of the suite.
#[derive(Default)]
pub struct EtcdSuiteOutcome {
    /// The number of tests that passed.
    pub passed: usize,
    /// The number of tests that skipped themselves.
    pub skipped: usize,
    /// The names of the tests that failed.
    pub failed: Vec<String>,
}

impl EtcdSuiteOutcome {
    /// A summary in one line.
    pub fn summary(&self) -> String {
        let counts = format!("{} passed, {} skipped by etcd", self.passed, self.skipped);
        match self.failed.as_slice() {
            [] => counts,
            failed => format!("{counts}, failed: {}", failed.join(" ")),
        }
    }
}

/// Runs the named tests, or all, and prints the summary.
pub fn alone(names: &[&str]) -> Result<bool> {
    let binary = cargo::binary(&cargo::target()?, cargo::Profile::Release)?;
    let outcome = run(&binary, names)?;
    println!("{}", outcome.summary());
    Ok(outcome.failed.is_empty())
}

/// Runs the named tests, or all if `names` is empty, against `binary`. The output of a failed test stays in the target
/// folder.
pub fn run(binary: &Path, names: &[&str]) -> Result<EtcdSuiteOutcome> {
    let peers = peers::build(&["etcd", "etcd-e2e"])?;
    let base = cargo::target()?.join("xtask").join("etcd-suite");
    let place = EtcdSuiteFolders::make(&base, binary, &peers)?;
    let listed = place.list()?;
    let chosen: Vec<&String> = listed
        .iter()
        .filter(|test| names.is_empty() || names.contains(&test.as_str()))
        .collect();
    if let Some(unknown) = names.iter().find(|name| !listed.iter().any(|test| test == *name)) {
        bail!("etcd's end-to-end suite has no test {unknown}");
    }
    let mut outcome = EtcdSuiteOutcome::default();
    for test in chosen {
        let log = base.join(format!("{test}.log"));
        match place.test(test, &log)? {
            EtcdTestResult::Passed => {
                println!("test {test} ... ok");
                fs::remove_file(&log).with_context(|| format!("cannot remove {}", log.display()))?;
                outcome.passed += 1;
            }
            EtcdTestResult::Skipped => {
                println!("test {test} ... skipped");
                outcome.skipped += 1;
            }
            EtcdTestResult::Failed => {
                println!("test {test} ... FAILED\n  log: {}", log.display());
                outcome.failed.push(test.clone());
            }
        }
    }
    Ok(outcome)
}

fn in_own_network(program: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(OWN_NETWORK).arg(program);
    command
}

fn can_create_network() -> bool {
    let tried = in_own_network(Path::new("true")).output();
    tried.is_ok_and(|output| output.status.success())
}

/// The folders that the tests expect around them.
struct EtcdSuiteFolders {
    suite: PathBuf,
    bin: PathBuf,
    work: PathBuf,
    /// The tests get a network of their own. They use fixed ports from 20000 on, which `revoada up` may choose in a test
    /// beside them. Only root can create one.
    has_own_network: bool,
}

impl EtcdSuiteFolders {
    fn make(base: &Path, binary: &Path, peers: &Path) -> Result<Self> {
        let failed = || format!("cannot create {}", base.display());
        if base.exists() {
            fs::remove_dir_all(base).with_context(failed)?;
        }
        let (bin, work) = (base.join("bin"), base.join("tests").join("common"));
        fs::create_dir_all(&bin).with_context(failed)?;
        fs::create_dir_all(&work).with_context(failed)?;
        let binary = fs::canonicalize(binary).with_context(|| format!("cannot find {}", binary.display()))?;
        symlink(binary, bin.join("etcd")).with_context(failed)?;
        for tool in ["etcdctl", "etcdutl"] {
            symlink(peers.join(tool), bin.join(tool)).with_context(failed)?;
        }
        symlink(peers.join("fixtures"), base.join("tests").join("fixtures")).with_context(failed)?;
        Ok(Self {
            suite: peers.join(peers::ETCD_SUITE),
            bin,
            work,
            has_own_network: can_create_network(),
        })
    }

    fn command(&self) -> Command {
        let mut command = match self.has_own_network {
            true => in_own_network(&self.suite),
            false => Command::new(&self.suite),
        };
        command
            .arg("-bin-dir")
            .arg(&self.bin)
            .current_dir(&self.work)
            .stdin(Stdio::null());
        command
    }

    fn list(&self) -> Result<Vec<String>> {
        let output = self.command().args(["-test.list", "."]).output();
        let output = output.context("cannot start etcd's end-to-end tests")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let tests = text.lines().filter(|line| line.starts_with("Test"));
        let tests: Vec<String> = tests.map(str::to_owned).collect();
        ensure!(
            output.status.success() && !tests.is_empty(),
            "cannot list etcd's end-to-end tests ({}): {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(tests)
    }

    fn test(&self, name: &str, log: &Path) -> Result<EtcdTestResult> {
        let file = fs::File::create(log).with_context(|| format!("cannot write {}", log.display()))?;
        let errors = file.try_clone().context("cannot duplicate a file descriptor")?;
        let status = self
            .command()
            .args(["-test.v", "-test.timeout", TEST_TIMEOUT, "-test.run"])
            .arg(format!("^{name}$"))
            .stdout(file)
            .stderr(errors)
            .status()
            .context("cannot start etcd's end-to-end tests")?;
        if !status.success() {
            return Ok(EtcdTestResult::Failed);
        }
        let output = fs::read(log).with_context(|| format!("cannot read {}", log.display()))?;
        Ok(EtcdTestResult::from_log(name, &String::from_utf8_lossy(&output)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_passes_only_if_its_own_line_reports_it() {
        let result = |log| EtcdTestResult::from_log("TestA", log);
        let passed = "--- PASS: TestA (1.00s)\n    --- SKIP: TestA/b (0.00s)\nPASS\n";
        assert_eq!(result(passed), EtcdTestResult::Passed);
        assert_eq!(result("--- SKIP: TestA (0.00s)\nPASS\n"), EtcdTestResult::Skipped);
        assert_eq!(
            result("testing: warning: no tests to run\nPASS\n"),
            EtcdTestResult::Failed
        );
    }

    #[test]
    fn a_suite_that_lists_no_test_is_an_error() {
        let folders = EtcdSuiteFolders {
            suite: "true".into(),
            bin: "/".into(),
            work: "/".into(),
            has_own_network: false,
        };
        assert!(folders.list().unwrap_err().to_string().starts_with("cannot list"));
    }
}
