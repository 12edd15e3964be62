//! Answers the `TokenReview`s and `SubjectAccessReview`s of this node's API server.
//!
//! The listener is on loopback, at a port that the kernel chooses, and answers only callers with a secret from the folder of
//! keys. Both last as long as the node's process, and so does the API server. Only requests of `revoada:user:NAME` are authorized
//! here, so components and client certificates do not depend on it.
//!
//! An API server caches every accepted token for 10 s, whatever its flags say (`TokenSuccessCacheTTL` in
//! pkg/kubeapiserver/options/authentication.go). So the user's `extra` carries the label of the credential, and each
//! authorization checks that again.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Json, Router};
use parking_lot::Mutex;
use revoada_core::access::token_digest;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_net::random::random_bytes;
use revoada_store::StoreError;
use revoada_store::access::Credential;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::credentials::{KubeconfigTokenKey, TOKEN_PREFIX, label_of};
use super::request::ReviewedRequest;
use crate::KubernetesHost;
use crate::admission::{self, ServeWebhook};
use crate::files::SettingsFile;
use crate::flags::{AUTHORIZERS, KEYS, WEBHOOK_KUBECONFIG};
use crate::keys::KubernetesKeys;
use crate::kubeconfig::{self, KubeconfigCredentials};

/// The beginning of a user's name in Kubernetes.
const USER_PREFIX: &str = "revoada:user:";
/// Key in a user's `extra` for the label of the credential.
const LABEL: &str = "revoada.dev/credential";
/// Key in a user's `extra` that marks an API token, whose connection has no label.
const API_TOKEN: &str = "revoada.dev/api-token";
const PATH: &str = "/reviews";

/// A webhook whose listener is open but not served yet.
pub(crate) struct BoundUserWebhook {
    /// The webhook.
    pub webhook: UserWebhook,
    /// Its listener on the loopback address.
    pub listener: TcpListener,
}

/// The webhook of a node.
pub(crate) struct UserWebhook {
    address: SocketAddr,
    secret: String,
    /// The absolute path of the file with both.
    kubeconfig: String,
    /// The keys of the tokens that the API server accepts. They outlast the node's role, as its files do.
    token_keys: Mutex<Vec<KubeconfigTokenKey>>,
    /// Notified when the API server's files exist.
    supplied: Notify,
}

impl UserWebhook {
    /// Opens its listener. `folder` is the absolute one in which the API server runs.
    pub fn bind(folder: &Path) -> io::Result<BoundUserWebhook> {
        let kubeconfig = folder
            .join(KEYS)
            .join(WEBHOOK_KUBECONFIG)
            .into_os_string()
            .into_string();
        let kubeconfig = kubeconfig.map_err(|_| io::Error::other("the path of the node's folder is not UTF-8"))?;
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let webhook = Self {
            address: listener.local_addr()?,
            secret: blake3::Hash::from_bytes(random_bytes()?).to_string(),
            kubeconfig,
            token_keys: Mutex::default(),
            supplied: Notify::new(),
        };
        Ok(BoundUserWebhook {
            webhook,
            listener: TcpListener::from_std(listener)?,
        })
    }

    /// Accepts the tokens that these keys have signed, and no others.
    pub fn trust(&self, keys: Option<&KubernetesKeys>) {
        let sets = keys.into_iter().flat_map(KubernetesKeys::trusted);
        *self.token_keys.lock() = sets.map(KubeconfigTokenKey::of).collect();
        if keys.is_some() {
            self.supplied.notify_one();
        }
    }

    /// Returns the API server's files.
    pub fn files(&self) -> Vec<SettingsFile> {
        let credentials = KubeconfigCredentials::Webhook {
            authority: "ca.crt",
            token: &self.secret,
        };
        let url = format!("{}{PATH}", self.address);
        let kubeconfig = kubeconfig::render("revoada", "kube-apiserver", url, &credentials);
        let webhook = json!({
            // Zero would mean the default, five minutes. A cached answer could begin a watch after its connections were closed.
            "authorizedTTL": "1ns", "unauthorizedTTL": "1ns",
            "timeout": format!("{}s", limits::KUBERNETES_REVIEW_MAX.as_secs() + 2),
            "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1",
            "failurePolicy": "Deny",
            "connectionInfo": {
                "type": "KubeConfigFile", "kubeConfigFile": self.kubeconfig,
            },
            "matchConditions": [{"expression": format!("request.user.startsWith('{USER_PREFIX}')")}],
        });
        let authorizers = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
            "authorizers": [
                {"type": "Node", "name": "node"},
                {"type": "Webhook", "name": "revoada", "webhook": webhook},
                {"type": "RBAC", "name": "rbac"},
            ],
        });
        vec![
            SettingsFile {
                name: WEBHOOK_KUBECONFIG,
                text: kubeconfig,
            },
            SettingsFile {
                name: AUTHORIZERS,
                text: authorizers.to_string(),
            },
        ]
    }
}

