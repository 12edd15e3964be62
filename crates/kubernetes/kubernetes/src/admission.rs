//! Fences a node before it gets a Pod that must not run twice.
//!
//! The scheduler assigns a Pod by a `Binding`, and each API server asks the revoada beside it before it stores one
//! (a mutating webhook on loopback). The answer waits until the node is fenced. A Pod asks by its annotation, or by that of
//! the StorageClass of a volume, which the answer copies to the Pod. If nobody listens here, the Pod starts all the same
//! (`failurePolicy: Ignore`), and its node is fenced a little later: a webhook that nobody answers would keep every Pod
//! of the cluster from starting. Rejected: a label for fenced nodes. Then all nodes would have to be fenced in advance, and
//! a partition would stop Pods that never asked for it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::limits;
use revoada_net::tls::{CertificateFiles, ServerTls, TlsRules};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::api::{KubernetesClient, KubernetesClientError};
use super::fencing::{self, ASKS, must_not_run_twice};
use super::{KubernetesHost, flags, in_full, listeners};
use crate::key_store;
use crate::volume_store::GuardedPods;

/// The address is the same on all machines, because the API has one URL for all of them.
const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 6442);
const PATH: &str = "/bindings";
/// Name of the webhook and of its configuration.
const WEBHOOK: &str = "fencing.revoada.dev";
/// Name of the condition that reports that nobody listens here.
const LISTENER: &str = "fence-address";

/// Serves the routes of a webhook over TLS until the token is cancelled, with the limits of the node's other listeners.
pub type ServeWebhook = fn(TcpListener, TlsAcceptor, Router, CancellationToken) -> BoxFuture<'static, ()>;

/// Waits for the certificate of this node's API server, which its webhooks show too.
pub(super) async fn acceptor(host: &KubernetesHost) -> TlsAcceptor {
    let keys = host.folder.join(flags::KEYS);
    let tls = ServerTls {
        shown: CertificateFiles {
            cert: keys.join("server.crt"),
            key: keys.join("server.key"),
        },
        client_ca: None,
        revoked: None,
        rules: TlsRules::default(),
    };
    // The certificate exists once this node is in the control plane. It is read again whenever it changes.
    loop {
        match tls.config(&[]) {
            Ok(config) => return TlsAcceptor::from(config),
            Err(_) => sleep(limits::COMPONENTS_POLL).await,
        }
    }
}

/// Answers this machine's API server until `stop`.
pub(super) async fn serve(host: Arc<KubernetesHost>, serve_https: ServeWebhook, stop: CancellationToken) {
    let acceptor = acceptor(&host).await;
    let listener = listeners::open(&host, LISTENER, || {
        let bound = std::net::TcpListener::bind(ADDRESS).and_then(|listener| {
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        });
        bound.map_err(|error| {
            format!(
                "cannot listen on {ADDRESS}, so Pods that must not run twice are fenced only after their start: {error}"
            )
        })
    })
    .await;
    let router = Router::new()
        .route(PATH, post(answer))
        .with_state(Arc::new(BindingReviewer {
            host,
            client: Mutex::default(),
        }));
    serve_https(listener, acceptor, router, stop).await;
}

/// Decides about the bindings of one API server.
struct BindingReviewer {
    host: Arc<KubernetesHost>,
    /// The client, and the time at which it was created.
    client: Mutex<Option<(Instant, Arc<KubernetesClient>)>>,
}

/// Answers an `AdmissionReview` (admission.k8s.io/v1).
async fn answer(State(reviewer): State<Arc<BindingReviewer>>, Json(review): Json<Value>) -> Json<Value> {
    let request = &review["request"];
    let reviewed = tokio::time::timeout(limits::BINDING_REVIEW_MAX, reviewer.review(request)).await;
    let late = || Err("the fencing check for its node timed out, and this Pod must not run twice".to_owned());
    let mut response = match reviewed.unwrap_or_else(|_| late()) {
        Ok(true) => {
            json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch(request).to_string())})
        }
        Ok(false) => json!({"allowed": true}),
        Err(why) => json!({"allowed": false, "status": {"code": 503, "message": why}}),
    };
    response["uid"] = request["uid"].clone();
    Json(json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}))
}

