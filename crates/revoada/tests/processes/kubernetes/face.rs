//! A cluster that declares `kubernetes` as its face: the control plane runs wherever the committed roles place it.

use std::collections::BTreeSet;
use std::io::{Seek as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use revoada::attest::Role;
use revoada::client::Client;
use revoada::core::declaration::{ClusterDeclaration, DraftDeclaration, FabricFace, FaceSpec};
use revoada::core::payloads::{KUBE_APISERVER, ProgramSeen, ProgramState};
use revoada::node::KubeconfigWanted;
use revoada::node::config::KubernetesConfig;
use revoada::store::admin::declaring::DeclarationRequest;
use revoada::store::admin::{ClusterStatus, NodeStatus, RoleRequest};

use super::api::Api;
use super::{MAPS, PATIENCE, config_map, controllers_serve, map_name, names_in_pages, namespace};
use crate::support::{TestCluster, free_address, not_run, peer, program, until};

/// Number of components that a node of the control plane runs.
const PROGRAMS: usize = 3;
/// Number of ConfigMaps to write before the control plane moves, and again after it.
const BEFORE: usize = 20;
/// Number of connections to open: enough for any one of five nodes to get some.
const CONNECTIONS: usize = 20;

pub fn prepare(programs: &Path) -> TestCluster {
    prepare_as(programs, |_| {})
}

/// Asks a program of Kubernetes for its version, such as `1.36.3`.
pub fn version_of(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let version = printed.trim().strip_prefix("Kubernetes v");
    version
        .unwrap_or_else(|| panic!("{} prints {printed:?}", program.display()))
        .to_owned()
}

/// Declares the API by the programs in this folder, in the version that its API server has.
pub fn declared(programs: &Path) -> FaceSpec {
    let version = version_of(&programs.join(KUBE_APISERVER));
    let (minor, _) = version.rsplit_once('.').unwrap();
    FaceSpec::kubernetes_by(minor, programs.display().to_string())
}

pub fn prepare_as(programs: &Path, change: impl FnOnce(&mut DraftDeclaration)) -> TestCluster {
    let mut cluster = TestCluster::prepare_as("cluster-3m-nw", 5, |draft| {
        change(draft);
        let mut spec = declared(programs);
        if let FaceSpec::Kubernetes {
            service_cidr, flags, ..
        } = &mut spec
        {
            *service_cidr = Some("172.20.0.0/16".to_owned());
            let given = [(
                "enable-admission-plugins".to_owned(),
                "NamespaceAutoProvision".to_owned(),
            )];
            flags.insert(KUBE_APISERVER.to_owned(), given.into());
        }
        draft.face = FabricFace::new(spec);
    });
    let host = cluster.nodes[0].config.listen.ip();
    let next = || free_address(host).unwrap();
    let address = next();
    for node in &mut cluster.nodes {
        node.config.kubernetes = Some(KubernetesConfig {
            address,
            api_server: Some(next()),
            controller_manager: next(),
            scheduler: next(),
            ..KubernetesConfig::default()
        });
    }
    cluster
}

/// A kubeconfig for somebody who may do everything.
pub fn operator() -> KubeconfigWanted {
    KubeconfigWanted {
        user: "operator".to_owned(),
        group: "system:masters".to_owned(),
        valid_s: 3_600,
        outside: false,
    }
}

fn is_whole(node: &NodeStatus) -> bool {
    node.programs.len() == PROGRAMS && node.programs.iter().all(|seen| seen.state == ProgramState::Ready)
}

/// The living nodes of the control plane, if all of them have their programs, and nobody else runs any.
pub fn control_plane(status: &ClusterStatus) -> Result<BTreeSet<String>, String> {
    let (here, others): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.role == Role::ControlPlane);
    let reported = || {
        let programs = status.nodes.iter().map(|node| (&node.name, node.role, &node.programs));
        format!("{:?}", programs.collect::<Vec<_>>())
    };
    // The other nodes report only missing components.
    let runs_any = |node: &&NodeStatus| node.programs.iter().any(ProgramSeen::is_wanted);
    let settled = here.len() == 3 && here.iter().all(|node| is_whole(node)) && !others.iter().any(runs_any);
    settled
        .then(|| here.iter().map(|node| node.name.clone()).collect())
        .ok_or_else(reported)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_control_plane_of_a_kubernetes_moves_to_a_worker_by_itself() {
    let programs = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"].map(|name| peer(name, "kubernetes"));
    if let Some(missing) = programs.iter().find_map(|found| found.as_ref().err()) {
        return not_run("a Kubernetes whose control plane moves", missing);
    }
    let programs = programs[0].as_ref().unwrap().parent().unwrap().to_owned();
    let mut cluster = prepare(&programs);
    cluster.start_all();
    cluster.settled().await;
    // The nodes are there by now, and no API server is.
    let client = cluster.nodes[0].client();
    let is_served = client.health().await.unwrap().face_running;
    let is_ready = |seen: &ProgramSeen| seen.name == KUBE_APISERVER && seen.state == ProgramState::Ready;
    let nodes = client.status().await.unwrap().nodes;
    assert!(
        !is_served || nodes.iter().any(|node| node.programs.iter().any(is_ready)),
        "{nodes:?}"
    );

    let kubeconfig = until("a kubeconfig is given", PATIENCE, async || {
        let given = cluster.nodes[0].client().kubeconfig(&operator()).await;
        given.map_err(|error| error.to_string())
    })
    .await;
    let socket = cluster.sockets()[0].display().to_string();
    let mut command = tokio::process::Command::new(program());
    let printed = command
        .args(["--endpoint", &socket, "kubeconfig", "-o", "json"])
        .output()
        .await;
    let printed: serde_json::Value = serde_json::from_slice(&printed.unwrap().stdout).unwrap();
    assert_eq!(printed["kind"], "Config");
    let api = Arc::new(Api::of_kubeconfig(&kubeconfig));
    until("the API answers", PATIENCE, async || api.get_text("/readyz").await).await;
    // As declared: where Services are, and what a flag does.
    let service = until("the API has its Service", PATIENCE, async || {
        api.get("/api/v1/namespaces/default/services/kubernetes").await
    })
    .await;
    assert_eq!(service["spec"]["clusterIP"], "172.20.0.1");
    api.create("/api/v1/namespaces/made-for-it/configmaps", &config_map(0))
        .await;
    api.create("/api/v1/namespaces", &namespace("load")).await;
    controllers_serve(&api, "load").await;
    let before = until("the control plane is whole", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        control_plane(&status)
    })
    .await;

    // Only a voter can find out if the components accept a flag, so one of them would restart first.
    let mut draft = cluster.cluster_file.declaration().draft();
    if let FaceSpec::Kubernetes { flags, .. } = &mut draft.face.spec {
        flags.clear();
    }
    let request = DeclarationRequest::dry_run(&ClusterDeclaration::validate(draft).unwrap());
    let restarts = client.change_declaration(&request).await.unwrap().restarts;
    let votes: Vec<bool> = restarts.iter().map(|name| before.contains(name)).collect();
    assert_eq!(votes, [true, false, false, true, true], "{restarts:?}");

    // An operator pauses a node: clients that come meanwhile are not left with it.
    let pausing = cluster.nodes.iter().position(|node| !before.contains(node.name()));
    let pausing = &mut cluster.nodes[pausing.unwrap()];
    pausing.client().step_aside().await.unwrap();
    pausing.pause();
    for _ in 0..CONNECTIONS {
        let api = Api::of_kubeconfig(&kubeconfig);
        let got = tokio::time::timeout(PATIENCE, api.get_text("/readyz")).await;
        got.expect("it hangs with a node that is paused").unwrap();
    }
    pausing.resume();
    cluster.settled().await;

    // A client that knows one address goes on writing while the leader of the cluster dies.
    let (written, enough) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let writing = tokio::spawn({
        let (written, enough) = (written.clone(), enough.clone());
        let api = Api::of_kubeconfig(&kubeconfig);
        async move {
            while !enough.load(Ordering::Relaxed) {
                let number = written.load(Ordering::Relaxed);
                api.create(MAPS, &config_map(number)).await;
                written.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let more = async |count: usize| {
        until("more is written", PATIENCE, async || {
            match written.load(Ordering::Relaxed) {
                there if there >= count => Ok(()),
                there => Err(format!("{there} of {count} are")),
            }
        })
        .await;
    };
    more(BEFORE).await;
    let leader = cluster.leader().await;
    let victim = cluster.nodes[leader].name().to_owned();
    let its_api: SocketAddr = {
        let kubernetes = cluster.nodes[leader].config.kubernetes.as_ref();
        kubernetes.and_then(|kubernetes| kubernetes.api_server).unwrap()
    };
    let killed = Instant::now();
    cluster.nodes[leader].kill();
    let now = written.load(Ordering::Relaxed);
    more(now + 2).await;
    let gap = killed.elapsed();
    let successor = until("a worker has an API server", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let serves = |node: &&NodeStatus| {
            let mut programs = node.programs.iter();
            !before.contains(&node.name)
                && programs.any(|seen| seen.name == KUBE_APISERVER && seen.state == ProgramState::Ready)
        };
        let found = status.nodes.iter().find(serves).map(|node| node.name.clone());
        found.ok_or_else(|| format!("{:?}", control_plane(&status)))
    })
    .await;
    println!(
        "{victim} was killed: {gap:?} until two more were written, {:?} until {successor} served",
        killed.elapsed()
    );
    // Its programs have ended with it, though nobody was left to end them.
    assert!(TcpStream::connect(its_api).is_err(), "the API server of {victim} lives");

    more(written.load(Ordering::Relaxed) + BEFORE).await;
    enough.store(true, Ordering::Relaxed);
    writing.await.unwrap();
    let expected: BTreeSet<String> = (0..written.load(Ordering::Relaxed)).map(map_name).collect();
    let listed: BTreeSet<String> = names_in_pages(&api, MAPS, 500).await.into_iter().collect();
    let lost: Vec<_> = expected.difference(&listed).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");

    // The controllers act again, and the node that comes back is a worker.
    api.create("/api/v1/namespaces", &namespace("after")).await;
    controllers_serve(&api, "after").await;
    cluster.nodes[leader].start();
    cluster.settled().await;
    let after = until("the control plane is whole again", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        control_plane(&status)
    })
    .await;
    assert!(after.contains(&successor) && !after.contains(&victim), "{after:?}");
    let (seen, expected) = (after.intersection(&before).count(), before.len() - 1);
    assert_eq!(seen, expected, "more moved than had to: {before:?}, {after:?}");

    // A node runs nothing once its drain is reported as complete.
    let leader = cluster.leader().await;
    let drained = after.iter().find(|name| *name != cluster.nodes[leader].name()).unwrap();
    let client = cluster.nodes[leader].client();
    let granted = client.request_role(drained, RoleRequest::Drain, true).await.unwrap();
    assert!(granted.done && granted.why.is_empty(), "{granted:?}");
    let status = client.status().await.unwrap();
    let node = status.nodes.iter().find(|node| node.name == *drained).unwrap();
    assert!(!node.programs.iter().any(ProgramSeen::is_wanted), "{node:?}");
    control_plane(&status).unwrap();

    a_restore_restarts_the_controllers(&client, &status).await;
    api.create("/api/v1/namespaces", &namespace("restored")).await;
    controllers_serve(&api, "restored").await;
}

/// Controllers that kept their caches would delete restored objects.
async fn a_restore_restarts_the_controllers(client: &Client, before: &ClusterStatus) {
    let mut file = tempfile::tempfile().unwrap();
    let mut download = client.snapshot().await.unwrap();
    while let Some(chunk) = download.chunk().await.unwrap() {
        file.write_all(&chunk).unwrap();
    }
    file.rewind().unwrap();
    client.restore_file(file).await.unwrap();
    let controllers = |status: &ClusterStatus| -> Vec<u64> {
        let programs = status.nodes.iter().flat_map(|node| &node.programs);
        let running = programs.filter(|seen| seen.is_wanted() && seen.name != KUBE_APISERVER);
        running.map(|seen| seen.since_ms).collect()
    };
    let last = controllers(before).into_iter().max().unwrap();
    until("all controllers have restarted", PATIENCE, async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        control_plane(&status)?;
        let since = controllers(&status);
        since
            .iter()
            .all(|since| *since > last)
            .then_some(())
            .ok_or_else(|| format!("{since:?}, before {last}"))
    })
    .await;
}
