//! The node's interface to the engine of one copy. The node needs to know none of the protocol's rules.

mod thin;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_mirror::CopyRole;
use revoada_system::durable_file::{self, FileReaders};
use revoada_system::{helper, task, unix_socket};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use self::thin::SpaceKeeper;
use crate::control::{self, ANSWER_TIME_MAX, Answer, EngineOrders, EngineStatus, Request, WATCH_TIME_MAX};
use crate::error::{Doing as _, EngineError};
use crate::program::OPEN_AGAIN;
use crate::{ext4, folder, mounting};

/// The time for a new engine to reserve the space of its copy.
const START_TIME_MAX: Duration = Duration::from_secs(120);
/// The pause in which an engine notices that its mount was aborted.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// The size above which the engine's log is begun anew.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// Returns true for the release of a kernel that is older than revoada's minimum.
fn is_too_old(release: &str) -> bool {
    let mut numbers = release.split(['.', '-']).map(|number| number.parse::<u32>().ok());
    let version = numbers.next().flatten().zip(numbers.next().flatten());
    version.is_some_and(|version| version < (5, 10))
}

/// Checks that this process can serve copies.
///
/// # Errors
/// It names the first thing that is missing.
pub fn check_machine() -> Result<(), EngineError> {
    let can_open = |device: &str| File::options().read(true).write(true).open(device).is_ok();
    let (need, remedy) = if !rustix::process::geteuid().is_root() {
        ("a node that runs as root", "start the node as root")
    } else if is_too_old(&rustix::system::uname().release().to_string_lossy()) {
        ("Linux 5.10 or later", "upgrade the kernel")
    } else if !can_open("/dev/fuse") {
        ("/dev/fuse", "run `modprobe fuse`, or give the container that device")
    } else if !can_open("/dev/loop-control") {
        (
            "loop devices",
            "run `modprobe loop`, or give the container /dev/loop-control",
        )
    } else if ext4::PROGRAMS.iter().any(|program| ext4::find(program).is_none()) {
        ("mke2fs, e2fsck and resize2fs", "install the package e2fsprogs")
    } else {
        return Ok(());
    };
    Err(EngineError::Unsupported { need, remedy })
}

/// The engine of the copy in one folder. All state is in the engine and in the folder, so a node that has restarted
/// simply creates this value again. Every method is idempotent and cancel safe.
///
/// For each copy, the node runs one loop: [`ensure`](Self::ensure), pass the status on to the leader, and wait for
/// [`changed`](Self::changed) or for new orders. That loop has to keep running while the node mounts or unmounts.
/// It has to end before the node stops the engine, or it would start another.
#[derive(Debug, Clone)]
pub struct CopyEngine {
    program: PathBuf,
    folder: PathBuf,
    is_resizing: Arc<AtomicBool>,
    space_keeper: Arc<Mutex<SpaceKeeper>>,
}

impl CopyEngine {
    /// Names an engine, which need not run. `PROGRAM task mirror` has to call [`crate::engine_main`]. Both paths are
    /// absolute.
    pub fn new(program: &Path, folder: &Path) -> Self {
        Self {
            program: program.to_owned(),
            folder: folder.to_owned(),
            is_resizing: Arc::default(),
            space_keeper: Arc::default(),
        }
    }

    /// Returns the folder for tasks. It exists only while the volume is mounted.
    pub fn data_folder(&self) -> PathBuf {
        self.folder.join(folder::MOUNT).join(folder::DATA)
    }

    /// Creates the copy, starts its engine or adopts a running one, and gives it these orders. An engine of another
    /// version is replaced once it has no role, or if it cannot follow the record. A mounted file system grows in
    /// the background, where the free space of a thin one is limited too.
    ///
    /// # Errors
    /// The machine cannot serve copies, the copy does not fit or is damaged, or the engine hangs.
    pub async fn ensure(&self, orders: &EngineOrders) -> Result<EngineStatus, EngineError> {
        self.give_orders(orders).await.inspect(|_| self.keep_space(orders))
    }

