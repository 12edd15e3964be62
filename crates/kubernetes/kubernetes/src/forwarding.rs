//! Forwards calls that this node cannot answer to one that can. Calls that need the keys of Kubernetes, which most
//! nodes of a large cluster cannot open, go to the leader; logs of another machine are requested from its node.
//!
//! They use the connections between nodes and arrive at the same routes, so a client that may call one node may call
//! all of them.

#[cfg(test)]
mod pinned;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_mesh::consensus::{Consensus, ProposeError};
use revoada_mesh::runtime::Runtime;
use revoada_node::subsystem::SubsystemRequest;
use serde::{Deserialize, Serialize};
use tower::ServiceExt as _;

use super::keys::KeysError;
use super::refusal::refused;
use super::routes;
use super::{KubernetesHost, listeners, logs, release_routes, users};
use crate::key_store;

/// Number of the request that forwards a call.
const PASSED_ON: u8 = SubsystemRequest::KubernetesCall.verb();

/// A call, as sent between nodes. None of them has a body.
#[derive(Debug, Serialize, Deserialize)]
struct ForwardedCall {
    method: String,
    /// Path and query.
    uri: String,
}

/// First line of an answer, which its body follows.
#[derive(Debug, Serialize, Deserialize)]
struct ForwardedResponseHead {
    status: u16,
    kind: String,
}

/// Returns the routes for operators.
pub(super) fn for_operators(host: &Arc<KubernetesHost>) -> Router {
    let with_keys = middleware::from_fn_with_state(host.clone(), by_whoever_has_keys);
    let own = logs::routes()
        .merge(listeners::routes())
        .merge(release_routes::routes())
        .merge(users::kubeconfig::routes())
        .with_state(host.clone());
    routes::routes(host.clone()).route_layer(with_keys).merge(own)
}

/// Returns the routes for other nodes.
pub(super) fn for_nodes(host: &Arc<KubernetesHost>) -> Router {
    let own = logs::parts()
        .merge(users::kubeconfig::signing())
        .with_state(host.clone());
    routes::routes(host.clone()).merge(own)
}

/// Answers a call that another node has forwarded. A node without Kubernetes has no `router`.
pub(super) fn answer(router: Option<Router>, call: &[u8]) -> BoxFuture<'static, Bytes> {
    let call = serde_json::from_slice(call).ok();
    async move {
        let (head, body) = match (router, call) {
            (Some(router), Some(call)) => apart(route(router, call).await).await,
            _ => {
                apart(refused(
                    ErrorKind::Unavailable,
                    "Kubernetes is not running on that node yet",
                ))
                .await
            }
        };
        let head = serde_json::to_vec(&head).expect("a head has string keys only");
        [&head[..], b"\n", &body].concat().into()
    }
    .boxed()
}

async fn route(router: Router, call: ForwardedCall) -> Response {
    let request = Request::builder()
        .method(call.method.as_str())
        .uri(call.uri)
        .body(Body::empty());
    match request {
        Ok(request) => router.oneshot(request).await.unwrap_or_else(|never| match never {}),
        Err(error) => refused(ErrorKind::Invalid, &error.to_string()),
    }
}

async fn apart(answer: Response) -> (ForwardedResponseHead, Bytes) {
    let kind = answer.headers().get(header::CONTENT_TYPE);
    let head = ForwardedResponseHead {
        status: answer.status().as_u16(),
        kind: kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default().to_owned(),
    };
    // All answers of this node are smaller.
    let body = to_bytes(answer.into_body(), limits::LINK_FRAME_BYTES_MAX / 2).await;
    (head, body.unwrap_or_default())
}

/// Answers calls that need the keys of Kubernetes, or forwards them to the leader if this node cannot open the keys.
async fn by_whoever_has_keys(State(host): State<Arc<KubernetesHost>>, request: Request, next: Next) -> Response {
    match host.holder_of_keys() {
        Some(leader) => {
            let uri = request.uri().to_string();
            host.pass_on(leader, request.method(), &uri, limits::FORWARDED_CALL_TIMEOUT)
                .await
        }
        None => next.run(request).await,
    }
}

impl KubernetesHost {
    /// Returns the leader, if this node cannot open the keys and another one leads.
    fn holder_of_keys(&self) -> Option<NodeId> {
        let lacks_keys = matches!(key_store::keys(self), Err(KeysError::NotForMe | KeysError::NotMade));
        self.consensus
            .leader()
            .filter(|leader| lacks_keys && *leader != self.me)
    }

    /// Reads one of the routes for other nodes, on a node that has the keys.
    pub(super) async fn ask_with_keys(self: &Arc<Self>, uri: &str) -> Response {
        if let Some(leader) = self.holder_of_keys() {
            return self
                .pass_on(leader, &Method::GET, uri, limits::FORWARDED_CALL_TIMEOUT)
                .await;
        }
        let call = ForwardedCall {
            method: Method::GET.to_string(),
            uri: uri.to_owned(),
        };
        route(for_nodes(self), call).await
    }

    /// Forwards a call to another node.
    pub(super) async fn pass_on(&self, node: NodeId, method: &Method, uri: &str, limit: Duration) -> Response {
        let call = ForwardedCall {
            method: method.to_string(),
            uri: uri.to_owned(),
        };
        let call = serde_json::to_vec(&call).expect("a call has string keys only");
        match ask(self.consensus.clone(), node, call.into(), limit).await {
            Ok(answer) => whole(&answer),
            Err(ProposeError::OutcomeUnknown(why)) if *method != Method::GET => {
                refused(ErrorKind::OutcomeUnknown, &why)
            }
            Err(error) => refused(ErrorKind::Unavailable, &error.to_string()),
        }
    }
}

/// Boxed, because only then does the compiler see that the future is `Send` for any runtime.
fn ask<R: Runtime>(
    consensus: Consensus<R>,
    node: NodeId,
    call: Bytes,
    limit: Duration,
) -> BoxFuture<'static, Result<Bytes, ProposeError>> {
    Box::pin(async move { consensus.ask(node, PASSED_ON, call, limit).await })
}

fn whole(answer: &Bytes) -> Response {
    let parts = || {
        let end = answer.iter().position(|byte| *byte == b'\n')?;
        let head: ForwardedResponseHead = serde_json::from_slice(&answer[..end]).ok()?;
        Some((
            StatusCode::from_u16(head.status).ok()?,
            head.kind,
            answer.slice(end + 1..),
        ))
    };
    match parts() {
        Some((status, kind, body)) => (status, [(header::CONTENT_TYPE, kind)], body).into_response(),
        None => refused(
            ErrorKind::Unavailable,
            "this node cannot decode the other node's response",
        ),
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;

    use super::*;

    #[tokio::test]
    async fn a_forwarded_call_returns_the_status_headers_and_body_unchanged() {
        let call = br#"{"method": "GET", "uri": "/a?b=c"}"#;
        let early = whole(&answer(None, call).await);
        assert_eq!(early.status(), StatusCode::SERVICE_UNAVAILABLE);
        let router = Router::new().route("/a", get(async |request: Request| format!("one\n{}", request.uri())));
        let answer = whole(&answer(Some(router), call).await);
        assert_eq!(answer.status(), StatusCode::OK);
        assert_eq!(answer.headers()[header::CONTENT_TYPE], "text/plain; charset=utf-8");
        let body = to_bytes(answer.into_body(), 99).await.unwrap();
        assert_eq!(body, "one\n/a?b=c");
    }
}
