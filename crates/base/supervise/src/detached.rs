//! Processes that outlive the node's own, so that components which Pods need keep running while their node restarts or
//! is upgraded.
//!
//! The process id is stored, with the start time of the process and the fingerprint of what was started. The node's
//! next process adopts it, even if it would start something else itself: an outdated component restarts when it is its
//! node's turn. A process id that another program has got meanwhile, as after each boot, has another start time.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use revoada_core::limits;
use revoada_system::durable_file::{DurableFile, FileReaders};
use revoada_system::process_stat::{ProcessStat, boot_id};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::unix::AsyncFd;
use tokio::process::Command;
use tokio::time::timeout;

use super::process;
use crate::reservation::{Demotion, Tenant};

/// Errors that kernels return for a process id without a process.
const GONE: [Errno; 3] = [Errno::SRCH, Errno::INVAL, Errno::NOENT];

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
    process: AsyncFd<OwnedFd>,
    pub pid: Pid,
    /// Fingerprint of what it was started with.
    pub fingerprint: String,
    /// Its version.
    pub version: String,
}

impl DetachedCommand<'_> {
    /// Starts it.
    pub async fn start(&self) -> io::Result<DetachedProcess> {
        let log = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.log)?;
        let mut command = Command::new(self.file);
        command
            .args(self.arguments)
            .current_dir(self.folder)
            .env_clear()
            .env("HOME", self.folder)
            // For the programs that it calls: mount, iptables and the like.
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .envs(self.environment.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C is meant for the node only.
            .process_group(0);
        // The guard then protects itself.
        Demotion::of(Tenant::Program).apply_to(command.as_std_mut());
        let child = command.spawn()?;
        let pid = child
            .id()
            .and_then(|pid| i32::try_from(pid).ok())
            .and_then(Pid::from_raw);
        let pid = pid.ok_or(io::ErrorKind::NotFound)?;
        let started = DetachedProcess {
            process: process::readable(pidfd_open(pid, PidfdFlags::NONBLOCK)?)?,
            pid,
            fingerprint: self.fingerprint.to_owned(),
            version: self.version.to_owned(),
        };
        let written = start_time(pid).and_then(|start_time| {
            // It needs no sync: the process does not outlive a power loss either.
            let mut file = DurableFile::create(&note(self.name, self.folder), FileReaders::Everyone)?;
            writeln!(file, "{pid} {start_time} {} {}", self.fingerprint, self.version)?;
            file.commit_without_sync()
        });
        if let Err(error) = written {
            // No later process could adopt it.
            started.end().await;
            return Err(error);
        }
        Ok(started)
    }
}

/// Returns the path of the file with the process id of a component.
fn note(name: &str, folder: &Path) -> PathBuf {
    folder.join(format!("{name}.pid"))
}

/// A process that was noted in a file when it was started.
pub(super) struct NotedProcess {
    /// Its pidfd.
    pub process: OwnedFd,
    pid: Pid,
    fingerprint: String,
    version: String,
}

/// Returns the process that [`DetachedCommand::start`] has noted in this file, if it is still running. Needs no runtime.
pub(super) fn noted(note: &Path) -> io::Result<Option<NotedProcess>> {
    let noted = match fs::read_to_string(note) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        noted => noted?,
    };
    let [pid, start_time, fingerprint, version] = noted.split_whitespace().collect::<Vec<_>>()[..] else {
        return Ok(None);
    };
    let Some(pid) = pid.parse().ok().and_then(Pid::from_raw) else {
        return Ok(None);
    };
    let of_process = |process| NotedProcess {
        process,
        pid,
        fingerprint: fingerprint.to_owned(),
        version: version.to_owned(),
    };
    Ok(find(pid, start_time)?.map(of_process))
}

/// Finds the process with this id, if it was started at the time `then`.
fn find(pid: Pid, then: &str) -> io::Result<Option<OwnedFd>> {
    // Held first, so that the facts below cannot be those of a later process with the same id.
    let found = match pidfd_open(pid, PidfdFlags::NONBLOCK) {
        // No process has this id, or a thread has it, which kernels report in two ways.
        Err(error) if GONE.contains(&error) => return Ok(None),
        found => found?,
    };
    // If the process is gone by now, so are its files in /proc. One that has exited keeps them until its parent has
    // waited for it.
    let lives = start_time(pid).is_ok_and(|start_time| start_time == then) && !has_ended(&found);
    Ok(lives.then_some(found))
}

/// Returns the start time of a process: the machine's boot, and the clock ticks since (proc(5), `starttime`). Unlike
/// its name and its arguments, this exists from the fork on, and never changes.
fn start_time(pid: Pid) -> io::Result<String> {
    let ticks = ProcessStat::read(pid.as_raw_pid())?.start_ticks;
    Ok(format!("{}:{ticks}", boot_id()?))
}

