//! The errors of the native API: a kind, a message, and its causes.
//!
//! Clients rely on the kind; the HTTP status only follows from it, so a client for one transport understands errors
//! from the other. Rejected: RFC 9457 problem documents, whose `type` and `status` would be two more names for the
//! kind.

use std::error::Error;
use std::iter;

use hyper::StatusCode;
use revoada_core::error::{ErrorKind, causes};
use revoada_store::StoreError;
use revoada_store::admin::AdminError;
use serde::{Deserialize, Serialize};

use super::applied::AppliedResource;

/// The greatest number of causes in an error.
const CAUSES_MAX: usize = 16;

/// An error of the native API, in HTTP bodies and in frames.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind, for callers that branch.
    pub kind: ErrorKind,
    /// The error message, without its causes.
    pub message: String,
    /// The causes, the nearest first.
    #[serde(default)]
    pub causes: Vec<String>,
    /// Resources that an apply of several documents had applied before it failed. They stay applied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub applied: Vec<AppliedResource>,
}

/// The body of every HTTP answer that is an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureBody {
    /// The error.
    pub error: Failure,
}

impl Failure {
    /// Makes an error without causes.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            causes: Vec::new(),
            applied: Vec::new(),
        }
    }

    /// Makes an error for invalid input.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    /// Converts an error and its causes.
    pub fn of(kind: ErrorKind, error: &(dyn Error + 'static)) -> Self {
        Self {
            causes: texts(causes(error)),
            ..Self::new(kind, error.to_string())
        }
    }

    /// Makes an error with its own message; its causes are `error` and the causes of that.
    pub fn because(kind: ErrorKind, message: impl Into<String>, error: &(dyn Error + 'static)) -> Self {
        Self {
            causes: texts(iter::once(error).chain(causes(error))),
            ..Self::new(kind, message)
        }
    }

    /// Returns the HTTP status of the kind.
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.kind.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

fn texts<'a>(causes: impl Iterator<Item = &'a (dyn Error + 'static)>) -> Vec<String> {
    causes.take(CAUSES_MAX).map(ToString::to_string).collect()
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let applied = match &error {
            StoreError::PartlyApplied(partly) => partly.applied.iter().map(AppliedResource::from).collect(),
            _ => Vec::new(),
        };
        Self {
            applied,
            ..Self::of(error.kind(), &error)
        }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        Self::of(error.kind(), &error)
    }
}

#[cfg(feature = "server")]
impl axum::response::IntoResponse for Failure {
    fn into_response(self) -> axum::response::Response {
        let status = self.status();
        (status, axum::Json(FailureBody { error: self })).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [ErrorKind; 11] = [
        ErrorKind::NotFound,
        ErrorKind::AlreadyExists,
        ErrorKind::Conflict,
        ErrorKind::Compacted,
        ErrorKind::Invalid,
        ErrorKind::Unsupported,
        ErrorKind::Unauthenticated,
        ErrorKind::Denied,
        ErrorKind::Unavailable,
        ErrorKind::OutcomeUnknown,
        ErrorKind::Exhausted,
    ];

    #[test]
    fn every_kind_has_an_error_status_and_keeps_its_name_in_the_body() {
        for kind in ALL {
            let failure = Failure::new(kind, "what");
            assert!(
                failure.status().is_client_error() || failure.status().is_server_error(),
                "{kind}"
            );
            let body = serde_json::to_value(FailureBody { error: failure }).unwrap();
            assert_eq!(
                body,
                serde_json::json!({"error": {"kind": kind.name(), "message": "what", "causes": []}})
            );
        }
    }

    #[test]
    fn an_error_below_another_is_a_cause_and_is_not_repeated_in_the_message() {
        let error = StoreError::unavailable_because("no quorum", std::io::Error::other("the disk is gone"));
        let failure = Failure::from(error);
        assert_eq!(failure.message, "no quorum");
        assert_eq!(failure.causes, ["the disk is gone"]);
    }
}
