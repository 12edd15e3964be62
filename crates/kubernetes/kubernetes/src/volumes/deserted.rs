//! The deletion of Pods whose mirrored volumes have gone to other nodes without them.
//!
//! Kubernetes would wait five minutes for a silent node, and for ever with the Pod of a StatefulSet. Here the old Pod needs no
//! confirmed end: it is frozen before the new one gets its volume. The driver attaches nothing, so the node needs no taint.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{items, text};
use crate::api::{KubernetesClient, KubernetesClientError};
use crate::events::{EventRecorder, EventType};
use crate::fencing::{asks_for_fence, claims};

/// Returns true if a Pod has claims, all of them are among these paths, and it asks for no fence.
fn is_deserted(pod: &Value, lost_claims: &BTreeSet<String>) -> bool {
    let own = claims(pod);
    !own.is_empty() && own.iter().all(|claim| lost_claims.contains(claim)) && !asks_for_fence(pod)
}

/// Deletes the Pods of a node that have only these claims, without a grace period.
pub(super) async fn delete_pods(
    api: &KubernetesClient,
    events: &EventRecorder,
    node: &str,
    lost_claims: &BTreeSet<String>,
) -> Result<(), KubernetesClientError> {
    let running = "status.phase!=Succeeded,status.phase!=Failed";
    let path = format!("/api/v1/pods?resourceVersion=0&fieldSelector=spec.nodeName={node},{running}");
    let pods = api.get(&path).await?;
    for pod in items(&pods["items"]).filter(|pod| is_deserted(pod, lost_claims)) {
        let [namespace, name, uid] = ["namespace", "name", "uid"].map(|field| text(&pod["metadata"][field]));
        tracing::warn!(namespace, pod = name, node, "deleting a Pod whose volumes fail over");
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
        api.delete_without_grace(&path, uid).await?;
        let mut pod = pod.clone();
        (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
        let why = format!("its mirrored volumes leave {node}, which does not answer");
        events.record(&pod, EventType::Warning, "VolumeFailover", &why).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_that_loses_all_its_claims_and_asks_for_no_fence_is_deleted() {
        let lost = BTreeSet::from(["/api/v1/namespaces/shop/persistentvolumeclaims/db".to_owned()]);
        let is_deleted = |names: &[&str], fence: &str| {
            let volumes = names
                .iter()
                .map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
            let metadata = json!({"namespace": "shop", "annotations": {crate::fencing::ASKS: fence}});
            is_deserted(
                &json!({"metadata": metadata, "spec": {"volumes": Vec::from_iter(volumes)}}),
                &lost,
            )
        };
        assert!(is_deleted(&["db"], "false"));
        assert!(!is_deleted(&["db"], "true") && !is_deleted(&["db", "other"], "") && !is_deleted(&[], ""));
    }
}
