//! The commands that talk to a cluster, driven as a script would drive them, against one that `up` made.
//!
//! The program under test is the one that cargo built with the tests, or the one that `REVOADA_BIN` names.

use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use test_machines::wait_until;

mod bench;
mod mistakes;
mod resources;
#[path = "../processes/support/up_folder.rs"]
mod up_folder;

use up_folder::UpTempDir;

/// Time limit for any step of a cluster of debug builds on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);

/// A cluster that `up --detach` made in a folder of its own; dropping it takes everything away.
struct Cluster(UpTempDir);

impl Cluster {
    fn up(arguments: &[&str]) -> Self {
        let cluster = Self(UpTempDir::create());
        let ran = cluster.run(&[&["up", "--detach"], arguments].concat());
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        cluster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        self.run_with(arguments, "")
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let program = std::env::var("REVOADA_BIN").unwrap_or_else(|_| env!("CARGO_BIN_EXE_revoada").to_owned());
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("REVOADA_DIR", self.path("cluster"))
            .env("XDG_CONFIG_HOME", self.path("config"))
            .env_remove("REVOADA_ENDPOINT")
            .env_remove("REVOADA_CONTEXT")
            .env_remove("RUST_LOG")
            .current_dir(self.0.path());
        command
    }

    /// Starts a command that goes on, and what it prints goes to a file.
    fn spawn(&self, arguments: &[&str], file: &str) -> Going {
        let out = std::fs::File::create(self.path(file)).unwrap();
        let child = self.command(arguments).stdin(Stdio::null()).stdout(out).spawn();
        Going(child.unwrap())
    }

    /// Waits until a file contains a text.
    fn until_printed(&self, file: &str, text: &str) {
        let read = || std::fs::read_to_string(self.path(file)).unwrap();
        if let Err(error) = wait_until(&format!("{text:?} is printed"), PATIENCE, || read().contains(text)) {
            panic!("{error}: {}", read());
        }
    }

    fn run_with(&self, arguments: &[&str], stdin: &str) -> Ran {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // A command that does not read its stdin may have ended before it is written.
        let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
        Ran::of(&child.wait_with_output().unwrap())
    }

    /// Runs a command that has to succeed, and reads the JSON that it prints.
    fn json(&self, arguments: &[&str]) -> Value {
        let ran = self.run(&[arguments, &["-o", "json"]].concat());
        assert_eq!(ran.code, 0, "{arguments:?}: {}", ran.stderr);
        ran.json()
    }

    fn apply(&self, document: &Value) -> Ran {
        self.run_with(&["apply", "-f", "-", "-o", "json"], &document.to_string())
    }

    /// Waits until the status is `so`, and returns it.
    fn until(&self, what: &str, so: impl Fn(&Value) -> bool) -> Value {
        let mut seen = String::new();
        let status = wait_until(what, PATIENCE, || {
            let ran = self.run(&["status", "-o", "json"]);
            seen = format!("{}{}", ran.stdout, ran.stderr);
            (ran.code == 0).then(|| ran.json()).filter(&so)
        });
        status.unwrap_or_else(|error| panic!("{error}: {seen}"))
    }

    /// Waits until all declared voters are alive and caught up, and every node is alive.
    fn whole(&self) -> Value {
        self.until("the declared shape", |status| {
            let redundancy = &status["cluster"]["redundancy"];
            redundancy["voters_caught_up"] == redundancy["voters_declared"]
                && nodes(status).iter().all(|node| node["membership"] == "alive")
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let ran = self.run(&["down", "--purge"]);
        assert!(ran.code == 0 || std::thread::panicking(), "{}", ran.stderr);
    }
}

/// A command that goes on until it is dropped.
struct Going(std::process::Child);

impl Drop for Going {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

struct Ran {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Ran {
    fn of(output: &Output) -> Self {
        Self {
            code: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout.clone()).unwrap(),
            stderr: String::from_utf8(output.stderr.clone()).unwrap(),
        }
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {} {}", self.stdout, self.stderr))
    }

    fn error(&self) -> Value {
        let value: Value =
            serde_json::from_str(&self.stderr).unwrap_or_else(|error| panic!("{error}: {}", self.stderr));
        value["error"].clone()
    }
}

fn nodes(status: &Value) -> &Vec<Value> {
    status["nodes"].as_array().unwrap()
}

fn node<'a>(status: &'a Value, name: &str) -> &'a Value {
    nodes(status).iter().find(|node| node["name"] == name).unwrap()
}

fn config_map(name: &str) -> Value {
    json!({"kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": "b"}})
}

