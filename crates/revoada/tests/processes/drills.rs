//! `revoada drill` leaves the cluster as it found it.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{PATIENCE, UpTempDir, program, until};

/// A cluster of `up`, which is deleted when this is dropped.
struct DrilledCluster(UpTempDir);

impl DrilledCluster {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(arguments).arg("--dir").arg(self.0.path().join("cluster"));
        command.env("XDG_CONFIG_HOME", self.0.path()).env_remove("RUST_LOG");
        command
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.command(arguments).args(["-o", "json"]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

impl Drop for DrilledCluster {
    fn drop(&mut self) {
        drop(self.command(&["down", "--purge"]).output());
    }
}

#[test]
fn an_interrupted_drill_finishes_its_round_and_deletes_its_resources() {
    let cluster = DrilledCluster(UpTempDir::create());
    cluster.json(&["up", "--detach", "--nodes", "4"]);
    let mut drill = cluster.command(&["drill", "pause-leader", "--times", "1000", "--writers", "2"]);
    let mut drill = drill.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(drill.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(progress.any(|line| line.starts_with("1/1000")));
    kill_process(Pid::from_child(&drill), Signal::INT).unwrap();
    let rest = progress.collect::<Vec<_>>().join("\n");
    let output = drill.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{rest}");
    assert!(rest.contains(" of 1000 rounds"), "{rest}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("pause-leader"));

    let status = cluster.json(&["status"]);
    let nodes = status["nodes"].as_array().unwrap();
    assert!(nodes.iter().all(|node| node["membership"] == "alive"), "{status}");
    let left = cluster.json(&["list", "Drill", "-n", "revoada-drill"]);
    assert_eq!(left["items"], serde_json::json!([]));
}

#[tokio::test]
async fn a_drill_reaches_each_voter_and_ignores_a_removed_node() {
    let cluster = DrilledCluster(UpTempDir::create());
    let status = cluster.json(&["up", "--detach", "--nodes", "5"]);
    let over_https = |arguments: &[&str]| {
        let mut command = cluster.command(arguments);
        command.args(["--token=cluster/token", "--ca=cluster/nodes/node-1/ca.crt"]);
        command.args(["--endpoint", status["nodes"][0]["https"].as_str().unwrap()]);
        command.current_dir(cluster.0.path()).output().unwrap()
    };
    until("the node has the cluster's CA", PATIENCE, async || {
        let output = over_https(&["status"]);
        output.status.success().then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
    // The removal invalidates the token with which the command waits for it.
    let removed = over_https(&["remove", "node-5"]);
    let warns = String::from_utf8_lossy(&removed.stderr).contains("now refuses the operator token");
    assert!(removed.status.success() && warns, "{removed:?}");
    let report = cluster
        .json(&["drill", "kill-control-plane", "--times", "4", "--writers", "1"])
        .to_string();
    for node in ["node-1", "node-2", "node-3", "node-4"] {
        assert!(report.contains(&format!(r#""victim":"{node}""#)), "{report}");
    }
    let refused = cluster.command(&["start", "node-5"]).output().unwrap();
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(message.starts_with("error: node-5 was removed"), "{message}");
}

#[test]
fn a_drill_restarts_the_only_node_and_writes_nothing_without_a_victim() {
    let cluster = DrilledCluster(UpTempDir::create());
    cluster.json(&["up", "--detach", "--nodes", "1", "--topology", "solo"]);
    cluster.json(&["drill", "kill-leader", "--writers", "1"]);
    let refused = cluster.command(&["drill", "kill-worker"]).output().unwrap();
    assert_eq!(refused.status.code(), Some(1));
    let left = cluster.json(&["list", "Drill", "-n", "revoada-drill"]);
    assert_eq!(left["items"], serde_json::json!([]));
}
