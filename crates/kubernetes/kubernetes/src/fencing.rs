//! Pods that must not run twice: which nodes have them, and how Kubernetes starts them elsewhere.
//!
//! A Pod asks for it by the annotation `revoada.dev/fence: "true"`. `revoada_node::fencing` decides when a node is out of
//! service. This module then sets the taint `node.kubernetes.io/out-of-service`, and upstream's controllers delete the
//! node's Pods and detach their volumes. Rejected: deleting the Pods here. The attach/detach controller acts on the taint
//! alone.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use axum::http::StatusCode;
use revoada_core::fencing::{BootTime, FenceLease, FenceTiming, GuardReport};
use revoada_core::payloads::ProgramState;
use revoada_node::fencing::{FencedState, FencedWork, MachineGuard, MarkedNode};
use revoada_supervise::guard::{GuardLink, GuardedNodeFiles};
use serde_json::{Value, json};

use super::api::{KubernetesClient, KubernetesClientError, is_ready};
use super::health::FENCE;
use super::keys::NODES;
use super::{KubernetesHost, in_full};
use crate::key_store;
use crate::volume_store::GuardedPods;

/// The annotation of a Pod that must not run twice, or of a StorageClass whose Pods must not.
pub(super) const ASKS: &str = "revoada.dev/fence";
/// The annotation that the leader gives to a claim whose Pods rely on the promises of its mirrored volume.
pub(super) const GUARDED: &str = "revoada.dev/promises";
/// The CSI driver of the cluster's own volumes, and the provisioner of its classes.
pub(super) const VOLUME_DRIVER: &str = "volumes.revoada.dev";
/// The class that the leader creates for mirrored volumes. Its annotation counts only where promises do not apply.
pub(super) const MIRRORED_CLASS: &str = "mirrored";
/// The annotation of a node with its newest session.
const SESSION: &str = "revoada.dev/fence-session";
/// Upstream's taint of a node whose Pods are stopped for certain, and the begin of the value by which this cluster finds its own; the
/// session follows.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const OURS: &str = "revoada-";
/// Folder of the guards' leases. It is in memory, and empty after a boot.
pub(super) const RUN: &str = "/run/revoada";
/// Number of times that a Node object is read again after somebody else has changed it.
const ATTEMPTS: usize = 5;

/// Runs the fencing of this machine, and its part in that of others.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    let files = GuardedNodeFiles {
        kubelet: host.folder.join("kubelet.pid"),
        note: host.fencing.note().to_owned(),
        watchdog: host.watchdog.clone(),
    };
    let link = match GuardLink::new(&Path::new(RUN).join(host.me.short()), &host.folder, files) {
        Ok(link) => link,
        Err(error) => {
            tracing::error!(%error, "cannot read the boot id, so no node can be fenced");
            return;
        }
    };
    let work = Arc::new(FencedPods(host.clone()));
    host.fencing.clone().run(Arc::new(PodGuard(link)), work).await;
}

/// Reports the state beside the components of this machine.
pub(super) fn report(host: &KubernetesHost) {
    match host.fencing.state() {
        FencedState::Free => host.conditions.works(FENCE),
        FencedState::Waits(why) => {
            host.conditions.set_state(FENCE, ProgramState::NotReady, &why);
        }
        FencedState::Fenced => {
            let stop = FenceTiming::of(host.cluster_file.declaration().strategy().consensus.election_timeout).stop;
            let means = match &host.watchdog {
                Some(device) => format!("{} resets the machine if that fails", device.display()),
                None => "no `watchdog` is configured to reset the machine if that fails".to_owned(),
            };
            let stop = stop.as_secs();
            let why = format!("without a leader for {stop} s, this machine stops all its Pods; {means}");
            host.conditions.set_state(FENCE, ProgramState::Ready, &why);
        }
    }
}

/// The guard of this machine.
struct PodGuard(GuardLink);

#[async_trait]
impl MachineGuard for PodGuard {
    fn now(&self) -> BootTime {
        self.0.now()
    }

    fn boot(&self) -> &str {
        self.0.boot()
    }

    async fn report(&self) -> Result<GuardReport, String> {
        self.0.report().await
    }

    fn grant(&self, lease: &FenceLease) -> io::Result<()> {
        self.0.grant(lease)
    }

    async fn stop(&self) {
        self.0.stop().await;
    }
}

