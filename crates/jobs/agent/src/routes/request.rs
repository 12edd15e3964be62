//! Queries, bodies and refusals, in Nomad's forms.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use revoada_core::error::ErrorChain;
use revoada_core::go_syntax::parse_bool;
use revoada_net::http_body::read_within;
use serde_json::Value;

use super::limits::{BODY_BYTES_MAX, REQUEST_TIME_MAX};

/// The media type of files and refusals. A browser never runs a task's file as a page of the API.
pub(super) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The media type of JSON.
pub(super) const JSON: &str = "application/json";

/// An answer, or a refusal.
pub(super) type ClientAnswer = Result<Response, ClientRefusal>;

/// The reason why a request is not served.
#[derive(Debug)]
pub(super) struct ClientRefusal {
    pub status: StatusCode,
    pub text: String,
}

impl ClientRefusal {
    pub fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self {
            status,
            text: text.into(),
        }
    }

    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, text)
    }

    pub fn failed(text: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    pub fn into_answer(self) -> Response {
        let mut answer = typed_answer(PLAIN_TEXT, self.text.into());
        *answer.status_mut() = self.status;
        answer
    }
}

pub(super) fn typed_answer(media_type: &'static str, body: Body) -> Response {
    ([(CONTENT_TYPE, media_type), (X_CONTENT_TYPE_OPTIONS, "nosniff")], body).into_response()
}

pub(super) fn json_answer(value: &Value) -> Response {
    typed_answer(JSON, value.to_string().into())
}

/// Reads an object; an empty body is `null`.
pub(super) async fn json_body(body: Body) -> Result<Value, ClientRefusal> {
    let invalid = |reason: &dyn std::fmt::Display| ClientRefusal::invalid(format!("Failed to decode body: {reason}"));
    let read = read_within(body, BODY_BYTES_MAX, REQUEST_TIME_MAX).await;
    let bytes = read.map_err(|error| invalid(&ErrorChain(&error)))?;
    if bytes.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    let fields: Option<_> = serde_json::from_slice(&bytes).map_err(|error| invalid(&error))?;
    Ok(Value::Object(fields.unwrap_or_default()))
}

/// Runs work on files outside the node's thread.
pub(super) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ClientRefusal> + Send + 'static,
) -> Result<T, ClientRefusal> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| ClientRefusal::failed(error.to_string()))?
}

/// The parameters of a request. One that is empty counts as absent.
pub(super) struct ClientQuery(Vec<(String, String)>);

impl ClientQuery {
    pub fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|pair| pair.0 == name);
        found.map(|pair| pair.1.as_str()).filter(|value| !value.is_empty())
    }

    pub fn required(&self, name: &str, what: &str) -> Result<&str, ClientRefusal> {
        self.text(name)
            .ok_or_else(|| ClientRefusal::invalid(format!("must provide {what}")))
    }

    pub fn flag(&self, name: &str, default: bool) -> Result<bool, ClientRefusal> {
        let Some(text) = self.text(name) else {
            return Ok(default);
        };
        parse_bool(text).ok_or_else(|| {
            ClientRefusal::invalid(format!(
                "failed to parse {name} field to boolean: parsing {text:?}: invalid syntax"
            ))
        })
    }

    /// Returns a number of bytes; 0 for one that is absent or negative.
    pub fn bytes(&self, name: &str) -> Result<u64, ClientRefusal> {
        let text = self.text(name).unwrap_or("0");
        let number = text.parse().map(|number: i64| u64::try_from(number).unwrap_or(0));
        number.map_err(|_| ClientRefusal::invalid(format!("error parsing {name}: parsing {text:?}: invalid syntax")))
    }
}
