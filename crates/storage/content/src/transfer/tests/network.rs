//! Nodes with real stores and exchanges, joined by links of limited speed, on virtual time.
//!
//! Chunks have 2 KiB, and take as long on a link as the real ones. Each node has one queue for each direction, in which its
//! connections take turns.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bao_tree::BlockSize;
use bytes::{Bytes, BytesMut};
use futures::{Sink, Stream, StreamExt as _};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_mesh::transport::{ChannelBinding, FramedStream};
use tempfile::TempDir;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until};

use crate::store::{BlobStore, StoreTuning};
use crate::transfer::{BlobExchange, BlobSource};
use crate::{ContentError, ContentPeers};

/// The size of a chunk in the stores.
pub const CHUNK: usize = 2 << 10;
/// The size of a chunk on the links.
const REAL_CHUNK: u32 = 256 << 10;
/// The parts in which a chunk passes the queues.
const SLICES: u32 = 2;
/// Timers wake up to this much too late.
const TIMER_STEP: Duration = Duration::from_millis(1);
const LATENCY: Duration = Duration::from_micros(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeConduct {
    Honest,
    /// Flips a bit of each chunk that it sends.
    Lying,
    /// Keeps its connections, and sends nothing.
    Hanging,
    Dead,
}

pub struct SwarmNode {
    pub folder: TempDir,
    pub exchange: BlobExchange,
    pub conduct: NodeConduct,
    pub mbit_per_s: u32,
    pub chunks_sent: usize,
    /// The connections that it is serving.
    pub sessions: usize,
    /// The times at which its queues are empty.
    sending_until: Instant,
    receiving_until: Instant,
}

pub struct TestSwarm {
    nodes: Mutex<Vec<SwarmNode>>,
}

struct SwarmPeers {
    swarm: Weak<TestSwarm>,
    me: usize,
    count: usize,
}

struct SwarmFrames {
    incoming: UnboundedReceiver<BytesMut>,
    outgoing: UnboundedSender<Bytes>,
}

pub fn id(node: usize) -> NodeId {
    NodeId::from_bytes([u8::try_from(node).unwrap(); 32])
}

/// Returns the time that so many chunks take on one link.
pub fn time_of(chunks: usize, mbit_per_s: u32) -> Duration {
    Duration::from_micros(8 * u64::from(REAL_CHUNK)) * chunks as u32 / mbit_per_s
}

pub fn sample(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes.into()
}

impl TestSwarm {
    pub async fn start(count: usize, mbit_per_s: u32) -> Arc<Self> {
        let swarm = Arc::new(Self {
            nodes: Mutex::default(),
        });
        for me in 0..count {
            // Syncs take no time in memory.
            let folder = tempfile::tempdir_in("/dev/shm")
                .or_else(|_| tempfile::tempdir())
                .unwrap();
            let exchange = swarm.open(me, count, folder.path()).await;
            swarm.nodes.lock().push(SwarmNode {
                folder,
                exchange,
                conduct: NodeConduct::Honest,
                mbit_per_s,
                chunks_sent: 0,
                sessions: 0,
                sending_until: Instant::now(),
                receiving_until: Instant::now(),
            });
        }
        swarm
    }

    async fn open(self: &Arc<Self>, me: usize, count: usize, folder: &std::path::Path) -> BlobExchange {
        let tuning = StoreTuning {
            chunk: BlockSize::from_chunk_log(1),
            reserve_bytes: Some(0),
            is_simulated: true,
        };
        let swarm = Arc::downgrade(self);
        let store = BlobStore::open_with(folder, tuning).await.unwrap();
        BlobExchange::new(store, Arc::new(SwarmPeers { swarm, me, count }))
    }

    pub async fn restart(self: &Arc<Self>, node: usize) {
        self.exchange(node).stop();
        sleep(Duration::from_millis(10)).await;
        let folder = self.with(node, |node| node.folder.path().to_owned());
        let count = self.nodes.lock().len();
        let exchange = self.open(node, count, &folder).await;
        self.with(node, |node| node.exchange = exchange);
    }

    pub fn with<T>(&self, node: usize, visit: impl FnOnce(&mut SwarmNode) -> T) -> T {
        visit(&mut self.nodes.lock()[node])
    }

    pub fn exchange(&self, node: usize) -> BlobExchange {
        self.with(node, |node| node.exchange.clone())
    }

    pub fn sent(&self, node: usize) -> usize {
        self.with(node, |node| node.chunks_sent)
    }

    pub fn has(&self, node: usize, source: &BlobSource) -> bool {
        self.exchange(node).store().has(&source.address)
    }

    pub fn set_conduct(&self, node: usize, conduct: NodeConduct) {
        self.with(node, |node| node.conduct = conduct);
        if conduct == NodeConduct::Dead {
            self.exchange(node).stop();
        }
    }

    /// Stores a blob on these nodes.
    pub async fn add(&self, holders: &[usize], bytes: &Bytes) -> BlobSource {
        for holder in holders {
            let mut writer = self.exchange(*holder).store().writer(u64::MAX).await.unwrap();
            writer.write(bytes.clone()).await.unwrap();
            writer.finish(None).await.unwrap();
        }
        BlobSource {
            address: crate::ContentAddress(blake3::hash(bytes).into()),
            size_bytes: bytes.len() as u64,
            holders: holders.iter().copied().map(id).collect(),
        }
    }

    /// Changes one of a blob's files, if it exists and is not empty.
    pub fn harm(&self, node: usize, source: &BlobSource, extension: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let name = format!("{}-{}.{extension}", source.address, source.size_bytes);
        let path = self.with(node, |node| node.folder.path().join(name));
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        if !bytes.is_empty() {
            change(&mut bytes);
            std::fs::write(path, bytes).unwrap();
        }
    }

    /// Reads a blob, and returns the time that it took. Panics at the first wrong byte.
    pub async fn read(&self, node: usize, source: &BlobSource, expected: &[u8]) -> Result<Duration, ContentError> {
        let started = Instant::now();
        let mut parts = self.exchange(node).read(source.clone(), 0..source.size_bytes).await?;
        let mut rest = expected;
        while let Some(part) = parts.next().await {
            rest = rest.strip_prefix(&part?[..]).expect("only right bytes are served");
        }
        assert!(rest.is_empty(), "a stream without an error is complete");
        Ok(started.elapsed())
    }

    /// Starts one direction of a connection.
    fn pipe(self: &Arc<Self>, from: usize, to: usize) -> (UnboundedSender<Bytes>, UnboundedReceiver<BytesMut>) {
        let (input, mut written) = unbounded_channel::<Bytes>();
        let (wire, mut travelling) = unbounded_channel();
        let (output, received) = unbounded_channel();
        let swarm = self.clone();
        tokio::spawn(async move {
            while let Some(frame) = written.recv().await {
                let mut frame = BytesMut::from(&frame[..]);
                let arrival = swarm.transmit(from, to, &mut frame).await;
                if wire.send((arrival, frame)).is_err() {
                    return;
                }
            }
        });
        tokio::spawn(async move {
            while let Some((arrival, frame)) = travelling.recv().await {
                sleep_until(arrival).await;
                if output.send(frame).is_err() {
                    return;
                }
            }
        });
        (input, received)
    }

    /// Passes a frame through both queues, and returns the time of its arrival.
    async fn transmit(&self, from: usize, to: usize, frame: &mut [u8]) -> Instant {
        let conduct = self.with(from, |node| node.conduct);
        if conduct == NodeConduct::Hanging {
            std::future::pending::<()>().await;
        }
        if frame.len() < CHUNK {
            // It waits in both queues, and takes no time worth counting.
            let sent = self.with(from, |node| node.sending_until);
            return self.with(to, |node| node.receiving_until).max(sent).max(Instant::now()) + LATENCY;
        }
        let sent = self.with(from, |node| {
            node.chunks_sent += 1;
            node.chunks_sent
        });
        if conduct == NodeConduct::Lying {
            frame[sent * 997 % frame.len()] ^= 1;
        }
        let slice_time = |node: usize| time_of(1, self.with(node, |node| node.mbit_per_s)) / SLICES;
        let (sending, receiving) = (slice_time(from), slice_time(to));
        let mut arrival = Instant::now();
        for _ in 0..SLICES {
            let start = self.with(from, |node| reserve(&mut node.sending_until, Instant::now(), sending));
            // A place that is taken early would leave the receiver's queue idle before it.
            sleep_until(start - TIMER_STEP).await;
            let received = self.with(to, |node| reserve(&mut node.receiving_until, start, receiving));
            arrival = (start + sending).max(received + receiving) + LATENCY;
            // The sender follows a slower receiver, as with TCP.
            sleep_until(received - receiving - TIMER_STEP).await;
        }
        arrival
    }
}

/// Takes the next place in a queue, and returns its start.
fn reserve(busy_until: &mut Instant, ready: Instant, time: Duration) -> Instant {
    let start = ready.max(*busy_until);
    *busy_until = start + time;
    start
}

#[async_trait]
impl ContentPeers for SwarmPeers {
    fn me(&self) -> NodeId {
        id(self.me)
    }

    fn members(&self) -> Vec<NodeId> {
        (0..self.count).map(id).collect()
    }

    /// Gossip has not noticed anything yet.
    fn is_alive(&self, _node: &NodeId) -> bool {
        true
    }

    fn name(&self, node: &NodeId) -> String {
        format!("node-{}", node.as_bytes()[0])
    }

    fn leader(&self) -> Option<NodeId> {
        None
    }

    async fn connect(&self, node: NodeId) -> io::Result<Box<dyn FramedStream>> {
        let (me, other) = (self.me, usize::from(node.as_bytes()[0]));
        sleep(6 * LATENCY).await;
        let swarm = self.swarm.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        if swarm.with(other, |node| node.conduct) == NodeConduct::Dead {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (requests, incoming) = swarm.pipe(me, other);
        let (outgoing, replies) = swarm.pipe(other, me);
        tokio::spawn(async move {
            swarm.with(other, |node| node.sessions += 1);
            let frames = Box::new(SwarmFrames { incoming, outgoing });
            swarm.exchange(other).serve(id(me), frames).await;
            swarm.with(other, |node| node.sessions -= 1);
        });
        Ok(Box::new(SwarmFrames {
            incoming: replies,
            outgoing: requests,
        }))
    }
}

impl Stream for SwarmFrames {
    type Item = io::Result<BytesMut>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.incoming.poll_recv(context).map(|frame| frame.map(Ok))
    }
}

impl Sink<Bytes> for SwarmFrames {
    type Error = io::Error;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, frame: Bytes) -> io::Result<()> {
        self.outgoing.send(frame).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl FramedStream for SwarmFrames {
    fn allow(&mut self, _frame_bytes_max: usize) {}

    fn binding(&self) -> io::Result<ChannelBinding> {
        Ok(ChannelBinding::default())
    }
}
