//! Marks approved requests for a user's client certificate as failed. Nobody signs them, because Kubernetes cannot
//! revoke such a certificate, and without an answer the user would wait for ever.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use revoada_core::declaration::FaceSpec;
use revoada_core::payloads::KUBE_CONTROLLER_MANAGER;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::api::KubernetesClient;
use super::watched::WatchedObjects;
use super::{KubernetesHost, leading};

const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// Signer of the client certificates of users.
const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const MESSAGE: &str = "revoada signs no certificates for users, because Kubernetes cannot revoke them. Create a user \
                       with `revoada user add`, and a kubeconfig with `revoada kubeconfig`.";
/// Time that a signer of the operator's has for an approved request.
const OTHER_SIGNERS: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_secs(1);
/// The flags that give the controller manager a CA for these requests.
const SIGNING_FLAGS: [&str; 2] = [
    "cluster-signing-cert-file",
    "cluster-signing-kube-apiserver-client-cert-file",
];

/// While this node leads: answers the requests.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    if !has_declared_signer(&host.cluster_file.declaration().face().spec) {
        leading::while_leading(&host, refuse).await;
    }
}

fn has_declared_signer(face: &FaceSpec) -> bool {
    let FaceSpec::Kubernetes { flags, .. } = face else {
        return false;
    };
    let declared = flags.get(KUBE_CONTROLLER_MANAGER);
    declared.is_some_and(|declared| SIGNING_FLAGS.iter().any(|flag| declared.contains_key(*flag)))
}

async fn refuse(api: Arc<KubernetesClient>) {
    let mut requests = WatchedObjects::start(api.clone(), &format!("{PATH}?fieldSelector=spec.signerName={SIGNER}"));
    let mut approved_since: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let before = std::mem::take(&mut approved_since);
        for (name, request) in requests.current().unwrap_or_default().iter() {
            let Some(change) = failure(request) else { continue };
            let since = before.get(name).copied().unwrap_or_else(Instant::now);
            approved_since.insert(name.clone(), since);
            // Names of requests are almost free text.
            let path = format!("{PATH}/{}/status", path_segment(name));
            if since.elapsed() >= OTHER_SIGNERS
                && let Err(error) = api.patch(&path, &change).await
            {
                tracing::debug!(%error, "cannot mark a certificate request as failed");
            }
        }
        drop(timeout(POLL, requests.changed()).await);
    }
}

fn path_segment(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Returns the patch for a request that is approved and has no answer.
fn failure(request: &Value) -> Option<Value> {
    let status = &request["status"];
    let mut conditions = status["conditions"].as_array()?.clone();
    let has = |kind: &str| conditions.iter().any(|condition| condition["type"] == kind);
    if !has("Approved") || has("Failed") || !status["certificate"].is_null() {
        return None;
    }
    conditions.push(json!({"type": "Failed", "status": "True", "reason": "SignerDisabled", "message": MESSAGE}));
    Some(json!({
        "metadata": {"resourceVersion": request["metadata"]["resourceVersion"]},
        "status": {"conditions": conditions},
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_approved_request_fails_and_it_keeps_its_approval() {
        let request = |kind: &str| json!({"status": {"conditions": [{"type": kind}]}});
        assert_eq!(failure(&json!({"status": {}})), None);
        assert_eq!(failure(&request("Denied")), None);
        let failed = failure(&request("Approved")).unwrap();
        let conditions = &failed["status"]["conditions"];
        assert_eq!([&conditions[0]["type"], &conditions[1]["type"]], ["Approved", "Failed"]);
        assert_eq!(failure(&failed), None);
        assert_eq!(path_segment("a ?"), "%61%20%3F");
    }
}