#[test]
fn a_drained_node_that_replicates_nothing_is_not_the_one_that_is_asked() {
    let cluster = Cluster::up(&["--nodes", "5"]);
    cluster.whole();
    let _watch = cluster.spawn(&["watch", "ConfigMap", "-o", "json"], "watched");
    cluster.until_printed("watched", "bookmark");
    // The first of the folder, whom commands would ask first.
    let drained = cluster.run(&["drain", "node-1", "--wait"]);
    assert_eq!(drained.code, 0, "{}", drained.stderr);
    assert!(drained.stdout.starts_with("node-1 is drained"), "{}", drained.stdout);
    assert!(!drained.stdout.contains("already"), "{}", drained.stdout);
    cluster.until("node-1 to be left out", |status| {
        let node = node(status, "node-1");
        node["voter"] == false && node["learner"] == false
    });
    let applied = cluster.apply(&config_map("after"));
    assert_eq!(applied.code, 0, "{}", applied.stderr);
    assert_eq!(
        cluster.json(&["get", "ConfigMap", "after"])["metadata"]["name"],
        "after"
    );
    assert_eq!(
        cluster.json(&["list", "ConfigMap"])["items"].as_array().unwrap().len(),
        1
    );
    cluster.until_printed("watched", "\"after\"");
    for (name, revision, code, kind) in [
        ("after", "0", 6, "conflict"),
        ("after", "1", 6, "conflict"),
        ("nothing", "0", 1, "not-found"),
    ] {
        let refused = cluster.run(&["delete", "ConfigMap", name, "--if-revision", revision, "-o", "json"]);
        assert_eq!(
            (refused.code, &refused.error()["kind"]),
            (code, &json!(kind)),
            "{name} at {revision}: {}",
            refused.stderr
        );
    }
    let socket = cluster.path("cluster/nodes/node-1/control.sock").display().to_string();
    let asked = cluster.run(&["--endpoint", &socket, "get", "ConfigMap", "after"]);
    assert_eq!(asked.code, 3, "{}", asked.stdout);
    assert!(
        asked.stderr.contains("neither a voter nor a standby"),
        "{}",
        asked.stderr
    );
    cluster.whole();
    let health = cluster.run(&["health", "-o", "json"]);
    assert_eq!(health.code, 0, "{}", health.stdout);
    // It changed its role a moment ago: this is noted, and takes its time.
    let wished = cluster.run(&["restore", "node-1"]);
    assert_eq!(wished.code, 0, "{}", wished.stderr);
    let wished = cluster.run(&["promote", "node-1"]);
    assert_eq!(wished.code, 0, "{}", wished.stderr);
    assert!(
        wished.stdout.starts_with("node-1 will be promoted"),
        "{}",
        wished.stdout
    );
}

#[test]
fn an_awaited_role_change_restores_the_desired_topology_and_a_repeated_one_is_no_error() {
    let cluster = Cluster::up(&["--nodes", "5"]);
    let status = cluster.whole();
    let voter = |status: &Value| {
        let found = nodes(status)
            .iter()
            .find(|node| node["voter"] == true && node["leader"] == false)
            .unwrap();
        found["name"].as_str().unwrap().to_owned()
    };
    let quarantined = voter(&status);
    let ran = cluster.run(&["quarantine", &quarantined, "--wait"]);
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""), "{}", ran.stdout);
    // Not a moment later: this is what was waited for.
    let status = cluster.json(&["status"]);
    let redundancy = &status["cluster"]["redundancy"];
    assert_eq!(
        redundancy["voters_caught_up"], redundancy["voters_declared"],
        "{status}"
    );
    assert_eq!(redundancy["voters"], redundancy["voters_declared"], "{status}");
    assert!(
        nodes(&status)
            .iter()
            .all(|node| node["state"] != "promoting" && node["state"] != "demoting"),
        "{status}"
    );
    assert_eq!(node(&status, &quarantined)["voter"], false, "{status}");

    let voter = voter(&status);
    for (action, name, message) in [
        ("quarantine", &quarantined, "is already quarantined"),
        ("promote", &voter, "is already a voter"),
        ("restore", &voter, "is neither quarantined nor drained"),
    ] {
        let again = cluster.run(&[action, name]);
        assert_eq!(
            (again.code, again.stdout),
            (0, format!("{name} {message}\n")),
            "{}",
            again.stderr
        );
        let again = cluster.json(&[action, name, "--wait"]);
        assert_eq!(again["done"], true, "{again}");
        assert_eq!(again["index"], Value::Null, "{again}");
    }
    let refused = cluster.run(&["promote", &quarantined, "-o", "json"]);
    assert_eq!((refused.code, &refused.error()["kind"]), (6, &json!("conflict")));
}

