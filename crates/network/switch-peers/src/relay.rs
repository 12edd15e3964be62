//! Carries the switches' datagrams over the nodes' TLS links, where UDP does not pass.
//!
//! Each direction is the body of one long request. The datagrams stay encrypted from switch to switch, so a trusted node
//! that forwards them between two untrusted nodes cannot read them, and nobody can forge their source. A link that is too
//! slow drops datagrams, as a network does, and TCP in the containers slows down.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_net::random::insecure_random_u64;
use revoada_rpc::RpcLane;
use revoada_switch::{PeerId, RelayedDatagrams};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::calls::post;
use crate::node::NetworkSettings;

/// The path of the streams. The number is the version of the protocol.
pub(crate) const DATAGRAMS_PATH: &str = "/network/1/datagrams";
/// The most bytes that wait for one link.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The room beyond that for short records, so that a bulk transfer or a flood does not crowd out requests and probes.
const RESERVE_BYTES: usize = 256 << 10;
/// The longest record that may use the reserve.
const SHORT_RECORD_BYTES_MAX: usize = 4 << 10;
/// The time without datagrams after which a stream ends.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// The pause after a stream has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// The queue of one stream.
struct Link {
    records: mpsc::UnboundedSender<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The streams of a node.
pub(crate) struct Relay {
    node: Arc<NetworkSettings>,
    /// By their receivers. An untrusted node has one without, to any trusted node, for all other untrusted nodes.
    links: Mutex<BTreeMap<Option<PeerId>, Link>>,
    pub stop: CancellationToken,
}

impl Relay {
    pub fn new(node: Arc<NetworkSettings>) -> Arc<Self> {
        Arc::new(Self {
            node,
            links: Mutex::default(),
            stop: CancellationToken::new(),
        })
    }

    /// Queues datagrams for their node, or drops them.
    pub fn send(self: &Arc<Self>, datagrams: RelayedDatagrams) {
        let (mut key, mut links) = (Some(datagrams.destination()), self.links.lock());
        if !links.contains_key(&key) {
            let direct = self.node.find(datagrams.destination());
            let Some(next) = direct.or_else(|| self.forwarder()) else {
                return;
            };
            key = key.filter(|_| direct.is_some());
            links.entry(key).or_insert_with(|| self.open(key, next));
        }
        let record = datagrams.into_bytes();
        let reserve = if record.len() <= SHORT_RECORD_BYTES_MAX {
            RESERVE_BYTES
        } else {
            0
        };
        if let Some(link) = links.get(&key)
            && link.queued_bytes.load(Ordering::Relaxed) + record.len() <= QUEUE_BYTES_MAX + reserve
        {
            link.queued_bytes.fetch_add(record.len(), Ordering::Relaxed);
            drop(link.records.send(record));
        }
    }

    /// Chooses a trusted node for an untrusted one. After a failure, the next stream probably gets another.
    fn forwarder(&self) -> Option<NodeId> {
        let trusted = (!self.node.is_trusted).then(|| self.node.roster.trusted())?;
        let index = insecure_random_u64().checked_rem(trusted.len() as u64)?;
        trusted.get(index as usize).copied()
    }

    fn open(self: &Arc<Self>, key: Option<PeerId>, to: NodeId) -> Link {
        let ((records, queue), queued_bytes) = (mpsc::unbounded_channel::<Bytes>(), Arc::<AtomicUsize>::default());
        let body = futures::stream::unfold((queue, Arc::clone(&queued_bytes)), async |(mut queue, queued_bytes)| {
            let record = tokio::time::timeout(IDLE_TIME, queue.recv()).await.ok()??;
            queued_bytes.fetch_sub(record.len(), Ordering::Relaxed);
            Some((Ok::<_, Infallible>(record), (queue, queued_bytes)))
        });
        let (relay, request) = (Arc::clone(self), post(DATAGRAMS_PATH, Body::from_stream(body)));
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            let answer = relay.node.rpc.send(RpcLane::Users, to, request).await;
            if let Err(error) = &answer {
                tracing::debug!(node = %to.short(), error = %ErrorChain(error), "cannot relay the packets of containers");
            }
            if !answer.is_ok_and(|answer| answer.status().is_success()) {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            relay.links.lock().remove(&key);
        }));
        Link { records, queued_bytes }
    }

    /// Reads the stream of another node to its end.
    pub async fn receive(self: &Arc<Self>, body: Body) {
        let (mut chunks, mut unread) = (body.into_data_stream(), BytesMut::new());
        while let Ok(Some(Ok(chunk))) = tokio::time::timeout(2 * IDLE_TIME, chunks.next()).await {
            unread.extend_from_slice(&chunk);
            while let Some(datagrams) = RelayedDatagrams::take_from(&mut unread) {
                if datagrams.destination() == self.node.me() {
                    self.node.switch.deliver(datagrams).await;
                } else if self.node.is_trusted {
                    self.send(datagrams);
                }
                tokio::task::consume_budget().await;
            }
        }
    }
}