/// The Pods of a cluster.
struct FencedPods(Arc<KubernetesHost>);

impl FencedPods {
    /// Returns a client with an administrator's rights, on a node that can open the keys of Kubernetes.
    fn client(&self) -> Result<KubernetesClient, String> {
        let keys = key_store::keys(&self.0).map_err(|error| in_full(&error))?;
        let client = KubernetesClient::new(&keys, self.0.servers.clone(), self.0.now());
        client.map_err(|error| in_full(&error))
    }
}

fn path_of(node: &str) -> String {
    format!("/api/v1/nodes/{node}")
}

/// Reads a Node object; none if it does not exist.
async fn node(api: &KubernetesClient, name: &str) -> Result<Option<Value>, KubernetesClientError> {
    match api.get(&path_of(name)).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        node => node.map(Some),
    }
}

#[async_trait]
impl FencedWork for FencedPods {
    async fn is_wanted(&self) -> Result<bool, String> {
        let Some(credentials) = self.0.received.borrow().credentials.clone() else {
            return Err("this machine has no credentials yet".to_owned());
        };
        // With the rights of this machine's kubelet, which may read the Pods of its own node, and their claims.
        let api = KubernetesClient::shown(
            &credentials.value.kubelet,
            &credentials.value.authority,
            self.0.servers.clone(),
        );
        let name = &self.0.place.name;
        let asked = async {
            let path = format!(
                "/api/v1/pods?resourceVersion=0&fieldSelector=spec.nodeName={name},status.phase!=Succeeded,status.phase!=Failed"
            );
            let api = api?;
            let pods = api.get(&path).await?;
            let pods = pods["items"].as_array().map(Vec::as_slice).unwrap_or_default();
            must_not_run_twice(&api, pods, &[GuardedPods::All]).await
        };
        asked.await.map_err(|error| in_full(&error))
    }

    async fn version_of(&self, name: &str) -> Result<Option<String>, String> {
        let node = node(&self.client()?, name).await.map_err(|error| in_full(&error))?;
        Ok(node.map(|node| text(&node["metadata"]["resourceVersion"])))
    }

    async fn start_elsewhere(&self, name: &str, session: u64, version: &str) -> Result<(), String> {
        let api = self.client()?;
        let moved = put_out_of_service(&api, name, session, version, self.0.now()).await;
        if moved.map_err(|error| in_full(&error))? {
            let message = "it is unreachable, and its Pods are stopped: they start elsewhere";
            create_event(&api, name, "OutOfService", message).await;
        }
        Ok(())
    }

    async fn marked(&self) -> Result<Vec<MarkedNode>, String> {
        let nodes = self.client()?.get("/api/v1/nodes?resourceVersion=0").await;
        let nodes = nodes.map_err(|error| in_full(&error))?;
        let marked = nodes["items"].as_array().into_iter().flatten().filter_map(|node| {
            let mut taints = node["spec"]["taints"].as_array()?.iter();
            Some(MarkedNode {
                name: text(&node["metadata"]["name"]),
                session: taints.find_map(session_of)?,
            })
        });
        Ok(marked.collect())
    }

    async fn readmit(&self, name: &str, session: u64) -> Result<(), String> {
        let api = self.client()?;
        if readmit(&api, name, session).await.map_err(|error| in_full(&error))? {
            create_event(
                &api,
                name,
                "InService",
                "all of its old Pods have stopped: it accepts Pods again",
            )
            .await;
        }
        Ok(())
    }
}

/// Returns true if a Pod or a StorageClass has the annotation.
pub(super) fn asks_for_fence(object: &Value) -> bool {
    object["metadata"]["annotations"][ASKS] == "true"
}

