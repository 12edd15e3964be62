//! Marks approved requests for a user's client certificate as failed. Nobody signs them, because Kubernetes cannot
//! revoke such a certificate, and without an answer the user would wait for ever.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;

use super::api::KubernetesClient;
use super::watched::WatchedObjects;
use super::{KubernetesHost, leading};

const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// Signer of the client certificates of users.
const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const MESSAGE: &str = "revoada signs no certificates for users, because Kubernetes cannot revoke them. Create a user \
                       with `revoada user add`, and a kubeconfig with `revoada kubeconfig`.";
/// Pause before a write that has failed is repeated.
const RETRY: Duration = Duration::from_secs(5);

/// While this node leads: answers the requests.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    leading::while_leading(&host, refuse).await;
}

async fn refuse(api: Arc<KubernetesClient>) {
    let mut requests = WatchedObjects::start(api.clone(), &format!("{PATH}?fieldSelector=spec.signerName={SIGNER}"));
    loop {
        for (name, request) in requests.current().unwrap_or_default().iter() {
            // Names of requests are almost free text.
            let path = format!("{PATH}/{}/status", path_segment(name));
            if let Some(change) = failure(request)
                && let Err(error) = api.patch(&path, &change).await
            {
                tracing::debug!(%error, "cannot mark a certificate request as failed");
            }
        }
        drop(timeout(RETRY, requests.changed()).await);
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
