//! Processes that outlive the node's own, so that components which Pods need keep running while their node restarts or
//! is upgraded.
//!
//! The note of a process has the fingerprint and the version of what was started. The node's next process adopts it, even
//! if it would start something else itself: an outdated component restarts when it is its node's turn.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use revoada_core::limits;
use revoada_system::durable_file::FileReaders;
use revoada_system::helper::{self, AdoptedProcess};
use rustix::process::{Pid, Signal};

use crate::reservation::{Demotion, Tenant};

/// Number of bytes at the end of a log in which its last line is searched.
const TAIL: u64 = 4_096;

/// The process to start if none is running.
pub(super) struct DetachedCommand<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its file.
    pub file: &'a Path,
    /// Its arguments.
    pub arguments: &'a [String],
    /// Fingerprint of everything that it is started with, without spaces.
    pub fingerprint: &'a str,
    /// Its version, without spaces.
    pub version: &'a str,
    /// Its working directory, in which its process id is stored.
    pub folder: &'a Path,
    /// The file for its output.
    pub log: &'a Path,
    /// Environment variables besides `HOME` and `PATH`.
    pub environment: &'a [(&'a str, &'a str)],
}

/// A running process. Dropping this does not stop it.
#[derive(Debug)]
pub(super) struct DetachedProcess {
    process: AdoptedProcess,
    /// Fingerprint of what it was started with.
    pub fingerprint: String,
    /// Its version.
    pub version: String,
}

impl DetachedCommand<'_> {
    /// Starts it.
    pub fn start(&self) -> io::Result<DetachedProcess> {
        let log = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.log)?;
        let mut command = helper::command(self.file);
        command
            .args(self.arguments)
            .current_dir(self.folder)
            .env("HOME", self.folder)
            // For the programs that it calls: mount, iptables and the like.
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .envs(self.environment.iter().copied())
            .stdout(log.try_clone()?)
            .stderr(log);
        // The guard then protects itself.
        Demotion::of(Tenant::Program).apply_to(&mut command);
        let (note, labels) = (note(self.name, self.folder), [self.fingerprint, self.version]);
        Ok(DetachedProcess {
            process: AdoptedProcess::start(command, &note, FileReaders::Everyone, &labels)?,
            fingerprint: self.fingerprint.to_owned(),
            version: self.version.to_owned(),
        })
    }
}

/// Returns the path of the file with the process id of a component.
fn note(name: &str, folder: &Path) -> PathBuf {
    folder.join(format!("{name}.pid"))
}

impl DetachedProcess {
    /// Returns the component of this name that an earlier process of the node has started in this folder, if it is
    /// still running.
    pub fn adopt(name: &str, folder: &Path) -> io::Result<Option<Self>> {
        let Some(process) = AdoptedProcess::find(&note(name, folder))? else {
            return Ok(None);
        };
        let [fingerprint, version] = process.labels() else {
            return Ok(None);
        };
        Ok(Some(Self {
            fingerprint: fingerprint.clone(),
            version: version.clone(),
            process,
        }))
    }

    /// Returns its id.
    pub const fn pid(&self) -> Pid {
        self.process.pid()
    }

    /// Resolves when it has exited. Cancel-safe.
    pub async fn ended(&self) {
        self.process.ended().await;
    }

    /// Returns true if it has exited.
    pub fn has_ended(&self) -> bool {
        self.process.has_ended()
    }

    /// Kills it, and does not wait for its end.
    pub fn kill(&self) {
        self.process.signal(Signal::KILL);
    }

    /// Asks it to stop, and kills it if that takes too long.
    pub async fn end(&self) {
        let signals = [Signal::TERM, Signal::KILL];
        self.process.end(&signals, limits::COMPONENT_STOP_MAX).await;
    }
}

/// Stops the component of this name that a node has started in `folder` and has left running. The node must not run.
///
/// # Errors
/// The file with its process id cannot be read, or it does not exit.
pub async fn stop_detached(name: &str, folder: &Path) -> io::Result<()> {
    let Some(process) = DetachedProcess::adopt(name, folder)? else {
        return Ok(());
    };
    process.end().await;
    match process.has_ended() {
        true => Ok(()),
        false => Err(io::Error::other(format!("process {} does not exit", process.pid()))),
    }
}

