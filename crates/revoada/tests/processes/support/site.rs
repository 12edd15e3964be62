//! Machines on which an operator types `init`, `join` and other commands.

use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use revoada::client::{Client, ClientOptions, Endpoint};
use revoada::store::admin::{ClusterStatus, NodeStatus};
use rustix::process::{Pid, Signal, kill_process};
use test_machines::wait_until;

use super::{PATIENCE, free_address, own_loopback, program, until};

/// A machine with one folder, in which its node runs in the background.
pub struct Machine {
    pub folder: PathBuf,
    pub listen: SocketAddr,
    pub http: SocketAddr,
    pub program: String,
}

/// The machines of one test. Dropping it kills their nodes.
pub struct Site {
    pub folder: tempfile::TempDir,
    pub host: IpAddr,
}

impl Site {
    pub fn new() -> Self {
        Self {
            folder: tempfile::Builder::new().prefix("rvj").tempdir().unwrap(),
            host: own_loopback(),
        }
    }

    pub fn machine(&self, name: &str) -> Machine {
        Machine {
            folder: self.folder.path().join(name),
            listen: free_address(self.host).unwrap(),
            http: free_address(self.host).unwrap(),
            program: program(),
        }
    }

    /// A machine that is a cluster of one.
    pub fn first(&self, cluster: &str) -> Machine {
        let first = self.machine(cluster);
        first.does(&["init", cluster], "");
        first
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for entry in fs::read_dir(self.folder.path()).unwrap().flatten() {
            if let Some(pid) = pid_in(&entry.path()) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
    }
}

fn pid_in(folder: &Path) -> Option<Pid> {
    let text = fs::read_to_string(folder.join("node.pid")).ok()?;
    Pid::from_raw(text.lines().next()?.trim().parse().ok()?)
}

impl Machine {
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).arg("--dir").arg(&self.folder);
        if matches!(arguments[0], "init" | "join") {
            command.args(["--listen", &self.listen.to_string(), "--http", &self.http.to_string()]);
        }
        command
            .env("REVOADA_FAILPOINTS", self.failpoints())
            .env("NO_PROXY", "*")
            .env_remove("RUST_LOG")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    pub fn spawn(&self, arguments: &[&str], input: &str) -> Child {
        let mut child = self.command(arguments).spawn().unwrap();
        // A command that needs no input may have exited.
        drop(child.stdin.take().unwrap().write_all(input.as_bytes()));
        child
    }

    pub fn run(&self, arguments: &[&str], input: &str) -> Output {
        self.spawn(arguments, input).wait_with_output().unwrap()
    }

    /// Runs a command that succeeds, and returns its output.
    pub fn does(&self, arguments: &[&str], input: &str) -> String {
        let output = self.run(arguments, input);
        let reported = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {reported}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that fails, and returns its error message.
    pub fn refuses(&self, arguments: &[&str], input: &str) -> String {
        let output = self.run(arguments, input);
        assert!(!output.status.success(), "{arguments:?} succeeded");
        String::from_utf8(output.stderr).unwrap()
    }

    pub fn token(&self, options: &[&str]) -> String {
        self.does(&[&["join-token", "create"], options].concat(), "")
    }

    /// Kills the node, and waits until its last thread has ended and so has released the folder.
    pub fn kill(&self) {
        let Some(pid) = pid_in(&self.folder) else { return };
        let _ = kill_process(pid, Signal::KILL);
        let has_ended = |status: String| status.contains("State:\tZ") && status.contains("Threads:\t1\n");
        let file = format!("/proc/{}/status", pid.as_raw_nonzero());
        // It also runs while a test fails, when a second panic would hide the first.
        drop(wait_until("the node has ended", PATIENCE, || {
            fs::read_to_string(&file).map_or(true, has_ended)
        }));
    }

    pub fn failpoints(&self) -> PathBuf {
        self.folder.with_extension("failpoints")
    }

    pub fn client(&self) -> Client {
        Client::new(
            Endpoint::socket(self.folder.join("control.sock")),
            ClientOptions::default(),
        )
        .unwrap()
    }

    pub async fn status(&self) -> Result<ClusterStatus, String> {
        self.client().status().await.map_err(|error| error.to_string())
    }

    /// Waits until the cluster has exactly these nodes, all alive, and as many voters as it declares.
    pub async fn is_whole(&self, names: &[&str]) -> ClusterStatus {
        self.sees(names).await;
        until("the cluster is fully redundant", PATIENCE, async || {
            let status = self.status().await?;
            let redundancy = &status.cluster.redundancy;
            match redundancy.voters_caught_up == redundancy.voters_declared {
                true => Ok(status),
                false => Err(format!("{redundancy:?}")),
            }
        })
        .await
    }

    /// Waits until the cluster has exactly these nodes, all alive.
    pub async fn sees(&self, names: &[&str]) -> ClusterStatus {
        until(&format!("the nodes are {names:?}"), PATIENCE, async || {
            let status = self.status().await?;
            let alive = |node: &&NodeStatus| node.pid.is_some();
            let seen: Vec<&str> = status
                .nodes
                .iter()
                .filter(alive)
                .map(|node| node.name.as_str())
                .collect();
            if seen == names && status.nodes.len() == names.len() {
                Ok(status)
            } else {
                Err(format!("{seen:?} of {}", status.nodes.len()))
            }
        })
        .await
    }
}
