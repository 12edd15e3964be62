//! The declaration of a running cluster is changed, and read.

use std::fs;

use revoada::store::admin::{ClusterStatus, NodeStatus, RoleRequest};

use crate::support::{Machine, PATIENCE, Site, TestCluster, patient, until};

/// The declaration in force, with another topology.
fn with_topology(text: &str, kind: &str) -> String {
    let at = text.find("topology:").unwrap();
    let (before, after) = text.split_at(at);
    let old = after.split("kind: ").nth(1).unwrap().lines().next().unwrap();
    format!("{before}{}", after.replacen(old, kind, 1))
}

/// A cluster called `lab` on three machines.
async fn three(site: &Site) -> [Machine; 3] {
    let (first, second, third) = (site.first("lab"), site.machine("b"), site.machine("c"));
    second.does(&["join"], &first.token(&[]));
    third.does(&["join"], &first.token(&[]));
    first.is_whole(&["node-1", "node-2", "node-3"]).await;
    [first, second, third]
}

#[tokio::test]
async fn a_witness_is_declared_among_four_nodes_and_missed_after_its_removal() {
    let site = Site::new();
    let [first, _second, _third] = three(&site).await;
    let fourth = site.machine("d");
    fourth.does(&["join"], &first.token(&[]));
    first.is_whole(&["node-1", "node-2", "node-3", "node-4"]).await;
    let pair = with_topology(&first.does(&["get", "Cluster"], ""), "pair\n  witness: node-4");
    first.does(&["apply", "-f", "-", "--yes"], &pair);
    first.does(&["remove", "node-4", "--yes"], "");
    until("the status misses the witness", PATIENCE, async || {
        let warnings = first.status().await?.warnings;
        let is_missed = warnings.iter().any(|warning| warning.name == "witness");
        is_missed.then_some(()).ok_or(format!("{warnings:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_running_cluster_gets_another_topology() {
    let site = Site::new();
    let [first, second, third] = three(&site).await;

    let before = first.does(&["get", "Cluster"], "");
    assert!(before.contains("kind: cluster-3m-nw"), "{before}");
    assert_eq!(second.does(&["apply", "-f", "-"], &before), "Cluster lab unchanged\n");
    let pair = with_topology(&before, "pair\n  witness: nobody");
    let refusal = second.refuses(&["apply", "-f", "-", "--yes"], &pair);
    assert!(refusal.contains("no node is named nobody"), "{refusal}");
    let solo = with_topology(&before, "solo").replacen("size: 3", "size: 1", 1);
    let tried = second.does(&["apply", "-f", "-", "--dry-run"], &solo);
    assert!(
        tried.contains("topology.kind: cluster-3m-nw → solo") && tried.contains("(dry run)"),
        "{tried}"
    );
    assert!(first.refuses(&["apply", "-f", "-"], &solo).contains("--yes"));
    assert_eq!(
        second.does(&["apply", "-f", "-", "--yes"], &solo),
        "Cluster lab updated\n"
    );
    let voters = async |count: u64| {
        until(&format!("{count} nodes vote"), 3 * PATIENCE, async || {
            let redundancy = second.status().await?.cluster.redundancy;
            match (redundancy.voters, redundancy.voters_declared) == (count, count) {
                true => Ok(()),
                false => Err(format!("{redundancy:?}")),
            }
        })
        .await;
    };
    voters(1).await;

    // All nodes start again, and the change is still in force.
    for machine in [&first, &second, &third] {
        machine.kill();
    }
    for machine in [&first, &second, &third] {
        machine.does(&["join"], "");
    }
    let after = third.does(&["get", "Cluster", "-o", "json"], "");
    assert!(after.contains("\"solo\""), "{after}");
    first.does(&["apply", "-f", "-", "--yes"], &before);
    voters(3).await;

    let hasty = before
        .replace("electionTimeout: 150ms", "electionTimeout: 2ms")
        .replace("heartbeat: 50ms", "heartbeat: 1ms");
    let unconfirmed = first.refuses(&["apply", "-f", "-"], &hasty);
    assert!(
        unconfirmed.contains("a slow disk may need longer than 2ms"),
        "{unconfirmed}"
    );

    let renamed = before.replacen("name: lab", "name: other", 1);
    let refused = first.refuses(&["apply", "-f", "-", "--yes"], &renamed);
    assert!(
        refused.contains("name: lab → other: it identifies the cluster in backups and to its members"),
        "{refused}"
    );
}

#[tokio::test]
async fn a_node_that_cannot_start_with_a_change_keeps_the_others_from_restarting() {
    let site = Site::new();
    let mut machines = three(&site).await;
    // The leader restarts last, and the others by name.
    let mut names = ["node-1", "node-2", "node-3"];
    let leader = machines[0].status().await.unwrap().cluster.leader.unwrap();
    let leader = names.iter().position(|name| *name == leader).unwrap();
    machines[..=leader].rotate_right(1);
    names[..=leader].rotate_right(1);
    let ([first, second, third], refuser) = (machines, names[1]);
    let before = first.does(&["get", "Cluster"], "");
    let audited = before.replacen("audit: false", "audit: true", 1);
    assert_ne!(before, audited);

    // The file is where the audit log of the second node would be, and shows only at its start that it is none.
    let log = second.folder.join("audit.log");
    fs::write(&log, "this is no audit log\n").unwrap();
    let output = first.run(&["apply", "-f", "-", "--yes"], &audited);
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{reported}");
    assert!(
        reported.contains(&format!("{refuser} cannot start")) && reported.contains("with the same file again"),
        "{reported}"
    );
    until("the third node hears of it", PATIENCE, async || {
        let shown = third.does(&["status"], "");
        let has_received = shown.contains(&format!("{refuser} cannot start with the changed declaration"));
        has_received.then_some(()).ok_or(shown)
    })
    .await;
    let health = third.run(&["health"], "");
    let reported = String::from_utf8(health.stdout).unwrap();
    assert!(
        health.status.code() == Some(1) && reported.contains(&format!("{refuser} runs with the previous declaration")),
        "{reported}"
    );
    assert!(!first.folder.join("audit.log").exists(), "the leader has not restarted");

    fs::remove_file(&log).unwrap();
    first.does(&["apply", "-f", "-", "--yes"], &audited);
    for machine in [&first, &second, &third] {
        assert!(machine.folder.join("audit.log").exists());
    }
    until("the first node hears of it", PATIENCE, async || {
        let nodes = first.status().await?.nodes;
        let is_done = nodes.iter().all(|node| !node.outdated && node.refused.is_none());
        is_done.then_some(()).ok_or(format!("{nodes:?}"))
    })
    .await;
}

/// Returns the declaration of a cluster of one node with this backend.
pub fn solo_declaration(backend: &str) -> String {
    format!(
        "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: {{consensus: {{size: 1}}}}\n\
         face: {{kind: pure-raft}}\ntopology: {{kind: solo}}\nbackend: {backend}\n"
    )
}

const INIT: [&str; 3] = ["init", "--declaration", "/dev/stdin"];

#[test]
fn no_machine_joins_a_cluster_whose_backend_is_on_one_node() {
    let site = Site::new();
    for (name, backend) in [("memory", "{kind: memory}"), ("folder", "{kind: folder, path: data}")] {
        let machine = site.machine(name);
        let printed = machine.does(&INIT, &solo_declaration(backend));
        let refusal = machine.refuses(&["join-token", "create"], "");
        assert!(refusal.contains(&format!("the backend {name} stores")), "{refusal}");
        assert!(!printed.contains("join"), "{printed}");
        let refusal = machine.refuses(&["apply", "--yes", "-f", "-"], &for_three_nodes(backend));
        assert!(refusal.contains("quorum-3m needs 3 nodes"), "{refusal}");
    }
}

fn for_three_nodes(backend: &str) -> String {
    solo_declaration(backend)
        .replace("size: 1", "size: 3")
        .replace("solo", "quorum-3m")
}

#[test]
fn init_refuses_a_backend_that_cannot_serve_the_declaration_before_it_writes_anything() {
    let site = Site::new();
    let machine = site.machine("a");
    let half_a_credential = solo_declaration("{kind: etcd, endpoints: ['127.0.0.1:1'], user: root}");
    let jobs_in_memory = solo_declaration("{kind: memory}").replace("pure-raft", "nomad");
    for (declaration, error) in [
        (half_a_credential, "`user` needs `passwordFile`"),
        (jobs_in_memory, "with the backend openraft only"),
        (for_three_nodes("{kind: memory}"), "this declaration needs 3 nodes"),
    ] {
        let refusal = machine.refuses(&INIT, &declaration);
        assert!(refusal.contains(error), "{refusal}");
        assert!(!machine.folder.join("node.yaml").exists(), "{error}");
    }
    machine.does(&INIT, &solo_declaration("{kind: memory}"));
    assert!(machine.folder.join("node.yaml").exists());
}

#[test]
fn a_restore_into_a_folder_warns_about_etcd_users() {
    let site = Site::new();
    let machine = site.machine("folder");
    machine.does(&INIT, &solo_declaration("{kind: folder, path: data}"));
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/43ec310/cluster.snap");
    // Without `--yes`: the warning comes before the question.
    let printed = machine.refuses(&["snapshot", "restore", file], "");
    assert!(printed.contains("cannot store etcd users"), "{printed}");
}

#[test]
fn resources_in_memory_outlive_a_change_that_restarts_the_services() {
    let site = Site::new();
    let machine = site.machine("memory");
    machine.does(&INIT, &solo_declaration("{kind: memory}"));
    machine.does(&["apply", "-f", "-"], "{kind: ConfigMap, metadata: {name: kept}}");
    machine.does(
        &["apply", "-f", "-", "--yes"],
        &solo_declaration("{kind: memory, audit: true}"),
    );
    assert!(machine.folder.join("audit.log").exists(), "the node has restarted");
    machine.does(&["get", "ConfigMap", "kept"], "");
}

#[tokio::test]
async fn a_node_of_an_existing_cluster_warns_of_a_declared_value_without_effect() {
    let mut cluster = TestCluster::prepare_as("solo", 1, |draft| draft.strategy.attestation.seal_interval *= 2);
    cluster.start_all();
    cluster.settled().await;
    let log = cluster.nodes[0].log_text();
    assert!(log.contains("strategy.attestation.sealInterval has no effect"), "{log}");
}

#[tokio::test]
async fn the_zones_of_the_cluster_file_decide_who_replaces_a_voter() {
    let mut cluster = TestCluster::prepare_as("cluster-3m-nw", 6, |draft| {
        patient(draft);
        draft.strategy.standbys = 3;
    });
    cluster.declare_zones(&["a", "b", "c", "a", "b", "c"]);
    cluster.start_all();
    let is_ready = |node: &NodeStatus| (node.voter || node.learner) && node.lag == 0;
    let are_ready = |status: &ClusterStatus| status.nodes.iter().all(is_ready);
    cluster.seen("all standbys have caught up", PATIENCE, are_ready).await;
    // By their names alone, node-4 would replace any voter.
    let (followers, _) = cluster.followers_and_workers().await;
    let leaving = followers[1];
    let client = cluster.nodes[leaving].client();
    client
        .request_role(cluster.nodes[leaving].name(), RoleRequest::Drain, true)
        .await
        .unwrap();
    let has_left = |status: &ClusterStatus| !status.nodes[leaving].voter;
    let (_, status) = cluster.seen("another node votes", PATIENCE, has_left).await;
    assert!(status.nodes[leaving + 3].voter, "{status:?}");
}