/// Returns true if the process of a pidfd has exited, also after its parent has waited for it.
fn has_ended(process: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(process, PollFlags::IN)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut polled, Some(&now)).is_ok_and(|ready| ready > 0)
}

impl DetachedProcess {
    /// Returns the component of this name that an earlier process of the node has started in this folder, if it is
    /// still running.
    pub fn adopt(name: &str, folder: &Path) -> io::Result<Option<Self>> {
        let Some(noted) = noted(&note(name, folder))? else {
            return Ok(None);
        };
        Ok(Some(Self {
            process: process::readable(noted.process)?,
            pid: noted.pid,
            fingerprint: noted.fingerprint,
            version: noted.version,
        }))
    }

    /// Resolves when it has exited. Cancel-safe.
    pub async fn ended(&self) {
        // A pidfd is readable from then on (pidfd_open(2)). An error would be one of the runtime, which ends as well.
        drop(self.process.readable().await);
    }

    /// Returns true if it has exited.
    pub fn has_ended(&self) -> bool {
        has_ended(self.process.get_ref())
    }

    /// Kills it, and does not wait for its end.
    pub fn kill(&self) {
        // It may have exited by itself.
        let _ = pidfd_send_signal(self.process.get_ref(), Signal::KILL);
    }

    /// Asks it to stop, and kills it if that takes too long.
    pub async fn end(&self) {
        for signal in [Signal::TERM, Signal::KILL] {
            // It may have exited by itself.
            let _ = pidfd_send_signal(self.process.get_ref(), signal);
            if timeout(limits::COMPONENT_STOP_MAX, self.ended()).await.is_ok() {
                return;
            }
        }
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
        false => Err(io::Error::other(format!("process {} does not exit", process.pid))),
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

        async fn start(&self) -> DetachedProcess {
            match DetachedProcess::adopt("sh", self.folder.path()).unwrap() {
                Some(running) => running,
                None => self.wanted().start().await.unwrap(),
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
        drop(home.start().await);
        let first = home.pid();
        home.fingerprint = "second";
        let again = home.start().await;
        assert_eq!(
            (home.pid(), &*again.fingerprint, &*again.version),
            (first.clone(), "first", "1.2")
        );
        again.end().await;
        timeout(SOON, again.ended()).await.expect("the first lives on");
        let other = home.start().await;
        assert_ne!(home.pid(), first);
        assert_eq!(other.fingerprint, "second");
        other.end().await;
        timeout(SOON, other.ended()).await.expect("the second lives on");
    }

    #[tokio::test]
    async fn a_process_with_a_reused_pid_is_left_alone() {
        let home = Home {
            folder: tempfile::tempdir().unwrap(),
            arguments: vec!["-c".to_owned(), "exit".to_owned()],
            fingerprint: "0",
        };
        // It has the same name and another start time.
        let mut stranger = Command::new("/bin/sh")
            .args(["-c", "while :; do sleep 0.01; done"])
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let note = format!("{} an-earlier-boot:1 0 1.2", stranger.id().unwrap());
        fs::write(home.folder.path().join("sh.pid"), note).unwrap();
        home.start().await.ended().await;
        assert!(stranger.try_wait().unwrap().is_none(), "the stranger was ended");

        // Or a thread's.
        let (sender, thread) = std::sync::mpsc::channel();
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let other = std::thread::spawn(move || {
            sender.send(rustix::thread::gettid()).unwrap();
            let _stopped = stopped.recv();
        });
        fs::write(
            home.folder.path().join("sh.pid"),
            format!("{} 0", thread.recv().unwrap()),
        )
        .unwrap();
        home.start().await.ended().await;
        drop(stop);
        other.join().unwrap();
    }

    #[test]
    fn a_process_has_ended_before_and_after_its_parent_waits_for_it() {
        let mut child = std::process::Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_child(&child);
        let look = |start_time: &str| find(pid, start_time).unwrap();
        let start_time = start_time(pid).unwrap();
        let process = look(&start_time).unwrap();
        child.kill().unwrap();
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&process, PollFlags::IN)], None)).unwrap();
        assert!(look(&start_time).is_none());
        child.wait().unwrap();
        assert!(has_ended(&process));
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
        let started = home.start().await;
        let noted = home.pid();
        let (pid, _) = noted.split_once(' ').unwrap();
        let start_time = start_time(Pid::from_raw(pid.parse().unwrap()).unwrap()).unwrap();
        assert_eq!(noted, format!("{pid} {start_time} first 1.2\n"));
        started.end().await;
    }
}
