//! Errors of calls to an API server, and their mapping to the store's conditions.
//!
//! After a write, the caller needs to know if the server may have made the change. Most refusals say that it has not;
//! the exceptions come from the middle of the work; a missing response says nothing. Rejected: relying on the server's
//! texts, which change between versions, while the codes do not. Only two refusals have a misleading code and are
//! recognized by their text.

use std::fmt;
use std::time::Duration;

use hyper::StatusCode;
use kube::core::response::Status;
use revoada_core::resource::ResourceRef;
use revoada_store::{Denied, NotFound, StoreError, Unauthenticated};

/// Error of a call.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum KubeCallError {
    /// Nothing was sent.
    #[error("the API server cannot be reached: {0}")]
    NotSent(String),
    /// No credentials are available, so nothing was sent.
    #[error("there are no credentials for the API server: {0}")]
    NoCredentials(String),
    /// The call was sent, and no complete response arrived.
    #[error("the API server did not respond: {0}")]
    NoAnswer(String),
    /// The server returned an error.
    #[error("{0}")]
    Refused(KubeRefusal),
}

/// Error response of a server.
#[derive(Debug, Clone)]
pub(super) struct KubeRefusal {
    pub(super) why: KubeRefusalReason,
    /// Message of the server.
    pub(super) message: String,
    /// Plural name of the kind that the error is about.
    pub(super) about: String,
    /// Time after which the server allows another attempt.
    pub(super) retry_after: Option<Duration>,
}

impl fmt::Display for KubeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the API server returned: {}", self.message)
    }
}

/// Categories of error responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KubeRefusalReason {
    /// The server does not accept the credentials (401).
    Unauthenticated,
    /// The account lacks the permission (403).
    Denied,
    /// The object does not exist, or its namespace or kind does not (404).
    Missing,
    /// The object exists already, or has another version than expected (409).
    Conflict,
    /// The requested version is not available any more (410).
    Expired,
    /// The request is not valid (400, 405, 406, 415, 422).
    Invalid,
    /// The request is too large (413).
    TooLarge,
    /// The server is busy and has not started the work (429, and 503 with a status from the server itself).
    Busy,
    /// The server may have done part of the work (all other codes).
    Unfinished,
}

/// Text of the server (500) for a document with an unknown field.
const UNDECLARED: &str = "failed to create typed patch object";
/// Text of the server (403) while it is starting.
const NOT_READY: &str = "not yet ready to handle request";

/// Longest part of an unstructured response that messages repeat.
const FOREIGN_WORDS_MAX: usize = 200;

impl KubeRefusal {
    /// Parses an error response.
    pub(super) fn of(code: StatusCode, retry_after: Option<Duration>, body: &[u8]) -> Self {
        let status = serde_json::from_slice::<Status>(body).ok();
        // All fields of a status are optional, so any object can be parsed as one.
        let status = status.filter(|status| status.status.is_some());
        let says = |words: &str| status.as_ref().is_some_and(|status| status.message.contains(words));
        let why = match code.as_u16() {
            401 => KubeRefusalReason::Unauthenticated,
            403 if says(NOT_READY) => KubeRefusalReason::Busy,
            403 => KubeRefusalReason::Denied,
            404 => KubeRefusalReason::Missing,
            409 => KubeRefusalReason::Conflict,
            410 => KubeRefusalReason::Expired,
            400 | 405 | 406 | 415 | 422 => KubeRefusalReason::Invalid,
            413 => KubeRefusalReason::TooLarge,
            429 => KubeRefusalReason::Busy,
            500 if says(UNDECLARED) => KubeRefusalReason::Invalid,
            // A proxy returns the same code for a call that it has forwarded.
            503 if status.is_some() => KubeRefusalReason::Busy,
            _ => KubeRefusalReason::Unfinished,
        };
        let Some(status) = status else {
            let words: String = String::from_utf8_lossy(body)
                .trim()
                .chars()
                .take(FOREIGN_WORDS_MAX)
                .collect();
            return Self {
                why,
                message: format!("{code}: {words}"),
                about: String::new(),
                retry_after,
            };
        };
        Self {
            why,
            message: status.message,
            about: status.details.map(|details| details.kind).unwrap_or_default(),
            retry_after,
        }
    }
}

