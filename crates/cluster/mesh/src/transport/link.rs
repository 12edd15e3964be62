//! Calls over one connection: many callers share a socket, and answers arrive in any order.
//!
//! A frame is one byte of verb, eight bytes of call number, and a body. The writer takes all queued messages and
//! flushes once, so that a burst of calls costs one write. Rejected: a connection for each caller, because a hundred
//! callers would need a hundred handshakes after every broken connection.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::stream::{SplitSink, SplitStream};
use futures::{FutureExt, SinkExt, StreamExt};
use parking_lot::Mutex;
use revoada_core::limits;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{ChannelBinding, FramedStream, NodeConnection};
use crate::disk_id::PresentedDisk;
use crate::runtime::{Runtime, Tokio};

/// One frame of a link.
#[derive(Debug, Clone)]
pub struct LinkMessage {
    /// The kind of the message; each protocol has its own verbs.
    pub verb: u8,
    /// The number of the call that it belongs to.
    pub call: u64,
    /// The content, in the format of the protocol.
    pub body: Bytes,
}

impl LinkMessage {
    /// Size of a frame before its body.
    pub const HEADER_BYTES: usize = 9;

    /// The last message of a side that closes the connection after it has answered every write that it read. No call has
    /// its number, so older versions ignore it.
    pub const GOODBYE: Self = Self {
        verb: 0,
        call: u64::MAX,
        body: Bytes::new(),
    };

    /// Encodes the message as a frame.
    pub fn encode(&self) -> Bytes {
        let mut frame = Self::header(self.verb, self.call, self.body.len());
        frame.extend_from_slice(&self.body);
        frame.into()
    }

    /// Returns the header of a frame, with capacity for its body.
    fn header(verb: u8, call: u64, body_bytes: usize) -> Vec<u8> {
        let mut frame = Vec::with_capacity(Self::HEADER_BYTES + body_bytes);
        frame.put_u8(verb);
        frame.put_u64_le(call);
        frame
    }

    /// Decodes a frame; returns `None` if it is too short.
    pub fn decode(frame: BytesMut) -> Option<Self> {
        let mut frame = frame.freeze();
        if frame.len() < Self::HEADER_BYTES {
            return None;
        }
        let verb = frame.get_u8();
        let call = frame.get_u64_le();
        Some(Self {
            verb,
            call,
            body: frame,
        })
    }
}

impl From<LinkMessage> for Bytes {
    fn from(message: LinkMessage) -> Self {
        message.encode()
    }
}

/// A message that waits for the writer of a calling side.
enum QueuedCall {
    /// A call, whose body the caller may keep for another attempt: encoding it before its turn would double its memory.
    Message(LinkMessage),
    /// A frame of a stream.
    Encoded(Bytes),
}

impl From<QueuedCall> for Bytes {
    fn from(call: QueuedCall) -> Self {
        match call {
            QueuedCall::Message(message) => message.encode(),
            QueuedCall::Encoded(frame) => frame,
        }
    }
}

/// A call has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LinkCallError {
    /// The link is closed and the call was never sent.
    #[error("the link is closed; nothing was sent")]
    NotSent,
    /// The call was sent, and the link closed before the answer arrived: the outcome is unknown.
    #[error("the connection was lost before the response arrived")]
    Broken,
    /// The call timed out and may have been sent: the outcome is unknown.
    #[error("no answer in time")]
    Late,
    /// Too many calls wait on this link; nothing was sent.
    #[error("too many calls are waiting on this link")]
    Full,
}

type WaitingCalls = Arc<Mutex<Option<BTreeMap<u64, WaitingCall>>>>;

enum WaitingCall {
    Once(oneshot::Sender<Bytes>),
    Stream(mpsc::Sender<Bytes>),
}

/// The calling side of a link. Cheap to clone; the connection closes with the last clone.
pub struct NodeLink<R: Runtime = Tokio> {
    calls: mpsc::Sender<QueuedCall>,
    waiting: WaitingCalls,
    next: Arc<AtomicU64>,
    closed: CancellationToken,
    has_sent_goodbye: Arc<AtomicBool>,
    shown: PresentedDisk,
    address: SocketAddr,
    binding: Option<ChannelBinding>,
    runtime: PhantomData<fn() -> R>,
}

