//! Reads the whole body of a request or a response, within limits of size and time.
//!
//! Rejected: axum's `to_bytes`, which has no limit of time, and one error for a large body and a broken one.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Body;

/// The reason why a body was not read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// It has more bytes than this limit.
    #[error("the body is larger than {0} bytes")]
    TooLarge(usize),
    /// It did not end within this time.
    #[error("the body did not arrive within {0:?}")]
    TooSlow(Duration),
    /// The connection broke, or the framing is invalid.
    #[error("the body ended early")]
    Broken(#[source] Box<dyn Error + Send + Sync>),
}

impl From<BodyError> for io::Error {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooSlow(_) => Self::new(io::ErrorKind::TimedOut, error),
            BodyError::TooLarge(_) | BodyError::Broken(_) => Self::other(error),
        }
    }
}

/// Reads a body to its end.
pub async fn read_within<B>(body: B, bytes_max: usize, wait_max: Duration) -> Result<Bytes, BodyError>
where
    B: Body<Error: Into<Box<dyn Error + Send + Sync>>>,
{
    match tokio::time::timeout(wait_max, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(BodyError::TooLarge(bytes_max)),
        Ok(Err(error)) => Err(BodyError::Broken(error)),
        Err(_) => Err(BodyError::TooSlow(wait_max)),
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::{self, Stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    async fn read(frames: impl Stream<Item = io::Result<Frame<Bytes>>>) -> Result<Bytes, String> {
        let read = read_within(StreamBody::new(frames), 4, Duration::from_secs(5)).await;
        read.map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_a_broken_and_a_slow_body_have_different_errors() {
        let data = |text: &'static str| Ok(Frame::data(Bytes::from(text)));
        assert_eq!(read(stream::iter([data("ab"), data("cd")])).await.unwrap(), "abcd");
        let large = read(stream::iter([data("ab"), data("cde")])).await;
        assert_eq!(large.unwrap_err(), "the body is larger than 4 bytes");
        let broken = read(stream::iter([data("ab"), Err(io::ErrorKind::ConnectionReset.into())])).await;
        assert_eq!(broken.unwrap_err(), "the body ended early");
        let slow = read(stream::pending()).await;
        assert_eq!(slow.unwrap_err(), "the body did not arrive within 5s");
    }
}
