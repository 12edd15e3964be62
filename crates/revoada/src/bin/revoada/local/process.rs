//! The process of a node: found, signalled, waited for, and never mistaken for another.
//!
//! A pid alone says little: it may belong to another process by now. So the process is held by a pidfd first and
//! checked second, and signals go to the pidfd: the process that was checked is the one that is signalled. Rejected:
//! `kill(pid)` after a check of `/proc`, between which the pid may change hands.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada::node::program_upgrade::ProgramFolder;
use revoada_core::error::ErrorKind;
use revoada_system::process_stat::ProcessStat;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::failure::CliError;

/// A node's process, while it lives.
#[derive(Debug)]
pub struct LocalNodeProcess {
    pid: u32,
    fd: OwnedFd,
    /// The parent that a node has after it has switched programs. It would take a signal to the node for a failure.
    launcher: Option<Box<Self>>,
}

impl LocalNodeProcess {
    /// The process whose pid is in `file`, if it is the node of `config`.
    pub fn of_file(file: &Path, config: &Path) -> Option<Self> {
        let launcher = Self::named_in(&ProgramFolder::of(file.parent()?).launcher_pid(), config);
        let Some(node) = Self::named_in(file, config) else {
            return launcher;
        };
        let launcher = launcher.filter(|launcher| launcher.pid != node.pid).map(Box::new);
        Some(Self { launcher, ..node })
    }

    fn named_in(file: &Path, config: &Path) -> Option<Self> {
        let text = fs::read_to_string(file).ok()?;
        let pid: u32 = text.trim().parse().ok()?;
        let held = pidfd_open(Pid::from_raw(i32::try_from(pid).ok()?)?, PidfdFlags::empty()).ok()?;
        is_node(pid, config).then_some(Self {
            pid,
            fd: held,
            launcher: None,
        })
    }

    /// Its pid.
    pub const fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<(), CliError> {
        if let Some(launcher) = &self.launcher {
            launcher.signal(signal)?;
        }
        match pidfd_send_signal(&self.fd, signal) {
            // It ended by itself in between, which is what most signals are sent for.
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(errno) => {
                let source = io::Error::from(errno);
                let message = format!("cannot send a signal to process {}", self.pid);
                let kind = if errno == rustix::io::Errno::PERM {
                    ErrorKind::Denied
                } else {
                    ErrorKind::Unavailable
                };
                Err(CliError::because(kind, message, &source))
            }
        }
    }

    /// Waits until it has ended, for `limit` at most. Returns true if it has.
    pub async fn ended_within(&self, limit: Duration) -> bool {
        let began = tokio::time::Instant::now();
        if let Some(launcher) = &self.launcher
            && !launcher.exits_within(limit).await
        {
            return false;
        }
        self.exits_within(limit.saturating_sub(began.elapsed())).await
    }

    async fn exits_within(&self, limit: Duration) -> bool {
        let Ok(descriptor) = self.fd.try_clone() else {
            return false;
        };
        // SAFETY: the descriptor is owned by what it is moved into, which gives out the same one for its whole life.
        let Ok(descriptor) = (unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }) else {
            return false;
        };
        // A pidfd is readable when its process has ended (pidfd_open(2)).
        tokio::time::timeout(limit, descriptor.readable())
            .await
            .is_ok_and(|ready| ready.is_ok())
    }

    /// Returns true if a signal has stopped the process, until SIGCONT continues it.
    pub fn is_paused(&self) -> bool {
        ProcessStat::read(self.pid).is_ok_and(|stat| stat.is_stopped())
    }
}

/// Returns true if the process is `revoada node --config CONFIG`. A zombie has no arguments.
fn is_node(pid: u32, config: &Path) -> bool {
    let Ok(arguments) = fs::read(format!("/proc/{pid}/cmdline")) else {
        return false;
    };
    let here = || fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
    config_of(&arguments).is_some_and(|given| {
        let given = here().join(given);
        let same = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        same(&given) == same(config)
    })
}

/// The config that a command line, as `/proc` has it, gives to `node`.
fn config_of(arguments: &[u8]) -> Option<PathBuf> {
    let arguments: Vec<&[u8]> = arguments.split(|byte| *byte == 0).collect();
    arguments.iter().position(|argument| *argument == b"node")?;
    let path = arguments
        .iter()
        .enumerate()
        .find_map(|(at, argument)| match *argument {
            b"--config" => arguments.get(at + 1).copied(),
            joined => joined.strip_prefix(b"--config="),
        })?;
    Some(PathBuf::from(OsStr::from_bytes(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_config_is_read_from_either_spelling_of_the_command_line() {
        let of = |text: &str| config_of(text.as_bytes()).map(|path| path.display().to_string());
        assert_eq!(of("/x/revoada\0node\0--config\0/a b/c\0").as_deref(), Some("/a b/c"));
        assert_eq!(of("revoada\0-v\0node\0--config=c\0").as_deref(), Some("c"));
        assert_eq!(of("revoada\0up\0--config=c\0"), None);
        assert_eq!(of("revoada\0node\0"), None);
        assert_eq!(of(""), None);
    }
}
