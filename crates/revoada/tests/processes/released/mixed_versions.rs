//! Clusters of the newest release are upgraded node by node, and serve meanwhile.

use std::collections::BTreeMap;
use std::path::PathBuf;

use revoada::core::FeatureLevel;
use serde_json::{Value, json};

use super::etcd_client::EtcdClient;
use super::etcd_writer::EtcdWriter;
use super::local_cluster::{LocalCluster, names};
use super::mixed_cluster::{MixedCluster, UpgradeOrder};
use super::programs::newest_release;
use crate::support::{Load, PATIENCE, program, until};

/// Number of writes that each of the two APIs acknowledges in each mixture of versions.
const WRITES_PER_STEP: usize = 30;

async fn upgrade_under_load(released: PathBuf, order: UpgradeOrder) {
    let mut mixed = MixedCluster::start(released).await;
    let sockets: Vec<_> = names(&mixed.cluster.status().await.unwrap(), |_| true)
        .iter()
        .map(|name| mixed.cluster.folder().join("nodes").join(name).join("control.sock"))
        .collect();
    let native = Load::start(&sockets, 2, "written");
    let etcd = EtcdWriter::start(mixed.cluster.etcd_endpoints());

    let mut has_gone_back = false;
    while let Some(node) = mixed.next(&mixed.cluster.fully_redundant().await, order) {
        // Killed and stopped in turn: a killed voter is replaced, and one that is back at once may not be.
        if mixed.upgraded.len() % 2 == 0 {
            mixed.stop(&node).await;
        } else {
            mixed.cluster.run(&["kill", &node]).await;
        }
        mixed.upgrade(&node).await;
        native.more(WRITES_PER_STEP).await;
        etcd.more(WRITES_PER_STEP).await;
        if mixed.upgraded.len() == 3 && !has_gone_back {
            has_gone_back = true;
            mixed.cluster.fully_redundant().await;
            mixed.stop(&node).await;
            mixed.downgrade(&node).await;
            native.more(WRITES_PER_STEP).await;
            etcd.more(WRITES_PER_STEP).await;
        }
    }

    let (resources, keys) = (native.stop().await.0, etcd.stop().await);
    let status = mixed.cluster.fully_redundant().await;
    let written = resources.values().copied();
    let newest = written.chain(keys.values().map(|revision| *revision as u64)).max();
    assert!(status["cluster"]["revision"].as_u64() >= newest, "{status}");
    assert_resources_kept(&mixed.cluster, &resources).await;
    assert_keys_kept(&mixed.cluster, &keys).await;
    mixed.cluster.verified_chain().await;
}

/// Asserts that a linearizable read returns every acknowledged resource with its content, which ends in its name.
async fn assert_resources_kept(cluster: &LocalCluster, acknowledged: &BTreeMap<String, u64>) {
    let listed = cluster.json(&["list", "ConfigMap"]).await;
    let items = listed["items"].as_array().unwrap().iter();
    let contents: BTreeMap<_, _> = items
        .map(|item| (item["metadata"]["name"].as_str(), item["data"]["content"].as_str()))
        .collect();
    let is_kept = |name: &str| matches!(contents.get(&Some(name)), Some(Some(content)) if content.ends_with(name));
    let lost: Vec<_> = acknowledged.keys().filter(|name| !is_kept(name)).collect();
    assert!(lost.is_empty(), "lost, of {} resources: {lost:?}", acknowledged.len());
}

/// Asserts that every node returns every acknowledged key at its revision.
async fn assert_keys_kept(cluster: &LocalCluster, acknowledged: &BTreeMap<String, i64>) {
    for endpoint in cluster.etcd_endpoints() {
        let stored = EtcdClient::connect(&endpoint).await.keys(0).await;
        let stored: BTreeMap<_, _> = stored
            .into_iter()
            .map(|stored| (stored.key, (stored.value, stored.mod_revision)))
            .collect();
        let is_kept = |key: &String, revision: i64| stored.get(key) == Some(&(key.clone(), revision));
        let lost: Vec<_> = acknowledged
            .iter()
            .filter(|(key, revision)| !is_kept(key, **revision))
            .collect();
        assert!(lost.is_empty(), "lost, of {} keys: {lost:?}", acknowledged.len());
    }
}

#[tokio::test]
async fn a_released_cluster_is_upgraded_under_load_from_the_leader_on() {
    if let Some(released) = newest_release("an upgrade from the leader on") {
        upgrade_under_load(released, UpgradeOrder::LeaderFirst).await;
    }
}

#[tokio::test]
async fn a_released_cluster_is_upgraded_under_load_with_the_leader_last() {
    if let Some(released) = newest_release("an upgrade with the leader last") {
        upgrade_under_load(released, UpgradeOrder::LeaderLast).await;
    }
}

/// Returns true if the cluster is at this feature level and its upgrade waits for exactly these nodes; `None` stands
/// for no upgrade.
fn is_at_level(status: &Value, level: u64, waits_for: Option<&[&str]>) -> bool {
    let cluster = &status["cluster"];
    let waiting = cluster["upgrade"]["waits_for"].as_array();
    let waiting = waiting.map(|nodes| {
        nodes
            .iter()
            .filter_map(|outdated| outdated["node"].as_str())
            .collect::<Vec<_>>()
    });
    cluster["feature_level"] == level && waiting.as_deref() == waits_for
}