    async fn give_orders(&self, orders: &EngineOrders) -> Result<EngineStatus, EngineError> {
        let request = Request::Orders(Box::new(orders.clone()));
        if orders.record.promise_ms.is_some() {
            self.stop_engine_without_promises().await?;
        }
        let status = match self.ask(&request).await {
            Err(EngineError::Unreachable(error)) if error.kind() != io::ErrorKind::TimedOut => {
                return self.start(&request).await;
            }
            answered => answered?,
        };
        let is_unused = status.report.role == CopyRole::Idle && status.report.proposal.is_none();
        if is_unused && status.version != env!("CARGO_PKG_VERSION") {
            self.stop().await?;
            return self.start(&request).await;
        }
        if status.is_mounted
            && status.mounted_size_bytes < orders.record.size_bytes
            && !self.is_resizing.swap(true, Ordering::Relaxed)
        {
            let this = self.clone();
            tokio::spawn(async move {
                drop(this.helper("resize").await);
                this.is_resizing.store(false, Ordering::Relaxed);
            });
        }
        Ok(status)
    }

    /// Stops an engine of 0.8.0, which would take a record with promises for one without.
    async fn stop_engine_without_promises(&self) -> Result<(), EngineError> {
        match self.status().await {
            Ok(status) if !status.knows_promises => self.stop().await,
            Err(EngineError::Unreachable(error)) if error.kind() != io::ErrorKind::TimedOut => Ok(()),
            answered => answered.map(drop),
        }
    }

    /// Returns the present status.
    ///
    /// # Errors
    /// The engine does not run.
    pub async fn status(&self) -> Result<EngineStatus, EngineError> {
        self.ask(&Request::Status).await
    }

    /// Returns the status once it differs from `seen`, or after 30 s. The progress of a resync counts once a second.
    ///
    /// # Errors
    /// The engine has exited.
    pub async fn changed(&self, seen: &EngineStatus) -> Result<EngineStatus, EngineError> {
        self.ask(&Request::Watch { serial: seen.serial }).await
    }