/// Answers this node's API server until `stop`.
pub(crate) async fn serve(
    host: Arc<KubernetesHost>,
    listener: TcpListener,
    serve_https: ServeWebhook,
    stop: CancellationToken,
) {
    let Some(webhook) = &host.webhook else { return };
    webhook.supplied.notified().await;
    let acceptor = admission::acceptor(&host).await;
    let expected = blake3::hash(format!("Bearer {}", webhook.secret).as_bytes());
    let router = Router::new()
        .route(PATH, post(answer))
        .layer(middleware::from_fn_with_state(expected, only_api_server))
        .with_state(host);
    serve_https(listener, acceptor, router, stop).await;
}

async fn only_api_server(State(expected): State<blake3::Hash>, request: Request, next: Next) -> Response {
    let shown = request.headers().get(header::AUTHORIZATION);
    // blake3's comparison takes the same time whatever differs.
    if shown.map(|shown| blake3::hash(shown.as_bytes())) != Some(expected) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    next.run(request).await
}

async fn answer(State(host): State<Arc<KubernetesHost>>, Json(review): Json<Value>) -> Response {
    let spec = &review["spec"];
    let status = match review["kind"].as_str() {
        Some("TokenReview") => match authenticate(&host, spec["token"].as_str().unwrap_or_default()).await {
            Some(user) => json!({"authenticated": true, "user": user}),
            None => json!({"authenticated": false}),
        },
        Some("SubjectAccessReview") => match authorize(&host, spec).await {
            Ok(()) => json!({"allowed": true}),
            // The client gets an error that it retries, not "forbidden".
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                return (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response();
            }
            Err(error) => json!({"allowed": false, "denied": true, "reason": error.to_string()}),
        },
        _ => return StatusCode::BAD_REQUEST.into_response(),
    };
    Json(json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "status": status})).into_response()
}

/// Returns the `UserInfo` for the token of a kubeconfig, or for a user's API token.
async fn authenticate(host: &KubernetesHost, token: &str) -> Option<Value> {
    let credentials = &host.credentials;
    let (caller, extra) = if token.starts_with(TOKEN_PREFIX) {
        let (keys, now_ms) = (&host.webhook.as_ref()?.token_keys, (host.clock_ms)());
        let label = keys.lock().iter().find_map(|key| key.verify(token, now_ms))?;
        (credentials.caller(label).await.ok()?, json!({LABEL: [label]}))
    } else if token.starts_with("eyJ") && token.contains('.') {
        // A JWT that Kubernetes has refused, such as the expired token of a service account.
        return None;
    } else {
        let credential = Credential::Token(token_digest(token));
        let caller = credentials.authenticate(credential.clone()).await.ok()?;
        // `operator` has no label: it uses a client certificate.
        let label = label_of(&credentials.access().at_hand(), caller.user(), &credential)?;
        (caller, json!({LABEL: [label], API_TOKEN: ["true"]}))
    };
    Some(json!({"username": format!("{USER_PREFIX}{}", caller.user()), "extra": extra}))
}

/// Returns an error unless the user may make the request.
async fn authorize(host: &KubernetesHost, spec: &Value) -> Result<(), StoreError> {
    let (credentials, request) = (&host.credentials, ReviewedRequest::new(spec));
    let user = spec["user"].as_str().and_then(|user| user.strip_prefix(USER_PREFIX));
    let user = user.unwrap_or_default();
    if request.is_stream() {
        // The node that forwards the connection may have seen a revocation already, and would not close it for that again.
        let newest = timeout(limits::KUBERNETES_REVIEW_MAX, credentials.access().newest()).await;
        if !matches!(newest, Ok(Ok(_))) {
            return Err(StoreError::unavailable("this API server's node cannot reach a quorum"));
        }
    }
    let caller = match spec["extra"][LABEL][0].as_str() {
        Some(label) => credentials.caller(label).await?,
        // Somebody impersonates the user, or asks about it.
        None => credentials.authenticate(Credential::Certificate(user.into())).await?,
    };
    if **caller.user() != *user {
        return Err(StoreError::unauthenticated("this credential belongs to another user"));
    }
    let Some(permission) = request.permission() else {
        return Ok(());
    };
    let mut decision = caller.require(&permission).await;
    if decision.is_ok() && request.is_stream() && !spec["extra"][API_TOKEN].is_null() {
        decision = Err(StoreError::denied(
            "an API token cannot open a watch or other stream, because revoking it would not close the stream: run `revoada \
             kubeconfig` with this token, and use that file",
        ));
    }
    // Without a label, somebody else asks about this user.
    if spec["extra"][LABEL][0].is_string() {
        host.audit.record_decision(user, &permission, decision.is_ok());
    }
    decision
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_caller_with_the_secret_gets_an_answer() {
        let guard = middleware::from_fn_with_state(blake3::hash(b"Bearer secret"), only_api_server);
        let router: Router = Router::new().route(PATH, post(async || "")).layer(guard);
        for (shown, status) in [(Some("Bearer secret"), 200), (Some("Bearer other"), 401), (None, 401)] {
            let mut request = Request::post(PATH);
            if let Some(shown) = shown {
                request = request.header(header::AUTHORIZATION, shown);
            }
            let answer = router.clone().oneshot(request.body(Body::empty()).unwrap()).await;
            assert_eq!(answer.unwrap().status(), status);
        }
    }
}
