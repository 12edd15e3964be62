//! The declaration of a running cluster changes under load: its voters, its nodes, its timeouts.

use std::path::PathBuf;

use serde_json::Value;

use super::writer::SteadyWriter;
use crate::released::local_cluster::{LocalCluster, nodes};
use crate::support::program;

/// Writers that know the control sockets of the first so many nodes.
fn writers(cluster: &LocalCluster, nodes: usize) -> Vec<SteadyWriter> {
    let sockets: Vec<PathBuf> = (1..=nodes)
        .map(|node| cluster.folder().join(format!("nodes/node-{node}/control.sock")))
        .collect();
    (0..2).map(|n| SteadyWriter::start(sockets.clone(), n)).collect()
}

async fn more(writers: &[SteadyWriter]) {
    for writer in writers {
        writer.more().await;
    }
}

/// Nodes restart their services for other timeouts, one after the other, and no worker replaces them.
#[tokio::test]
async fn timeouts_grow_and_shrink_under_load() {
    let cluster = LocalCluster::new(program());
    cluster.run(&["up", "--detach", "--nodes", "4"]).await;
    cluster.fully_redundant().await;
    let writers = writers(&cluster, 4);
    let blocks = async || {
        cluster
            .json(&["history"])
            .await
            .to_string()
            .matches("transition")
            .count()
    };
    let before = blocks().await;
    for (from, to) in [("150ms", "600ms"), ("600ms", "150ms")] {
        let declared = cluster.run(&["get", "Cluster"]).await;
        let next = declared.replace(&format!("electionTimeout: {from}"), &format!("electionTimeout: {to}"));
        assert_ne!(declared, next);
        let shown = cluster.run_with(&["apply", "--dry-run", "-f", "-"], &next).await;
        assert!(
            shown.contains("1. the nodes restart their services, one at a time: node-4, "),
            "{shown}"
        );
        cluster.run_with(&["apply", "--yes", "-f", "-"], &next).await;
        more(&writers).await;
        let is_done = |status: &Value| nodes(status).iter().all(|node| node["outdated"] != true);
        cluster.status_when("all nodes have restarted", is_done).await;
        cluster.fully_redundant().await;
        more(&writers).await;
    }
    for writer in writers {
        writer.stops_without_a_loss().await;
    }
    assert_eq!(blocks().await, before, "no role has changed");
}

#[tokio::test]
async fn one_voter_becomes_five_and_one_again_under_load() {
    let cluster = LocalCluster::new(program());
    cluster
        .run(&["up", "--detach", "--nodes", "1", "--topology", "solo"])
        .await;
    let writers = writers(&cluster, 5);
    for (count, topology) in [
        ("3", "quorum-3m"),
        ("5", "mesh-all-peers"),
        ("3", "quorum-3m"),
        ("1", "solo"),
    ] {
        let arguments = ["up", "--detach", "--nodes", count, "--topology", topology];
        let unconfirmed = cluster.output(&arguments, "").await;
        assert_eq!(unconfirmed.code, Some(2), "{}", unconfirmed.stderr);
        cluster.run(&[&arguments[..], &["--yes"]].concat()).await;
        let status = cluster.status().await.unwrap();
        assert_eq!(status["cluster"]["redundancy"]["voters"].to_string(), count, "{status}");
        assert_eq!(nodes(&status).len().to_string(), count, "{status}");
        more(&writers).await;
    }
    let mut written = 0;
    for writer in writers {
        written += writer.stops_without_a_loss().await;
    }
    let stored = cluster.json(&["list", "ConfigMap"]).await;
    assert_eq!(stored["items"].as_array().unwrap().len(), written);

    // Without arguments nothing changes, and the token in the folder is the valid one.
    cluster.run(&["down"]).await;
    cluster.run(&["up", "--detach"]).await;
    let node = &cluster.record()["nodes"][0];
    let (name, http) = (node["name"].as_str().unwrap(), node["http"].as_str().unwrap());
    let certificate = format!("cluster/nodes/{name}/http.crt");
    let endpoint = format!("https://{http}");
    let remote = [
        "--endpoint",
        &endpoint,
        "--token",
        "cluster/token",
        "--ca",
        &certificate,
        "status",
    ];
    cluster.run(&remote).await;
}
