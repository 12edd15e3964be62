//! Gossip exchanges between nodes that know many others.
//!
//! chitchat answers a SYN with one message, which holds its digest of all nodes and the facts that the sender lacks. It
//! was written for datagrams, and panics when the digest fills one, with some 560 nodes. Links between nodes have no such
//! limit. So a node that knows many others answers in two messages: an ACK with the facts, if any, at once, and a
//! SYN-ACK with the digest alone when it next sends a digest to anyone. Released versions read both.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use chitchat::{ChitchatMessage, Deserializable, Serializable};

/// Length of the longest digest up to which chitchat answers by itself. The union of two such digests still fits in a
/// datagram.
const DIGEST_BYTES_MAX: usize = 30_000;

/// An ACK without facts: chitchat's magic number, the version of its protocol, the kind, and the end of the facts.
const EMPTY_ACK: [u8; 5] = [0x53, 0xb0, 0, 2, 0];

/// Returns the bytes of a message; none for an ACK without facts. No node waits for an ACK, and in an idle cluster nearly
/// all are empty, which is a third of all messages.
pub(super) fn bytes_to_send(message: &ChitchatMessage) -> Option<Bytes> {
    let bytes = message.serialize_to_vec();
    (bytes != EMPTY_ACK).then(|| bytes.into())
}

/// A digest that other nodes wait for.
pub(super) struct AwaitedDigest {
    /// The addresses of those nodes.
    pub waiting: BTreeSet<SocketAddr>,
    /// The message for them.
    pub digest: ChitchatMessage,
}

/// Splits the answers of a node that knows many others.
#[derive(Debug, Default)]
pub(super) struct LargeExchanges {
    /// Length of the longest digest that this process has sent or received.
    digest_len: usize,
    /// The nodes that wait for a digest.
    waiting: BTreeSet<SocketAddr>,
}

impl LargeExchanges {
    /// Returns what chitchat is given instead of `message`, so that it answers with the facts alone.
    pub(super) fn received(&mut self, sender: SocketAddr, message: ChitchatMessage) -> ChitchatMessage {
        self.measure(&message);
        if self.digest_len <= DIGEST_BYTES_MAX || !matches!(message, ChitchatMessage::Syn { .. }) {
            return message;
        }
        self.waiting.insert(sender);
        without_facts(message)
    }

    /// Returns the nodes that wait for the digest in a message that was sent, and the message for them.
    pub(super) fn sent(&mut self, message: ChitchatMessage) -> Option<AwaitedDigest> {
        self.measure(&message);
        let is_due = !self.waiting.is_empty() && matches!(message, ChitchatMessage::Syn { .. });
        is_due.then(|| AwaitedDigest {
            waiting: std::mem::take(&mut self.waiting),
            digest: without_facts(message),
        })
    }

    fn measure(&mut self, message: &ChitchatMessage) {
        if let ChitchatMessage::Syn { digest, .. } | ChitchatMessage::SynAck { digest, .. } = message {
            self.digest_len = self.digest_len.max(digest.serialized_len());
        }
    }
}

/// Turns a SYN into a SYN-ACK with the same digest and no facts.
fn without_facts(syn: ChitchatMessage) -> ChitchatMessage {
    match (syn, ChitchatMessage::deserialize(&mut &EMPTY_ACK[..])) {
        (ChitchatMessage::Syn { digest, .. }, Ok(ChitchatMessage::Ack { delta })) => {
            ChitchatMessage::SynAck { digest, delta }
        }
        (other, _) => other,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chitchat::transport::{ChannelTransport, Socket, Transport};
    use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, spawn_chitchat};

    use super::*;

    /// Passes messages in memory, through [`LargeExchanges`].
    struct MemoryWire(ChannelTransport);

    struct MemorySocket(Box<dyn Socket>, LargeExchanges);

    #[async_trait::async_trait]
    impl Transport for MemoryWire {
        async fn open(&self, address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
            let socket = self.0.open(address).await?;
            Ok(Box::new(MemorySocket(socket, LargeExchanges::default())))
        }
    }

    #[async_trait::async_trait]
    impl Socket for MemorySocket {
        async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
            if let Some(bytes) = bytes_to_send(&message) {
                self.0.send(to, ChitchatMessage::deserialize(&mut &bytes[..])?).await?;
            }
            if let Some(AwaitedDigest {
                waiting,
                digest: answer,
            }) = self.1.sent(message)
            {
                let bytes = answer.serialize_to_vec();
                for node in waiting {
                    self.0
                        .send(node, ChitchatMessage::deserialize(&mut &bytes[..])?)
                        .await?;
                }
            }
            Ok(())
        }

        async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
            let (from, message) = self.0.recv().await?;
            Ok((from, self.1.received(from, message)))
        }
    }

    fn address(n: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], n))
    }

    fn id(n: u16) -> ChitchatId {
        ChitchatId::new(format!("{n:064x}"), 1, address(n))
    }

    /// Two nodes, each of which knows a thousand others that the other one does not: together more than a datagram takes.
    #[tokio::test(start_paused = true)]
    async fn two_nodes_exchange_the_states_of_thousands_of_others() {
        const EACH: u16 = 1000;
        let wire = MemoryWire(ChannelTransport::default());
        let mut nodes = Vec::new();
        for n in [1, 2] {
            let config = ChitchatConfig {
                chitchat_id: id(n),
                cluster_id: "lab".to_owned(),
                gossip_interval: Duration::from_secs(1),
                listen_addr: address(n),
                seed_nodes: vec![address(1).to_string()],
                failure_detector_config: FailureDetectorConfig::default(),
                marked_for_deletion_grace_period: Duration::from_secs(3600),
                catchup_callback: None,
                extra_liveness_predicate: None,
            };
            let name = vec![("name".to_owned(), format!("node-{n}"))];
            let node = spawn_chitchat(config, name, &wire).await.unwrap();
            node.with_chitchat(|chitchat| {
                for other in (1..=EACH).map(|other| n * 10_000 + other) {
                    let value = chitchat::VersionedValue {
                        value: format!("node-{other}"),
                        version: 1,
                        status: chitchat::DeletionStatus::Set,
                    };
                    let facts = std::iter::once(("name".to_owned(), value));
                    chitchat.reset_node_state_if_update(&id(other), facts, 1, 0);
                }
            })
            .await;
            nodes.push(node);
        }
        let everything = usize::from(2 * EACH) + 2;
        for node in &nodes {
            let knows_all = async {
                loop {
                    let chitchat = node.chitchat();
                    let states = chitchat.lock().await;
                    let known = states
                        .node_states()
                        .values()
                        .filter(|state| state.get("name").is_some());
                    if known.count() == everything {
                        return;
                    }
                    drop(states);
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            };
            let soon = tokio::time::timeout(Duration::from_secs(60), knows_all).await;
            assert!(soon.is_ok(), "{:?} does not know all others", node.chitchat_id());
        }
    }
}
