//! Starts, finds and ends ingress processes.
//!
//! An upgrade runs two of them for a while. Each has a control socket with a name of its own, and beside it the note by which a
//! later node adopts it. The note's label is the stamp of its program.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use revoada_net::random::insecure_random_u64;
use revoada_proxy::limits::STOP_TIME;
use revoada_system::durable_file::FileReaders;
use revoada_system::file_stamp::FileStamp;
use revoada_system::helper::{self, AdoptedProcess};
use revoada_system::unix_socket::ShortSocketPath;
use rustix::process::Signal;
use tokio::time::timeout;

use super::state::ServingFolder;

/// The variables that the process gets. It faces the internet, and the node's others may hold secrets.
const KEPT_VARIABLES: [&str; 3] = ["RUST_LOG", "SSL_CERT_DIR", "SSL_CERT_FILE"];

/// An ingress process. Dropping this does not stop it.
pub struct IngressProcess {
    pub control_socket: PathBuf,
    /// The [`program_stamp`] of its program.
    pub stamp: String,
    process: AdoptedProcess,
}

/// Returns a word that changes when the program is replaced.
pub fn program_stamp(program: &Path) -> io::Result<String> {
    let FileStamp { modified, bytes, inode } = FileStamp::of(program)?;
    let modified = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    Ok(format!("{}:{inode}:{bytes}:{modified}", env!("CARGO_PKG_VERSION")))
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
        let mut command = helper::command(program);
        command
            .args(["task", "detached"])
            .arg(program)
            .args(["task", "ingress"])
            .arg(folder.network())
            .envs(variables)
            .stdin(OwnedFd::from(listener))
            .stdout(log.try_clone()?)
            .stderr(log);
        Ok(Self {
            control_socket: control_socket.to_owned(),
            stamp: stamp.to_owned(),
            process: AdoptedProcess::start(command, &note_of(control_socket), FileReaders::Owner, &[stamp])?,
        })
    }

    /// Returns the processes that run, and deletes the files of the others.
    pub fn find_all(folder: &ServingFolder) -> Vec<Self> {
        let find = |control_socket: PathBuf| {
            let found = Self::find(&control_socket);
            if found.is_none() {
                delete_files(&control_socket);
            }
            found
        };
        folder.control_sockets().into_iter().filter_map(find).collect()
    }

    fn find(control_socket: &Path) -> Option<Self> {
        let process = AdoptedProcess::find(&note_of(control_socket)).ok()??;
        Some(Self {
            control_socket: control_socket.to_owned(),
            stamp: process.labels().first()?.clone(),
            process,
        })
    }

    /// Returns true if it has exited. Its files are then deleted.
    pub fn has_ended(&self) -> bool {
        let has_ended = self.process.has_ended();
        if has_ended {
            delete_files(&self.control_socket);
        }
        has_ended
    }

    /// Waits for its end for a limited time. Returns true if it has ended.
    pub async fn ends_within(&self, limit: Duration) -> bool {
        timeout(limit, self.process.ended()).await.is_ok() && self.has_ended()
    }

    /// Ends it: after its running requests if `gently`, otherwise at once.
    pub async fn end(&self, gently: bool) {
        let signals = [Signal::TERM, Signal::KILL];
        self.process.end(&signals[usize::from(!gently)..], 2 * STOP_TIME).await;
        if self.process.has_ended() {
            delete_files(&self.control_socket);
        }
    }
}

/// Ends the ingress of the node with this folder, which does not run: after its running requests if `gently`, for 5 s at
/// most, otherwise as a power loss does.
pub async fn end_processes(node_folder: &Path, gently: bool) {
    let processes = IngressProcess::find_all(&ServingFolder::of_node(node_folder));
    join_all(processes.iter().map(|process| process.end(gently))).await;
}