#[test]
fn a_recovered_node_serves_when_the_command_returns_and_the_others_rejoin() {
    let cluster = Cluster::up(&["--topology", "quorum-3m", "--nodes", "3"]);
    cluster.whole();
    assert_eq!(cluster.apply(&config_map("before")).code, 0);
    let again = cluster.run(&["up", "--detach", "--node-arg", "zone=b"]);
    assert_eq!(again.code, 0, "{}", again.stderr);
    assert!(again.stderr.contains("at their next start"), "{}", again.stderr);
    for lost in ["node-1", "node-3"] {
        assert_eq!(cluster.run(&["kill", lost]).code, 0);
    }
    cluster.until("no quorum", |status| status["cluster"]["state"] == "no-quorum");
    let refused = cluster.run(&["get", "ConfigMap", "before", "-o", "json"]);
    assert_eq!((refused.code, &refused.error()["kind"]), (3, &json!("unavailable")));
    assert!(
        refused.error()["hint"].as_str().unwrap().contains("--stale"),
        "{}",
        refused.stderr
    );
    assert_eq!(cluster.run(&["get", "ConfigMap", "before", "--stale"]).code, 0);
    let health = cluster.run(&["health", "-o", "json"]);
    assert_eq!(health.code, 1, "{}", health.stderr);
    let checks = health.json()["checks"].clone();
    let quorum = checks
        .as_array()
        .unwrap()
        .iter()
        .find(|check| check["name"] == "quorum");
    assert_eq!(quorum.unwrap()["ok"], false, "the last leader is dead: {checks}");

    let asked = cluster.run(&["recover", "--quorum-lost", "--from", "node-2"]);
    assert_eq!(asked.code, 2, "nobody was there to confirm it");
    let endpoint = format!("--endpoint={}", cluster.path("cluster/nodes/node-2").display());
    let other = cluster.run(&["recover", "--quorum-lost", "--from", "node-1", "--yes", &endpoint]);
    assert!(other.stderr.contains("node-2 cannot be recovered"), "{}", other.stderr);
    let reason = format!("--reason={}", "x".repeat(20_000));
    let long = cluster.run(&["recover", "--quorum-lost", "--from", "node-2", "--yes", &reason]);
    assert!(long.code == 2 && long.stderr.contains("shorten it"), "{}", long.stderr);
    let recovered = cluster.run(&["recover", "--quorum-lost", "--from", "node-2", "--yes"]);
    assert_eq!(recovered.code, 0, "{}", recovered.stderr);
    let status = cluster.json(&["status"]);
    assert_eq!(status["cluster"]["state"], "formed");
    assert_eq!(status["cluster"]["leader"], "node-2");
    assert_eq!(cluster.apply(&config_map("after")).code, 0);
    assert_eq!(
        cluster
            .run(&["recover", "--quorum-lost", "--from", "node-2", "--yes"])
            .code,
        6
    );

    for lost in ["node-1", "node-3"] {
        let started = cluster.run(&["start", lost]);
        assert_eq!(started.code, 0, "{}", started.stderr);
    }
    cluster.until("the others are back and replicate", |status| {
        nodes(status)
            .iter()
            .all(|node| node["membership"] == "alive" && node["lag"] == 0 && node["voter"] != node["learner"])
    });
    assert_eq!(
        cluster.json(&["list", "ConfigMap"])["items"].as_array().unwrap().len(),
        2
    );
    let trust = cluster.run(&["chain", "trust"]);
    std::fs::write(cluster.path("keys"), trust.stdout).unwrap();
    assert_eq!(cluster.run(&["chain", "export", "chain.bin"]).code, 0);
    let verdict = cluster.json(&["chain", "verify", "chain.bin", "--trust", "keys"]);
    assert_eq!(verdict["valid"], true);
    let history = cluster.json(&["history"]);
    let reported = history["items"].as_array().unwrap().iter();
    assert_eq!(
        reported
            .filter(|item| item["reason"].as_str().unwrap().contains("recovered"))
            .count(),
        2
    );
}