/// Asserts that `node` refuses to finish the upgrade, whichever version the leader runs.
async fn assert_finish_refused_by(cluster: &LocalCluster, node: &str) {
    cluster.fully_redundant().await;
    let endpoint = cluster.folder().join("nodes").join(node).display().to_string();
    let words = ["--endpoint", &endpoint, "upgrade", "finish", "--yes"];
    let refused = cluster.output(&words, "").await;
    assert_eq!(refused.code, Some(6), "{}{}", refused.stdout, refused.stderr);
}

#[tokio::test]
async fn an_upgrade_is_finished_by_an_operator_once_every_node_has_the_new_program() {
    if let Some(released) = newest_release("the end of an upgrade") {
        upgrade_and_finish(released).await;
    }
    let new = LocalCluster::new(program());
    new.run(&["up", "--detach", "--topology", "solo", "--nodes", "1"]).await;
    let status = new.status().await.unwrap();
    assert!(
        is_at_level(&status, FeatureLevel::NEWEST.number().into(), None),
        "{status}"
    );
}

async fn upgrade_and_finish(released: PathBuf) {
    let mut mixed = MixedCluster::start(released).await;
    mixed.cluster.program = program().into();
    let resource = "kind: ConfigMap\nmetadata: { name: a }\n";
    let written = mixed.cluster.output(&["apply", "-f", "-"], resource).await;
    assert_eq!(written.code, Some(0), "{}", written.stderr);
    let before = mixed.cluster.status().await.unwrap();
    let revision = before["cluster"]["revision"].as_u64().unwrap();
    let old_level = before["cluster"]["feature_level"].as_u64().unwrap();
    // The first node that commands ask is the last one to be upgraded.
    let last = "node-1".to_owned();
    let mut upgraded = Vec::new();
    for node in ["node-5", "node-4", "node-3", "node-2"].map(str::to_owned) {
        mixed.cluster.fully_redundant().await;
        mixed.stop(&node).await;
        mixed.upgrade(&node).await;
        // Each announcement takes a revision.
        let announced = revision + 1 + upgraded.len() as u64;
        mixed
            .cluster
            .status_when("the node has announced its level", |status| {
                status["cluster"]["revision"].as_u64() >= Some(announced)
            })
            .await;
        assert_finish_refused_by(&mixed.cluster, &node).await;
        upgraded.push(node);
    }
    mixed.cluster.fully_redundant().await;
    // Whether it runs or is down.
    for is_down in [false, true] {
        if is_down {
            mixed.stop(&last).await;
        }
        mixed
            .cluster
            .status_when("the upgrade waits for the last node", |status| {
                let is_dead = names(status, |node| node["membership"] == "dead") == [last.as_str()];
                // A released node answers itself, and knows of no level above its own.
                let is_own_answer = !is_down && is_at_level(status, old_level, None);
                (is_own_answer || is_at_level(status, old_level, Some(&[&last]))) && is_dead == is_down
            })
            .await;
        let refused = mixed.cluster.output(&["upgrade", "finish", "-o", "json"], "").await;
        assert_eq!(refused.code, Some(6), "{}", refused.stderr);
        assert!(refused.stderr.contains(&last), "{}", refused.stderr);
    }
    mixed.upgrade(&last).await;
    // A member that is down has announced its level all the same, also to nodes that have not seen it since they started.
    mixed.cluster.fully_redundant().await;
    let absent = upgraded.remove(0);
    let others = [upgraded, vec![last.clone()]].concat();
    for node in [vec![absent.clone()], others.clone()].concat() {
        mixed.stop(&node).await;
    }
    for node in &others {
        mixed.upgrade(node).await;
    }
    mixed
        .cluster
        .status_when("the upgrade waits for an operator", |status| {
            is_at_level(status, old_level, Some(&[]))
                && names(status, |node| node["membership"] != "alive") == [absent.as_str()]
        })
        .await;
    let newest = u64::from(FeatureLevel::NEWEST.number());
    let finished = mixed.cluster.json(&["upgrade", "finish", "--yes"]).await;
    assert_eq!(finished, json!({"level": newest, "changed": true}));
    mixed.upgrade(&absent).await;
    let status = mixed.cluster.fully_redundant().await;
    assert!(is_at_level(&status, newest, None), "{status}");

    mixed.stop(&last).await;
    mixed.cluster.program.clone_from(&mixed.released);
    mixed.cluster.output(&["start", &last], "").await;
    let log = mixed.cluster.folder().join("nodes").join(&last).join("node.log");
    let refusal = format!("the cluster has feature level {newest}, and this program supports up to {old_level}");
    until(
        "a node that went back names what it cannot read",
        PATIENCE,
        async || {
            let log = std::fs::read_to_string(&log).unwrap();
            let is_named = log.contains(&refusal);
            is_named.then_some(()).ok_or(log)
        },
    )
    .await;
    mixed.stopped(&last).await;
    mixed.upgrade(&last).await;
    mixed.cluster.fully_redundant().await;
}
