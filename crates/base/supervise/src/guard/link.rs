//! The node's side of its guard: it starts or adopts the process, and passes leases to it.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use revoada_core::fencing::{BootTime, FenceLease, GuardReport, GuardState};
use revoada_core::limits;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::folder::{GuardFolder, boot_time};
use super::watchdog::RESET_WITHIN;
use crate::detached::{self, DetachedCommand, DetachedProcess};
use crate::retry::RetryBackoff;

/// Name of its files in the node's folder.
const GUARD: &str = "guard";
/// The program of this process, even if an upgrade has replaced its file.
const THIS_PROGRAM: &str = "/proc/self/exe";

/// The arguments by which the program of this process becomes a guard.
static ARGUMENTS: OnceLock<&'static [&'static str]> = OnceLock::new();

/// Declares that the program of this process runs a guard if it is started with these arguments, followed by the folder in
/// `/run` and by the [`GuardedNodeFiles`]. Without that, its nodes fence no work: another program would not expect to be
/// started a second time.
pub fn provide_guard(arguments: &'static [&'static str]) {
    // Only the first call counts.
    let _ = ARGUMENTS.set(arguments);
}

/// Files that a guard needs.
#[derive(Debug, Clone)]
pub struct GuardedNodeFiles {
    /// The file with the kubelet's process id.
    pub kubelet: PathBuf,
    /// The file that exists while the node is fenced.
    pub note: PathBuf,
    /// The watchdog device that resets the machine if its work cannot be killed.
    pub watchdog: Option<PathBuf>,
}

/// The guard of a node's machine.
#[derive(Debug)]
pub struct GuardLink {
    folder: GuardFolder,
    run: PathBuf,
    home: PathBuf,
    files: GuardedNodeFiles,
    process: Mutex<GuardAttempt>,
}

/// The last attempt to start or adopt the process.
#[derive(Debug, Default)]
struct GuardAttempt {
    process: Option<(DetachedProcess, Instant)>,
    retry: RetryBackoff,
    /// The guard has reported after [`limits::COMPONENT_STABLE_AFTER`], or as one that an earlier process of the node
    /// started.
    is_steady: bool,
}

impl GuardLink {
    /// Creates the link. Files in memory are in `run`, and the guard's process id and log in `home`.
    pub fn new(run: &Path, home: &Path, files: GuardedNodeFiles) -> io::Result<Self> {
        Ok(Self {
            folder: GuardFolder::open(run)?,
            run: run.to_owned(),
            home: home.to_owned(),
            files,
            process: Mutex::default(),
        })
    }

    /// Identifies the present boot of the machine.
    pub fn boot(&self) -> &str {
        self.folder.boot()
    }

    /// Returns the time on the clock of leases.
    pub fn now(&self) -> BootTime {
        boot_time()
    }

    /// Gives the guard a lease.
    pub fn grant(&self, lease: &FenceLease) -> io::Result<()> {
        self.folder.grant(lease)
    }

    /// Returns the newest report. If there is none, starts the guard if necessary and returns the reason.
    pub async fn report(&self) -> Result<GuardReport, String> {
        let report = self
            .folder
            .report()
            .map_err(|error| format!("cannot read the guard's report: {error}"))?;
        let is_fresh = |report: &GuardReport| boot_time().since(report.looked) < limits::GUARD_REPORT_MAX;
        match report {
            Some(report) if is_fresh(&report) => {
                self.reset_pause_if_steady();
                Ok(report)
            }
            Some(last) if self.is_reset_due(&last) => {
                Err("the guard has failed after its lease expired; waiting for the watchdog".to_owned())
            }
            _ => Err(self.start().await),
        }
    }

    /// Returns true if work may have outlived its lease under a silent guard. A successor would restart the watchdog's timer.
    fn is_reset_due(&self, last: &GuardReport) -> bool {
        let now = boot_time();
        let is_expired = |lease: FenceLease| now.since(lease.sent) >= lease.timing.kill;
        let is_overdue = match last.state {
            GuardState::Closed => false,
            GuardState::Killing => true,
            GuardState::Open | GuardState::Stopping => self.folder.lease().ok().flatten().is_some_and(is_expired),
        };
        self.files.watchdog.is_some() && is_overdue && now.since(last.looked) < RESET_WITHIN
    }

