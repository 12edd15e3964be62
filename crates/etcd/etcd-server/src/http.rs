//! The HTTP endpoints besides gRPC: version, metrics, health ([`super::health`]), and errors for unknown paths.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{self, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use tonic::Status;

use crate::{EtcdFace, health};

/// The version of etcd whose protocol is served. Clients derive the supported features from it.
pub const SERVED_AS: &str = "3.6.16";
/// The version of the protocol.
pub const API_VERSION: &str = "3.6.0";
/// The version of the protocol as a cluster version, without a patch number.
pub const CLUSTER_VERSION: &str = "3.6";

pub(super) fn router(face: Arc<EtcdFace>) -> Router {
    Router::new()
        .route("/version", get(version))
        .route("/metrics", get(metrics))
        .merge(health::router())
        .with_state(face)
}

/// True if a request is a gRPC call.
pub(super) fn is_grpc<B>(request: &http::Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Answers requests with an unknown path. The answer must never look like success.
pub(super) async fn unknown(request: Request) -> Response {
    let path = request.uri().path();
    if is_grpc(&request) {
        let service = path.trim_start_matches('/').split('/').next().unwrap_or_default();
        return Status::unimplemented(format!("unknown service {service}")).into_http();
    }
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}

async fn version() -> Json<serde_json::Value> {
    Json(json!({"etcdserver": SERVED_AS, "etcdcluster": API_VERSION, "storage": API_VERSION}))
}

async fn metrics(State(face): State<Arc<EtcdFace>>) -> Response {
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4")];
    // The native metrics come last, because they end with an end marker.
    (kind, face.render_metrics() + &(face.metrics)()).into_response()
}
