//! Sends gossip messages between nodes: one connection in each direction, one message per frame.
//!
//! As with datagrams, a message that does not fit in the short queue is dropped: the next round carries the same facts.
//! A growing queue would deliver old heartbeats late, which is worse than never.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use revoada_core::error::ErrorChain;
use tokio::sync::mpsc;

use crate::runtime::Runtime;
use crate::transport::{NodeProtocol, NodeTransport};

/// Capacity of the queue to each peer, and of the queue of received messages.
pub(super) const QUEUE: usize = 64;
/// Timeout of one connection attempt.
const CONNECT: Duration = Duration::from_millis(500);
/// Pause after a failed attempt to connect to a peer.
const PAUSE: Duration = Duration::from_millis(200);
/// Time without messages after which an address is forgotten: its node may have another one.
const UNUSED: Duration = Duration::from_secs(60);

/// Sends messages to other nodes; see the module.
pub struct GossipSender<R: Runtime> {
    transport: Arc<NodeTransport<R>>,
    peers: BTreeMap<SocketAddr, mpsc::Sender<Bytes>>,
}

impl<R: Runtime> GossipSender<R> {
    /// Creates a sender without connections.
    pub fn new(transport: Arc<NodeTransport<R>>) -> Self {
        Self {
            transport,
            peers: BTreeMap::new(),
        }
    }

    /// Sends a message, or drops it if too many wait already.
    pub fn send(&mut self, to: SocketAddr, message: Bytes) {
        if self.peers.get(&to).is_none_or(mpsc::Sender::is_closed) {
            self.peers.retain(|_, queue| !queue.is_closed());
            let (queue, messages) = mpsc::channel(QUEUE);
            R::detach(deliver(self.transport.clone(), to, messages));
            self.peers.insert(to, queue);
        }
        let Some(queue) = self.peers.get(&to) else { return };
        // Dropped when the queue is full; see the module.
        drop(queue.try_send(message));
    }
}

async fn deliver<R: Runtime>(transport: Arc<NodeTransport<R>>, to: SocketAddr, mut messages: mpsc::Receiver<Bytes>) {
    while let Ok(Some(first)) = R::timeout(UNUSED, messages.recv()).await {
        let mut connection = match transport.connect(to, None, NodeProtocol::Gossip, CONNECT).await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::debug!(%to, error = %ErrorChain(&error), "cannot send gossip");
                R::sleep(PAUSE).await;
                while messages.try_recv().is_ok() {}
                continue;
            }
        };
        let mut next = Some(first);
        loop {
            let message = match next.take() {
                Some(message) => message,
                None => tokio::select! {
                    biased;
                    message = messages.recv() => match message {
                        Some(message) => message,
                        None => return,
                    },
                    // The other side never sends on this connection, so a read returns only when it ends.
                    _ = connection.frames.next() => break,
                    () = connection.held.ended() => break,
                },
            };
            if connection.frames.send(message).await.is_err() {
                break;
            }
        }
    }
}
