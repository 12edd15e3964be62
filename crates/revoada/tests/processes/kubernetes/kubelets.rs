//! Kubelets are restarted one after the other, for other CAs, and for another version only on nodes without Pods.

use std::cell::Cell;
use std::os::unix::fs::symlink;
use std::time::Duration;

use revoada::core::payloads::{ProgramSeen, ProgramState};
use revoada::node::CertsWanted;
use serde_json::json;

use super::api::Api;
use super::machines::{PODS, World, containers, deployment};
use super::replaced::provide;
use super::{PATIENCE, namespace};
use crate::support::{Machines, TestCluster, not_run, until};

const PROGRAMS: [&str; 5] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
];
/// A rotation of the CAs has three steps, each of which restarts all components.
const PATIENCE_WITH_AUTHORITIES: Duration = Duration::from_secs(900);

/// Waits until the kubelets of all nodes that report one satisfy `is`.
async fn kubelets(
    cluster: &TestCluster,
    what: &str,
    patience: Duration,
    is: impl AsyncFn(&[(String, ProgramSeen)]) -> Result<(), String>,
) {
    until(what, patience, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let of_node = |node: revoada::store::admin::NodeStatus| {
            let kubelet = node.programs.into_iter().find(|seen| seen.name == "kubelet")?;
            Some((node.name, kubelet))
        };
        let kubelets: Vec<_> = status.nodes.into_iter().filter_map(of_node).collect();
        is(&kubelets).await.map_err(|why| format!("{why}: {kubelets:?}"))
    })
    .await;
}

/// Does what `kubectl drain` does.
async fn empty(api: &Api, node: &str) {
    let closed = json!({"spec": {"unschedulable": true}});
    let path = format!("/api/v1/nodes/{node}");
    until("the node is cordoned", PATIENCE, async || {
        api.change(&path, &closed).await
    })
    .await;
    const ALL: &str = "/api/v1/namespaces/load/pods";
    let path = format!("{ALL}?fieldSelector=spec.nodeName={node}");
    let pods = until("its Pods are listed", PATIENCE, async || api.get(&path).await).await;
    for pod in pods["items"].as_array().unwrap() {
        let name = pod["metadata"]["name"].as_str().unwrap();
        let path = format!("{ALL}/{name}");
        until("a Pod is deleted", PATIENCE, async || api.delete(&path).await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: cargo xtask test --long"]
async fn kubelets_are_replaced_one_after_the_other_and_in_another_version_without_pods() {
    let peers = match Machines::peers() {
        Ok(peers) => peers,
        Err(missing) => return not_run("kubelets that are replaced", &missing),
    };
    let folder = tempfile::tempdir().unwrap();
    provide(folder.path(), &PROGRAMS, &peers, "1.36.1");
    symlink(peers.join("coredns"), folder.path().join("coredns")).unwrap();
    let world = World::boot_with(&peers, folder.path(), 2).await;
    let World { cluster, .. } = &world;
    let (_, workers) = cluster.followers_and_workers().await;
    let api = world.api_at(workers[0]);
    let nodes = World::nodes(&api).await;
    api.create("/api/v1/namespaces", &namespace("load")).await;
    // A kubelet may report its node as not ready for a moment after it starts, which Pods tolerate by default.
    let mut patient = deployment();
    patient["spec"]["template"]["spec"]["tolerations"] = json!([]);
    api.create("/apis/apps/v1/namespaces/load/deployments", &patient).await;
    until("the Deployment runs", PATIENCE, async || {
        let status = api.get("/apis/apps/v1/namespaces/load/deployments/web").await?["status"].take();
        (status["readyReplicas"] == PODS)
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;
    let mut before = Vec::new();
    for node in nodes.keys() {
        before.push(containers(&api, node).await.unwrap());
    }

    provide(folder.path(), &PROGRAMS, &peers, "1.37.0");
    let waits = |seen: &ProgramSeen| {
        let is_reported = seen.next == "1.37.0" && seen.detail.contains("kubectl drain");
        seen.state == ProgramState::Ready && seen.version == "1.36.1" && is_reported
    };
    kubelets(
        cluster,
        "all kubelets wait",
        PATIENCE_WITH_AUTHORITIES,
        async |kubelets| {
            let all = kubelets.len() == nodes.len() && kubelets.iter().all(|(_, seen)| waits(seen));
            all.then_some(()).ok_or("some do not".to_owned())
        },
    )
    .await;

    // The CAs are rotated although the kubelets wait for a new version, and never are two of them down.
    let leader = cluster.leader().await;
    let change = CertsWanted { overlap_s: 15 };
    cluster.nodes[leader].client().change_certs(change).await.unwrap();
    let fewest = Cell::new(nodes.len());
    let what = "the former authorities are gone, and all kubelets wait as before";
    kubelets(cluster, what, PATIENCE_WITH_AUTHORITIES, async |kubelets| {
        let ready = kubelets.iter().filter(|(_, seen)| seen.state == ProgramState::Ready);
        fewest.set(fewest.get().min(ready.count()));
        let leader = cluster.leader().await;
        let certs = cluster.nodes[leader].client().certs().await;
        let certs = certs.map_err(|error| error.to_string())?;
        let is_over = certs.change.is_none() && kubelets.iter().all(|(_, seen)| waits(seen));
        is_over.then_some(()).ok_or(format!("{certs:?}"))
    })
    .await;
    assert!(
        fewest.get() + 1 >= nodes.len(),
        "only {} kubelets were there",
        fewest.get()
    );
    // A kubeconfig of before is worth nothing by now.
    let world = world.with_new_kubeconfig().await;
    let api = world.api_at(workers[0]);
    for (node, before) in nodes.keys().zip(&before) {
        // API servers show a certificate of the former CA until a moment after its removal.
        let after = until("the Pods are listed", PATIENCE, async || containers(&api, node).await).await;
        assert_eq!(&after, before, "Pods of {node}");
    }

    // Somebody empties one node, which is not the first of them.
    let emptied = nodes.keys().next_back().unwrap();
    empty(&api, emptied).await;
    kubelets(&world.cluster, "one kubelet is replaced", PATIENCE, async |kubelets| {
        let is_so = |(name, seen): &(String, ProgramSeen)| {
            if name == emptied {
                seen.version == "1.37.0" && seen.state == ProgramState::Ready
            } else {
                waits(seen)
            }
        };
        let all = kubelets.len() == nodes.len() && kubelets.iter().all(is_so);
        all.then_some(()).ok_or("not yet".to_owned())
    })
    .await;
}