impl<R: Runtime> Clone for NodeLink<R> {
    fn clone(&self) -> Self {
        Self {
            calls: self.calls.clone(),
            waiting: self.waiting.clone(),
            next: self.next.clone(),
            closed: self.closed.clone(),
            has_sent_goodbye: self.has_sent_goodbye.clone(),
            shown: self.shown,
            address: self.address,
            binding: self.binding,
            runtime: PhantomData,
        }
    }
}

impl<R: Runtime> NodeLink<R> {
    /// Starts a link on a connection that this side opened.
    pub fn start(connection: NodeConnection<R>) -> Self {
        let (calls, queue) = mpsc::channel(limits::LINK_CALLS_MAX);
        let waiting: WaitingCalls = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let link = Self {
            calls,
            waiting: waiting.clone(),
            next: Arc::default(),
            closed: CancellationToken::new(),
            has_sent_goodbye: Arc::default(),
            shown: connection.hello.shown,
            address: connection.address,
            binding: connection.frames.binding().ok(),
            runtime: PhantomData,
        };
        let (closed, has_sent_goodbye) = (link.closed.clone(), link.has_sent_goodbye.clone());
        let (frames, held) = (connection.frames, connection.held);
        R::detach(async move {
            let (sink, stream) = frames.split();
            let mut reading = pin!(read(stream, &waiting, &has_sent_goodbye));
            tokio::select! {
                biased;
                // A write fails if the other side has closed the connection, and its last answers may be here.
                () = write(sink, queue) => reading.now_or_never().unwrap_or_default(),
                () = &mut reading => {}
                () = held.ended() => {}
                () = closed.cancelled() => {}
            }
            // Dropping the senders notifies all waiting callers that no answer will arrive.
            waiting.lock().take();
        });
        link
    }

    /// The disk that the other side has presented.
    pub fn shown(&self) -> PresentedDisk {
        self.shown
    }

    /// True while the connection is open, as far as this side knows.
    pub fn is_open(&self) -> bool {
        !self.calls.is_closed() && self.waiting.lock().is_some()
    }

    /// True if the other side has ended the link with [`LinkMessage::GOODBYE`]: it never read a write that has no answer.
    pub fn has_sent_goodbye(&self) -> bool {
        self.has_sent_goodbye.load(Ordering::Acquire)
    }

    /// Returns the number of calls and streams that wait for answers.
    pub fn waiting(&self) -> usize {
        self.waiting.lock().as_ref().map_or(0, BTreeMap::len)
    }

    /// Closes the connection of all clones and drops queued messages.
    pub fn close(&self) {
        self.closed.cancel();
    }

    /// The address of the other side.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The binding of the connection, which both of its ends know; none if TLS has exported none.
    pub fn binding(&self) -> Option<&ChannelBinding> {
        self.binding.as_ref()
    }

    /// Returns an unused call number.
    pub fn next_call(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a call and waits for its answer.
    ///
    /// May be cancelled: the answer is then dropped, but the call may still take effect.
    pub async fn call(&self, verb: u8, body: Bytes, limit: Duration) -> Result<Bytes, LinkCallError> {
        self.call_as(self.next_call(), verb, body, limit).await
    }

    /// Like [`NodeLink::call`], with a number of [`NodeLink::next_call`].
    pub async fn call_as(&self, call: u64, verb: u8, body: Bytes, limit: Duration) -> Result<Bytes, LinkCallError> {
        let (answer, receive) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            let waiting = waiting.as_mut().ok_or(LinkCallError::NotSent)?;
            if waiting.len() >= limits::LINK_CALLS_MAX {
                return Err(LinkCallError::Full);
            }
            waiting.insert(call, WaitingCall::Once(answer));
        }
        let _forget = WaitingCallGuard {
            waiting: &self.waiting,
            call,
        };
        let sent = async {
            self.calls
                .send(QueuedCall::Message(LinkMessage { verb, call, body }))
                .await
                .map_err(|_| LinkCallError::NotSent)?;
            receive.await.map_err(|_| LinkCallError::Broken)
        };
        R::timeout(limit, sent).await.map_err(|_| LinkCallError::Late)?
    }

