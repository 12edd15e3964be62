//! The requests by which `revoada login` sets podman and docker up.
//!
//! Any program may listen on the registry's port, so the command asks the cluster for a challenge, and the port for its answer.
//! Rejected: comparing the cluster's digest, which is no secret.

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use revoada_core::error::ErrorKind;
use revoada_registry::{EngineLogins, RegistryError};
use revoada_store::access::AuthenticatedCaller;
use serde_json::json;

use crate::listen::error_response;

/// The route of the native API. `GET` returns the registry's port, and `POST` a token.
const ENGINE_LOGIN_PATH: &str = "/v1/content/registry/login";
/// The path on the registry's port that a challenge follows.
const PROOF_PATH: &str = "/revoada/proof/";

/// Returns the routes of a node whose registry has this port. Every user may call them: a token adds no permission.
pub(super) fn routes(logins: EngineLogins, port: Option<u16>) -> Router {
    let issue = move |Extension(caller): Extension<AuthenticatedCaller>| async move {
        let Some(port) = port else {
            return error_response(ErrorKind::Unsupported, "this node does not serve a registry");
        };
        match Box::pin(logins.issue(&caller, port)).await {
            Ok(issued) => ([(header::CACHE_CONTROL, "no-store")], Json(issued)).into_response(),
            Err(error) => error_response(error.kind, &error.message),
        }
    };
    let describe = move || async move { Json(json!({"port": port})) };
    Router::new().route(ENGINE_LOGIN_PATH, get(describe).post(issue))
}

/// Returns the challenge of a request on the registry's port, if it has one.
pub(super) fn challenge_of(request: &Request) -> Option<String> {
    request.uri().path().strip_prefix(PROOF_PATH).map(str::to_owned)
}

/// Answers a challenge.
pub(super) async fn prove(logins: &EngineLogins, port: u16, challenge: &str) -> Response {
    match logins.prove(port, challenge).await {
        Ok(Some(proof)) => proof.into_response(),
        Ok(None) => StatusCode::NOT_FOUND.into_response(),
        Err(error) => RegistryError::from(error).into_response(),
    }
}
