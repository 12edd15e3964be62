//! Processes that a later process of the node finds again by a note.
//!
//! The note is one line: the process id, the start time of the process, and the labels of its starter. A process id that another
//! program has got meanwhile, as after each boot, has another start time.

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::durable_file::{DurableFile, FileReaders};
use crate::process_stat::{ProcessStat, boot_id};

/// The errors that kernels return for an id that no process has, or that a thread has.
const GONE: [Errno; 3] = [Errno::SRCH, Errno::INVAL, Errno::NOENT];
/// The interval at which the end of a process is checked while this one is out of descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A process that this one or an earlier one has started. Dropping this does not stop it.
#[derive(Debug)]
pub struct AdoptedProcess {
    pidfd: OwnedFd,
    pid: Pid,
    labels: Vec<String>,
}

/// Returns the machine's boot, and the clock ticks from then to the start of a process. Unlike its name and its arguments, this
/// exists from the fork on, and never changes.
fn start_time(pid: Pid) -> io::Result<String> {
    let ticks = ProcessStat::read(pid.as_raw_pid())?.start_ticks;
    Ok(format!("{}:{ticks}", boot_id()?))
}

impl AdoptedProcess {
    /// Starts a process that Ctrl-C does not reach, and writes its note. The labels have no spaces.
    ///
    /// # Errors
    /// The program cannot be run, or the note cannot be written. No process runs then.
    pub fn start(mut command: Command, note: &Path, readers: FileReaders, labels: &[&str]) -> io::Result<Self> {
        let mut child = command.process_group(0).spawn()?;
        let pid = Pid::from_child(&child);
        let write_note = || -> io::Result<Self> {
            let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
            // It needs no sync: the process does not outlive a power loss either.
            let mut file = DurableFile::create(note, readers)?;
            writeln!(file, "{pid} {} {}", start_time(pid)?, labels.join(" "))?;
            file.commit_without_sync()?;
            let labels = labels.iter().map(|&label| label.to_owned()).collect();
            Ok(Self { pidfd, pid, labels })
        };
        // No later process could adopt it.
        write_note().inspect_err(|_| drop(child.kill().and_then(|()| child.wait())))
    }

    /// Returns the process of a note, if it still runs. It needs no runtime.
    ///
    /// # Errors
    /// The note exists and cannot be read, or the process cannot be opened.
    pub fn find(note: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read_to_string(note) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let mut words = text.split_whitespace();
        let pid = words.next().and_then(|pid| pid.parse::<i32>().ok());
        let Some((pid, started)) = pid.and_then(|pid| Pid::from_raw(pid.max(0))).zip(words.next()) else {
            return Ok(None);
        };
        // Opened first, so that the start time cannot be that of a later process with the same id.
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            Err(error) if GONE.contains(&error) => return Ok(None),
            pidfd => pidfd?,
        };
        let labels = words.map(str::to_owned).collect();
        let process = Self { pidfd, pid, labels };
        // One that has exited keeps its start time until it is reaped.
        let runs = start_time(pid).is_ok_and(|time| time == started) && !process.has_ended();
        Ok(runs.then_some(process))
    }

    /// Returns its id.
    pub const fn pid(&self) -> Pid {
        self.pid
    }

    /// Returns the labels with which it was started.
    pub fn labels(&self) -> &[String] {
        &self.labels
    }

    /// Returns true if it has exited. It is then reaped, if it is a child of this process.
    pub fn has_ended(&self) -> bool {
        let mut polled = [PollFd::new(&self.pidfd, PollFlags::IN)];
        let has_ended = poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0);
        if has_ended {
            let _ = waitid(
                WaitId::PidFd(self.pidfd.as_fd()),
                WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
            );
        }
        has_ended
    }

    /// Waits until it has exited. It is cancel safe.
    pub async fn ended(&self) {
        while !self.has_ended() {
            if self.readable().await.is_err() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Waits until the pidfd is readable, which it is from the exit on (pidfd_open(2)).
    async fn readable(&self) -> io::Result<()> {
        // The runtime watches a descriptor only once, and several tasks may wait.
        let own = self.pidfd.try_clone()?;
        // SAFETY: an owned descriptor is open, and the same, until it is dropped.
        let watched = unsafe { AsyncFd::register_with_interest(own, Interest::READABLE) }?;
        watched.readable().await.map(drop)
    }

    /// Sends it a signal, unless it has exited.
    pub fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.pidfd, signal);
    }

    /// Sends these signals one after the other until it has exited, and waits for at most `patience` after each.
    pub async fn end(&self, signals: &[Signal], patience: Duration) {
        for signal in signals {
            self.signal(*signal);
            if tokio::time::timeout(patience, self.ended()).await.is_ok() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    fn sleeper(note: &Path) -> io::Result<AdoptedProcess> {
        let mut command = Command::new("sleep");
        command.arg("600");
        AdoptedProcess::start(command, note, FileReaders::Owner, &["first", "1.2"])
    }

    #[tokio::test]
    async fn a_process_is_found_by_its_pinned_note_until_it_has_exited() {
        let folder = tempfile::tempdir().unwrap();
        let note = folder.path().join("sleep.pid");
        assert!(AdoptedProcess::find(&note).unwrap().is_none());
        let pid = sleeper(&note).unwrap().pid();
        let ticks = ProcessStat::read(pid.as_raw_pid()).unwrap().start_ticks;
        let (written, boot) = (fs::read_to_string(&note).unwrap(), boot_id().unwrap());
        let found = AdoptedProcess::find(&note).unwrap().unwrap();
        tokio::join!(found.ended(), found.end(&[Signal::TERM], PATIENCE));
        assert_eq!(written, format!("{pid} {boot}:{ticks} first 1.2\n"));
        assert_eq!(found.labels(), ["first", "1.2"]);
        assert!(AdoptedProcess::find(&note).unwrap().is_none());
        assert!(ProcessStat::read(pid.as_raw_pid()).is_err(), "it is a zombie");
    }

    #[test]
    fn a_process_that_has_exited_is_not_found_before_it_is_reaped() {
        let folder = tempfile::tempdir().unwrap();
        let note = folder.path().join("sleep.pid");
        let process = sleeper(&note).unwrap();
        process.signal(Signal::KILL);
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&process.pidfd, PollFlags::IN)], None)).unwrap();
        assert!(AdoptedProcess::find(&note).unwrap().is_none());
        assert!(process.has_ended());
    }

    #[test]
    fn another_process_or_a_thread_with_the_noted_id_is_not_adopted() {
        let folder = tempfile::tempdir().unwrap();
        let note = folder.path().join("sleep.pid");
        let is_found = |line: String| {
            fs::write(&note, line).unwrap();
            AdoptedProcess::find(&note).unwrap().is_some()
        };
        let own = rustix::process::getpid();
        assert!(is_found(format!("{own} {} first", start_time(own).unwrap())));
        assert!(!is_found(format!("{own} an-earlier-boot:1 first")));
        assert!(!is_found("-1 0".to_owned()) && !is_found(String::new()));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let thread = rustix::thread::gettid();
                assert!(!is_found(format!("{thread} {} first", start_time(thread).unwrap())));
            });
        });
    }
}