    /// Opens a stream: its messages and their answers share one call number and stay in order. At most `window` answers
    /// are buffered.
    pub fn stream(&self, window: usize) -> Result<LinkStream<R>, LinkCallError> {
        let call = self.next_call();
        let (answers, receive) = mpsc::channel(window);
        let mut waiting = self.waiting.lock();
        waiting
            .as_mut()
            .ok_or(LinkCallError::NotSent)?
            .insert(call, WaitingCall::Stream(answers));
        drop(waiting);
        Ok(LinkStream {
            link: self.clone(),
            call,
            receive,
        })
    }
}

struct WaitingCallGuard<'a> {
    waiting: &'a WaitingCalls,
    call: u64,
}

impl Drop for WaitingCallGuard<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.waiting.lock().as_mut() {
            waiting.remove(&self.call);
        }
    }
}

/// A stream of messages within a link; see [`NodeLink::stream`].
pub struct LinkStream<R: Runtime = Tokio> {
    link: NodeLink<R>,
    call: u64,
    receive: mpsc::Receiver<Bytes>,
}

impl<R: Runtime> LinkStream<R> {
    /// Returns the header of a frame of this stream. The caller appends the body, which saves a copy of it.
    pub fn begin_frame(&self, verb: u8, body_bytes: usize) -> Vec<u8> {
        LinkMessage::header(verb, self.call, body_bytes)
    }

    /// Sends a frame that [`Self::begin_frame`] began; waits while the link's queue is full.
    pub async fn send(&self, frame: Bytes) -> Result<(), LinkCallError> {
        let queued = self.link.calls.send(QueuedCall::Encoded(frame)).await;
        queued.map_err(|_| LinkCallError::NotSent)
    }

    /// The disk that the other side has presented.
    pub fn shown(&self) -> PresentedDisk {
        self.link.shown
    }

    /// Closes the whole link; see [`NodeLink::close`].
    pub fn close_link(&self) {
        self.link.close();
    }

    /// Returns the next answer, or `None` once the link is closed. Cancel-safe.
    pub async fn receive(&mut self) -> Option<Bytes> {
        self.receive.recv().await
    }
}

impl<R: Runtime> Drop for LinkStream<R> {
    fn drop(&mut self) {
        if let Some(waiting) = self.link.waiting.lock().as_mut() {
            waiting.remove(&self.call);
        }
    }
}

/// Writes the messages from `queue`, with one flush per burst, until either end closes.
pub async fn write<F: FramedStream>(mut sink: SplitSink<F, Bytes>, mut queue: mpsc::Receiver<impl Into<Bytes>>) {
    let mut burst = Vec::new();
    while queue.recv_many(&mut burst, 256).await > 0 {
        for message in burst.drain(..) {
            if sink.feed(message.into()).await.is_err() {
                return;
            }
        }
        if sink.flush().await.is_err() {
            return;
        }
    }
}

async fn read<F: FramedStream>(mut stream: SplitStream<F>, waiting: &WaitingCalls, has_sent_goodbye: &AtomicBool) {
    while let Some(Ok(frame)) = stream.next().await {
        let Some(message) = LinkMessage::decode(frame) else {
            return;
        };
        if message.call == LinkMessage::GOODBYE.call {
            has_sent_goodbye.store(true, Ordering::Release);
            return;
        }
        let stream = {
            let mut waiting = waiting.lock();
            let Some(waiting) = waiting.as_mut() else { return };
            match waiting.get(&message.call) {
                Some(WaitingCall::Stream(answers)) => answers.clone(),
                Some(WaitingCall::Once(_)) => {
                    if let Some(WaitingCall::Once(answer)) = waiting.remove(&message.call) {
                        // The caller may have been cancelled.
                        drop(answer.send(message.body));
                    }
                    continue;
                }
                // The caller was cancelled, or the other side invented the number.
                None => continue,
            }
        };
        // Answers to a dropped stream are discarded.
        drop(stream.try_send(message.body));
    }
}