/// Truncates a log that has grown too long, after copying it to `NAME.1`. The component continues in the same file. A
/// line that it writes in between is lost.
pub(super) fn cut(log: &Path) -> io::Result<()> {
    if fs::metadata(log)?.len() < limits::COMPONENT_LOG_BYTES_MAX {
        return Ok(());
    }
    fs::copy(log, log.with_extension("log.1"))?;
    File::options().write(true).open(log)?.set_len(0)
}

/// Returns the last line of a log.
pub(super) fn last_line(log: &Path) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL)))?;
        let mut tail = Vec::new();
        file.read_to_end(&mut tail)?;
        Ok(tail)
    };
    let tail = read().unwrap_or_default();
    let tail = String::from_utf8_lossy(&tail);
    let mut lines = tail.lines().rev().map(str::trim);
    lines.find(|line| !line.is_empty()).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    const SOON: Duration = Duration::from_secs(30);

    struct Home {
        folder: tempfile::TempDir,
        arguments: Vec<String>,
        fingerprint: &'static str,
    }

    impl Home {
        fn wanted(&self) -> DetachedCommand<'_> {
            DetachedCommand {
                name: "sh",
                file: Path::new("/bin/sh"),
                arguments: &self.arguments,
                fingerprint: self.fingerprint,
                version: "1.2",
                folder: self.folder.path(),
                log: Path::new("/dev/null"),
                environment: &[],
            }
        }

        fn start(&self) -> DetachedProcess {
            match DetachedProcess::adopt("sh", self.folder.path()).unwrap() {
                Some(running) => running,
                None => self.wanted().start().unwrap(),
            }
        }

        fn pid(&self) -> String {
            fs::read_to_string(self.folder.path().join("sh.pid")).unwrap()
        }
    }

    #[tokio::test]
    async fn a_running_process_is_adopted_with_its_own_fingerprint_and_version() {
        let folder = tempfile::tempdir().unwrap();
        let script = format!("cd {}; while :; do sleep 0.01; done", folder.path().display());
        let mut home = Home {
            folder,
            arguments: vec!["-c".to_owned(), script],
            fingerprint: "first",
        };
        drop(home.start());
        let first = home.pid();
        home.fingerprint = "second";
        let again = home.start();
        assert_eq!(
            (home.pid(), &*again.fingerprint, &*again.version),
            (first.clone(), "first", "1.2")
        );
        again.end().await;
        timeout(SOON, again.ended()).await.expect("the first lives on");
        let other = home.start();
        assert_ne!(home.pid(), first);
        assert_eq!(other.fingerprint, "second");
        other.end().await;
        timeout(SOON, other.ended()).await.expect("the second lives on");
    }

    #[test]
    fn an_oversized_log_is_rotated_and_the_last_line_of_a_log_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("p.log");
        fs::write(&log, "one\ntwo \n\n").unwrap();
        assert_eq!(last_line(&log), "two");
        cut(&log).unwrap();
        assert_eq!(fs::metadata(&log).unwrap().len(), 10);
        File::options()
            .write(true)
            .open(&log)
            .unwrap()
            .set_len(limits::COMPONENT_LOG_BYTES_MAX)
            .unwrap();
        cut(&log).unwrap();
        assert_eq!(fs::metadata(&log).unwrap().len(), 0);
        assert!(folder.path().join("p.log.1").is_file());
    }

    #[tokio::test]
    async fn the_file_by_which_a_process_is_found_again_is_pinned() {
        let home = Home {
            folder: tempfile::tempdir().unwrap(),
            arguments: vec!["-c".to_owned(), "while :; do sleep 0.01; done".to_owned()],
            fingerprint: "first",
        };
        let started = home.start();
        let noted = home.pid();
        started.end().await;
        let words: Vec<&str> = noted.split(' ').collect();
        assert_eq!(words[0], started.pid().to_string());
        assert_eq!(words[2..], ["first", "1.2\n"]);
    }
}
