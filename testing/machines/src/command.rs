//! Running a command and reading its output.

use std::io::{Seek as _, Write as _};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The result of a command.
#[derive(Debug, Clone)]
pub struct MachineOutput {
    /// It exited with 0.
    pub is_success: bool,
    /// Its stdout.
    pub printed: String,
    /// Its stderr.
    pub reported: String,
}

impl MachineOutput {
    /// Runs a command to its end, with `input` as its input.
    pub fn of(command: &mut Command, input: &str) -> Result<Self> {
        // Unlike a pipe, a file takes input of any size before anybody reads the output.
        let mut given = tempfile::tempfile().context("cannot create a file for the input of a command")?;
        given.write_all(input.as_bytes())?;
        given.rewind()?;
        let output = command.stdin(given).output();
        let output = output.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self {
            is_success: output.status.success(),
            printed: String::from_utf8_lossy(&output.stdout).into_owned(),
            reported: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Returns its stdout, or an error with all its output if it failed. `command` names it there.
    pub fn of_success(self, command: &str) -> Result<String> {
        ensure!(self.is_success, "{command} failed: {}{}", self.printed, self.reported);
        Ok(self.printed)
    }
}

/// Runs a command that has to succeed, without input, and returns its stdout.
pub fn output_of(command: &mut Command) -> Result<String> {
    let name = format!("{command:?}");
    MachineOutput::of(command, "")?.of_success(&name)
}
