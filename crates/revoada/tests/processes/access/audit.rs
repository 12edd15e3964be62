//! The audit logs of a cluster, and the names in its chain.

use std::ffi::OsStr;
use std::fs;
use std::process::Stdio;

use revoada::client::{Client, ClientOptions, Endpoint};
use revoada_core::Digest;
use revoada_core::access::{AccessKind, AccessObject, BindingSpec, TokenSpec, UserSpec};
use revoada_core::error::ErrorKind;
use revoada_store::admin::RoleRequest;
use revoada_store::audit::AuditQuery;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::support::{NodeProcess, PATIENCE, TestCluster, config_map, program, until};

fn command(node: &NodeProcess, words: &[&str]) -> Command {
    let mut command = Command::new(program());
    let socket = node.config.control_socket();
    command.args([OsStr::new("--endpoint"), socket.as_os_str()]);
    command.args(words).kill_on_drop(true);
    command
}

/// Returns the exit code, stdout and stderr.
async fn run(node: &NodeProcess, words: &[&str]) -> (Option<i32>, String, String) {
    let output = command(node, words).output().await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

async fn lines(node: &NodeProcess, filters: &[&str]) -> Vec<Value> {
    let (code, lines, warnings) = run(node, &[&["audit", "-o", "json"], filters].concat()).await;
    assert_eq!((code, &*warnings), (Some(0), ""));
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns a client of the node's HTTPS port.
async fn remote(node: &NodeProcess, token: &str) -> Client {
    let url = format!("https://{}", node.config.http.as_ref().unwrap().listen);
    until("the node's certificate is trusted", PATIENCE, async || {
        let endpoint = Endpoint::https(&url, token, node.config.folder.join("http.crt"));
        let client = Client::new(endpoint.map_err(|error| error.to_string())?, ClientOptions::default());
        let client = client.map_err(|error| error.to_string())?;
        client.status().await.map_err(|error| error.to_string())?;
        Ok(client)
    })
    .await
}

#[tokio::test]
async fn any_node_shows_who_did_what_on_all_nodes_and_the_export_verifies_offline() {
    let mut cluster = TestCluster::start_steady("cluster-3m-nw", 4).await;
    let (leader, status) = cluster.settled().await;
    let other = |voter| {
        let found = status.nodes.iter().find(|node| node.voter == voter && !node.leader);
        cluster.index_of(&found.unwrap().name)
    };
    let (follower, worker) = (other(true), other(false));
    let [leads, follows, works] = [leader, follower, worker].map(|node| &cluster.nodes[node]);
    cluster.apply_patiently(follower, "early", "a").await;
    assert!(!follows.config.folder.join("audit").exists(), "there is no user yet");

    let file = |kind: AccessKind, object: AccessObject| {
        let path = cluster.path().join(format!("{}.json", kind.name()));
        fs::write(&path, object.content(&kind.reference("", "alice")).to_string()).unwrap();
        path.display().to_string()
    };
    let binding = BindingSpec {
        users: vec!["alice".to_owned()],
        role: AccessKind::ClusterRole.reference("", "admin"),
    };
    let token = TokenSpec {
        user: "alice".to_owned(),
        digest: Digest::from_bytes(*blake3::hash(b"of-alice").as_bytes()),
        created_ms: 0,
        expires_ms: None,
    };
    let user = file(AccessKind::User, AccessObject::User(UserSpec::default()));
    let binding = file(AccessKind::ClusterRoleBinding, AccessObject::Binding(binding));
    let token = file(AccessKind::Token, AccessObject::Token(token));
    let (code, _, errors) = run(leads, &["apply", "-f", &user, "-f", &binding, "-f", &token]).await;
    assert_eq!(code, Some(0), "{errors}");

    let mut following = command(works, &["audit", "-f", "--user", "alice", "-o", "json"]);
    let mut following = following.stdout(Stdio::piped()).spawn().unwrap();
    let alice = remote(follows, "of-alice").await;
    alice.apply(&config_map("web", "a")).await.unwrap();
    let mut followed = BufReader::new(following.stdout.take().unwrap()).lines();
    let mut next = async || {
        let line = tokio::time::timeout(PATIENCE, followed.next_line()).await;
        serde_json::from_str::<Value>(&line.unwrap().unwrap().unwrap()).unwrap()
    };
    let line = next().await;
    let fields = ["node", "api", "verb", "outcome"].map(|field| line[field].as_str().unwrap());
    assert_eq!(fields, [follows.name(), "https", "apply", "created"]);
    assert!(line["address"].as_str().unwrap().starts_with("127."), "{line}");

    // The leader hands over before its demotion, so another node commits the blocks.
    alice
        .request_role(leads.name(), RoleRequest::Demote, false)
        .await
        .unwrap();
    assert_eq!(next().await["resource"], format!("Node {}", leads.name()));
    following.kill().await.unwrap();
    until("both blocks name alice", PATIENCE, async || {
        let history = follows.client().history().await.map_err(|error| error.to_string())?;
        let named = history
            .items
            .iter()
            .filter(|item| item.reason.ends_with("; requested by alice"));
        (named.count() == 2).then_some(()).ok_or(format!("{history:?}"))
    })
    .await;

    until(
        "the drain of a worker is a block that names alice",
        PATIENCE,
        async || {
            let drained = alice.request_role(leads.name(), RoleRequest::Drain, false).await;
            drained.map_err(|error| error.to_string())?;
            let history = follows.client().history().await.map_err(|error| error.to_string())?;
            let mut reasons = history.items.iter().map(|item| &item.reason);
            let is_named = reasons.any(|reason| reason == "an operator drained it; requested by alice");
            is_named.then_some(()).ok_or(format!("{history:?}"))
        },
    )
    .await;

    let url = format!("https://{}", works.config.http.as_ref().unwrap().listen);
    let stranger = Endpoint::https(&url, "unknown", works.config.folder.join("http.crt")).unwrap();
    let refused = Client::new(stranger, ClientOptions::default()).unwrap().status().await;
    let kind = refused.unwrap_err().kind();
    assert!(
        [ErrorKind::Unauthenticated, ErrorKind::Unavailable].contains(&kind),
        "{kind:?}"
    );
    until("the refusal is recorded", PATIENCE, async || {
        let found = lines(follows, &["--user", "(unknown)"]).await;
        found
            .iter()
            .any(|line| line["node"] == works.name())
            .then_some(())
            .ok_or(format!("{found:?}"))
    })
    .await;
    let users = lines(follows, &["--kind", "user", "--since", "1h"]).await;
    assert_eq!(
        (users.len(), &users[0]["api"]),
        (1, &json!("control-socket")),
        "{users:?}"
    );
    assert!(lines(follows, &["--since", "2999-01-01"]).await.is_empty());
    // The last hour, for a client whose clock is far ahead.
    let client_ms = u64::MAX / 2;
    let query = AuditQuery {
        since_ms: Some(client_ms - 3_600_000),
        client_ms: Some(client_ms),
        ..AuditQuery::default()
    };
    let page = follows.client().audit_page(leads.name(), &query).await.unwrap();
    assert!(!page.items.is_empty());

    let export = cluster.path().join("export");
    let folder = export.to_str().unwrap();
    for words in [["audit", "export", folder], ["audit", "verify", folder]] {
        let (code, report, errors) = run(works, &words).await;
        assert_eq!(
            (code, report.matches("head ").count()),
            (Some(0), 3),
            "{report}{errors}"
        );
    }
    let log = export.join(format!("{}.changes.log", follows.name()));
    fs::write(&log, fs::read_to_string(&log).unwrap().replace("demote", "excuse")).unwrap();
    assert_eq!(run(works, &["audit", "verify", folder]).await.0, Some(1));

    cluster.nodes[leader].kill();
    let (code, shown, warnings) = run(&cluster.nodes[follower], &["audit"]).await;
    let warning = format!("warning: lines of {} are missing", cluster.nodes[leader].name());
    assert!(warnings.contains(&warning), "{warnings}");
    assert!(code == Some(0) && shown.contains("  alice  "), "{shown}");
}
