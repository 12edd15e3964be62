//! Programs that live only as long as somebody waits for them: scripts, git, and the commands of `alloc exec`.
//!
//! Each leads a session of its own, so that one signal reaches its children too, and the node's terminal none of them. A
//! program in a container is the engine's child and not the node's; a mark in its environment finds it.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use revoada_scheduler::limits::TASK_MESSAGE_BYTES_MAX;
use revoada_supervise::reservation::{Demotion, Tenant};
use revoada_system::process_stat::process_ids;
use rustix::process::{Pid, Signal};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use crate::driver::CommandLine;

/// The longest wait for more output after a program's exit, while a child of it keeps the pipe open.
pub(crate) const OUTPUT_AFTER_EXIT: Duration = Duration::from_millis(250);

/// The variable with the mark of a session. A driver whose command starts the program elsewhere passes it on.
pub(crate) const SESSION_VARIABLE: &str = "REVOADA_SESSION";

/// A program. Dropping it before its exit kills its process group, and all processes that carry its mark.
pub(crate) struct SessionLeader {
    child: Child,
    mark: String,
}

impl SessionLeader {
    /// Starts a command with these as its input, output and error output. With `is_terminal`, the input becomes its
    /// controlling terminal.
    pub fn start(line: &CommandLine, [input, output, errors]: [Stdio; 3], is_terminal: bool) -> io::Result<Self> {
        let mut command = Command::new(&line.program);
        command.args(&line.arguments).env_clear().envs(&line.env);
        let mark = hex::encode(revoada_net::random::random_bytes::<16>()?);
        command.env(SESSION_VARIABLE, &mark);
        command.stdin(input).stdout(output).stderr(errors);
        if let Some(folder) = &line.folder {
            command.current_dir(folder);
        }
        Demotion::of(Tenant::Command).apply_to(command.as_std_mut());
        // SAFETY: between fork and exec the closure makes two system calls, and neither allocates nor locks. Descriptor 0 is
        // `input` by then.
        #[allow(unsafe_code, reason = "the standard library has no safe way to start a session")]
        unsafe {
            command.pre_exec(move || {
                rustix::process::setsid()?;
                if is_terminal {
                    rustix::process::ioctl_tiocsctty(BorrowedFd::borrow_raw(0))?;
                }
                Ok(())
            });
        }
        let named = |error: io::Error| io::Error::new(error.kind(), format!("cannot run {:?}: {error}", line.program));
        command.spawn().map(|child| Self { child, mark }).map_err(named)
    }

    /// Returns its exit code; 128 and the signal's number if one ended it. Cancel safe.
    pub async fn wait(&mut self) -> io::Result<i32> {
        let status = self.child.wait().await?;
        Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
    }
}

impl Drop for SessionLeader {
    fn drop(&mut self) {
        // It has an id only until it is reaped, so the group cannot be another's.
        let Some(leader) = self.child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) else {
            return;
        };
        rustix::process::kill_process_group(leader, Signal::KILL).ok();
        let entry = format!("{SESSION_VARIABLE}={}", self.mark);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || kill_marked(&entry));
        }
    }
}

/// Kills the processes with this entry in their environment. It blocks.
fn kill_marked(entry: &str) {
    for pid in process_ids().filter_map(Pid::from_raw) {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        if environment
            .split(|byte| *byte == 0)
            .any(|found| found == entry.as_bytes())
        {
            rustix::process::kill_process(pid, Signal::KILL).ok();
        }
    }
}

/// A pipe for a program's output.
pub(crate) struct OutputPipe {
    /// The node's end.
    pub reader: pipe::Receiver,
    /// The program's end.
    pub writer: OwnedFd,
}

impl OutputPipe {
    pub(crate) fn open() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        Ok(Self {
            reader: pipe::Receiver::from_owned_fd(reader.into())?,
            writer: writer.into(),
        })
    }
}

/// The result of a program that has exited.
#[derive(Debug)]
pub(crate) struct ProgramExit {
    pub code: i32,
    /// The start of its output and error output, in the order in which it wrote them.
    pub output: String,
}

/// Runs a command without input.
pub(crate) async fn output(line: &CommandLine) -> io::Result<ProgramExit> {
    let OutputPipe { mut reader, writer } = OutputPipe::open()?;
    let mut program = SessionLeader::start(line, [Stdio::null(), writer.try_clone()?.into(), writer.into()], false)?;
    let mut kept = Vec::new();
    let code = {
        let mut reading = std::pin::pin!(async {
            (&mut reader)
                .take(TASK_MESSAGE_BYTES_MAX as u64)
                .read_to_end(&mut kept)
                .await?;
            tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
        });
        tokio::select! {
            _ = &mut reading => program.wait().await?,
            code = program.wait() => {
                drop(tokio::time::timeout(OUTPUT_AFTER_EXIT, reading).await);
                code?
            }
        }
    };
    let output = String::from_utf8_lossy(&kept).into_owned();
    Ok(ProgramExit { code, output })
}
