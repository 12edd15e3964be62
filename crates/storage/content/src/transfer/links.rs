//! The outgoing connections: one for each node in use, shared by all calls.
//!
//! A connection opens with its first call and closes when it is idle or silent. Rejected: one for each download, because an image
//! has dozens of layers, and a node accepts few connections from one peer.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::SplitStream;
use futures::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_mesh::transport::FramedStream;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::limits;
use super::wire::{self, BlobReply, BlobRequest};
use crate::{ContentError, ContentPeers};

/// The outgoing connections of a node. Cloning it is cheap.
#[derive(Clone)]
pub(super) struct BlobLinks {
    peers: Arc<dyn ContentPeers>,
    stopped: CancellationToken,
    table: Arc<Mutex<BlobLinkTable>>,
}

#[derive(Default)]
struct BlobLinkTable {
    links: BTreeMap<NodeId, BlobLink>,
    /// The last number of a call or a connection.
    numbers: u64,
}

/// A connection. Dropping it ends its task.
struct BlobLink {
    number: u64,
    requests: mpsc::Sender<Bytes>,
    calls: BTreeMap<u64, ReplyAddress>,
    /// The time of the last reply, or of the call that ended an idle period.
    received_at: Instant,
}

/// The receiver of a call's replies. Its queue is bounded by its calls, which it reads without pause.
#[derive(Clone)]
pub(super) struct ReplyAddress {
    pub ticket: u64,
    pub queue: mpsc::UnboundedSender<CallReply>,
}

/// A reply. A connection that fails answers its calls with [`BlobReply::Failed`].
pub(super) struct CallReply {
    pub ticket: u64,
    pub reply: BlobReply,
    /// The frame after [`BlobReply::Chunk`].
    pub body: Bytes,
}

/// An open call. Dropping it withdraws the request.
pub(super) struct BlobCall {
    links: BlobLinks,
    node: NodeId,
    number: u64,
}

impl ReplyAddress {
    fn send(&self, reply: BlobReply, body: Bytes) {
        let ticket = self.ticket;
        // A caller that has left needs no reply.
        drop(self.queue.send(CallReply { ticket, reply, body }));
    }

    fn fail(&self, kind: ErrorKind, message: &str) {
        self.send(ContentError::new(kind, message).into(), Bytes::new());
    }
}

impl BlobLinks {
    pub fn new(peers: Arc<dyn ContentPeers>, stopped: CancellationToken) -> Self {
        Self {
            peers,
            stopped,
            table: Arc::default(),
        }
    }

    /// Sends a request. At least one reply follows.
    pub fn call(&self, node: NodeId, request: &BlobRequest, replies: ReplyAddress) -> BlobCall {
        let mut table = self.table.lock();
        table.numbers += 1;
        let number = table.numbers;
        if table.links.len() >= limits::LINKS_KEPT_MAX && !table.links.contains_key(&node) {
            table.links.retain(|_, link| !link.calls.is_empty());
        }
        let link = table.links.entry(node).or_insert_with(|| self.start(node, number));
        if link.calls.is_empty() {
            link.received_at = Instant::now();
        }
        if link.calls.len() < limits::CALLS_MAX && link.requests.try_send(wire::encode(number, request)).is_ok() {
            link.calls.insert(number, replies);
        } else {
            replies.fail(ErrorKind::Unavailable, "its connection accepts no more requests");
        }
        BlobCall {
            links: self.clone(),
            node,
            number,
        }
    }

    /// Sends a request, and returns the last reply. Waits for as long as the node reports that it is working on it.
    pub async fn ask(&self, node: NodeId, request: &BlobRequest) -> Result<BlobReply, ContentError> {
        let (queue, mut replies) = mpsc::unbounded_channel();
        let _call = self.call(node, request, ReplyAddress { ticket: 0, queue });
        let mut received_at = Instant::now();
        loop {
            let received = tokio::time::timeout(limits::HEARTBEAT_PERIOD, replies.recv()).await;
            match received.map(|received| received.map(|received| received.reply)) {
                Ok(Some(BlobReply::Waiting)) => received_at = Instant::now(),
                Ok(Some(BlobReply::Failed { kind, message })) => return Err(ContentError::new(kind, message)),
                Ok(Some(reply)) => return Ok(reply),
                Err(_) if received_at.elapsed() < limits::REPLY_WAIT_MAX && !self.is_silent(&node) => {}
                _ => return Err(ContentError::new(ErrorKind::Unavailable, "it does not answer")),
            }
        }
    }

