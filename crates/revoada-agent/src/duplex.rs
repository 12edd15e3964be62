//! Byte streams in the bodies of a request and its response, for terminals and for connections between allocations.

use std::io;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};

/// Size of one read, and of the buffer in each direction.
const CHUNK_BYTES: usize = 32 << 10;

/// A connection of any kind.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Returns a body with everything that `reader` gives.
pub fn body_of(reader: Box<dyn AsyncRead + Send + Unpin>) -> Body {
    Body::from_stream(futures::stream::try_unfold(reader, |mut reader| async {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let has_more = reader.read_buf(&mut chunk).await? > 0;
        io::Result::Ok(has_more.then(|| (Bytes::from(chunk), reader)))
    }))
}

/// Returns a stream that reads `incoming`, and the body that gets what is written to it. Each direction ends by itself.
pub fn stream_of(incoming: Body) -> (DuplexStream, Body) {
    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    let (reader, mut writer) = tokio::io::split(far);
    tokio::spawn(async move {
        let mut chunks = incoming.into_data_stream();
        while let Some(Ok(chunk)) = chunks.next().await {
            if writer.write_all(&chunk).await.is_err() {
                return;
            }
        }
        drop(writer.shutdown().await);
    });
    (near, body_of(Box::new(reader)))
}
