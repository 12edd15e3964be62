//! Resources have authors and versions, and a change can be undone.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use revoada_core::declaration::{BackendConfig, BackendSpec};
use serde_json::{Value, json};

use crate::support::{PATIENCE, TestCluster, program, until};

/// Runs a command at the control socket of the first node.
fn run(cluster: &TestCluster, words: &str, input: &str) -> Output {
    let mut command = Command::new(program());
    command
        .args(words.split(' '))
        .arg("--endpoint")
        .arg(&cluster.sockets()[0]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A command that needs no input may have exited.
    drop(child.stdin.take().unwrap().write_all(input.as_bytes()));
    child.wait_with_output().unwrap()
}

/// Returns stdout and then stderr of a command that exits with `code`.
fn exits(cluster: &TestCluster, code: i32, words: &str) -> String {
    let output = run(cluster, words, "");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{words}: {text}");
    text
}

fn json(cluster: &TestCluster, words: &str) -> Value {
    serde_json::from_str(&exits(cluster, 0, &format!("{words} -o json"))).unwrap()
}

fn document(version: &str, kind: &str, value: &str) -> String {
    format!("# {value}\napiVersion: {version}\nkind: {kind}\nmetadata:\n  name: web\ndata:\n  key: {value}\n")
}

fn apply(cluster: &TestCluster, version: &str, kind: &str, values: &[&str]) {
    for value in values {
        let output = run(cluster, "apply -f -", &document(version, kind, value));
        assert!(output.status.success(), "{output:?}");
    }
}

/// Changes, deletes and restores resources, as every backend allows it.
fn changes_are_listed_and_undone(cluster: &TestCluster) {
    apply(cluster, "v1", "ConfigMap", &["one"]);
    let original = exits(cluster, 0, "get cm/web");
    assert!(exits(cluster, 2, "undo cm/web --yes").contains("it created the resource"));
    apply(cluster, "v1", "ConfigMap", &["two", "two"]);
    let history = json(cluster, "history ConfigMap web");
    let [first, second] = history["items"].as_array().unwrap().as_slice() else {
        panic!("{history}");
    };
    let changed = json!([{"path": "data.key", "from": "one", "to": "two"}]);
    assert_eq!(
        (&first["action"], &second["differences"]["fields"]),
        (&json!("created"), &changed)
    );
    let author = second["author"].as_str().unwrap();
    for words in ["history cm/web", "list cm -o wide", "get cm/web -o wide"] {
        assert!(exits(cluster, 0, words).contains(author), "{words}");
    }
    assert_eq!(json(cluster, "list cm").as_object().unwrap().len(), 2);

    assert!(exits(cluster, 0, "undo cm/web --dry-run").contains("+ data.key: one"));
    assert!(exits(cluster, 2, "undo cm/web").contains("--yes"));
    exits(
        cluster,
        6,
        &format!("undo cm/web --yes --if-revision {}", first["revision"]),
    );
    exits(
        cluster,
        0,
        &format!("undo cm/web --yes --if-revision {}", second["revision"]),
    );
    assert_eq!(exits(cluster, 0, "get cm/web"), original);

    apply(cluster, "shop.example/v1", "Cart", &["full"]);
    exits(cluster, 0, "delete Cart web");
    assert_eq!(json(cluster, "history Cart/web")["items"][1]["action"], "deleted");
    assert_eq!(json(cluster, "undo Cart/web --yes")["applied"]["action"], "created");
    assert_eq!(json(cluster, "get Cart/web")["data"]["key"], "full");
    exits(cluster, 1, "history Cart/other");

    apply(cluster, "v1", "Secret", &["hunter2", "hunter3"]);
    assert!(!exits(cluster, 0, "history Secret/web -o json").contains("hunter"));
    assert!(exits(cluster, 0, "get Secret/web").contains("hunter3"));
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_in_the_keyspace_are_listed_undone_masked_and_outlast_a_restart() {
    let mut cluster = TestCluster::start("solo", 1).await;
    changes_are_listed_and_undone(&cluster);
    let undone = exits(&cluster, 0, "undo Secret/web --yes");
    assert!(
        undone.contains("+ data.key: (masked)") && !undone.contains("hunter"),
        "{undone}"
    );
    assert!(exits(&cluster, 0, "get Secret/web").contains("hunter2"));
    assert!(exits(&cluster, 2, "undo User.revoada.dev/al --yes").contains("no undo"));

    let before = json(&cluster, "history cm/web");
    cluster.nodes[0].stop().await;
    cluster.start_all();
    until("the versions are back", PATIENCE, async || {
        let output = run(&cluster, "history cm/web -o json", "");
        let after = serde_json::from_slice::<Value>(&output.stdout).ok();
        after
            .filter(|after| *after == before)
            .ok_or_else(|| format!("{output:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_of_another_backend_are_listed_and_undone_except_those_of_secrets() {
    let mut cluster = TestCluster::prepare_as("solo", 1, |draft| {
        draft.backend = BackendSpec::new(BackendConfig::Memory)
    });
    cluster.start_all();
    cluster.settled().await;
    changes_are_listed_and_undone(&cluster);
    assert!(exits(&cluster, 2, "undo Secret/web --yes").contains("keeps no values of Secrets"));
}
