//! The Pods that mount volumes: how long a backup may pause them, and their end when a volume is taken from them.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use revoada_core::limits;
use serde_json::Value;
use tokio::time::sleep;

use super::items;
use crate::KubernetesHost;
use crate::api::{KubernetesClient, KubernetesClientError};
use crate::events::{EventRecorder, EventType};
use crate::volume_store::{MountingPod, PodPause, VolumeStore};

/// The annotation of a Pod that backups do not pause, with the value `live`.
const BACKUP: &str = "revoada.dev/backup";

pub(super) fn path_of(pod: &MountingPod) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", pod.namespace, pod.name)
}

/// Returns the treatment of a Pod during backups.
pub(super) fn pause_of(pod: &Value) -> PodPause {
    if pod["metadata"]["annotations"][BACKUP] == "live" {
        return PodPause::Never;
    }
    let containers = items(&pod["spec"]["containers"]).chain(items(&pod["spec"]["initContainers"]));
    let probes = containers.flat_map(|one| ["livenessProbe", "readinessProbe", "startupProbe"].map(|kind| &one[kind]));
    PodPause::Within(probes.filter(|probe| probe.is_object()).map(tolerated).min())
}

/// Returns the shortest pause that fails a probe: it begins just as an attempt does, and lasts until the last one times out.
fn tolerated(probe: &Value) -> Duration {
    let number = |field: &str, default| probe[field].as_u64().unwrap_or(default);
    let repeats = number("failureThreshold", 3).saturating_sub(1);
    Duration::from_secs(repeats * number("periodSeconds", 10) + number("timeoutSeconds", 1))
}

/// Deletes the Pods of this node whose volume moves, is replaced or has lost its mount. Their controllers start new ones,
/// which wait for the data. Never returns.
pub(super) async fn delete_displaced(host: &KubernetesHost, store: &dyn VolumeStore) {
    loop {
        for (pod, why) in store.displaced_pods() {
            if let Err(error) = delete(host, &pod, &why).await {
                tracing::debug!(%error, pod = pod.name, "cannot delete a Pod whose volume is taken from it");
            }
        }
        sleep(limits::KUBERNETES_NODES_POLL).await;
    }
}

async fn delete(host: &KubernetesHost, pod: &MountingPod, why: &str) -> Result<(), KubernetesClientError> {
    let Some(api) = KubernetesClient::of_kubelet(host)?.map(Arc::new) else {
        return Ok(());
    };
    let object = match api.get(&path_of(pod)).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => return Ok(()),
        object => object?,
    };
    if object["metadata"]["uid"] == pod.uid && object["metadata"]["deletionTimestamp"].is_null() {
        tracing::info!(namespace = pod.namespace, pod = pod.name, why, "deleting a Pod");
        let events = EventRecorder::new(api.clone());
        events.record(&object, EventType::Warning, "VolumeWithdrawn", why).await;
        api.delete_exactly(&path_of(pod), &pod.uid).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_strictest_probe_of_any_container_bounds_the_pause() {
        let within = |seconds| PodPause::Within(Some(Duration::from_secs(seconds)));
        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "db"}]}});
        assert_eq!(pause_of(&pod), PodPause::Within(None));
        pod["spec"]["containers"][0]["livenessProbe"] = json!({"tcpSocket": {"port": 1}});
        assert_eq!(pause_of(&pod), within(21));
        let probe = json!({"failureThreshold": 2, "periodSeconds": 3, "timeoutSeconds": 2});
        pod["spec"]["initContainers"] = json!([{"readinessProbe": probe}]);
        assert_eq!(pause_of(&pod), within(5));
        pod["metadata"]["annotations"] = json!({BACKUP: "live"});
        assert_eq!(pause_of(&pod), PodPause::Never);
    }
}