    /// Forgets earlier failures once a reporting guard is steady, so that its successor starts before the watchdog expires.
    fn reset_pause_if_steady(&self) {
        // A report must not wait for a start or a stop.
        if let Ok(mut attempt) = self.process.try_lock()
            && attempt
                .process
                .as_ref()
                .is_none_or(|(_, since)| since.elapsed() >= limits::COMPONENT_STABLE_AFTER)
        {
            attempt.is_steady = true;
            attempt.retry.reset();
        }
    }

    /// Starts the guard, or replaces one that is hung. Returns the reason why there is no report yet.
    async fn start(&self) -> String {
        let Some(arguments) = ARGUMENTS.get() else {
            return "this program has no guard: run the node with the program `revoada`".to_owned();
        };
        let mut attempt = self.process.lock().await;
        if attempt.is_steady && attempt.process.is_none() {
            let inherited = DetachedProcess::adopt(GUARD, &self.home).ok().flatten();
            attempt.process = inherited.map(|process| (process, Instant::now()));
        }
        if let Some((process, since)) = &attempt.process {
            if !process.has_ended() {
                if !attempt.is_steady && since.elapsed() <= limits::GUARD_PROOF_MAX * 2 {
                    return "the guard is starting".to_owned();
                }
                process.kill();
                // It holds the watchdog until it has exited.
                if timeout(limits::GUARD_REPORT_MAX, process.ended()).await.is_err() {
                    return "the guard is hung; replacing it".to_owned();
                }
            }
            attempt.process = None;
            if !attempt.is_steady {
                attempt.retry.failed();
            }
        }
        attempt.is_steady = false;
        if !attempt.retry.is_due() {
            let reason = detached::last_line(&self.log());
            return format!("the guard has exited: {reason}");
        }
        let started = match DetachedProcess::adopt(GUARD, &self.home) {
            Ok(Some(running)) => Ok(running),
            Ok(None) => self.launch(arguments),
            Err(error) => Err(error),
        };
        match started {
            Ok(process) => {
                attempt.process = Some((process, Instant::now()));
                "the guard is starting".to_owned()
            }
            Err(error) => {
                attempt.retry.failed();
                format!("cannot start the guard: {error}")
            }
        }
    }

