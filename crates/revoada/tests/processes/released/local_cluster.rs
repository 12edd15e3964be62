//! A cluster that `revoada up` keeps in a folder, operated by the commands that an operator types.
//!
//! Rejected: [`TestCluster`](crate::support::TestCluster), whose configurations are those of the program under test; a
//! released program may refuse them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::support::{EtcdEndpoint, PATIENCE, UpTempDir, free_address, until};

/// Number of lines of each node's log that a failed test shows.
const LOG_TAIL_LINES: usize = 15;

/// See the module. Dropping it stops all nodes and deletes the folder.
pub struct LocalCluster {
    /// The program that commands run, `start` and `up` among them: it is also the one that they start nodes with.
    pub program: PathBuf,
    temporary: UpTempDir,
}

/// The end of a command.
pub struct CommandOutput {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl LocalCluster {
    /// An empty folder for a cluster of this program.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            temporary: UpTempDir::create(),
        }
    }

    /// The folder that the cluster is in.
    pub fn folder(&self) -> PathBuf {
        self.path("cluster")
    }

    /// A file beside that folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.temporary.path().join(name)
    }

    /// Runs a command to its end, with `input` on its standard input.
    pub async fn output(&self, words: &[&str], input: &str) -> CommandOutput {
        let mut child = Command::new(&self.program)
            .args(words)
            .env("REVOADA_DIR", self.folder())
            .env("XDG_CONFIG_HOME", self.temporary.path().join("config"))
            .env_remove("REVOADA_ENDPOINT")
            .env_remove("REVOADA_CONTEXT")
            .env_remove("RUST_LOG")
            .current_dir(self.temporary.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        // A command that does not read may have ended already.
        drop(stdin.write_all(input.as_bytes()).await);
        drop(stdin);
        let output = child.wait_with_output().await.unwrap();
        CommandOutput {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a command that has to succeed, and returns what it prints.
    pub async fn run(&self, words: &[&str]) -> String {
        self.run_with(words, "").await
    }

    /// The same, with `input` on its standard input.
    pub async fn run_with(&self, words: &[&str], input: &str) -> String {
        let output = self.output(words, input).await;
        assert_eq!(output.code, Some(0), "{words:?}: {}", output.stderr);
        output.stdout
    }

    /// Runs a command that has to succeed, and returns the JSON that it prints.
    pub async fn json(&self, words: &[&str]) -> Value {
        let printed = self.run(&[words, &["-o", "json"]].concat()).await;
        serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{words:?}: {error}: {printed}"))
    }

    /// The status, or why there is none.
    pub async fn status(&self) -> Result<Value, String> {
        let output = self.output(&["status", "-o", "json"], "").await;
        match output.code {
            Some(0) => serde_json::from_str(&output.stdout).map_err(|error| error.to_string()),
            _ => Err(output.stderr),
        }
    }

    /// Waits until the status is as `holds` wants it, and returns it.
    pub async fn status_when(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(what, PATIENCE, async || {
            let status = self.status().await?;
            if holds(&status) {
                Ok(status)
            } else {
                Err(status.to_string())
            }
        })
        .await
    }

    /// Waits until every node is alive in a settled role, and the declared number of voters is caught up.
    pub async fn fully_redundant(&self) -> Value {
        self.status_when("the cluster is fully redundant", |status| {
            let is_settled = |node: &Value| {
                let votes = node["role"] == "control-plane";
                node["membership"] == "alive" && node["state"] == "active" && node["voter"] == votes
            };
            has_declared_voters(status) && nodes(status).iter().all(is_settled)
        })
        .await
    }

    /// Reads the record that `up` keeps of the cluster: its nodes and their addresses.
    pub fn record(&self) -> Value {
        let text = std::fs::read(self.folder().join("cluster.json")).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// Gives every node of a stopped cluster free addresses: others may have taken the recorded ones since.
    pub fn move_to_free_addresses(&self) {
        let mut record = self.record();
        for node in record["nodes"].as_array_mut().unwrap() {
            for (name, address) in node.as_object_mut().unwrap() {
                if ["mesh", "http", "etcd"].contains(&name.as_str()) {
                    let recorded: SocketAddr = address.as_str().unwrap().parse().unwrap();
                    *address = free_address(recorded.ip()).unwrap().to_string().into();
                }
            }
        }
        std::fs::write(self.folder().join("cluster.json"), record.to_string()).unwrap();
    }

    /// The etcd API of every node.
    pub fn etcd_endpoints(&self) -> Vec<EtcdEndpoint> {
        let record = self.record();
        let endpoint = |node: &Value| EtcdEndpoint {
            address: node["etcd"].as_str().unwrap().parse().unwrap(),
            namespace: None,
        };
        record["nodes"].as_array().unwrap().iter().map(endpoint).collect()
    }

    /// Exports the chain, and returns the report of its verification with the initial members' keys alone.
    pub async fn verified_chain(&self) -> Value {
        std::fs::write(self.path("chain.trust"), self.run(&["chain", "trust"]).await).unwrap();
        self.run(&["chain", "export", "chain.bin"]).await;
        let report = self
            .json(&["chain", "verify", "chain.bin", "--trust", "chain.trust"])
            .await;
        assert_eq!(report["valid"], true, "{report}");
        report
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }
        if self.folder().join("cluster.json").exists() {
            let stopped = std::process::Command::new(&self.program)
                .arg("down")
                .env("REVOADA_DIR", self.folder())
                .output();
            let has_stopped = stopped.as_ref().is_ok_and(|output| output.status.success());
            assert!(has_stopped || std::thread::panicking(), "{stopped:?}");
        }
    }
}

impl LocalCluster {
    fn show_logs(&self) {
        for node in std::fs::read_dir(self.folder().join("nodes"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let text = std::fs::read_to_string(node.path().join("node.log")).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
            eprintln!("--- {}\n{tail}", node.file_name().display());
        }
    }
}

/// The nodes of a status.
pub fn nodes(status: &Value) -> &[Value] {
    status["nodes"].as_array().map_or(&[], Vec::as_slice)
}

/// The names of the nodes of a status for which `holds` is true.
pub fn names(status: &Value, holds: impl Fn(&Value) -> bool) -> Vec<String> {
    let found = nodes(status).iter().filter(|node| holds(node));
    found.map(|node| node["name"].as_str().unwrap().to_owned()).collect()
}

/// Returns true if the cluster has a leader, and all the voters that its topology declares are caught up.
pub fn has_declared_voters(status: &Value) -> bool {
    let redundancy = &status["cluster"]["redundancy"];
    status["cluster"]["leader"].is_string()
        && ["voters", "voters_caught_up"]
            .iter()
            .all(|count| redundancy[count] == redundancy["voters_declared"])
}

/// The path of the folder `name` in the tests of this crate.
pub fn tests_folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}