    /// Makes this copy the writer, mounts the volume in the caller's mount namespace, and returns
    /// [`Self::data_folder`]. The first mount formats the volume.
    ///
    /// It waits until the record names this copy as the writer, and until `min_copies` copies are in sync. If it is
    /// cancelled, the engine keeps waiting until [`Self::unmount`].
    ///
    /// # Errors
    /// The engine does not run, the copy is unfit or its disk fails, or another copy has become the writer.
    pub async fn mount(&self) -> Result<PathBuf, EngineError> {
        loop {
            let mut status = self.ask(&Request::Open).await?;
            while !status.is_mounted && status.report.role != CopyRole::Writer {
                if matches!(status.report.role, CopyRole::Idle | CopyRole::Replica) {
                    let reason = status.report.problem.as_deref().unwrap_or("it is no longer the writer");
                    return Err(EngineError::Failed(format!("the copy cannot be mounted: {reason}")));
                }
                status = self.changed(&status).await?;
            }
            let is_done = status.is_mounted && mounting::is_mount_point(&self.folder);
            if is_done || self.helper("mount").await? != OPEN_AGAIN {
                return Ok(self.data_folder());
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }

    /// Unmounts the volume and stops writing, cleanly, so that another copy can take over without a resync. After 11 s it
    /// aborts the mount instead. It also removes a mount that is dead. The tasks have to end first.
    ///
    /// # Errors
    /// The volume stays mounted.
    pub async fn unmount(&self) -> Result<(), EngineError> {
        self.helper("unmount").await.map(drop)
    }

    /// Unmounts the volume, and ends the engine cleanly.
    ///
    /// # Errors
    /// The volume stays mounted, or the engine survives SIGKILL.
    pub async fn stop(&self) -> Result<(), EngineError> {
        self.helper("stop").await.map(drop)
    }

    /// Stops the engine, and deletes the copy.
    ///
    /// # Errors
    /// The engine does not stop, or the folder cannot be deleted.
    pub async fn delete(&self) -> Result<(), EngineError> {
        self.stop().await?;
        let folder = self.folder.clone();
        Ok(task::blocking(move || if_present(fs::remove_dir_all(folder)).doing("delete the copy")).await?)
    }

    /// Stops the engine, and moves the folder of the copy to a path on the same file system.
    ///
    /// # Errors
    /// The engine does not stop, or the folder cannot be moved.
    pub async fn set_aside(&self, to: &Path) -> Result<(), EngineError> {
        self.stop().await?;
        let (folder, to) = (self.folder.clone(), to.to_owned());
        let moved = task::blocking(move || {
            durable_file::create_folder(durable_file::folder_of(&to), FileReaders::Owner)?;
            if_present(fs::rename(&folder, &to))?;
            durable_file::sync_folder(durable_file::folder_of(&to))
        });
        Ok(moved.await.doing("set the copy aside")?)
    }

    /// Mounts a small volume with an engine of its own, writes to it, and discards it. The folder has to exist, and is not
    /// changed. If this is cancelled or its process dies, the trial ends and leaves nothing behind.
    ///
    /// # Errors
    /// The machine cannot mount a volume.
    pub async fn run_trial(&self) -> Result<(), EngineError> {
        task::blocking(check_machine).await?;
        let mut command = Command::from(self.command("trial"));
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().doing("start the trial")?;
        let _lifeline = child.stdin.take();
        exit_code("trial", &child.wait_with_output().await?).map(drop)
    }

    fn command(&self, name: &str) -> std::process::Command {
        let mut command = helper::command(&self.program);
        command.args(["task", "mirror", name]).arg(&self.folder);
        command.env("PATH", ext4::search_path());
        command
    }

    /// Runs a helper to its end, and returns its exit code.
    async fn helper(&self, name: &str) -> Result<u8, EngineError> {
        let mut command = Command::from(self.command(name));
        command.stderr(Stdio::piped());
        let output = command.output().await.doing("start a helper")?;
        exit_code(name, &output)
    }

    async fn start(&self, orders: &Request) -> Result<EngineStatus, EngineError> {
        let folder = self.folder.clone();
        let log = task::blocking(move || {
            check_machine()?;
            durable_file::create_folder(&folder, FileReaders::Owner).doing("create the folder of the copy")?;
            let log = File::options().append(true).create(true).open(folder.join(folder::LOG));
            let log = log.doing("open the engine's log")?;
            if log.metadata()?.len() > LOG_BYTES_MAX {
                log.set_len(0)?;
            }
            Ok::<_, EngineError>(log)
        });
        let mut command = self.command("serve");
        // fuser allocates 16 MiB of zeros per thread, and uses one. Fresh memory from the kernel stays untouched, but the
        // allocator would have to clear memory that it uses again. The value is in KiB.
        command.env("MIMALLOC_ARENA_MAX_OBJECT_SIZE", "8192");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log.await?);
        let engine = helper::spawn_detached(command).doing("start the engine")?;
        let pipes = engine.input.zip(engine.output);
        let started = async {
            let (mut input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
            input.write_all(&control::line(orders)).await?;
            read_answer(output).await
        };
        status_of(START_TIME_MAX, started).await
    }

    async fn ask(&self, request: &Request) -> Result<EngineStatus, EngineError> {
        let asked = async {
            let mut stream = unix_socket::connect(&self.folder.join(folder::SOCKET)).await?;
            stream.write_all(&control::line(request)).await?;
            read_answer(stream).await
        };
        let waits = matches!(request, Request::Watch { .. });
        status_of(
            ANSWER_TIME_MAX + if waits { WATCH_TIME_MAX } else { Duration::ZERO },
            asked,
        )
        .await
    }
}

/// Returns the exit code of a helper, or its message if it has failed.
fn exit_code(name: &str, output: &Output) -> Result<u8, EngineError> {
    match output.status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code @ (0 | OPEN_AGAIN)) => Ok(code),
        _ => Err(EngineError::Failed(
            match String::from_utf8_lossy(&output.stderr).trim() {
                "" => format!("the helper `{name}` failed with {}", output.status),
                message => message.to_owned(),
            },
        )),
    }
}

fn if_present(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

async fn read_answer(reader: impl AsyncRead + Unpin) -> io::Result<Answer> {
    let mut line = Vec::new();
    BufReader::new(reader.take(control::LINE_BYTES_MAX))
        .read_until(b'\n', &mut line)
        .await?;
    control::parse(&line)
}

async fn status_of(
    limit: Duration,
    answer: impl Future<Output = io::Result<Answer>>,
) -> Result<EngineStatus, EngineError> {
    let answer = tokio::time::timeout(limit, answer)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    match answer.map_err(EngineError::Unreachable)? {
        Answer::Done { status, .. } => Ok(*status),
        Answer::Failed(message) => Err(EngineError::Failed(message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_kernel_is_5_10() {
        let releases = ["4.19.0-27-amd64", "5.9.16", "5.10.0-32-amd64", "6.1-rc1", "unknown"];
        assert_eq!(releases.map(is_too_old), [true, true, false, false, false]);
    }
}