/// Returns true if any of these Pods, or the StorageClass of one of their volumes, has the annotation. The leader also gives
/// it to the claims of mirrored volumes, because their class may lack it. A Pod needs no fence if all its claims say one of
/// `enough`, and none has a class of the user's that asks for it.
pub(super) async fn must_not_run_twice(
    api: &KubernetesClient,
    pods: &[Value],
    enough: &[GuardedPods],
) -> Result<bool, KubernetesClientError> {
    if pods.iter().any(asks_for_fence) {
        return Ok(true);
    }
    let of_pods: BTreeSet<Vec<String>> = pods.iter().map(claims).filter(|own| !own.is_empty()).collect();
    if of_pods.is_empty() {
        return Ok(false);
    }
    let classes = api
        .get("/apis/storage.k8s.io/v1/storageclasses?resourceVersion=0")
        .await?;
    let classes = classes["items"].as_array().into_iter().flatten();
    let has_own_volumes = classes.clone().any(|class| class["provisioner"] == VOLUME_DRIVER);
    let classes: BTreeSet<&str> = classes
        .filter(|class| asks_for_fence(class))
        .filter_map(|class| class["metadata"]["name"].as_str())
        .collect();
    if classes.is_empty() && !has_own_volumes {
        return Ok(false);
    }
    for own in of_pods {
        let (mut asks, mut are_guarded) = (false, true);
        for path in own {
            let claim = match api.get(&path).await {
                // It is created after the Pod, or was deleted.
                Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Value::Null,
                claim => claim?,
            };
            let class = claim["spec"]["storageClassName"].as_str();
            let asking_class = class.filter(|class| classes.contains(class));
            let guarded = claim["metadata"]["annotations"][GUARDED].as_str();
            asks |= (has_own_volumes && asks_for_fence(&claim)) || asking_class.is_some();
            are_guarded &= enough.iter().any(|pods| pods.annotation() == guarded)
                && asking_class.is_none_or(|class| class == MIRRORED_CLASS);
        }
        if asks && !are_guarded {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the paths of the claims of a Pod. Those that are created for it alone have its name in front.
pub(super) fn claims(pod: &Value) -> Vec<String> {
    let (namespace, name) = (text(&pod["metadata"]["namespace"]), text(&pod["metadata"]["name"]));
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let claim = |volume: &Value| match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(claim) => Some(claim.to_owned()),
        None => volume["ephemeral"]
            .is_object()
            .then(|| format!("{name}-{}", text(&volume["name"]))),
    };
    let path = |claim| format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}");
    volumes.filter_map(claim).map(path).collect()
}

/// Lets nodes read StorageClasses.
pub(super) async fn permit(api: &KubernetesClient) -> Result<(), KubernetesClientError> {
    const PATH: &str = "/apis/rbac.authorization.k8s.io/v1";
    const NAME: &str = "revoada:fencing";
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": NAME},
        "rules": [{"apiGroups": ["storage.k8s.io"], "resources": ["storageclasses"], "verbs": ["list"]}],
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": NAME},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": NAME},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": NODES}],
    });
    api.put(&format!("{PATH}/clusterroles"), &role).await?;
    api.put(&format!("{PATH}/clusterrolebindings"), &binding).await
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the session that a taint of this cluster marks as over. Operators may set the same taint for reasons of their own.
fn session_of(taint: &Value) -> Option<u64> {
    let value = taint["value"].as_str().filter(|_| taint["key"] == OUT_OF_SERVICE)?;
    value.strip_prefix(OURS)?.parse().ok()
}

/// Marks a node as not ready, and then taints it: upstream deletes the Pods of a tainted node only if it is not ready. Returns
/// false if it was tainted before.
async fn put_out_of_service(
    api: &KubernetesClient,
    name: &str,
    session: u64,
    version: &str,
    now: SystemTime,
) -> Result<bool, KubernetesClientError> {
    let Some(mut node) = node(api, name).await? else {
        return Ok(false);
    };
    let is_tainted = |node: &Value| {
        let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
        taints.any(|taint| taint["key"] == OUT_OF_SERVICE)
    };
    if is_tainted(&node) && !is_ready(&node) {
        return Ok(false);
    }
    // The status is patched even if nothing changes there: the API server compares the version.
    let change = json!({
        "metadata": {"resourceVersion": version},
        "status": {"conditions": not_ready(node["status"]["conditions"].take(), now)},
    });
    let node = api.patch(&format!("{}/status", path_of(name)), &change).await?;
    if is_tainted(&node) {
        return Ok(false);
    }
    let mut taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
    taints.push(json!({"key": OUT_OF_SERVICE, "value": format!("{OURS}{session}"), "effect": "NoExecute"}));
    let change = json!({
        "metadata": {"resourceVersion": node["metadata"]["resourceVersion"]},
        "spec": {"taints": taints},
    });
    api.patch(&path_of(name), &change).await?;
    Ok(true)
}

