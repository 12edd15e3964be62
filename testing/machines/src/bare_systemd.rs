//! The host's own systemd as process 1 of new namespaces, with a D-Bus and no other unit.
//!
//! Unlike a [`SystemdMachine`](crate::SystemdMachine) it needs no image, and boots in a third of a second.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{BackgroundProcess, child_of, control_group, wait_until};

const BOOT_LIMIT: Duration = Duration::from_secs(90);

/// A systemd that runs until this is dropped, or until the thread that booted it ends.
pub struct BareSystemd {
    process: BackgroundProcess,
    folder: TempDir,
}

impl BareSystemd {
    /// Boots one in the host's network, and waits until its bus listens.
    pub fn boot() -> Result<Self> {
        Self::boot_with(&[])
    }

    /// Boots one that also has its own network, `/var/lib` and storage of podman.
    pub fn boot_with_podman() -> Result<Self> {
        Self::boot_with(&["podman"])
    }

    fn boot_with(options: &[&str]) -> Result<Self> {
        // The path of a socket must be short.
        let folder = tempfile::Builder::new().prefix("rvs").tempdir_in("/tmp")?;
        let (script, output) = (folder.path().join("boot.sh"), folder.path().join("output"));
        fs::write(&script, include_str!("bare_systemd.sh")).context("cannot write a script")?;
        let log = File::create(&output)?;
        let mut command = Command::new("setsid");
        command.arg("bash").arg(script).arg(folder.path()).args(options);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = BackgroundProcess::start(&mut command)?;
        let mut systemd = Self { process, folder };
        let listens = wait_until("its bus listens", BOOT_LIMIT, || {
            if systemd.process.has_ended() {
                return Ok(false);
            }
            UnixStream::connect(systemd.bus_socket())?;
            Ok(true)
        });
        ensure!(
            listens.unwrap_or(false),
            "no systemd boots: {}",
            fs::read_to_string(output)?.trim()
        );
        Ok(systemd)
    }

    /// Its folder. It sees `run` in there as `/run`, and finds further units in `units`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The socket of its bus.
    pub fn bus_socket(&self) -> PathBuf {
        self.folder().join("run/dbus/system_bus_socket")
    }

    /// The control group of all its processes.
    pub fn group(&self) -> Result<PathBuf> {
        control_group::named_in(self.folder())
    }

    /// Returns the log of its systemd.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder().join("log")).unwrap_or_default()
    }

    /// Returns a command that runs a program in its namespaces.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &child_of(self.process.pid())?.to_string()]);
        command.args(["-m", "-p", "-C", "-i", "-u", "-n", "--"]).arg(program);
        Ok(command)
    }
}

impl Drop for BareSystemd {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(60)..];
            eprintln!("the end of the log of systemd:\n{}", last.join("\n"));
        }
        if let Ok(group) = self.group()
            && let Err(error) = control_group::kill_and_remove(&group)
        {
            eprintln!("warning: {error:#}");
        }
    }
}
