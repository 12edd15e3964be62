//! `guard`: kills a machine's Pods when nobody answers its node's renewals. Its node starts it, and help does not show it.
//!
//! It runs without the runtime of other commands.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::Command;

use clap::{Args, Subcommand};
use revoada::node::config::JobsConfig;
use revoada::node::guard::{self, AbortVolumes, GuardSetup};
use revoada_core::error::ErrorKind;

use crate::failure::{CliError, CommandExit, CommandOutcome};

/// Guards the Pods of this machine
#[derive(Debug, Args)]
pub struct GuardArguments {
    /// The part of the guard that this process plays.
    #[command(subcommand)]
    pub what: GuardCommand,
}

/// Its parts.
#[derive(Debug, Subcommand)]
pub enum GuardCommand {
    /// Guards this machine until the process is killed
    Run {
        /// Folder in /run for the lease and the report
        folder: PathBuf,
        /// File with the kubelet's process id
        kubelet: PathBuf,
        /// File that exists while the node is fenced
        note: PathBuf,
        /// Mount point of cgroups; all Pods below it are killed
        #[arg(long, default_value = "/sys/fs/cgroup", value_name = "DIR")]
        cgroups: PathBuf,
        /// The kubelet's folder; all volumes below it are unmounted
        #[arg(long, default_value = "/var/lib/kubelet", value_name = "DIR")]
        volumes: PathBuf,
        /// Watchdog device that resets the machine if something cannot be killed or unmounted
        #[arg(long, value_name = "DEVICE")]
        watchdog: Option<PathBuf>,
    },
    /// Waits to be killed, which the guard does at its start to prove that it can
    Wait,
}

pub fn run(arguments: &GuardArguments) -> CommandOutcome {
    let GuardCommand::Run {
        folder,
        kubelet,
        note,
        cgroups,
        volumes,
        watchdog,
    } = &arguments.what
    else {
        return wait();
    };
    // This file itself, even if an upgrade has replaced it.
    let mut target = Command::new("/proc/self/exe");
    target.args(["guard", "wait"]);
    // The note is in the node's folder.
    let agent = note.with_file_name(JobsConfig::FOLDER);
    let setup = GuardSetup {
        folder: folder.clone(),
        kubelet: kubelet.clone(),
        note: note.clone(),
        cgroups: cgroups.clone(),
        volumes: volumes.clone(),
        watchdog: watchdog.clone(),
        target,
        abort_volumes: AbortVolumes(Box::new(move || revoada_agent::abort_mirrors(&agent))),
    };
    guard::run(setup)
        .map(|()| CommandExit::Done)
        .map_err(|error| CliError::because(ErrorKind::Unavailable, "this machine cannot be fenced", &error))
}

/// Waits until the guard is gone, which closes the input.
fn wait() -> CommandOutcome {
    // An error ends the wait as well.
    let _ = std::io::stdin().read(&mut [0]);
    Ok(CommandExit::Done)
}
