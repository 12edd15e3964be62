//! Revocations reach every node, and a node without a majority stops trusting what it knows.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use revoada::client::message::{ApplyDocuments, DeleteResource, Document, ListResources, Target, WatchResources};
use revoada::client::{Client, ClientError, ClientOptions, Endpoint, FramedClient};
use revoada::core::error::ErrorKind;
use revoada::core::limits::ACCESS_UNCONFIRMED_MAX;
use revoada_store::MemoryKeyspace;
use revoada_store::access::AccessControl;
use revoada_store::access::testing::TestNode;
use revoada_store::admin::ClusterStatus;

use crate::support::{PATIENCE, TestCluster, config_map, patient, program, until};

fn endpoint(cluster: &TestCluster, node: usize, token: &str) -> Endpoint {
    let config = &cluster.nodes[node].config;
    let url = format!("https://{}", config.http.as_ref().unwrap().listen);
    Endpoint::https(&url, token, config.folder.join("http.crt")).unwrap()
}

fn client(cluster: &TestCluster, node: usize, token: &str) -> Client {
    Client::new(endpoint(cluster, node, token), ClientOptions::default()).unwrap()
}

/// Adds a user with the role `edit`, whose token is its name.
async fn add_user(root: &Client, name: &str) {
    let (head, digest) = (
        format!("apiVersion: revoada.dev/v1\nmetadata: {{name: {name}}}"),
        blake3::hash(name.as_bytes()),
    );
    let document = format!(
        "{head}\nkind: Token\nspec: {{user: {name}, digest: '{digest}'}}\n---\n{head}\nkind: User\n---\n{head}\n\
         kind: ClusterRoleBinding\nsubjects: [{{kind: User, name: {name}}}]\nroleRef: {{kind: ClusterRole, name: edit}}\n"
    );
    let request = ApplyDocuments {
        documents: vec![Document {
            format: None,
            document: document.into(),
            default_namespace: None,
        }],
        ..ApplyDocuments::default()
    };
    root.apply(&request).await.unwrap();
}

async fn remove_user(root: &Client, name: &str) {
    let target = Target {
        kind: "User".to_owned(),
        name: name.to_owned(),
        ..Target::default()
    };
    let if_revision = None;
    root.delete(&DeleteResource { target, if_revision }).await.unwrap();
}

fn refusal<T>(answer: Result<T, ClientError>, kind: ErrorKind) -> Result<String, String> {
    match answer {
        Err(error) if error.kind() == kind => Ok(error.to_string()),
        Err(error) => Err(error.to_string()),
        Ok(_) => Err("it is answered".to_owned()),
    }
}

/// Repeats a rotation without a majority. Its first attempt may still commit when the majority returns.
fn assert_rotation_keeps_the_pending_token(cluster: &TestCluster, node: usize) {
    let (config, token) = (&cluster.nodes[node].config, cluster.path().join("operator"));
    let pending = token.with_extension("next");
    std::fs::write(&token, &cluster.token).unwrap();
    std::fs::write(&pending, "of the first attempt").unwrap();
    let rotation = Command::new(program())
        .arg(format!("--endpoint=https://{}", config.http.as_ref().unwrap().listen))
        .arg("--ca")
        .arg(config.folder.join("http.crt"))
        .arg("--token")
        .arg(&token)
        .args(["token", "rotate", "operator", "--to"])
        .arg(&token)
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&rotation.stderr);
    assert!(!rotation.status.success() && error.contains("quorum"), "{error}");
    assert_eq!(std::fs::read_to_string(&pending).unwrap(), "of the first attempt");
}

