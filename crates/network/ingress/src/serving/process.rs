//! Starts, finds and ends ingress processes.
//!
//! An upgrade runs two of them for a while. Each has a control socket with a name of its own, and beside it a file with its
//! process id, its start time and the stamp of its program. A process id that another program has got has another start time.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use revoada_net::random::insecure_random_u64;
use revoada_proxy::limits::STOP_TIME;
use revoada_system::durable_file::{DurableFile, FileReaders};
use revoada_system::file_stamp::FileStamp;
use revoada_system::process_stat::{ProcessStat, boot_id};
use revoada_system::unix_socket::ShortSocketPath;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid};
use tokio::time::{sleep, timeout};

use super::state::ServingFolder;

/// The variables that the process gets. It faces the internet, and the node's others may hold secrets.
const KEPT_VARIABLES: [&str; 3] = ["RUST_LOG", "SSL_CERT_DIR", "SSL_CERT_FILE"];
/// The interval at which the end of a process is checked.
const END_POLL: Duration = Duration::from_millis(10);

/// An ingress process. Dropping this does not stop it.
pub struct IngressProcess {
    pub control_socket: PathBuf,
    /// The [`program_stamp`] of its program.
    pub stamp: String,
    pidfd: OwnedFd,
}

/// Returns a word that changes when the program is replaced.
pub fn program_stamp(program: &Path) -> io::Result<String> {
    let FileStamp { modified, bytes, inode } = FileStamp::of(program)?;
    let modified = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    Ok(format!("{}:{inode}:{bytes}:{modified}", env!("CARGO_PKG_VERSION")))
}

fn start_time(pid: Pid) -> io::Result<String> {
    let ticks = ProcessStat::read(pid.as_raw_pid())?.start_ticks;
    Ok(format!("{}:{ticks}", boot_id()?))
}

fn note_of(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("pid")
}

fn delete_files(control_socket: &Path) {
    // A file that stays is deleted when the node next looks for processes.
    drop(fs::remove_file(note_of(control_socket)));
    drop(fs::remove_file(control_socket));
}

impl IngressProcess {
    /// Starts a process, whose control socket accepts connections at once.
    pub fn start(folder: &ServingFolder, program: &Path, stamp: &str) -> io::Result<Self> {
        let control_socket = folder
            .path()
            .join(format!("{:08x}.control", insecure_random_u64() >> 32));
        let listener = UnixListener::bind(ShortSocketPath::of(&control_socket)?.path())?;
        let started = Self::spawn(folder, program, stamp, &control_socket, listener);
        started.inspect_err(|_| delete_files(&control_socket))
    }

    fn spawn(
        folder: &ServingFolder,
        program: &Path,
        stamp: &str,
        control_socket: &Path,
        listener: UnixListener,
    ) -> io::Result<Self> {
        let log = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(folder.log())?;
        let variables = std::env::vars_os().filter(|(name, _)| KEPT_VARIABLES.iter().any(|kept| name == kept));
        // `task detached` leaves the node's systemd service, and Ctrl-C reaches no other process group.
        let child = Command::new(program)
            .args(["task", "detached"])
            .arg(program)
            .args(["task", "ingress"])
            .arg(folder.network())
            .env_clear()
            .envs(variables)
            .stdin(OwnedFd::from(listener))
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()?;
        let pid = Pid::from_child(&child);
        let process = Self {
            control_socket: control_socket.to_owned(),
            stamp: stamp.to_owned(),
            pidfd: pidfd_open(pid, PidfdFlags::empty())?,
        };
        let noted = start_time(pid).and_then(|start_time| {
            // It needs no sync: the process does not outlive a power loss either.
            let mut note = DurableFile::create(&note_of(control_socket), FileReaders::Owner)?;
            writeln!(note, "{pid} {start_time} {stamp}")?;
            note.commit_without_sync()
        });
        // No later node could adopt it.
        noted.inspect_err(|_| process.signal(Signal::KILL))?;
        Ok(process)
    }

    /// Returns the processes that run, and deletes the files of the others.
    pub fn find_all(folder: &ServingFolder) -> Vec<Self> {
        let find = |control_socket: PathBuf| {
            let found = Self::find(&control_socket).filter(|process| !process.has_ended());
            if found.is_none() {
                delete_files(&control_socket);
            }
            found
        };
        folder.control_sockets().into_iter().filter_map(find).collect()
    }

    fn find(control_socket: &Path) -> Option<Self> {
        let note = fs::read_to_string(note_of(control_socket)).ok()?;
        let [pid, started, stamp, ..] = note.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let pid = Pid::from_raw(pid.parse().ok().filter(|pid| *pid > 0)?)?;
        // Opened first, so that the start time cannot be that of a later process with the same id.
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        (start_time(pid).ok()? == started).then(|| Self {
            control_socket: control_socket.to_owned(),
            stamp: stamp.to_owned(),
            pidfd,
        })
    }

    /// Returns true if it has exited. It is then reaped, and its files are deleted.
    pub fn has_ended(&self) -> bool {
        let mut polled = [PollFd::new(&self.pidfd, PollFlags::IN)];
        let has_ended = poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0);
        if has_ended {
            // This fails if an earlier process of the node has started it.
            let _ = waitid(
                WaitId::PidFd(self.pidfd.as_fd()),
                WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
            );
            delete_files(&self.control_socket);
        }
        has_ended
    }

    fn signal(&self, signal: Signal) {
        // It may have exited by itself.
        let _ = pidfd_send_signal(&self.pidfd, signal);
    }

    /// Waits for its end for a limited time. Returns true if it has ended.
    pub async fn ends_within(&self, limit: Duration) -> bool {
        let ended = async {
            while !self.has_ended() {
                sleep(END_POLL).await;
            }
        };
        timeout(limit, ended).await.is_ok()
    }

    /// Ends it: after its running requests if `gently`, otherwise at once.
    pub async fn end(&self, gently: bool) {
        for signal in [Signal::TERM, Signal::KILL].into_iter().skip(usize::from(!gently)) {
            self.signal(signal);
            if self.ends_within(2 * STOP_TIME).await {
                return;
            }
        }
    }
}

/// Ends the ingress of the node with this folder, which does not run: after its running requests if `gently`, for 5 s at
/// most, otherwise as a power loss does.
pub async fn end_processes(node_folder: &Path, gently: bool) {
    let processes = IngressProcess::find_all(&ServingFolder::of_node(node_folder));
    join_all(processes.iter().map(|process| process.end(gently))).await;
}
