//! Reads the body of a request, as long as it makes progress.
//!
//! Only the time in which the node waits for the client counts, so a slow disk ends no upload. Rejected: a time limit between
//! two pieces, which one byte a minute satisfies.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout};

use crate::limits::{BODY_LINGER_MAX, BODY_PROGRESS_BYTES_MIN, BODY_WAIT_MAX};
use crate::{RegistryCode, RegistryError};

/// The body of a request.
pub struct PacedBody {
    body: Body,
    /// The bytes since the last sufficient progress, and the time spent waiting for them.
    recent_bytes: usize,
    waited: Duration,
    has_ended: bool,
}

impl PacedBody {
    pub fn new(body: Body) -> Self {
        Self {
            has_ended: body.is_end_stream(),
            body,
            recent_bytes: 0,
            waited: Duration::ZERO,
        }
    }

    /// Returns the next piece; none at the end. Cancel-safe.
    ///
    /// # Errors
    /// The body was cut, or is too slow.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RegistryError> {
        while !self.has_ended {
            let began = Instant::now();
            let frame = timeout(BODY_WAIT_MAX.saturating_sub(self.waited), self.body.frame()).await;
            self.waited += began.elapsed();
            self.has_ended = !matches!(frame, Ok(Some(Ok(_))));
            let Some(frame) = frame.map_err(|_| too_slow())? else {
                break;
            };
            let Ok(piece) = frame.map_err(|_| cut())?.into_data() else {
                continue;
            };
            self.recent_bytes += piece.len();
            if self.recent_bytes >= BODY_PROGRESS_BYTES_MIN {
                (self.recent_bytes, self.waited) = (0, Duration::ZERO);
            }
            return Ok(Some(piece));
        }
        Ok(None)
    }

    /// Discards the rest for a moment. A socket that closes with unread bytes resets the connection, and the client would report
    /// that instead of the reason for the refusal.
    pub fn linger(mut self) {
        if !self.has_ended {
            let discard = async move { while let Ok(Some(_)) = self.next().await {} };
            tokio::spawn(timeout(BODY_LINGER_MAX, discard));
        }
    }
}

fn too_slow() -> RegistryError {
    let why = format!(
        "the client sent less than {} KiB in {} s: resume the upload, or push again",
        BODY_PROGRESS_BYTES_MIN >> 10,
        BODY_WAIT_MAX.as_secs()
    );
    RegistryError::new(RegistryCode::BlobUploadInvalid, why).with_status(StatusCode::REQUEST_TIMEOUT)
}

fn cut() -> RegistryError {
    let why = "the connection closed before the body was complete: resume the upload, or push again";
    RegistryError::new(RegistryCode::BlobUploadInvalid, why)
}
