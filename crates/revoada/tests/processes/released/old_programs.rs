//! A running cluster of 0.7.0, which the program under test does not mix with.

use std::fs;

use revoada::core::FeatureLevel;
use serde_json::Value;

use super::mixed_cluster::MixedCluster;
use super::programs::{V0_7_0, released_program};
use crate::support::{PATIENCE, program, until};

#[tokio::test]
async fn a_cluster_of_0_7_0_refuses_a_rolling_upgrade_and_continues_once_all_nodes_have_the_new_program() {
    let Some(released) = released_program("a cluster of 0.7.0", V0_7_0) else {
        return;
    };
    let mut mixed = MixedCluster::start(released).await;
    let resource = "kind: ConfigMap\nmetadata: { name: a }\n";
    mixed.cluster.run_with(&["apply", "-f", "-"], resource).await;

    mixed.cluster.program = program().into();
    let checked = mixed.cluster.output(&["upgrade", "--check", "-o", "json"], "").await;
    assert_eq!(checked.code, Some(1), "{}", checked.stderr);
    let readiness: Value = serde_json::from_str(&checked.stdout).unwrap();
    assert!(
        readiness["needs_stop"] == true && readiness["ready"] == false,
        "{readiness}"
    );

    mixed.stop("node-5").await;
    mixed.upgrade("node-5").await;
    let log = mixed.cluster.folder().join("nodes/node-5/node.log");
    until("the new node names the remedy", PATIENCE, async || {
        let log = fs::read_to_string(&log).unwrap();
        let is_named = log.contains("runs revoada 0.7.0") && log.contains("stop all older nodes");
        is_named.then_some(()).ok_or(log)
    })
    .await;

    let old = ["node-1", "node-2", "node-3", "node-4"];
    for node in old {
        mixed.stop(node).await;
    }
    for node in old {
        mixed.upgrade(node).await;
    }
    let status = mixed.cluster.fully_redundant().await;
    assert_eq!(status["cluster"]["feature_level"], FeatureLevel::OLDEST_SERVED.number());
    mixed.cluster.run(&["delete", "ConfigMap", "a"]).await;
}
