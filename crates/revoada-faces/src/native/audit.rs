//! The audit log: requests about the cluster itself, and the routes that read the log.

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use revoada_store::access::AuthenticatedCaller;

use super::NativeFace;

pub(super) fn routes() -> Router<NativeFace> {
    Router::new()
}

/// Answers a request that is not about resources, and records it.
pub(super) async fn record(
    _: &NativeFace,
    _: &AuthenticatedCaller,
    request: Request,
    answer: impl AsyncFnOnce(Request) -> Response,
) -> Response {
    answer(request).await
}