#[test]
fn a_cluster_with_the_etcd_api_prints_its_endpoints_and_serves_them() {
    let cluster = Cluster::up(&["--api", "etcd", "--topology", "solo", "--nodes", "1"]);
    let record: Value = serde_json::from_slice(&std::fs::read(cluster.path("cluster/cluster.json")).unwrap()).unwrap();
    let address = record["nodes"][0]["etcd"].as_str().unwrap();
    let again = cluster.run(&["up", "--detach", "--api", "etcd"]);
    let line = format!("\nexport ETCDCTL_ENDPOINTS=http://{address}\n");
    for reported in [&again, &cluster.run(&["status"])] {
        assert!(reported.stdout.ends_with(&line), "{}", reported.stdout);
    }
    let reported = cluster.json(&["status"]);
    assert_eq!(reported["nodes"][0]["etcd"], format!("http://{address}"));
    let asked = |path: &str| {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n"
        )
        .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    assert!(
        asked("/version").contains(r#""etcdserver":"3.6"#),
        "{}",
        asked("/version")
    );
    assert!(asked("/health").contains(r#""health":"true""#), "{}", asked("/health"));

    let other = cluster.run(&["up", "--detach", "--api", "pure-raft"]);
    assert_eq!(other.code, 6, "{}", other.stderr);
    let unknown = cluster.run(&["up", "--detach", "--api", "etc"]);
    assert_eq!(unknown.code, 2, "{}", unknown.stderr);
}

#[test]
fn a_normal_start_logs_five_lines_and_a_failure_is_reported_with_what_to_do() {
    let cluster = Cluster::up(&["--topology", "quorum-3m", "--nodes", "3"]);
    cluster.whole();
    for number in 1..=3 {
        let name = format!("node/node-{number}");
        let read = || Some(cluster.run(&["logs", &name]).stdout).filter(|log| log.contains("ready"));
        let log = wait_until(&format!("{name} logs that it is ready"), PATIENCE, read).unwrap();
        assert_eq!(log.lines().count(), 5, "{log}");
        assert!(!log.contains("ERROR"), "{log}");
        for (line, part) in log
            .lines()
            .zip(["starts, revoada", "listens on", "cluster", "role: ", "ready"])
        {
            assert!(line.contains(part), "{log}");
        }
        assert_eq!(cluster.run(&["logs", &name, "-n", "1"]).stdout.lines().count(), 1);
    }

    assert_eq!(cluster.run(&["kill", "node-2"]).code, 0);
    cluster.until("node-2 to be down", |status| !node(status, "node-2")["down"].is_null());
    let status = cluster.run(&["status"]).stdout;
    assert!(status.contains("down: `revoada start node-2` starts it"), "{status}");
    assert_eq!(cluster.run(&["health"]).code, 1);
    let events = cluster.run(&["events", "--since", "1h", "-o", "json"]);
    let events: Vec<Value> = events
        .stdout
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let is_down = |event: &Value| event["event"] == "node-down" && event["node"] == "node-2";
    assert_eq!(events.iter().filter(|event| is_down(event)).count(), 1, "{events:?}");
    let _follows = cluster.spawn(&["events", "-f"], "events");
    cluster.until_printed("events", "node-down       node-2");
    assert_eq!(cluster.run(&["start", "node-2"]).code, 0);
    cluster.until_printed("events", "node-back       node-2");
}

#[test]
fn an_up_with_fewer_nodes_names_those_that_it_removes_and_declares_a_witness_at_once() {
    let cluster = Cluster::up(&["--topology", "mesh-all-peers", "--nodes", "5"]);
    let pair = r#"{"apiVersion": "revoada.dev/v1", "kind": "Cluster", "name": "homelab", "strategy": "homelab-3node",
        "face": {"kind": "pure-raft"}, "topology": {"kind": "pair", "witness": "node-5"}}"#;
    let arguments = ["up", "--detach", "--nodes", "3", "--declaration", "/dev/stdin", "--yes"];
    let changed = cluster.run_with(&arguments, pair);
    assert_eq!(changed.code, 0, "{}", changed.stderr);
    let named = changed
        .stderr
        .lines()
        .find_map(|line| line.strip_prefix("nodes to remove: "));
    let named = named.unwrap_or_else(|| panic!("{}", changed.stderr));
    let status = cluster.json(&["status"]);
    let nodes = status["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 3, "{status}");
    let is_left = |name: &str| nodes.iter().any(|node| node["name"] == name);
    assert!(
        is_left("node-5") && !named.split(", ").any(is_left),
        "{named}: {status}"
    );
    assert_eq!(status["cluster"]["redundancy"]["voters_caught_up"], 3);
}

#[test]
fn an_up_that_adds_a_witness_gives_the_node_its_name() {
    let cluster = Cluster::up(&["--topology", "pair", "--nodes", "2"]);
    let pair = r#"{"apiVersion": "revoada.dev/v1", "kind": "Cluster", "name": "homelab", "strategy": "homelab-3node",
        "face": {"kind": "pure-raft"}, "topology": {"kind": "pair", "witness": "tiny"}}"#;
    let arguments = ["up", "--detach", "--nodes", "3", "--declaration", "/dev/stdin", "--yes"];
    let changed = cluster.run_with(&arguments, pair);
    assert_eq!(changed.code, 0, "{}", changed.stderr);
    let status = cluster.json(&["status"]);
    assert!(nodes(&status).iter().any(|node| node["name"] == "tiny"), "{status}");
}

#[test]
fn a_removal_warns_of_lost_voters_and_up_replaces_a_node_that_was_removed_while_it_was_down() {
    let cluster = Cluster::up(&["--topology", "quorum-3m", "--nodes", "3"]);
    let status = cluster.whole();
    let victim = nodes(&status).iter().find(|node| node["leader"] == false).unwrap();
    let name = victim["name"].as_str().unwrap();
    cluster.json(&["kill", name]);
    let removed = cluster.run(&["remove", name]);
    for warning in ["has 1 voter instead of 3", "now refuses the operator token"] {
        assert!(removed.stderr.contains(warning), "{}", removed.stderr);
    }
    for (to, is_stale) in [("elsewhere", true), ("cluster/token", false)] {
        let rotated = cluster.run(&["token", "rotate", "operator", "--to", to]);
        let warns = rotated.stderr.contains("cluster/token still has the former token");
        assert_eq!((rotated.code, warns), (0, is_stale), "{}", rotated.stderr);
    }
    let status = cluster.json(&["up", "--detach", "--nodes", "3", "--yes"]);
    assert_eq!(nodes(&status).len(), 3, "{status}");
    assert!(nodes(&status).iter().all(|node| node["id"] != victim["id"]), "{status}");
}

#[test]
fn a_file_outlives_the_removal_of_both_nodes_that_have_it() {
    let cluster = Cluster::up(&["--nodes", "5"]);
    cluster.whole();
    // The node that receives a file keeps one copy, and its address decides on the other node.
    let socket = cluster.path("cluster/nodes/node-5");
    let is_on_node_4 = |text: &String| {
        let arguments = [
            "--endpoint",
            socket.to_str().unwrap(),
            "content",
            "add",
            "-",
            "--name",
            "kept",
        ];
        let address = cluster.run_with(&arguments, text).stdout;
        let found = Command::new("find")
            .arg(cluster.path("cluster/nodes/node-4"))
            .output()
            .unwrap();
        String::from_utf8_lossy(&found.stdout).contains(&address[8..32])
    };
    let text = (0..100).map(|number| number.to_string()).find(is_on_node_4).unwrap();
    let shrunk = cluster.run(&["up", "--detach", "--nodes", "3", "--topology", "quorum-3m", "--yes"]);
    assert!(shrunk.stderr.contains("removed node-5, node-4"), "{}", shrunk.stderr);
    let got = cluster.run(&["content", "get", "kept"]);
    assert_eq!(got.stdout, text, "{}", got.stderr);
}

#[test]
fn removing_one_name_of_a_file_keeps_its_other_names() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    for (name, bytes) in [("settings", "old"), ("settings", "new"), ("copy", "new")] {
        let added = cluster.run_with(&["content", "add", "-", "--name", name], bytes);
        assert_eq!(added.code, 0, "{}", added.stderr);
    }
    let removed = cluster.run(&["content", "remove", "copy"]).stdout;
    assert!(removed.ends_with("(settings) stays\n"), "{removed}");
    assert_eq!(cluster.run(&["content", "get", "settings"]).stdout, "new");
    assert_eq!(
        cluster.run(&["content", "get", "copy", "-o", "json"]).error()["kind"],
        "not-found"
    );
}

#[test]
fn the_first_node_of_a_grown_cluster_does_not_start_it_again_after_it_has_lost_its_log() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    cluster.json(&["up", "--detach", "--yes", "--topology", "quorum-3m", "--nodes", "3"]);
    cluster.whole();
    let folder = cluster.path("cluster/nodes/node-1");
    // It finds the other nodes first only by its stored addresses, and then only by its seeds.
    for (stopped, lost) in [("down", "log"), ("kill node-1", "addresses")] {
        cluster.json(&Vec::from_iter(stopped.split(' ')));
        for entry in ["log", "checkpoints", "node.log", lost].map(|name| folder.join(name)) {
            drop(std::fs::remove_dir_all(&entry).or_else(|_| std::fs::remove_file(&entry)));
        }
        cluster.json(&["start", "node-1"]);
        cluster.until_printed("cluster/nodes/node-1/node.log", "this node has lost its log");
        assert_eq!(
            cluster.json(&["--endpoint", "cluster/nodes/node-1", "status"])["cluster"]["leader"],
            Value::Null
        );
        cluster.run(&["start", "node-2"]);
    }
}

