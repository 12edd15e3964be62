//! Processes that end with the value that holds them.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::{NetworkNamespace, isolated};

/// A process that is killed when this is dropped.
pub struct BackgroundProcess(Child);

impl BackgroundProcess {
    /// Starts a command.
    pub fn start(command: &mut Command) -> Result<Self> {
        Ok(Self(
            command.spawn().with_context(|| format!("cannot start {command:?}"))?,
        ))
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Returns true if it has exited.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A process that answers in lines, and ends when its input does. Dropping this waits for that.
pub struct HelperProcess {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl HelperProcess {
    /// Starts a command.
    pub fn start(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.with_context(|| format!("cannot start {command:?}"))?;
        let output = BufReader::new(child.stdout.take().context("it has no output")?);
        Ok(Self { child, output })
    }

    /// Starts a command, and waits for the line by which it reports that it is ready.
    pub fn start_and_await_line(command: &mut Command) -> Result<Self> {
        let mut helper = Self::start(command)?;
        helper.line()?;
        Ok(helper)
    }

    /// Starts one that only holds the namespaces of [`isolated`].
    pub fn hold_namespaces() -> Result<Self> {
        Self::start_and_await_line(isolated("sh").args(["-c", "echo; exec cat"]))
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The network that it is in.
    pub fn network(&self) -> NetworkNamespace {
        NetworkNamespace::of_process(self.pid())
    }

    /// Sends a line, and returns the one that answers it.
    pub fn ask(&mut self, request: &str) -> Result<String> {
        writeln!(self.child.stdin.as_ref().context("its input is closed")?, "{request}")?;
        self.line()
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "a helper process has ended");
        Ok(line.trim().to_owned())
    }
}

impl Drop for HelperProcess {
    fn drop(&mut self) {
        // `wait` closes the input.
        drop(self.child.wait());
    }
}

/// Returns the first child of a process, whichever of its threads has started it.
pub fn child_of(parent: u32) -> Result<u32> {
    let threads =
        fs::read_dir(format!("/proc/{parent}/task")).with_context(|| format!("process {parent} has ended"))?;
    let mut children = threads.filter_map(|thread| {
        let listed = fs::read_to_string(thread.ok()?.path().join("children")).ok()?;
        listed.split_whitespace().next()?.parse().ok()
    });
    children
        .next()
        .with_context(|| format!("process {parent} has no child"))
}
