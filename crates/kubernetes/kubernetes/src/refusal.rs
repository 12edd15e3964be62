//! The refusals of this crate's routes, in the form of the native API.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use serde_json::json;

pub(super) fn refused(kind: ErrorKind, message: &str) -> Response {
    let body = json!({"error": {"kind": kind.name(), "message": message, "causes": []}});
    let status = StatusCode::from_u16(kind.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, Json(body)).into_response()
}

/// Returns the refusal of a validity that no kubeconfig may have.
pub(super) fn refuse_validity(valid: Duration) -> Option<Response> {
    let message = "the validity of a kubeconfig must be between a second and a year";
    (valid.is_zero() || valid > limits::KUBERNETES_USER_VALID_MAX).then(|| refused(ErrorKind::Invalid, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_status_of_the_native_api() {
        let status = |kind| refused(kind, "").status().as_u16();
        assert_eq!(status(ErrorKind::Unsupported), 501);
        assert_eq!(status(ErrorKind::Unavailable), 503);
        assert_eq!(status(ErrorKind::OutcomeUnknown), 504);
    }
}
