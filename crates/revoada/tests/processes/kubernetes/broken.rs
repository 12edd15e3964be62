//! Programs that do not work: each is named with its reason, is not started without end, and costs the cluster nothing else.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use revoada::core::payloads::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, ProgramSeen, ProgramState};
use revoada::store::admin::HealthReport;

use super::PATIENCE;
use super::api::Api;
use super::face::{operator, prepare, version_of};
use crate::support::{TestCluster, not_run, peer, until};

/// One that ends at once, and one that runs and never answers.
const ENDS: &str = "echo 'no such flag: --profiling' >&2; exit 3";
const HANGS: &str = "exec sleep 1000";

/// Puts a program there that prints this version.
pub fn pretend(folder: &Path, name: &str, version: &str, does: &str) {
    let text = format!("#!/bin/sh\n[ \"$1\" = --version ] && echo 'Kubernetes v{version}' && exit\n{does}\n");
    let file = folder.join(name);
    fs::write(&file, text).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn failing_components_are_reported_and_the_cluster_keeps_running() {
    let server = match peer(KUBE_APISERVER, "kubernetes") {
        Ok(server) => server,
        Err(missing) => return not_run("a Kubernetes whose programs do not work", &missing),
    };
    let programs = tempfile::tempdir().unwrap();
    let version = version_of(&server);
    symlink(server, programs.path().join(KUBE_APISERVER)).unwrap();
    for (name, does) in [(KUBE_CONTROLLER_MANAGER, HANGS), (KUBE_SCHEDULER, ENDS)] {
        pretend(programs.path(), name, &version, does);
    }
    let mut cluster = prepare(programs.path());
    // Somebody else has the address of the first API server, and the one by which all are reached.
    let its = cluster.nodes[0].config.kubernetes.clone().unwrap();
    let taken = [its.api_server.unwrap(), its.address].map(|address| TcpListener::bind(address).unwrap());
    cluster.start_all();
    let (leader, _) = cluster.settled().await;

    let first = cluster.nodes[0].name().to_owned();
    let seen = until("everything that is wrong is told", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let of = |name: &str, expected: &str| -> Option<ProgramSeen> {
            let programs = status.nodes.iter().flat_map(|node| &node.programs);
            let mut programs = programs.filter(|seen| seen.name == name && seen.detail.contains(expected));
            programs.next().cloned()
        };
        let node = status.nodes.iter().find(|node| node.name == first).unwrap();
        let server = node.programs.iter().find(|seen| seen.name == KUBE_APISERVER);
        let holder = format!("(pid {})", std::process::id());
        let server =
            server.filter(|seen| seen.detail.contains(&holder) && seen.detail.contains("kubernetes.api_server"));
        let listener = node.programs.iter().find(|seen| seen.name == "api-address");
        let listener =
            listener.filter(|seen| seen.detail.contains(&holder) && seen.detail.contains("kubernetes.address"));
        let all = [
            server.cloned(),
            listener.cloned(),
            of(KUBE_CONTROLLER_MANAGER, "is not listening"),
            // It was tried several times by then, further apart each time.
            of(KUBE_SCHEDULER, "kube-scheduler`); next attempt in 4s")
                .filter(|seen| seen.detail.contains("no such flag: --profiling")),
        ];
        let reported = all.iter().flatten().cloned().collect::<Vec<_>>();
        if reported.len() == all.len() {
            Ok(reported)
        } else {
            Err(format!("{:?}", status.nodes))
        }
    })
    .await;
    assert_eq!(
        seen.iter().map(|seen| seen.state).collect::<Vec<_>>(),
        [
            ProgramState::Failing,
            ProgramState::Failing,
            ProgramState::NotReady,
            ProgramState::Failing
        ]
    );
    let health: HealthReport = cluster.nodes[leader].client().health().await.unwrap();
    let check = |name: &str| health.checks.iter().find(|check| check.name == name).unwrap();
    let reported = &check("programs").detail;
    assert!(
        !check("programs").ok && seen.iter().all(|seen| reported.contains(&seen.detail[..20])),
        "{reported}"
    );
    // The cluster itself has lost nothing.
    assert!(check("redundancy").ok && check("state").ok, "{health:?}");
    drop(taken);
    until("the API server runs once its address is free", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let node = status.nodes.iter().find(|node| node.name == first).unwrap();
        let server = node.programs.iter().find(|seen| seen.name == KUBE_APISERVER);
        let is_ready = server.is_some_and(|seen| seen.state == ProgramState::Ready);
        is_ready.then_some(()).ok_or_else(|| format!("{server:?}"))
    })
    .await;
    let kubeconfig = cluster.nodes[0].client().kubeconfig(&operator()).await.unwrap();
    let api = Api::of_kubeconfig(&kubeconfig);
    until("it is reached by the one address", PATIENCE, async || {
        api.get_text("/readyz").await
    })
    .await;

    // What an API server would let nobody in with is written again before it reads it.
    let authority = cluster.nodes[0].config.folder.join("kubernetes/keys/ca.crt");
    let before = fs::read(&authority).unwrap();
    fs::write(&authority, "of somebody else").unwrap();
    until_reported(&cluster, "changed-keys", "ca.crt was changed by somebody else").await;
    assert_eq!(fs::read(&authority).unwrap(), before);

    // A component that a worker lacks is reported before it is needed.
    fs::remove_file(programs.path().join(KUBE_SCHEDULER)).unwrap();
    until_reported(
        &cluster,
        KUBE_SCHEDULER,
        "this node could not join the control plane: program-missing",
    )
    .await;
}

/// Waits until some node reports this about a component, and `health` repeats it.
async fn until_reported(cluster: &TestCluster, part: &str, expected: &str) {
    until(expected, PATIENCE, async || {
        let (leader, status) = cluster.look_from_leader().await?;
        let mut programs = status.nodes.iter().flat_map(|node| &node.programs);
        let is_reported = programs.any(|seen| seen.name == part && seen.detail.contains(expected));
        let health = cluster.nodes[leader].client().health().await;
        let health = health.map_err(|error| error.to_string())?;
        let is_repeated = health
            .checks
            .iter()
            .any(|check| !check.ok && check.detail.contains(expected));
        (is_reported && is_repeated)
            .then_some(())
            .ok_or_else(|| format!("{health:?}"))
    })
    .await;
}
