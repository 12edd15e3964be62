//! Refusals: Nomad's status and text for its tools, and revoada's kind of error in a header.

use std::fmt::Display;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_jobspec::InvalidJob;
use revoada_scheduler::WorkRefused;
use revoada_store::StoreError;

use crate::{JobsUnavailable, WorkFailure};

/// The header with the name of a refusal's [`ErrorKind`].
pub(crate) const ERROR_HEADER: &str = "x-revoada-error";
pub(crate) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

/// A request that is not carried out, or whose outcome is unknown.
#[derive(Debug, Clone)]
pub(crate) struct NomadRefusal {
    pub status: StatusCode,
    pub kind: ErrorKind,
    pub text: String,
}

impl NomadRefusal {
    pub fn new(status: StatusCode, kind: ErrorKind, text: impl Display) -> Self {
        let text = text.to_string();
        Self { status, kind, text }
    }

    pub fn bad_request(text: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, ErrorKind::Invalid, text)
    }

    pub fn not_found(text: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, ErrorKind::NotFound, text)
    }

    /// Makes the 500 with which Nomad reports everything that its servers refuse.
    pub fn of_server(kind: ErrorKind, text: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, kind, text)
    }

    pub fn denied(reason: impl Display) -> Self {
        let text = format_args!("Permission denied: {reason}");
        Self::new(StatusCode::FORBIDDEN, ErrorKind::Denied, text)
    }

    pub fn unsupported(text: impl Display) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, ErrorKind::Unsupported, text)
    }

    pub fn invalid_method() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, ErrorKind::Invalid, "Invalid method")
    }

    pub fn job_not_found() -> Self {
        Self::not_found("job not found")
    }

    pub fn no_route() -> Self {
        Self::not_found("404 page not found")
    }

    /// Turns the 500 of invalid input into a 400, for the routes on which Nomad does.
    pub fn invalid_as_bad_request(mut self) -> Self {
        if self.kind == ErrorKind::Invalid {
            self.status = StatusCode::BAD_REQUEST;
        }
        self
    }

    pub fn into_response(self) -> Response {
        let mut response = response_of(self.status, PLAIN_TEXT, self.text.into());
        let kind = HeaderValue::from_static(self.kind.name());
        response.headers_mut().insert(ERROR_HEADER, kind);
        response
    }
}

/// Makes a response whose type no browser guesses.
pub(crate) fn response_of(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl From<JobsUnavailable> for NomadRefusal {
    fn from(error: JobsUnavailable) -> Self {
        Self::of_server(ErrorKind::Unavailable, error)
    }
}

impl From<WorkRefused> for NomadRefusal {
    fn from(refused: WorkRefused) -> Self {
        match refused {
            WorkRefused::NotFound(text) => Self::not_found(text),
            WorkRefused::Invalid(text) => Self::of_server(ErrorKind::Invalid, text),
            WorkRefused::Conflict(text) => Self::of_server(ErrorKind::Conflict, text),
        }
    }
}

impl From<WorkFailure> for NomadRefusal {
    fn from(failure: WorkFailure) -> Self {
        match failure {
            WorkFailure::Refused(refused) => refused.into(),
            WorkFailure::Unavailable(error) => error.into(),
            WorkFailure::NotStored(_) => Self::of_server(ErrorKind::Exhausted, failure),
            WorkFailure::OutcomeUnknown => Self::of_server(ErrorKind::OutcomeUnknown, failure),
        }
    }
}

impl From<InvalidJob> for NomadRefusal {
    fn from(invalid: InvalidJob) -> Self {
        Self::of_server(ErrorKind::Invalid, invalid)
    }
}

impl From<StoreError> for NomadRefusal {
    fn from(error: StoreError) -> Self {
        match error.kind() {
            kind @ (ErrorKind::Denied | ErrorKind::Unauthenticated) => Self {
                kind,
                ..Self::denied(ErrorChain(&error))
            },
            kind => Self::of_server(kind, ErrorChain(&error)),
        }
    }
}
