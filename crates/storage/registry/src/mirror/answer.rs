//! An answer of upstream, or of a host that upstream names.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::header::CONTENT_LENGTH;
use hyper::{HeaderMap, StatusCode};
use revoada_net::http_body::{BodyError, read_within};
use revoada_net::web_client::{WebAnswer, WebError};
use tokio::time::timeout;

use super::failure::UpstreamError;
use super::limits::LONG_WAIT;

/// An answer whose body is not read yet. Dropping it closes its connection.
pub(super) struct UpstreamAnswer(WebAnswer);

impl UpstreamAnswer {
    /// Takes the end of a request's redirects. A refusal of another host says nothing about the caller, and its challenge
    /// must not get the credentials.
    pub fn of(answer: WebAnswer) -> Result<Self, UpstreamError> {
        if !answer.is_at_origin && matches!(answer.status.as_u16(), 401 | 403) {
            let reason = format!(
                "it redirects to {}, which answers {}",
                answer.url.authority, answer.status
            );
            return Err(UpstreamError::Unusable(reason));
        }
        Ok(Self(answer))
    }

    pub const fn status(&self) -> StatusCode {
        self.0.status
    }

    pub const fn headers(&self) -> &HeaderMap {
        &self.0.headers
    }

    /// Returns true if the server is on this machine.
    pub const fn is_local(&self) -> bool {
        self.0.is_local
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.headers.get(name)?.to_str().ok()
    }

    pub fn size_bytes(&self) -> Option<u64> {
        self.header(CONTENT_LENGTH.as_str())?.parse().ok()
    }

    /// Reads the whole body.
    pub async fn bytes(self, bytes_max: usize, wait: Duration) -> Result<Bytes, UpstreamError> {
        let read = read_within(self.0.body, bytes_max, wait).await;
        read.map_err(|error| match error {
            BodyError::TooLarge(_) => {
                UpstreamError::Unusable(format!("the answer is larger than {} KiB", bytes_max >> 10))
            }
            BodyError::TooSlow(_) => silent(wait),
            BodyError::Broken(source) => UpstreamError::down(&*source),
        })
    }

    /// Reads the next bytes of the body; none at its end.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        let frame = timeout(LONG_WAIT, self.0.body.frame()).await;
        let frame = frame.map_err(|_| silent(LONG_WAIT))?.transpose();
        let frame = frame.map_err(|error| UpstreamError::down(&error))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

fn silent(wait: Duration) -> UpstreamError {
    WebError::Silent(wait).into()
}
