//! One end of a simulated connection: the frames that it sends and receives.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures::{Sink, Stream};
use openraft_rt::Instant as _;
use revoada_mesh::transport::{ChannelBinding, FramedStream};

use super::{MachineIndex, SimConnection, SimNetwork, reset};
use crate::executor::SimInstant;

/// Bytes that the kernels on both sides buffer in one direction of a connection.
const WINDOW_BYTES: usize = 4 << 20;

/// One end of a connection.
pub struct SimFrames {
    net: Arc<SimNetwork>,
    connection: Arc<SimConnection>,
    /// 0 for the calling side: the index of the pipe that it writes to.
    side: usize,
}

impl SimFrames {
    pub(super) fn new(net: Arc<SimNetwork>, connection: Arc<SimConnection>, side: usize) -> Self {
        Self { net, connection, side }
    }

    fn way(&self) -> (MachineIndex, MachineIndex) {
        (self.connection.ends[self.side], self.connection.ends[1 - self.side])
    }

    fn finish(&self) {
        let (from, to) = self.way();
        let mut ways = self.net.0.lock();
        if !ways.powered.contains(&from) {
            return;
        }
        let delay = ways.delay(from, to);
        let whole = ways.whole(from, to);
        drop(ways);
        let mut state = self.connection.state.lock();
        if whole {
            let pipe = &mut state.pipes[self.side];
            pipe.closed = Some((SimInstant::now() + delay).max(pipe.last));
            state.wake();
        } else {
            // The other side does not notice, and finds the connection closed once the way is repaired.
            state.half_broken[self.side] = true;
            drop(state);
            self.net.doom(&self.connection);
        }
    }
}

impl Drop for SimFrames {
    fn drop(&mut self) {
        self.finish();
    }
}

impl FramedStream for SimFrames {
    fn allow(&mut self, _: usize) {}

    fn binding(&self) -> io::Result<ChannelBinding> {
        // Nobody forges anything here, so the connection's number is enough.
        let mut binding = ChannelBinding::default();
        binding[..8].copy_from_slice(&self.connection.number.to_le_bytes());
        Ok(binding)
    }
}

impl Stream for SimFrames {
    type Item = io::Result<BytesMut>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let now = SimInstant::now();
        let mut state = self.connection.state.lock();
        let over = state.is_over(self.side, now);
        let doomed = state.doomed;
        let pipe = &mut state.pipes[1 - self.side];
        // Messages that have arrived can still be read from a broken connection.
        let arrives = match pipe.queue.front() {
            Some((at, _)) if *at <= now => {
                let message = pipe.queue.pop_front().map(|(_, message)| message).unwrap_or_default();
                pipe.bytes -= message.len();
                if let Some(writer) = pipe.writer.take() {
                    writer.wake();
                }
                // Copied only if the sender still holds it.
                let message = message
                    .try_into_mut()
                    .unwrap_or_else(|shared| BytesMut::from(&shared[..]));
                return Poll::Ready(Some(Ok(message)));
            }
            _ if over => return Poll::Ready(Some(Err(reset()))),
            None if pipe.closed.is_some_and(|at| at <= now) => return Poll::Ready(None),
            front => front.map(|(at, _)| *at),
        };
        if !pipe
            .reader
            .as_ref()
            .is_some_and(|reader| reader.will_wake(context.waker()))
        {
            pipe.reader = Some(context.waker().clone());
            pipe.alarm = None;
        }
        if let Some(next) = [arrives, pipe.closed, doomed].into_iter().flatten().min() {
            pipe.wake_reader_at(next);
        }
        Poll::Pending
    }
}

impl Sink<Bytes> for SimFrames {
    type Error = io::Error;

    fn poll_ready(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.connection.state.lock();
        if state.is_over(self.side, SimInstant::now())
            || state.pipes[1 - self.side]
                .closed
                .is_some_and(|at| at <= SimInstant::now())
        {
            return Poll::Ready(Err(reset()));
        }
        let pipe = &mut state.pipes[self.side];
        if pipe.bytes >= WINDOW_BYTES {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, message: Bytes) -> io::Result<()> {
        let (from, to) = self.way();
        let mut ways = self.net.0.lock();
        ways.messages += 1;
        let delay = ways.delay(from, to);
        let (arrives, whole) = (
            !ways.cut.contains_key(&(from, to)) && ways.powered.contains(&to),
            ways.whole(from, to),
        );
        drop(ways);
        if !whole && self.connection.state.lock().doomed.is_none() {
            self.net.doom(&self.connection);
        }
        let mut state = self.connection.state.lock();
        if state.half_broken[1 - self.side] {
            // The other side has closed the connection, and answers with a reset.
            let answered = SimInstant::now() + 2 * delay;
            state.doomed = Some(state.doomed.map_or(answered, |doomed| doomed.min(answered)));
        }
        let pipe = &mut state.pipes[self.side];
        pipe.bytes += message.len();
        if arrives && pipe.stalled.is_empty() {
            let at = (SimInstant::now() + delay).max(pipe.last);
            pipe.last = at;
            pipe.queue.push_back((at, message));
            pipe.wake_reader_at(at);
        } else {
            pipe.stalled.push_back(message);
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.connection.state.lock().is_over(self.side, SimInstant::now()) {
            return Poll::Ready(Err(reset()));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.finish();
        Poll::Ready(Ok(()))
    }
}
