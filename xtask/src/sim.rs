//! `cargo xtask sim`: many seeds of simulated clusters, in a release build.
//!
//! The simulation reads the arguments itself (`crates/cluster/sim/examples/simulate.rs`).

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::cargo;

/// The arguments, from the text that the simulation itself prints: `--help` builds nothing.
pub const USAGE: &str = include_str!("simulate.txt");

/// Runs the simulation with these arguments, and ends as it does: 1 if it found something, 2 if it was misused.
pub fn run(arguments: &[&str]) -> Result<ExitCode> {
    let status = command(&cargo::target()?)
        .args(arguments)
        .status()
        .context("cannot start cargo")?;
    match status.code().map(u8::try_from) {
        Some(Ok(code)) => Ok(ExitCode::from(code)),
        _ => bail!("the simulation was killed: {status}"),
    }
}

/// The command that builds the simulation and runs it with the arguments that follow.
pub fn command(target: &Path) -> Command {
    let arguments = [
        "run",
        "--release",
        "--quiet",
        "--locked",
        "-p",
        "revoada-sim",
        "--features",
        "clusters",
        "--example",
        "simulate",
        "--",
    ];
    cargo::command(target, &arguments)
}
