//! Counts the bytes of the frames between this node and each other one, for metrics.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures::{Sink, Stream};
use revoada_store::TrafficCounters;

use super::{ChannelBinding, FramedStream};

/// The frames of a connection, whose bytes are counted.
pub struct CountedFrames<F> {
    frames: F,
    bytes: Arc<TrafficCounters>,
}

impl<F> CountedFrames<F> {
    /// Counts the bytes of `frames` in `bytes`.
    pub(super) fn new(frames: F, bytes: Arc<TrafficCounters>) -> Self {
        Self { frames, bytes }
    }

    /// Returns the frames.
    #[cfg(test)]
    pub fn uncounted(self) -> F {
        self.frames
    }
}

impl<F: FramedStream> Stream for CountedFrames<F> {
    type Item = io::Result<BytesMut>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let frame = ready!(Pin::new(&mut self.frames).poll_next(context));
        if let Some(Ok(frame)) = &frame {
            self.bytes.receive(frame.len());
        }
        Poll::Ready(frame)
    }
}

impl<F: FramedStream> Sink<Bytes> for CountedFrames<F> {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.frames).poll_ready(context)
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Bytes) -> io::Result<()> {
        self.bytes.send(frame.len());
        Pin::new(&mut self.frames).start_send(frame)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.frames).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.frames).poll_close(context)
    }
}

impl<F: FramedStream> FramedStream for CountedFrames<F> {
    fn allow(&mut self, frame_bytes_max: usize) {
        self.frames.allow(frame_bytes_max);
    }

    fn binding(&self) -> io::Result<ChannelBinding> {
        self.frames.binding()
    }
}