/// Returns the conditions of a node that no longer reports. The time of its last heartbeat stays, so upstream's controller
/// does not take this for a report.
fn not_ready(conditions: Value, now: SystemTime) -> Value {
    let mut conditions = conditions.as_array().cloned().unwrap_or_default();
    for condition in &mut conditions {
        if condition["type"] == "Ready" && condition["status"] == "True" {
            condition["status"] = "Unknown".into();
            condition["reason"] = "NodeStatusUnknown".into();
            condition["message"] = "revoada has stopped all Pods of this node, which is unreachable".into();
            condition["lastTransitionTime"] = humantime::format_rfc3339_seconds(now).to_string().into();
        }
    }
    conditions.into()
}

/// Removes the taint of an earlier session and notes this one. Returns true if there was a taint.
async fn readmit(api: &KubernetesClient, name: &str, session: u64) -> Result<bool, KubernetesClientError> {
    for attempt in 1.. {
        let Some(node) = node(api, name).await? else {
            return Ok(false);
        };
        let mut taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
        let before = taints.len();
        // A later one may have been set meanwhile, by the next leader.
        taints.retain(|taint| session_of(taint).is_none_or(|over| over >= session));
        let was_out = taints.len() < before;
        let change = json!({
            "metadata": {
                "resourceVersion": node["metadata"]["resourceVersion"],
                "annotations": {SESSION: session.to_string()},
            },
            "spec": {"taints": taints},
        });
        match api.patch(&path_of(name), &change).await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) && attempt < ATTEMPTS => {}
            patched => return patched.map(|_| was_out),
        }
    }
    unreachable!("the last attempt returns")
}

/// Creates an event of a Node, for `kubectl get events`. One that is lost is in the log as well.
async fn create_event(api: &KubernetesClient, node: &str, reason: &str, message: &str) {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "type": if reason == "InService" { "Normal" } else { "Warning" },
        "metadata": {"generateName": format!("{node}."), "namespace": "default"},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node},
        "reason": reason, "message": message, "source": {"component": "revoada"},
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    });
    if let Err(error) = api.post("/api/v1/namespaces/default/events", &event).await {
        tracing::debug!(%error, "cannot create the event {reason} of {node}");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_ready_condition_changes_and_its_heartbeat_stays() {
        let ready = json!({
            "type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": "2026-01-02T03:04:05Z",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let disk = json!({"type": "DiskPressure", "status": "False"});
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1);
        let changed = not_ready(json!([disk, ready]), now);
        assert_eq!(changed[0], disk);
        assert_eq!(changed[1]["status"], "Unknown");
        assert_eq!(changed[1]["lastHeartbeatTime"], ready["lastHeartbeatTime"]);
        assert_eq!(changed[1]["lastTransitionTime"], "1970-01-01T00:00:01Z");
        assert_eq!(not_ready(changed.clone(), now + Duration::from_secs(5)), changed);
    }

    #[test]
    fn a_pod_requests_fencing_with_an_annotation() {
        let pod = |value: &str| json!({"metadata": {"annotations": {ASKS: value}}});
        assert!(asks_for_fence(&pod("true")));
        assert!(!asks_for_fence(&pod("false")) && !asks_for_fence(&json!({"metadata": {}})));
    }

    #[test]
    fn persistent_and_ephemeral_volume_claims_are_found() {
        let volumes = json!([
            {"name": "data", "persistentVolumeClaim": {"claimName": "data-db-0"}},
            {"name": "scratch", "ephemeral": {"volumeClaimTemplate": {}}},
            {"name": "config", "configMap": {"name": "c"}},
        ]);
        let pod = json!({"metadata": {"name": "db-0", "namespace": "n"}, "spec": {"volumes": volumes}});
        let path = |claim: &str| format!("/api/v1/namespaces/n/persistentvolumeclaims/{claim}");
        assert_eq!(claims(&pod), [path("data-db-0"), path("db-0-scratch")]);
        assert!(claims(&json!({})).is_empty());
    }

    #[test]
    fn only_taints_of_this_cluster_have_a_session() {
        let taint = |value: &str| json!({"key": OUT_OF_SERVICE, "value": value, "effect": "NoExecute"});
        assert_eq!(session_of(&taint("revoada-12")), Some(12));
        assert_eq!(session_of(&taint("nodeshutdown")), None);
        assert_eq!(session_of(&json!({"key": "gpu", "value": "revoada-12"})), None);
    }
}
