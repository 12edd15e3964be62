//! Calls between trusted nodes, with a request and an answer in JSON.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use revoada_attest::NodeId;
use revoada_net::http_body::read_within;
use revoada_rpc::{NodeRpc, RpcLane};
use serde::Serialize;
use serde::de::DeserializeOwned;

const REQUEST_BYTES_MAX: usize = 64 << 10;
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);
/// The largest answer: the certificates of all hosts.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Calls a node, which may be this one.
pub(crate) async fn call<A: DeserializeOwned>(
    rpc: &NodeRpc,
    to: NodeId,
    path: &str,
    request: &(impl Serialize + Sync),
    limit: Duration,
) -> Result<A, Box<dyn Error + Send + Sync>> {
    let request = Request::post(path).body(Body::from(serde_json::to_vec(request)?))?;
    let response = tokio::time::timeout(limit, rpc.send(RpcLane::Subsystems, to, request)).await??;
    if response.status() != StatusCode::OK {
        return Err(format!("it has answered {}", response.status()).into());
    }
    Ok(serde_json::from_slice(
        &read_within(response.into_body(), ANSWER_BYTES_MAX, limit).await?,
    )?)
}

/// Answers the calls of trusted nodes at a path. The handler returns none if this node has no answer now.
pub(crate) fn answer<R, A, F>(
    rpc: &NodeRpc,
    path: &'static str,
    handler: impl Fn(NodeId, R) -> F + Clone + Send + Sync + 'static,
) where
    R: DeserializeOwned + Send,
    A: Serialize,
    F: Future<Output = Option<A>> + Send,
{
    rpc.route(
        path,
        Arc::new(move |asking, request| {
            let handler = handler.clone();
            Box::pin(async move {
                if !asking.standing.trusted {
                    return StatusCode::FORBIDDEN.into_response();
                }
                let body = read_within(request.into_body(), REQUEST_BYTES_MAX, REQUEST_WAIT_MAX).await;
                let Some(request) = body.ok().and_then(|body| serde_json::from_slice(&body).ok()) else {
                    return StatusCode::BAD_REQUEST.into_response();
                };
                match handler(asking.id, request).await {
                    Some(answer) => axum::Json(answer).into_response(),
                    None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
                }
            })
        }),
    );
}
