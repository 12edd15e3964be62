//! Adapts the frames of the node transport to the stream of bytes that HTTP/2 needs.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _};
use revoada_mesh::transport::FramedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::FRAME_BYTES_MAX;

/// The frames of a connection as a stream of bytes.
pub(crate) struct FrameBytes {
    frames: Box<dyn FramedStream>,
    unread: BytesMut,
    /// Resolves when the connection has to end. HTTP/2 runs it on a task of its own, which only an error ends.
    ended: Option<BoxFuture<'static, ()>>,
}

impl FrameBytes {
    pub fn new(mut frames: Box<dyn FramedStream>, ended: BoxFuture<'static, ()>) -> Self {
        frames.allow(FRAME_BYTES_MAX);
        Self {
            frames,
            unread: BytesMut::new(),
            ended: Some(ended),
        }
    }
}

impl AsyncRead for FrameBytes {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.ended.take_if(|ended| ended.as_mut().poll(context).is_ready());
        if self.ended.is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        while self.unread.is_empty() {
            match ready!(self.frames.poll_next_unpin(context)) {
                Some(frame) => self.unread = frame?,
                None => return Poll::Ready(Ok(())),
            }
        }
        let count = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread[..count]);
        self.unread.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FrameBytes {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.frames.poll_ready_unpin(context))?;
        let frame = &bytes[..bytes.len().min(FRAME_BYTES_MAX)];
        self.frames.start_send_unpin(Bytes::copy_from_slice(frame))?;
        Poll::Ready(Ok(frame.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.frames.poll_flush_unpin(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.frames.poll_close_unpin(context)
    }
}
