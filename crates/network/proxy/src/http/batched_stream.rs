//! Sends the responses of an HTTP/2 connection that are ready together in one record of TLS and one system call.
//!
//! h2 flushes its stream after each body, so a plain buffer would gather nothing. This stream ignores those flushes. The
//! connection's task flushes it instead, each time before it waits, so no response is delayed.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use revoada_net::byte_stream::ByteStream;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// A buffered stream that only [`Self::drive`] and a shutdown flush. Its clones share the stream, and belong to one task.
#[derive(Clone)]
pub struct BatchedStream(Arc<Mutex<BufWriter<Box<dyn ByteStream>>>>);

impl BatchedStream {
    pub fn new(stream: Box<dyn ByteStream>, batch_bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(BufWriter::with_capacity(batch_bytes_max, stream))))
    }

    /// Runs a connection that writes to a clone of this stream, until it ends or a flush fails.
    pub async fn drive(&self, connection: impl Future) -> io::Result<()> {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            // A flush that has to wait wakes this task, and continues here.
            let _flushed = Pin::new(&mut *self.0.lock()).poll_flush(context)?;
            polled.map(|_| Ok(()))
        })
        .await
    }
}

impl AsyncRead for BatchedStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for BatchedStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::task::Waker;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::timeout;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(120);

    #[tokio::test]
    async fn writes_leave_when_the_connection_waits_and_reach_a_slow_client() {
        // The client takes less at a time than the batch has.
        let (near, mut far) = duplex(4);
        let (batched, mut received) = (BatchedStream::new(Box::new(near), 64), [0; 6]);
        let mut stream = batched.clone();
        for body in [b"one", b"two"] {
            stream.write_all(body).await.unwrap();
            stream.flush().await.unwrap();
        }
        let early = pin!(far.read_u8()).poll(&mut Context::from_waker(Waker::noop()));
        assert!(early.is_pending(), "a flush of the connection sends nothing");
        tokio::spawn(async move { batched.drive(pending::<()>()).await });
        timeout(PATIENCE, far.read_exact(&mut received)).await.unwrap().unwrap();
        assert_eq!(&received, b"onetwo");
    }

    #[tokio::test]
    async fn a_failed_flush_ends_the_connection() {
        let (near, far) = duplex(4);
        drop(far);
        let mut batched = BatchedStream::new(Box::new(near), 64);
        batched.write_all(b"one").await.unwrap();
        let ended = timeout(PATIENCE, batched.drive(pending::<()>())).await.unwrap();
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