    fn is_silent(&self, node: &NodeId) -> bool {
        let received_at = self.table.lock().links.get(node).map(|link| link.received_at);
        received_at.is_some_and(|received_at| received_at.elapsed() >= limits::CALL_SILENCE_MAX)
    }

    fn start(&self, node: NodeId, number: u64) -> BlobLink {
        let (requests, queue) = mpsc::channel(2 * limits::CALLS_MAX);
        let task = BlobLinkTask {
            links: self.clone(),
            node,
            number,
        };
        tokio::spawn(task.run(queue));
        BlobLink {
            number,
            requests,
            calls: BTreeMap::new(),
            received_at: Instant::now(),
        }
    }
}

impl Drop for BlobCall {
    fn drop(&mut self) {
        if let Some(link) = self.links.table.lock().links.get_mut(&self.node)
            && link.calls.remove(&self.number).is_some()
        {
            // Without it the node only sends a reply that nobody reads.
            drop(link.requests.try_send(wire::encode(self.number, &BlobRequest::Cancel)));
        }
    }
}

struct BlobLinkTask {
    links: BlobLinks,
    node: NodeId,
    number: u64,
}

impl BlobLinkTask {
    async fn run(self, mut requests: mpsc::Receiver<Bytes>) {
        let reason = tokio::select! {
            biased;
            () = self.links.stopped.cancelled() => "this node is stopping".to_owned(),
            ended = self.exchange(&mut requests) => match ended {
                Ok(()) => "it closed the connection".to_owned(),
                Err(error) => ErrorChain(&error).to_string(),
            },
            () = self.watch() => "it does not answer".to_owned(),
        };
        self.close(&mut self.links.table.lock(), &reason);
    }

    fn link<'a>(&self, table: &'a mut BlobLinkTable) -> Option<&'a mut BlobLink> {
        table
            .links
            .get_mut(&self.node)
            .filter(|link| link.number == self.number)
    }

    fn close(&self, table: &mut BlobLinkTable, reason: &str) {
        let Some(link) = self.link(table) else {
            return;
        };
        for replies in link.calls.values() {
            replies.fail(ErrorKind::Unavailable, reason);
        }
        table.links.remove(&self.node);
    }

    /// Returns when the connection is idle, or has been silent for too long.
    async fn watch(&self) {
        loop {
            tokio::time::sleep(limits::HEARTBEAT_PERIOD).await;
            let mut table = self.links.table.lock();
            let Some(link) = self.link(&mut table) else {
                return;
            };
            let is_idle = link.calls.is_empty();
            if is_idle && link.received_at.elapsed() >= limits::LINK_IDLE_MAX {
                // Under the same lock, so that no new call fails with it.
                return self.close(&mut table, "");
            }
            if !is_idle && link.received_at.elapsed() >= limits::LINK_SILENCE_MAX {
                return;
            }
        }
    }

    async fn exchange(&self, requests: &mut mpsc::Receiver<Bytes>) -> io::Result<()> {
        let mut frames = self.links.peers.connect(self.node).await?;
        frames.allow(limits::FRAME_BYTES_MAX);
        let (mut sink, stream) = frames.split();
        let send = async {
            while let Some(request) = requests.recv().await {
                sink.feed(request).await?;
                if requests.is_empty() {
                    sink.flush().await?;
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            ended = send => ended,
            ended = self.receive(stream) => ended,
        }
    }

    async fn receive(&self, mut stream: SplitStream<Box<dyn FramedStream>>) -> io::Result<()> {
        while let Some(frame) = stream.next().await {
            let frame = wire::decode::<BlobReply>(&frame?)?;
            let reply = frame.message.ok_or_else(|| io::Error::other("its reply is invalid"))?;
            let body = match reply {
                BlobReply::Chunk => stream.next().await.ok_or(io::ErrorKind::UnexpectedEof)??.freeze(),
                _ => Bytes::new(),
            };
            self.deliver(frame.call, reply, body);
            // A fast link always has another frame, and Raft runs on this thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn deliver(&self, call: u64, reply: BlobReply, body: Bytes) {
        let mut table = self.links.table.lock();
        let Some(link) = self.link(&mut table) else {
            return;
        };
        link.received_at = Instant::now();
        let replies = match reply {
            BlobReply::Waiting => link.calls.get(&call).cloned(),
            _ => link.calls.remove(&call),
        };
        if let Some(replies) = replies {
            replies.send(reply, body);
        }
    }
}
