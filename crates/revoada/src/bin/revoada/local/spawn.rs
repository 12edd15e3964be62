//! The process of a node in the background: its start, its kill and its log.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use revoada_core::error::ErrorKind;
use rustix::process::Signal;
use tokio::process::{Child, Command};

use super::process::LocalNodeProcess;
use crate::failure::CliError;

/// Time limit for a killed process to exit.
const KILL_LIMIT: Duration = Duration::from_secs(10);
/// Number of bytes at the end of a log from which its last lines are taken.
const LOG_TAIL_BYTES: u64 = 8 * 1024;
/// Number of log lines to show when a node does not start.
const LOG_TAIL_LINES: usize = 5;

/// The variable by which `kubectl`, and a bridge to a Kubernetes, find their kubeconfig.
const KUBECONFIG: &str = "KUBECONFIG";

/// Starts the process of a node with this configuration, in the folder `at`.
///
/// It gets a session of its own, so that a Ctrl-C in the terminal reaches only whoever started it; nothing as its
/// input; its log as its output; and no other open file, so that nobody waits for a pipe that it holds.
pub fn spawn_node(config: &Path, at: &Path, log: &Path) -> Result<Child, CliError> {
    let log = open_log(log)?;
    let failed = |error: &io::Error| {
        let message = format!("cannot start the node of {}", config.display());
        CliError::because(ErrorKind::Unavailable, message, error)
    };
    let errors = log.try_clone().map_err(|error| failed(&error))?;
    let program = std::env::current_exe().map_err(|error| failed(&error))?;
    let arguments: [OsString; 3] = ["node".into(), "--config".into(), config.into()];
    let mut command = Command::new(program);
    command
        .args(arguments)
        .current_dir(at)
        .env_remove("REVOADA_DIR")
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors);
    if let Some(files) = kubeconfig_from_here()? {
        command.env(KUBECONFIG, files);
    }
    // SAFETY: between fork and exec only two system calls are made, which allocate nothing and take no locks.
    unsafe {
        command.pre_exec(enter_own_session);
    }
    command.spawn().map_err(|error| failed(&error))
}

/// The files that `KUBECONFIG` names, with absolute paths: a node runs in a folder of its own.
fn kubeconfig_from_here() -> Result<Option<OsString>, CliError> {
    let Some(files) = std::env::var_os(KUBECONFIG).filter(|files| !files.is_empty()) else {
        return Ok(None);
    };
    let named = std::env::split_paths(&files).filter(|file| !file.as_os_str().is_empty());
    let absolute: io::Result<Vec<PathBuf>> = named.map(std::path::absolute).collect();
    let unusable = |error: &dyn std::error::Error| CliError::invalid(format!("{KUBECONFIG} cannot be used: {error}"));
    let joined = std::env::join_paths(absolute.map_err(|error| unusable(&error))?);
    joined.map(Some).map_err(|error| unusable(&error))
}

/// Prepares the new process between fork and exec: it gets its own session, and inherits no other files.
fn enter_own_session() -> io::Result<()> {
    rustix::process::setsid()?;
    // SAFETY: a system call on numbers. It closes no file yet: exec does, so the error pipe of `spawn` stays usable.
    let marked = unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    if marked == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // Before Linux 5.11. Exec closes our own files anyway; those inherited from the parent then stay open.
        Some(libc::ENOSYS | libc::EINVAL) => Ok(()),
        _ => Err(error),
    }
}

/// Kills a process and waits until it is gone.
pub async fn kill(name: &str, process: &LocalNodeProcess) -> Result<(), CliError> {
    process.signal(Signal::KILL)?;
    if process.ended_within(KILL_LIMIT).await {
        return Ok(());
    }
    let message = format!("{name} (process {}) was killed, but has not exited", process.pid());
    Err(CliError::new(ErrorKind::Unavailable, message))
}

/// Opens the log of a node that runs in the background.
fn open_log(path: &Path) -> Result<fs::File, CliError> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .open(path)
        .map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))
}

/// The last lines that a node wrote.
pub fn log_tail(log: &Path) -> Vec<String> {
    use std::io::{Read as _, Seek as _, SeekFrom};
    let read = || -> io::Result<Vec<u8>> {
        let mut file = fs::File::open(log)?;
        let size = file.metadata()?.len();
        file.seek(SeekFrom::Start(size.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    // A log that cannot be read has nothing to add to the error that it was to explain.
    let bytes = read().unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let shown = lines.len().saturating_sub(LOG_TAIL_LINES);
    lines[shown..].iter().map(|line| (*line).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_of_a_log_is_its_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("node.log");
        assert!(log_tail(&log).is_empty());
        let lines: Vec<String> = (0..5000).map(|n| format!("line {n}\n\n")).collect();
        fs::write(&log, lines.concat()).unwrap();
        assert_eq!(log_tail(&log)[0], "line 4995");
        assert_eq!(log_tail(&log).len(), 5);
    }
}