impl KubeCallError {
    /// Returns true for a refusal of this category.
    pub(super) fn is(&self, why: KubeRefusalReason) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.why == why)
    }

    /// Returns true if new credentials may help.
    pub(super) fn lacks_credentials(&self) -> bool {
        matches!(self, Self::NoCredentials(_)) || self.is(KubeRefusalReason::Unauthenticated)
    }

    /// Returns the store's condition for a failed read of `what`.
    pub(super) fn of_read(&self, what: impl fmt::Display) -> StoreError {
        match self {
            Self::NotSent(_) | Self::NoAnswer(_) => {
                StoreError::unavailable(format_args!("{what} cannot be read: {self}"))
            }
            Self::NoCredentials(_) => unauthenticated(format_args!("{what} cannot be read: {self}")),
            Self::Refused(refusal) => match refusal.why {
                KubeRefusalReason::Unauthenticated => unauthenticated(format_args!("{what} cannot be read: {refusal}")),
                KubeRefusalReason::Denied => denied(format_args!("{what} cannot be read: {refusal}")),
                KubeRefusalReason::Missing | KubeRefusalReason::Invalid => {
                    StoreError::invalid(format_args!("{what} cannot be read: {refusal}"))
                }
                KubeRefusalReason::Conflict
                | KubeRefusalReason::Expired
                | KubeRefusalReason::TooLarge
                | KubeRefusalReason::Busy
                | KubeRefusalReason::Unfinished => {
                    StoreError::unavailable(format_args!("{what} cannot be read: {refusal}"))
                }
            },
        }
    }

    /// Returns the store's condition for a failed write of `what`, whose kind is called `plural` in paths. Conflicts
    /// with an expected state are up to the caller.
    pub(super) fn of_write(&self, what: &ResourceRef, plural: &str) -> StoreError {
        match self {
            Self::NotSent(_) => StoreError::unavailable(format_args!("{what} was not written: {self}")),
            Self::NoCredentials(_) => unauthenticated(format_args!("{what} was not written: {self}")),
            Self::NoAnswer(_) => StoreError::outcome_unknown(format_args!("{what} was sent, but {self}")),
            Self::Refused(refusal) => match refusal.why {
                KubeRefusalReason::Unauthenticated => {
                    unauthenticated(format_args!("{what} was not written: {refusal}"))
                }
                KubeRefusalReason::Denied => denied(format_args!("{what} was not written: {refusal}")),
                KubeRefusalReason::Missing if refusal.about == plural => NotFound {
                    reference: what.clone(),
                }
                .into(),
                // Its namespace or its kind does not exist.
                KubeRefusalReason::Missing | KubeRefusalReason::Invalid => {
                    StoreError::invalid(format_args!("{what} was not written: {refusal}"))
                }
                KubeRefusalReason::TooLarge => StoreError::exhausted(format_args!("{what} was not written: {refusal}")),
                KubeRefusalReason::Conflict | KubeRefusalReason::Expired | KubeRefusalReason::Busy => {
                    StoreError::unavailable(format_args!("{what} was not written: {refusal}"))
                }
                KubeRefusalReason::Unfinished => {
                    StoreError::outcome_unknown(format_args!("{what} was sent, but {refusal}"))
                }
            },
        }
    }
}

fn unauthenticated(what: fmt::Arguments<'_>) -> StoreError {
    Unauthenticated {
        what: what.to_string(),
        source: None,
    }
    .into()
}

fn denied(what: fmt::Arguments<'_>) -> StoreError {
    Denied {
        what: what.to_string(),
        source: None,
    }
    .into()
}

#[cfg(test)]
mod tests {
    use revoada_core::error::ErrorKind::{self, *};

    use super::*;

    fn site() -> ResourceRef {
        ResourceRef {
            group: "apps".to_owned(),
            kind: "Deployment".to_owned(),
            namespace: "web".to_owned(),
            name: "site".to_owned(),
        }
    }

    fn refused(code: u16, body: &str) -> KubeCallError {
        KubeCallError::Refused(KubeRefusal::of(
            StatusCode::from_u16(code).unwrap(),
            None,
            body.as_bytes(),
        ))
    }

    #[test]
    fn every_answer_of_a_server_has_its_condition() {
        let status = r#"{"kind":"Status","status":"Failure","message":"no","details":{"kind":"deployments"}}"#;
        let kinds = |code: u16, body: &str| {
            let error = refused(code, body);
            (
                error.of_read("Deployment").kind(),
                error.of_write(&site(), "deployments").kind(),
            )
        };
        let expected: [(u16, ErrorKind, ErrorKind); 14] = [
            (400, Invalid, Invalid),
            (401, Unauthenticated, Unauthenticated),
            (403, Denied, Denied),
            (404, Invalid, NotFound),
            (409, Unavailable, Unavailable),
            (410, Unavailable, Unavailable),
            (413, Unavailable, Exhausted),
            (415, Invalid, Invalid),
            (422, Invalid, Invalid),
            (429, Unavailable, Unavailable),
            (500, Unavailable, OutcomeUnknown),
            (502, Unavailable, OutcomeUnknown),
            (503, Unavailable, Unavailable),
            (504, Unavailable, OutcomeUnknown),
        ];
        for (code, read, write) in expected {
            assert_eq!(kinds(code, status), (read, write), "{code}");
        }
        // A proxy's own response does not tell what the server has done.
        assert_eq!(kinds(503, "error trying to reach service").1, OutcomeUnknown);
        let undeclared = status.replace(
            "no",
            "failed to create typed patch object (web/site): .spec.x: field not declared",
        );
        assert_eq!(kinds(500, &undeclared).1, Invalid);
        let starting = status.replace("no", "deployments is forbidden: not yet ready to handle request");
        assert_eq!(kinds(403, &starting).1, Unavailable);
        let namespace = status.replace("deployments", "namespaces");
        assert_eq!(kinds(404, &namespace).1, Invalid);
    }

    #[test]
    fn silence_is_unknown_only_for_what_was_sent() {
        let why = || "connection refused".to_owned();
        assert_eq!(KubeCallError::NotSent(why()).of_write(&site(), "").kind(), Unavailable);
        assert_eq!(
            KubeCallError::NoCredentials(why()).of_write(&site(), "").kind(),
            Unauthenticated
        );
        assert_eq!(
            KubeCallError::NoAnswer(why()).of_write(&site(), "").kind(),
            OutcomeUnknown
        );
        assert_eq!(KubeCallError::NoAnswer(why()).of_read("").kind(), Unavailable);
    }
}
