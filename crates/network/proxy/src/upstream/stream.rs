//! A connection to a replica that can be aborted. A machine that has lost power closes nothing.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use revoada_net::byte_stream::ByteStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A stream whose reads and writes fail instead of waiting once a token is cancelled. One task must do both.
pub struct ReplicaStream {
    stream: Box<dyn ByteStream>,
    aborted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// A write to a connection that the replica has closed waits instead of failing. A server that refuses an upload closes
    /// without reading it, and its response can still be read. Without one, the read fails.
    pub prefers_reading: bool,
}

impl ReplicaStream {
    pub fn new(stream: Box<dyn ByteStream>, abort: &CancellationToken) -> Self {
        Self {
            stream,
            // A token of its own, so that connections do not contend for one lock.
            aborted: Box::pin(abort.child_token().cancelled_owned()),
            prefers_reading: false,
        }
    }

    fn unless_aborted<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_pending() && self.aborted.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        polled
    }

    fn written<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        let is_closed =
            matches!(&polled, Poll::Ready(Err(error)) if matches!(error.kind(), BrokenPipe | ConnectionReset));
        let waits = is_closed && self.prefers_reading;
        self.unless_aborted(context, if waits { Poll::Pending } else { polled })
    }
}

impl AsyncRead for ReplicaStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.unless_aborted(context, polled)
    }
}

impl AsyncWrite for ReplicaStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(context, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.written(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.written(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.unless_aborted(context, polled)
    }
}
