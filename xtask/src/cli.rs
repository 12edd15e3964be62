//! A cluster of an optimized build, driven only through its command line.
//!
//! Measurements use what users use. Rejected: the library and the control sockets; the page could then not show the
//! commands that were measured.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

/// A cluster that `up --detach` has just started.
pub struct StartedCommandLineCluster {
    /// The running cluster.
    pub cluster: CommandLineCluster,
    /// The duration of the command.
    pub took: Duration,
}

/// Counters that grow when nodes change their roles.
pub struct RoleChangeCounts {
    /// The Raft term.
    pub term: u64,
    /// The number of promotions in the history.
    pub promotions: usize,
}

/// A cluster in a folder of its own, stopped and removed when it is dropped.
pub struct CommandLineCluster {
    binary: PathBuf,
    folder: PathBuf,
}

impl CommandLineCluster {
    /// Starts a new cluster below `base` with `up --detach`, and returns the time that took.
    pub fn up(binary: &Path, base: &Path, topology: &str, nodes: u32) -> Result<StartedCommandLineCluster> {
        let folder = base.join(format!("{topology}-{}", std::process::id()));
        fs::create_dir_all(base).with_context(|| format!("cannot create {}", base.display()))?;
        Self::up_in(binary, folder, &["--topology", topology, "--nodes", &nodes.to_string()])
    }

    /// Starts a new cluster in `folder`, which must not exist yet, with these arguments for `up --detach`.
    pub fn up_in(binary: &Path, folder: PathBuf, arguments: &[&str]) -> Result<StartedCommandLineCluster> {
        if folder.exists() {
            bail!("{} already exists", folder.display());
        }
        let cluster = Self {
            binary: binary.to_owned(),
            folder,
        };
        let took = cluster.resume(arguments)?;
        Ok(StartedCommandLineCluster { cluster, took })
    }

    /// Reads the record that `up` made of the cluster, with names and addresses of the nodes.
    pub fn record(&self) -> Result<Value> {
        let file = self.folder.join("cluster.json");
        let text = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        serde_json::from_slice(&text).with_context(|| format!("{} is not JSON", file.display()))
    }

    /// Runs `up --detach` with more `arguments`. Returns the time until a write could be committed.
    pub fn resume(&self, arguments: &[&str]) -> Result<Duration> {
        let began = Instant::now();
        self.run(&[&["up", "--detach"], arguments].concat())?;
        Ok(began.elapsed())
    }

    /// Runs a command and fails unless it exits with 0.
    pub fn run(&self, arguments: &[&str]) -> Result<()> {
        let status = self
            .command(arguments)
            .stdout(Stdio::null())
            .status()
            .context("cannot start revoada")?;
        if !status.success() {
            bail!("revoada {} exited with {status}", arguments.join(" "));
        }
        Ok(())
    }

    /// Runs a command with `-o json` and returns what it prints. Exit code 1 counts as an answer: a goal was missed.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let output = self
            .command(arguments)
            .args(["-o", "json"])
            .stderr(Stdio::inherit())
            .output()
            .context("cannot start revoada")?;
        if !matches!(output.status.code(), Some(0 | 1)) {
            bail!("revoada {} exited with {}", arguments.join(" "), output.status);
        }
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("revoada {} printed no JSON ({})", arguments.join(" "), output.status))
    }

    /// Runs a command that has to succeed, and returns its output.
    pub fn text(&self, arguments: &[&str]) -> Result<String> {
        let output = self.command(arguments).stderr(Stdio::inherit()).output();
        let output = output.context("cannot start revoada")?;
        if !output.status.success() {
            bail!("revoada {} exited with {}", arguments.join(" "), output.status);
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Sends SIGKILL to every running node.
    pub fn kill_all(&self) -> Result<()> {
        for name in self.names()? {
            self.run(&["kill", &name])?;
        }
        Ok(())
    }

    /// The memory of the node that uses most, in bytes.
    pub fn rss_bytes_max(&self) -> Result<u64> {
        let status = self.json(&["status"])?;
        let nodes = nodes(&status);
        nodes
            .iter()
            .filter_map(|node| node["rss_bytes"].as_u64())
            .max()
            .context("revoada status has no rss_bytes")
    }

    /// The Raft term, and the number of promotions in the history.
    pub fn elections_and_promotions(&self) -> Result<RoleChangeCounts> {
        let status = self.json(&["status"])?;
        let term = status["cluster"]["term"]
            .as_u64()
            .context("revoada status has no term")?;
        let history = self.json(&["history"])?;
        let items = history["items"].as_array().context("revoada history has no items")?;
        Ok(RoleChangeCounts {
            term,
            promotions: items.iter().filter(|item| item["transition"] == "promote").count(),
        })
    }

    fn names(&self) -> Result<Vec<String>> {
        let status = self.json(&["status"])?;
        let living = nodes(&status).iter().filter(|node| !node["pid"].is_null());
        Ok(living
            .filter_map(|node| node["name"].as_str())
            .map(str::to_owned)
            .collect())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(arguments)
            .env("REVOADA_DIR", &self.folder)
            .stdin(Stdio::null());
        command
    }
}

impl Drop for CommandLineCluster {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["down", "--purge"]) {
            eprintln!("warning: cannot remove {}: {error:#}", self.folder.display());
        }
    }
}

fn nodes(status: &Value) -> &[Value] {
    status["nodes"].as_array().map_or(&[], Vec::as_slice)
}

/// The number at `path` of `value`.
pub fn number(value: &Value, path: &[&str]) -> Result<f64> {
    let found = path.iter().fold(value, |value, step| &value[*step]);
    found
        .as_f64()
        .with_context(|| format!("no number at {}", path.join(".")))
}
