//! The errors of the distribution protocol.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use revoada_content::ContentError;
use revoada_core::error::ErrorKind;
use serde::Serialize;
use serde_json::json;

/// An error code of OCI's distribution specification, or of Docker's registry for the failures that it has none for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[expect(missing_docs, reason = "the specification describes them")]
pub enum RegistryCode {
    BlobUnknown,
    BlobUploadInvalid,
    BlobUploadUnknown,
    DigestInvalid,
    ManifestBlobUnknown,
    ManifestInvalid,
    ManifestUnknown,
    NameInvalid,
    NameUnknown,
    SizeInvalid,
    Unauthorized,
    Denied,
    Unsupported,
    Toomanyrequests,
    Unavailable,
    /// The outcome of a write is unknown.
    Unknown,
}

/// The answer to a request that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RegistryError {
    /// Its status.
    pub status: StatusCode,
    /// Its code.
    pub code: RegistryCode,
    /// The problem and the next step. Clients print it.
    pub message: String,
}

impl RegistryError {
    /// Makes an error with the usual status of its code.
    pub fn new(code: RegistryCode, message: impl Into<String>) -> Self {
        use RegistryCode as Code;
        let status = match code {
            Code::BlobUnknown | Code::BlobUploadUnknown | Code::ManifestUnknown | Code::NameUnknown => {
                StatusCode::NOT_FOUND
            }
            Code::Unauthorized => StatusCode::UNAUTHORIZED,
            Code::Denied => StatusCode::FORBIDDEN,
            Code::Unsupported => StatusCode::METHOD_NOT_ALLOWED,
            Code::Toomanyrequests => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Unknown => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_REQUEST,
        };
        Self {
            status,
            code,
            message: message.into(),
        }
    }

    /// Replaces its status.
    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Returns its condition, as the audit log names it.
    pub fn kind(&self) -> ErrorKind {
        match self.status {
            StatusCode::UNAUTHORIZED => ErrorKind::Unauthenticated,
            StatusCode::FORBIDDEN => ErrorKind::Denied,
            StatusCode::NOT_FOUND => ErrorKind::NotFound,
            StatusCode::METHOD_NOT_ALLOWED => ErrorKind::Unsupported,
            StatusCode::CONFLICT => ErrorKind::Conflict,
            StatusCode::PAYLOAD_TOO_LARGE | StatusCode::TOO_MANY_REQUESTS => ErrorKind::Exhausted,
            StatusCode::GATEWAY_TIMEOUT => ErrorKind::OutcomeUnknown,
            status if status.is_server_error() => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        }
    }
}

impl From<ContentError> for RegistryError {
    fn from(ContentError { kind, message }: ContentError) -> Self {
        match kind {
            ErrorKind::NotFound => Self::new(RegistryCode::BlobUnknown, message),
            ErrorKind::Invalid => Self::new(RegistryCode::DigestInvalid, message),
            ErrorKind::Unauthenticated => Self::new(RegistryCode::Unauthorized, message),
            ErrorKind::Denied => Self::new(RegistryCode::Denied, message),
            ErrorKind::Unsupported => Self::new(RegistryCode::Unsupported, message),
            ErrorKind::OutcomeUnknown => Self::new(RegistryCode::Unknown, message),
            // Clients repeat a request after any status from 500 on, which does not help here.
            ErrorKind::Exhausted => {
                Self::new(RegistryCode::SizeInvalid, message).with_status(StatusCode::PAYLOAD_TOO_LARGE)
            }
            _ => Self::new(RegistryCode::Unavailable, message),
        }
    }
}

impl IntoResponse for RegistryError {
    fn into_response(self) -> Response {
        let body = json!({"errors": [{"code": self.code, "message": self.message}]});
        (self.status, Json(body)).into_response()
    }
}
