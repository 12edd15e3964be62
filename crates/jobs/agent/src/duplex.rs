//! Byte streams in the bodies of a request and its response, for terminals and for connections between allocations.

use std::io;
use std::task::Poll;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Size of one read, and of the buffer in each direction.
const CHUNK_BYTES: usize = 32 << 10;

/// Returns a body with everything that `reader` gives.
pub fn body_of(reader: Box<dyn AsyncRead + Send + Unpin>) -> Body {
    Body::from_stream(futures::stream::try_unfold(reader, |mut reader| async {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let has_more = reader.read_buf(&mut chunk).await? > 0;
        io::Result::Ok(has_more.then(|| (Bytes::from(chunk), reader)))
    }))
}

/// A byte stream over two bodies.
pub(crate) struct BodyDuplex {
    pub stream: DuplexStream,
    /// The body that gets what is written to the stream.
    pub outgoing: Body,
}

/// Returns a stream that reads `incoming`, and the body that gets what is written to it. Each direction ends by itself. If the
/// body is dropped before its end, the other side has left: reads end, and writes fail.
pub(crate) fn stream_of(incoming: Body) -> BodyDuplex {
    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    let (reader, mut writer) = tokio::io::split(far);
    let has_left = CancellationToken::new();
    let mut unfinished = Some(has_left.clone().drop_guard());
    tokio::spawn(has_left.run_until_cancelled_owned(async move {
        let mut chunks = incoming.into_data_stream();
        while let Some(Ok(chunk)) = chunks.next().await {
            if writer.write_all(&chunk).await.is_err() {
                return;
            }
        }
        drop(writer.shutdown().await);
    }));
    let end = futures::stream::poll_fn(move |_| {
        unfinished.take().map(DropGuard::disarm);
        Poll::Ready(None)
    });
    BodyDuplex {
        stream: near,
        outgoing: Body::from_stream(body_of(Box::new(reader)).into_data_stream().chain(end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_direction_goes_on_after_the_other_has_ended() {
        let (mut client, far) = tokio::io::duplex(64);
        let BodyDuplex {
            mut stream,
            outgoing: body,
        } = stream_of(body_of(Box::new(far)));
        stream.write_all(b"out").await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(axum::body::to_bytes(body, 64).await.unwrap(), "out");
        client.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_dropped_body_ends_both_directions() {
        let (_client, far) = tokio::io::duplex(64);
        let BodyDuplex { mut stream, .. } = stream_of(body_of(Box::new(far)));
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
        assert!(stream.write_u8(7).await.is_err());
    }
}
