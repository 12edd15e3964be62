//! A Kubernetes whose quota is used up reports it, and accepts writes again once something was deleted.

use revoada::core::payloads::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER};
use revoada::node::config::Quota;
use serde_json::{Value, json};

use super::api::Api;
use super::broken::pretend;
use super::face::{operator, prepare, version_of};
use super::{MAPS, PATIENCE, map_name, namespace};
use crate::support::{TestCluster, not_run, peer, until};

/// Enough for what an API server writes by itself, and some large objects.
const QUOTA: Quota = Quota::Bytes(24 << 20);
const LARGE: usize = 900_000;

fn large(number: usize) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": map_name(number)},
        "data": {"filling": "x".repeat(LARGE)},
    })
}

/// Returns the cluster's warning about its quota, if there is one.
async fn room(cluster: &TestCluster) -> Result<Option<String>, String> {
    let (_, status) = cluster.look_from_leader().await?;
    let room = status.warnings.into_iter().find(|warning| warning.name == "room");
    Ok(room.map(|room| room.detail))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn a_kubernetes_over_its_quota_reports_it_and_accepts_writes_again_after_deletions() {
    let server = match peer(KUBE_APISERVER, "kubernetes") {
        Ok(server) => server,
        Err(missing) => return not_run("a Kubernetes whose quota is used up", &missing),
    };
    let programs = tempfile::tempdir().unwrap();
    let version = version_of(&server);
    std::os::unix::fs::symlink(server, programs.path().join(KUBE_APISERVER)).unwrap();
    for name in [KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER] {
        pretend(programs.path(), name, &version, "exec sleep 1000");
    }
    let mut cluster = prepare(programs.path());
    for node in &mut cluster.nodes {
        node.config.kubernetes.as_mut().unwrap().quota = Some(QUOTA);
    }
    cluster.start_all();
    cluster.settled().await;
    let kubeconfig = until("a kubeconfig is given", PATIENCE, async || {
        let given = cluster.nodes[0].client().kubeconfig(&operator()).await;
        given.map_err(|error| error.to_string())
    })
    .await;
    let api = Api::of_kubeconfig(&kubeconfig);
    until("the API answers", PATIENCE, async || api.get_text("/readyz").await).await;
    api.create("/api/v1/namespaces", &namespace("load")).await;

    let mut written = 0;
    until("it is full, and says so", PATIENCE, async || {
        match api.try_create(MAPS, &large(written)).await {
            Ok(()) => written += 1,
            Err(refused) if refused.contains("database space exceeded") => {}
            Err(refused) => return Err(refused),
        }
        match room(&cluster).await? {
            Some(message) if message.contains("refuses writes") && message.contains("kubernetes.quota") => Ok(()),
            message => Err(format!("{written} are written: {message:?}")),
        }
    })
    .await;
    let (leader, _) = cluster.look_from_leader().await.unwrap();
    assert!(!cluster.nodes[leader].client().health().await.unwrap().healthy);
    for number in 0..written {
        let path = format!("{MAPS}/{}", map_name(number));
        until("one is deleted", PATIENCE, async || api.delete(&path).await).await;
    }
    until("it takes writes again, and says nothing", PATIENCE, async || {
        api.try_create(MAPS, &large(written)).await?;
        written += 1;
        room(&cluster).await?.map_or(Ok(()), Err)
    })
    .await;
}
