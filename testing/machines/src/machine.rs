//! What a test does with a machine, whatever it is made of.

use std::path::Path;

use anyhow::Result;

use crate::MachineOutput;

/// A machine on a [`Wire`](crate::Wire), with a disk and a power switch.
pub trait Machine: Send + Sync {
    /// Runs a command as its root, with `input` as its input. Several threads may do so at once.
    fn run(&self, command: &[&str], input: &str) -> Result<MachineOutput>;

    /// Runs a command that has to succeed, and returns its stdout.
    fn does(&self, command: &[&str], input: &str) -> Result<String> {
        self.run(command, input)?.of_success(&command.join(" "))
    }

    /// Boots it from the disk that it has.
    fn power_on(&mut self) -> Result<()>;

    /// Takes it off the wire, and ends all its processes at once.
    fn power_off(&mut self) -> Result<()>;

    /// Returns the folder that it sees as `/mnt/shared`.
    fn shared(&self) -> &Path;
}