#[test]
fn up_finishes_a_join_that_was_interrupted_after_the_admission() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    let grow = ["up", "--detach", "--yes", "--topology", "quorum-3m", "--nodes", "3"];
    cluster.json(&grow);
    cluster.json(&["kill", "node-3"]);
    let marker = cluster.path("cluster/nodes/node-3/joining");
    std::fs::write(&marker, "").unwrap();
    cluster.json(&grow);
    assert!(!marker.exists());
    assert_eq!(nodes(&cluster.whole()).len(), 3);
}

#[test]
fn a_refused_up_leaves_the_running_cluster_alone() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    for refused in [&["--nodes", "3"][..], &["--declaration", "missing.yaml"]] {
        let ran = cluster.run(&[&["up"], refused].concat());
        assert_eq!(ran.code, 2, "{}", ran.stderr);
        assert_eq!(cluster.run(&["status"]).code, 0, "the node still runs");
    }
    let checked = cluster.run(&["upgrade", "--check"]);
    assert!(
        checked.code == 0 && checked.stdout.contains("already"),
        "{}",
        checked.stdout
    );
    for declaration in [
        &["Cluster"][..],
        &["clusters"],
        &["Cluster", "homelab"],
        &["cluster/homelab"],
    ] {
        let printed = cluster.run(&[&["get"], declaration].concat());
        assert!(
            printed.stdout.contains("kind: solo"),
            "{declaration:?}: {}",
            printed.stderr
        );
    }
    assert_eq!(cluster.run(&["get", "Cluster", "other"]).code, 1);
    let upgrade = cluster.json(&["upgrade", "status"]);
    assert!(
        upgrade["next"].is_null() && upgrade["nodes"][0]["upgraded"] == true,
        "{upgrade}"
    );
    // A pipe can be read only once.
    let document = config_map("piped").to_string();
    let applied = cluster.run_with(&["apply", "-f", "/dev/stdin"], &document);
    assert_eq!(applied.code, 0, "{}", applied.stderr);
}
