//! chitchat's messages over authenticated links; see [`GossipSender`].

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport as ChitchatTransport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::exchange::{AwaitedDigest, LargeExchanges, bytes_to_send};
use super::routes::GossipRoutes;
use super::sender::{GossipSender, QUEUE};
use crate::runtime::Tokio;
use crate::transport::{ConnectionHandler, NodeTransport};

type ReceivedGossip = (SocketAddr, ChitchatMessage);

pub(super) struct GossipWire {
    transport: Arc<NodeTransport>,
    routes: Arc<GossipRoutes>,
    inbox: mpsc::Sender<ReceivedGossip>,
    outlet: Mutex<Option<mpsc::Receiver<ReceivedGossip>>>,
}

impl GossipWire {
    pub(super) fn new(transport: Arc<NodeTransport>, routes: Arc<GossipRoutes>) -> Self {
        let (inbox, outlet) = mpsc::channel(QUEUE);
        Self {
            transport,
            routes,
            inbox,
            outlet: Mutex::new(Some(outlet)),
        }
    }

    pub(super) fn handler(&self) -> ConnectionHandler {
        let inbox = self.inbox.clone();
        Arc::new(move |mut connection| {
            let inbox = inbox.clone();
            Box::pin(async move {
                while let Some(Ok(frame)) = connection.frames.next().await {
                    let Ok(message) = ChitchatMessage::deserialize(&mut &frame[..]) else {
                        return;
                    };
                    if inbox.send((connection.hello.address, message)).await.is_err() {
                        return;
                    }
                }
            })
        })
    }
}

#[async_trait]
impl ChitchatTransport for GossipWire {
    async fn open(&self, _: SocketAddr) -> Result<Box<dyn Socket>, anyhow::Error> {
        let inbox = self
            .outlet
            .lock()
            .take()
            .ok_or_else(|| anyhow::Error::msg("gossip was opened before"))?;
        Ok(Box::new(GossipSocket {
            sender: GossipSender::new(self.transport.clone()),
            routes: self.routes.clone(),
            inbox,
            exchanges: LargeExchanges::default(),
        }))
    }
}

struct GossipSocket {
    sender: GossipSender<Tokio>,
    routes: Arc<GossipRoutes>,
    inbox: mpsc::Receiver<ReceivedGossip>,
    exchanges: LargeExchanges,
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> Result<(), anyhow::Error> {
        let to = match message {
            ChitchatMessage::Syn { .. } => self.routes.partner(to),
            _ => self.routes.present(to),
        };
        if let Some(bytes) = bytes_to_send(&message) {
            self.sender.send(to, bytes);
        }
        if let Some(AwaitedDigest { waiting, digest }) = self.exchanges.sent(message) {
            let digest = Bytes::from(digest.serialize_to_vec());
            for node in waiting {
                self.sender.send(self.routes.present(node), digest.clone());
            }
        }
        Ok(())
    }

    async fn recv(&mut self) -> Result<ReceivedGossip, anyhow::Error> {
        let (sender, message) = self
            .inbox
            .recv()
            .await
            .ok_or_else(|| anyhow::Error::msg("gossip has stopped"))?;
        Ok((sender, self.exchanges.received(sender, message)))
    }
}