/// Returns the patch that gives a binding the annotation, which the API server copies to the Pod.
fn patch(request: &Value) -> Value {
    let annotations = &request["object"]["metadata"]["annotations"];
    match annotations.is_object() {
        true => {
            json!([{"op": "add", "path": format!("/metadata/annotations/{}", ASKS.replace('/', "~1")), "value": "true"}])
        }
        false => json!([{"op": "add", "path": "/metadata/annotations", "value": {ASKS: "true"}}]),
    }
}

impl BindingReviewer {
    /// Returns true if the Pod must not run twice, once its node is fenced. The error says why it is not.
    async fn review(&self, request: &Value) -> Result<bool, String> {
        let binding = &request["object"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (namespace, pod, node) = (
            text(&request["namespace"]),
            text(&request["name"]),
            text(&binding["target"]["name"]),
        );
        let api = self.client()?;
        let asked = async {
            let pod = api.get(&format!("/api/v1/namespaces/{namespace}/pods/{pod}")).await?;
            // A Pod that joins unguarded ones finds its node fenced, and keeps it so without an annotation.
            must_not_run_twice(&api, &[pod], &[GuardedPods::All, GuardedPods::Next]).await
        };
        if !asked.await.map_err(|error| in_full(&error))? {
            return Ok(false);
        }
        // A dry run changes nothing.
        if request["dryRun"] != true {
            let id = self
                .host
                .consensus
                .read(|state| state.roles().by_name(&node).map(|record| record.id));
            let id = id.ok_or_else(|| format!("{node} is not a node of this cluster"))?;
            let fenced = self.host.fencing.fence_node(id).await;
            fenced.map_err(|why| format!("{node} cannot be fenced, and this Pod must not run twice: {why}"))?;
        }
        Ok(true)
    }

    /// Returns a client whose certificate is valid for a while.
    fn client(&self) -> Result<Arc<KubernetesClient>, String> {
        let mut client = self.client.lock();
        if let Some((since, client)) = &*client
            && since.elapsed() < limits::KUBERNETES_LEADER_VALID / 2
        {
            return Ok(client.clone());
        }
        let host = &self.host;
        let keys = key_store::keys(host).map_err(|error| in_full(&error))?;
        let created =
            KubernetesClient::new(&keys, host.servers.clone(), host.now()).map_err(|error| in_full(&error))?;
        Ok(client.insert((Instant::now(), Arc::new(created))).1.clone())
    }
}

/// Makes the API servers ask.
pub(super) async fn register(api: &KubernetesClient, authorities: &str) -> Result<(), KubernetesClientError> {
    fencing::permit(api).await?;
    let rule = json!({
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"],
        "scope": "Namespaced",
    });
    let webhook = json!({
        "name": WEBHOOK, "admissionReviewVersions": ["v1"], "sideEffects": "NoneOnDryRun", "failurePolicy": "Ignore",
        // Without an answer in time, the API server permits the binding.
        "timeoutSeconds": limits::BINDING_REVIEW_MAX.as_secs() + 1,
        "clientConfig": {"url": format!("https://{ADDRESS}{PATH}"), "caBundle": STANDARD.encode(authorities)},
        "rules": [rule],
    });
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": WEBHOOK}, "webhooks": [webhook],
    });
    api.put(
        "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
        &configuration,
    )
    .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_is_added_beside_others() {
        let without = json!({"object": {"metadata": {"name": "db-0"}}});
        assert_eq!(patch(&without)[0]["path"], "/metadata/annotations");
        let with = json!({"object": {"metadata": {"annotations": {"a": "b"}}}});
        assert_eq!(patch(&with)[0]["path"], "/metadata/annotations/revoada.dev~1fence");
    }
}