#[tokio::test]
async fn a_removed_user_is_refused_everywhere_within_a_second_and_a_minority_serves_no_resources() {
    let mut cluster = TestCluster::prepare_as("cluster-3m-nw", 5, |draft| {
        draft.strategy.standbys = 1;
        patient(draft);
    });
    cluster.start_all();
    cluster.settled().await;
    let standbys = |status: &ClusterStatus| status.nodes.iter().filter(|node| node.learner).count();
    let (leader, status) = cluster
        .seen("one standby", PATIENCE, |status| standbys(status) == 1)
        .await;
    let left_out = status.nodes.iter().find(|node| !node.voter && !node.learner).unwrap();
    let (left_out, root) = (cluster.index_of(&left_out.name), cluster.nodes[leader].client());
    add_user(&root, "ana").await;
    add_user(&root, "bo").await;

    // A new user works at once, also on the node that receives no log.
    let clients: Vec<Client> = (0..5).map(|node| client(&cluster, node, "ana")).collect();
    for client in &clients {
        client.apply(&config_map("web", "one")).await.unwrap();
    }
    let framed = FramedClient::connect(endpoint(&cluster, left_out, "ana"), ClientOptions::default());
    let framed = framed.await.unwrap();
    framed.apply(config_map("web", "two")).await.unwrap();
    let watched = WatchResources {
        kind: "ConfigMap".to_owned(),
        ..WatchResources::default()
    };
    let mut watch = clients[leader].watch(&watched).await.unwrap();

    remove_user(&root, "ana").await;
    let removed = Instant::now();
    // A slow machine delays requests; what counts is that none is served that was sent a second later.
    let assert_early = |sent: Instant| assert!(sent - removed < Duration::from_secs(1), "{:?}", sent - removed);
    for client in &clients {
        until("the user is refused", PATIENCE, async || {
            let sent = Instant::now();
            refusal(
                client.status().await.inspect(|_| assert_early(sent)),
                ErrorKind::Unauthenticated,
            )
        })
        .await;
    }
    refusal(
        framed.apply(config_map("web", "three")).await,
        ErrorKind::Unauthenticated,
    )
    .unwrap();
    let ended = async {
        loop {
            match watch.next().await.transpose() {
                Ok(Some(_)) => {}
                end => return end.map(drop),
            }
        }
    };
    refusal(
        tokio::time::timeout(PATIENCE, ended).await.unwrap(),
        ErrorKind::Unauthenticated,
    )
    .unwrap();
    println!("five nodes refuse a removed user after {:?}", removed.elapsed());

    let file = cluster.nodes[left_out].config.folder.join("access.cbor");
    until("the worker has stored the removal", PATIENCE, async || {
        let stored = std::fs::read(&file).unwrap_or_default();
        let restarted = AccessControl::new(
            Arc::new(MemoryKeyspace::new()),
            Arc::new(TestNode::default()),
            Some(&stored),
        );
        let state = restarted.at_hand();
        let policy = state.policy();
        (policy.has_user("bo") && !policy.has_user("ana"))
            .then_some(())
            .ok_or(policy.users().join(" "))
    })
    .await;
    let (bo, operator) = (client(&cluster, leader, "bo"), client(&cluster, leader, &cluster.token));
    let stale = ListResources {
        kind: "ConfigMap".to_owned(),
        stale: true,
        ..ListResources::default()
    };
    bo.list(&stale).await.unwrap();
    let lost = Instant::now();
    (0..5)
        .filter(|node| *node != leader)
        .for_each(|node| cluster.nodes[node].kill());
    // For all that this node knows, the others have just created this token.
    let newcomer = client(&cluster, leader, "cy");
    until("an unknown token is not called wrong", PATIENCE, async || {
        refusal(newcomer.status().await, ErrorKind::Unavailable)
    })
    .await;
    let why = until("resources are refused", PATIENCE, async || {
        refusal(bo.list(&stale).await, ErrorKind::Unavailable)
    })
    .await;
    assert!(why.contains("has not reached a quorum"), "{why}");
    assert!(
        lost.elapsed() > ACCESS_UNCONFIRMED_MAX - Duration::from_secs(2),
        "{:?}",
        lost.elapsed()
    );
    refusal(operator.list(&stale).await, ErrorKind::Unavailable).unwrap();
    bo.status().await.unwrap();
    bo.history().await.unwrap();
    assert_eq!(root.list(&stale).await.unwrap().items.len(), 1);
    assert_rotation_keeps_the_pending_token(&cluster, leader);

    // A node that starts without a majority, and has no log, remembers who its users are.
    cluster.nodes[left_out].start();
    let bo = client(&cluster, left_out, "bo");
    until("the worker answers", PATIENCE, async || {
        bo.status().await.map_err(|error| error.to_string())
    })
    .await;
    refusal(
        client(&cluster, left_out, "ana").status().await,
        ErrorKind::Unauthenticated,
    )
    .unwrap();
}