    fn launch(&self, arguments: &[&str]) -> io::Result<DetachedProcess> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.run)?;
        self.folder.withdraw_release();
        let text = |path: &PathBuf| path.display().to_string();
        let mut arguments: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
        arguments.extend([&self.run, &self.files.kubelet, &self.files.note].map(text));
        let watchdog = self.files.watchdog.iter();
        arguments.extend(watchdog.map(|device| format!("--watchdog={}", text(device))));
        let command = DetachedCommand {
            name: GUARD,
            file: Path::new(THIS_PROGRAM),
            arguments: &arguments,
            fingerprint: "1",
            version: env!("CARGO_PKG_VERSION"),
            folder: &self.home,
            log: &self.log(),
            environment: &[],
        };
        command.start()
    }

    fn log(&self) -> PathBuf {
        self.home.join(format!("{GUARD}.log"))
    }

    /// Ends the guard and deletes its lease and its report. No work is affected.
    pub async fn stop(&self) {
        let mut attempt = self.process.lock().await;
        let running = attempt.process.take().map(|(process, _)| process);
        let adopted = || DetachedProcess::adopt(GUARD, &self.home).ok().flatten();
        if let Some(process) = running.or_else(adopted) {
            let released = self.folder.release();
            // A killed one cannot stop the watchdog.
            if released.is_err() || timeout(limits::GUARD_PROOF_MAX, process.ended()).await.is_err() {
                process.kill();
                process.ended().await;
            }
        }
        self.folder.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use revoada_core::fencing::LEASE_VERSION;

    use super::*;

    /// Returns a link after three failures and a report of a guard of this age; without an age, of an inherited guard.
    async fn link_after_report(home: &tempfile::TempDir, age: Option<Duration>) -> GuardLink {
        let files = GuardedNodeFiles {
            kubelet: home.path().join("kubelet.pid"),
            note: home.path().join("note"),
            watchdog: None,
        };
        let link = GuardLink::new(home.path(), home.path(), files).unwrap();
        let command = DetachedCommand {
            name: GUARD,
            file: Path::new("/bin/sleep"),
            arguments: &["60".to_owned()],
            fingerprint: "1",
            version: "1",
            folder: home.path(),
            log: &link.log(),
            environment: &[],
        };
        let process = command.start().unwrap();
        if let Some(age) = age {
            let mut attempt = link.process.lock().await;
            attempt.process = Some((process, Instant::now() - age));
            for _ in 0..3 {
                attempt.retry.failed();
            }
        }
        let report = GuardReport {
            lease_version: LEASE_VERSION,
            // It stays fresh however slowly the test runs.
            looked: BootTime::since_boot(Duration::from_secs(1 << 32)),
            state: GuardState::Open,
            session: None,
            left: None,
            problem: None,
            unprotected: Vec::new(),
        };
        link.folder.publish(&report).unwrap();
        assert_eq!(link.report().await, Ok(report));
        link
    }

    #[tokio::test]
    async fn one_missing_report_replaces_a_steady_or_inherited_guard() {
        // The successor is this program, which lists no tests and exits.
        provide_guard(&["--list"]);
        for (age, is_replaced) in [
            (Some(limits::COMPONENT_STABLE_AFTER), true),
            (None, true),
            (Some(Duration::ZERO), false),
        ] {
            let home = tempfile::tempdir().unwrap();
            let link = link_after_report(&home, age).await;
            let hung = DetachedProcess::adopt(GUARD, home.path()).unwrap().unwrap();
            let noted = || std::fs::read(home.path().join("guard.pid")).unwrap();
            let before = noted();
            link.folder.clear();
            link.report().await.unwrap_err();
            let found = [hung.has_ended(), noted() != before];
            hung.end().await;
            assert_eq!(found, [is_replaced; 2], "{age:?}");
        }
    }

    #[tokio::test]
    async fn a_guard_that_fails_while_it_kills_is_left_to_the_watchdog() {
        provide_guard(&["--list"]);
        for (state, silent_seconds, is_replaced) in [
            (GuardState::Killing, 1, false),
            (GuardState::Killing, 10, true),
            (GuardState::Open, 1, true),
            (GuardState::Closed, 1, true),
        ] {
            let home = tempfile::tempdir().unwrap();
            let mut link = link_after_report(&home, None).await;
            link.files.watchdog = Some(home.path().join("no-device"));
            let hung = DetachedProcess::adopt(GUARD, home.path()).unwrap().unwrap();
            let mut report = link.report().await.unwrap();
            let looked = boot_time().since(BootTime::since_boot(Duration::from_secs(silent_seconds)));
            (report.state, report.looked) = (state, BootTime::since_boot(looked));
            link.folder.publish(&report).unwrap();
            link.report().await.unwrap_err();
            let has_ended = hung.has_ended();
            hung.end().await;
            assert_eq!(has_ended, is_replaced, "{state:?}");
        }
    }

    /// Returns the next pause after the report of a guard of this age.
    async fn pause_after_report(age: Duration) -> Duration {
        let home = tempfile::tempdir().unwrap();
        let link = link_after_report(&home, Some(age)).await;
        let mut attempt = link.process.into_inner();
        attempt.process.take().unwrap().0.end().await;
        attempt.retry.failed()
    }

    #[tokio::test]
    async fn only_a_steady_guard_resets_the_pause_before_a_restart() {
        assert!(pause_after_report(Duration::ZERO).await > limits::COMPONENT_BACKOFF_MIN);
        assert_eq!(
            pause_after_report(limits::COMPONENT_STABLE_AFTER).await,
            limits::COMPONENT_BACKOFF_MIN
        );
    }
}
