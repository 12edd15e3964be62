//! Removes what a node's Kubernetes has left on its machine, before the node is deleted.
//!
//! The node does not run then, and its cluster may be gone, so everything is read from the node's folder. Each step can
//! be repeated. Images, and the files of Pods in the kubelet's folder, stay.

mod network;
mod runtime;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_supervise::guard::{GuardFolder, PodGroups, PodVolumes};
use revoada_supervise::stop_detached;
use revoada_system::socket_table::listening_sockets;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::cri::RuntimeClient;
use super::dns::COREDNS;
use super::kubelet::KUBELET;
use super::machine::{self, KUBE_PROXY};
use super::{fencing, in_full, volumes};

/// The kubelet's own folder, and the port of its API.
const KUBELET_ROOT: &str = "/var/lib/kubelet";
const KUBELET_PORT: u16 = 10_250;
const CGROUPS: &str = "/sys/fs/cgroup";
/// Time limit for killed Pods to exit, and for their volumes to be unmounted.
const STEP_MAX: Duration = Duration::from_secs(20);

/// Something of a node's Kubernetes still runs, so the node must not be deleted.
#[derive(Debug, thiserror::Error)]
#[error("cannot stop {what} of this machine")]
pub struct MachineCleanupError {
    what: String,
    source: io::Error,
}

/// Stops the components and Pods of the node with this data folder, and removes its network. The node must not run.
/// Returns a warning for each thing that stays. Does nothing for a node that has never had a container runtime.
///
/// # Errors
/// A component or a Pod does not exit.
pub async fn clean_up_machine(node_folder: &Path, node: Option<NodeId>) -> Result<Vec<String>, MachineCleanupError> {
    let folder = node_folder.join("kubernetes");
    let mut warnings = Vec::new();
    // The kubelet first, because it would restart the Pods.
    stop(KUBELET, &folder).await?;
    let has_run_kubelet = folder.join(format!("{KUBELET}.pid")).exists();
    let has_other_kubelet = (listening_sockets().iter()).any(|socket| socket.address.port() == KUBELET_PORT);
    if has_run_kubelet && has_other_kubelet {
        warnings.push("another kubelet runs on this machine, so its Pods, rules and routes stay".to_owned());
    } else if has_run_kubelet {
        remove_pods(&folder, &mut warnings).await?;
        unmount_volumes(&mut warnings).await;
        // The next kubelet would try to register it. It is missing if the cluster has no volumes.
        drop(fs::remove_file(volumes::socket::SOCKET));
    }
    if let Some(node) = node.filter(|_| has_run_kubelet) {
        // It would kill the Pods of the next cluster. Most machines have no guard, and no folder for it.
        let run = Path::new(fencing::RUN).join(node.short());
        drop(GuardFolder::open(&run).and_then(|guard| guard.release()));
    }
    // Pods use these two until they have stopped.
    stop(KUBE_PROXY, &folder).await?;
    stop(COREDNS, &folder).await?;
    runtime::remove(&folder).await.map_err(|source| MachineCleanupError {
        what: "the node's containerd".to_owned(),
        source,
    })?;
    let network = network::LeftNetwork::read(&folder, &settings(&folder, "kube-proxy.json"));
    warnings.extend(network.remove(has_other_kubelet).await);
    Ok(warnings)
}

async fn stop(component: &str, folder: &Path) -> Result<(), MachineCleanupError> {
    let stopped = stop_detached(component, folder).await;
    stopped.map_err(|source| MachineCleanupError {
        what: format!("the {component}"),
        source,
    })
}

/// Reads the settings that the node has written for a component; null if there are none.
fn settings(folder: &Path, file: &str) -> Value {
    let bytes = fs::read(folder.join(machine::FOLDER).join(file)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Asks the container runtime to remove the Pods, and kills them if it does not.
async fn remove_pods(folder: &Path, warnings: &mut Vec<String>) -> Result<(), MachineCleanupError> {
    let kubelet = settings(folder, "kubelet.json");
    let endpoint = kubelet["containerRuntimeEndpoint"].as_str().unwrap_or_default();
    let socket = Path::new(endpoint.trim_start_matches("unix://"));
    let removed = async { RuntimeClient::connect(socket).await?.remove_pods().await };
    let Err(error) = removed.await else { return Ok(()) };
    let deadline = Instant::now() + STEP_MAX;
    let is_moved = kubelet["cgroupRoot"].as_str().is_some_and(|root| root.len() > 1);
    let kill = || match PodGroups::find(Path::new(CGROUPS))? {
        groups if is_moved => groups.kill(),
        groups => groups.without_nested(Path::new(CGROUPS)).kill(),
    };
    let failed = |source| MachineCleanupError {
        what: "the Pods".to_owned(),
        source,
    };
    while let left @ 1.. = kill().map_err(failed)? {
        if Instant::now() >= deadline {
            return Err(failed(io::Error::other(format!(
                "{left} of their processes survive SIGKILL"
            ))));
        }
        sleep(limits::GUARD_POLL).await;
    }
    let why = in_full(&error);
    warnings.push(format!(
        "the Pods in the kubelet's cgroups were killed, but their containers may be left: {why}"
    ));
    Ok(())
}

/// Unmounts the volumes of Pods. Their data is not touched.
async fn unmount_volumes(warnings: &mut Vec<String>) {
    let deadline = Instant::now() + STEP_MAX;
    if let Ok(volumes) = PodVolumes::start(PathBuf::from(KUBELET_ROOT)) {
        while volumes.unmount() > 0 && Instant::now() < deadline {
            sleep(limits::GUARD_POLL).await;
        }
        let left = volumes.unmount();
        volumes.keep();
        if left == 0 {
            return;
        }
    }
    warnings.push(format!(
        "volumes of Pods are still mounted below {KUBELET_ROOT}: unmount them before you delete anything there"
    ));
}
