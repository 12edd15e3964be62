//! Authenticated connections between nodes: one listener, one protocol name per purpose, frames of bounded length.
//!
//! A connection is TLS 1.3 with the nodes' own keys, then a hello in each direction (`hello`), then frames: a
//! little-endian length of four bytes, and that many bytes. A join has no hellos. Rejected: QUIC, which is slower for
//! sequential calls (ADR 0003).

mod distance;
mod hello;
mod joiner;
pub mod link;
mod refusals;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;
mod untrusted;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Sink, SinkExt, Stream, StreamExt};
use parking_lot::Mutex;
use revoada_attest::{NodeId, NodeKey};
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_net::listener::{self, HandshakePlace, HandshakePlaces, StreamListener};
use revoada_store::{TrafficBytes, TrafficCounters};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::addresses::{AddressVersion, SignedAddress};
use crate::disk_id::DiskId;
use crate::runtime::{Instant as _, InstantOf, Runtime, Tokio, elapsed};

use distance::RoundTrips;
use refusals::NewestRefusals;

pub use traffic::CountedFrames;
pub use wire::TlsWire;

pub use joiner::{ChannelBinding, JoinHandler, JoinerRequest, MemberReply};

pub use hello::{ConnectionGate, DurablePosition, Hello, KnownPositions, NodeRefusal, NodeRefusalKind};

/// The purpose of a connection. Each has a protocol name of its own (ALPN), so that the handshake refuses nodes of
/// another version, and no purpose waits behind the bytes of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeProtocol {
    /// Raft's own messages.
    Raft,
    /// Requests that a follower forwards, and their answers.
    Forward,
    /// Membership.
    Gossip,
    /// Requests of machines that are not members yet.
    Join,
    /// Heartbeats, allocations and logs of jobs, as HTTP/2.
    Work,
    /// Blobs, in verified chunks.
    Content,
}

impl NodeProtocol {
    /// All protocols.
    pub const ALL: [Self; 6] = [
        Self::Raft,
        Self::Forward,
        Self::Gossip,
        Self::Join,
        Self::Work,
        Self::Content,
    ];

    /// The ALPN protocol name.
    pub const fn name(self) -> &'static [u8] {
        match self {
            Self::Raft => b"revoada-raft/2",
            Self::Forward => b"revoada-forward/2",
            Self::Gossip => b"revoada-gossip/2",
            Self::Join => b"revoada-join/1",
            Self::Work => b"revoada-work/1",
            Self::Content => b"revoada-content/1",
        }
    }
}

/// Frames of bounded length over an authenticated stream, in order and each once.
pub trait FramedStream:
    Stream<Item = io::Result<BytesMut>> + Sink<Bytes, Error = io::Error> + Send + Unpin + 'static
{
    /// Sets the greatest frame length; a longer frame ends the connection.
    fn allow(&mut self, frame_bytes_max: usize);

    /// Returns the binding of the connection, the same on both sides.
    ///
    /// # Errors
    /// The handshake is not complete.
    fn binding(&self) -> io::Result<ChannelBinding>;
}

/// A connection after the handshake and before the hello: the other side is authenticated, but not admitted yet.
#[derive(Debug)]
pub struct SecuredConnection<F> {
    /// The key of the other side.
    pub peer: NodeId,
    /// The protocol that the client asked for.
    pub protocol: NodeProtocol,
    /// The stream of frames.
    pub frames: F,
}

/// Carries bytes between nodes and authenticates them by their keys: the port below the hello.
///
/// To ensure correctness: the returned key's holder is at the other end, and nobody else can read or write the frames.
pub trait NodeWire: Send + Sync + 'static {
    /// A connection before the handshake.
    type Socket: Send + 'static;
    /// The secured connection. Its frames are at most [`limits::HELLO_BYTES_MAX`] long at first.
    type Frames: FramedStream;

    /// Connects to an address.
    fn call(&self, address: SocketAddr) -> impl Future<Output = io::Result<Self::Socket>> + Send;

    /// Does the handshake as the client: authenticates with this node's key, and returns the other side's.
    fn secure(
        &self,
        socket: Self::Socket,
        address: SocketAddr,
        protocol: NodeProtocol,
    ) -> impl Future<Output = io::Result<SecuredConnection<Self::Frames>>> + Send;

    /// Does the handshake as the server.
    fn accept(&self, socket: Self::Socket) -> impl Future<Output = io::Result<SecuredConnection<Self::Frames>>> + Send;
}

type WireOf<R> = <R as Runtime>::Wire;
type SocketOf<R> = <WireOf<R> as NodeWire>::Socket;
type FramesOf<R> = CountedFrames<<WireOf<R> as NodeWire>::Frames>;

/// A connection whose other side is known and admitted.
pub struct NodeConnection<R: Runtime = Tokio> {
    /// The node at the other side, authenticated by its key.
    pub peer: NodeId,
    /// The hello that it sent when the connection began.
    pub hello: Hello,
    /// Its address according to the socket.
    pub address: SocketAddr,
    /// The frames.
    pub frames: FramesOf<R>,
    /// Its entry among the open connections. The user of the frames must stop when [`ConnectionEntry::ended`] resolves.
    pub held: Arc<ConnectionEntry>,
}

impl<R: Runtime> std::fmt::Debug for NodeConnection<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection")
            .field("peer", &self.peer)
            .field("hello", &self.hello)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// No connection could be opened. Nothing was sent on it in any of these cases.
#[derive(Debug, thiserror::Error)]
pub enum NodeConnectError {
    /// No TCP connection in time.
    #[error("cannot reach {address}")]
    Unreachable {
        /// The called address.
        address: SocketAddr,
        /// The error of the connection attempt.
        #[source]
        source: io::Error,
    },
    /// The TLS handshake or the hello failed.
    #[error("the handshake with {address} failed")]
    Handshake {
        /// The called address.
        address: SocketAddr,
        /// The error of the handshake.
        #[source]
        source: io::Error,
    },
    /// The other side refused this node.
    #[error("{by} at {address} refused this node")]
    RefusedByPeer {
        /// Name of the node that refused.
        by: String,
        /// The called address.
        address: SocketAddr,
        /// The reason it gave.
        #[source]
        source: NodeRefusal,
    },
    /// This node refuses the other side.
    #[error("this node refused the node at {address}")]
    RefusedHere {
        /// The called address.
        address: SocketAddr,
        /// The reason of the refusal.
        #[source]
        source: NodeRefusal,
    },
}

impl NodeConnectError {
    /// Returns true if the other side speaks TLS, and offers none of this connection's protocols.
    pub fn is_without_protocol(&self) -> bool {
        let Self::Handshake { source, .. } = self else {
            return false;
        };
        let error = source.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
        error
            == Some(&rustls::Error::AlertReceived(
                rustls::AlertDescription::NoApplicationProtocol,
            ))
    }
}

/// Handles a listener's connections of one protocol.
pub type ConnectionHandler<R = Tokio> =
    Arc<dyn Fn(NodeConnection<R>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The remedy for two machines with one key.
const ONE_KEY: &str = "stop one of the two machines, and let it join with its own key";

/// Opens and accepts connections for one node.
pub struct NodeTransport<R: Runtime = Tokio> {
    id: NodeId,
    gate: Arc<dyn ConnectionGate>,
    wire: WireOf<R>,
    open: OpenConnections,
    next: AtomicU64,
    traffic: Mutex<BTreeMap<NodeId, Arc<TrafficCounters>>>,
    round_trips: RoundTrips,
    join_handler: Mutex<Option<JoinHandler>>,
    evicted: CancellationToken,
    refusals: NewestRefusals<R>,
}

/// A connection after its handshake.
enum AcceptedConnection<R: Runtime> {
    /// A member, and the protocol that it uses.
    Member(NodeProtocol, Box<NodeConnection<R>>),
    /// A machine that asks to join.
    Joiner(joiner::WaitingJoiner<FramesOf<R>>),
}

/// The open connections of both directions, by the other side.
type OpenConnections = Arc<Mutex<BTreeMap<NodeId, BTreeMap<u64, OpenConnection>>>>;

struct OpenConnection {
    accepted: bool,
    /// The other side's process.
    process: ConnectedProcess,
    ended: CancellationToken,
}

/// The process at the other side of a connection, as its hello describes it.
#[derive(Debug, Clone, Copy)]
struct ConnectedProcess {
    address: SocketAddr,
    /// The version of the announced address; none in versions that sign no address.
    version: Option<AddressVersion>,
    disk: DiskId,
}

impl ConnectedProcess {
    fn of(hello: &Hello) -> Self {
        Self {
            address: hello.address,
            version: hello.announced.as_ref().map(SignedAddress::version),
            disk: hello.shown.disk,
        }
    }

    /// Returns true if both are the same process, before and after it got another address.
    fn is_same(&self, other: &Self) -> bool {
        let generation = |process: &Self| process.version.map(|version| version.generation);
        self.address == other.address || self.version.is_some() && generation(self) == generation(other)
    }

    /// Returns true if this may be the node of `other` after a restart: newer, and with its disk.
    fn may_follow(&self, other: &Self) -> bool {
        self.version > other.version && self.disk == other.disk && self.disk != DiskId::default()
    }
}

impl<R: Runtime> std::fmt::Debug for NodeTransport<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl NodeTransport {
    /// Makes a transport that identifies itself by `key` and accepts the nodes that `gate` admits.
    pub fn new(key: &NodeKey, gate: Arc<dyn ConnectionGate>) -> Result<Self, rustls::Error> {
        Ok(Self::over(TlsWire::new(key)?, key.id(), gate))
    }

    /// Accepts connections for ever and runs the handler of the protocol for each, on a task of its own.
    ///
    /// Invalid data, slow handshakes and unknown keys affect only their own connection: at most
    /// [`limits::HANDSHAKES_MAX`] handshakes run at once, each for at most [`limits::HANDSHAKE_MS_MAX`]. While others
    /// wait, the oldest is cancelled after [`limits::HANDSHAKE_MS_CONTENDED`], so that silent clients cannot keep nodes
    /// out.
    pub async fn serve(
        self: Arc<Self>,
        mut listener: impl StreamListener<Accepted = (TcpStream, SocketAddr)>,
        handlers: BTreeMap<NodeProtocol, ConnectionHandler>,
    ) {
        let handlers = Arc::new(handlers);
        let timeout = Duration::from_millis(limits::HANDSHAKE_MS_CONTENDED);
        let mut handshakes = HandshakePlaces::new(limits::HANDSHAKES_MAX, timeout);
        let mut tasks = tokio::task::JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let place = handshakes.take().await;
            let (tcp, address) = listener::accept(&mut listener).await;
            let HandshakePlace { place, over } = handshakes.start(place);
            tasks.spawn(self.clone().serve_incoming(tcp, address, handlers.clone(), place, over));
        }
    }
}

impl<R: Runtime> NodeTransport<R> {
    /// Makes a transport of node `id` over any wire.
    pub fn over(wire: R::Wire, id: NodeId, gate: Arc<dyn ConnectionGate>) -> Self {
        Self {
            id,
            gate,
            wire,
            open: Arc::default(),
            next: AtomicU64::default(),
            traffic: Mutex::default(),
            round_trips: RoundTrips::default(),
            join_handler: Mutex::default(),
            evicted: CancellationToken::new(),
            refusals: NewestRefusals::default(),
        }
    }

    /// Describes the nodes that refuse this one at present, with their reasons.
    pub fn refused_by_others(&self) -> Vec<String> {
        self.refusals.by_others()
    }

    /// Returns a token that is cancelled when a member reports that this node was removed from the cluster.
    pub fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }

    /// The node that it belongs to.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the bytes of all frames since the start between this node and another one.
    pub fn traffic(&self, peer: &NodeId) -> TrafficBytes {
        let traffic = self.traffic.lock();
        traffic.get(peer).map(|bytes| bytes.read()).unwrap_or_default()
    }

    fn counted<F>(&self, peer: NodeId, frames: F) -> CountedFrames<F> {
        let bytes = self.traffic.lock().entry(peer).or_default().clone();
        CountedFrames::new(frames, bytes)
    }

    /// Returns the highest number of open connections that any one peer has made to this node.
    pub fn accepted_most(&self) -> usize {
        let open = self.open.lock();
        let accepted = |standing: &BTreeMap<u64, OpenConnection>| standing.values().filter(|one| one.accepted).count();
        open.values().map(accepted).max().unwrap_or_default()
    }

    /// Asks the gate again about each connected node, and closes the connections of those that may no longer stay. Call
    /// it whenever the gate's decisions may have changed, because a connection can last for months.
    pub fn review(&self) {
        let peers: Vec<NodeId> = self.open.lock().keys().copied().collect();
        for peer in peers {
            let Err(refusal) = self.gate.keeps(&peer) else {
                continue;
            };
            if self.gate.is_untrusted(&peer) {
                continue;
            }
            let ended = self.open.lock().remove(&peer).unwrap_or_default();
            if !ended.is_empty() {
                tracing::warn!(peer = %peer.short(), connections = ended.len(), reason = %refusal, "closed the connections of a node that is no longer authorized");
            }
            for standing in ended.into_values() {
                standing.ended.cancel();
            }
        }
    }

    /// Connects to a node for one protocol.
    ///
    /// With `expected`, this node refuses any other key. `limit` bounds the TCP connection, and the handshake within
    /// its own limits. Cancel-safe: dropping the future closes the connection.
    pub async fn connect(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        protocol: NodeProtocol,
        limit: Duration,
    ) -> Result<NodeConnection<R>, NodeConnectError> {
        let late = || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
        let unreachable = |source| NodeConnectError::Unreachable { address, source };
        let began = InstantOf::<R>::now();
        let socket = R::timeout(limit, self.wire.call(address))
            .await
            .map_err(|_| unreachable(late()))?
            .map_err(unreachable)?;
        // The kernel accepts connections even for a stopped process, so the handshake needs a limit; a busy machine
        // needs some time for it, and TLS and the hello a round trip each.
        let round_trip = elapsed::<R>(began);
        let least = Duration::from_millis(limits::CONNECT_MS_MAX) + 2 * round_trip;
        let limit = limit.max(least).min(Duration::from_millis(limits::HANDSHAKE_MS_MAX));
        let connection = R::timeout(limit, self.greet(socket, address, expected, protocol))
            .await
            .map_err(|_| NodeConnectError::Handshake {
                address,
                source: late(),
            })??;
        self.round_trips.note(connection.peer, address, round_trip);
        Ok(connection)
    }

    /// Returns the round trip to the farthest node that this one has connected to.
    pub fn longest_round_trip(&self) -> Duration {
        self.round_trips.longest()
    }

    async fn greet(
        &self,
        socket: SocketOf<R>,
        address: SocketAddr,
        expected: Option<NodeId>,
        protocol: NodeProtocol,
    ) -> Result<NodeConnection<R>, NodeConnectError> {
        let failed = |source| NodeConnectError::Handshake { address, source };
        let before = self.gate.known_positions();
        let secured = self.wire.secure(socket, address, protocol).await;
        let SecuredConnection { peer, mut frames, .. } = secured.map_err(failed)?;
        let refuse = |kind, reason| {
            Err(NodeConnectError::RefusedHere {
                address,
                source: NodeRefusal { kind, reason },
            })
        };
        if peer == self.id {
            return refuse(
                NodeRefusalKind::SameKey,
                format!("{address} is this node itself, or has a copy of its key"),
            );
        }
        if let Some(expected) = expected.filter(|expected| *expected != peer) {
            return refuse(
                NodeRefusalKind::OtherNode,
                format!("the node at {address} is {}, not {}", peer.short(), expected.short()),
            );
        }
        if let Err(NodeRefusal { kind, reason }) = self.check_protocol(&peer, protocol) {
            return refuse(kind, reason);
        }
        frames
            .send(Bytes::from(hello::encode(&self.gate.hello(&peer))))
            .await
            .map_err(failed)?;
        let answer = next_frame(&mut frames).await.map_err(failed)?;
        match hello::decode(&answer) {
            Some(hello::HelloAnswer::Welcome(received)) => {
                // Before the gate decides, so that a concurrent review cannot miss the connection.
                let refused = |source| NodeConnectError::RefusedHere { address, source };
                let held = Arc::new(self.hold(peer, false, &received).await.map_err(refused)?);
                let frame_bytes_max = self.admit(protocol, &peer, &received, &before).map_err(|refusal| {
                    self.refusals.log(&self.gate, peer, address, &received, &refusal);
                    refused(refusal)
                })?;
                self.refusals.accepted_by(&peer);
                frames.allow(frame_bytes_max);
                Ok(NodeConnection {
                    peer,
                    hello: *received,
                    address,
                    frames: self.counted(peer, frames),
                    held,
                })
            }
            Some(hello::HelloAnswer::Refused { by, refusal }) => {
                if refusal.kind == NodeRefusalKind::Evicted && self.gate.keeps(&peer).is_ok() {
                    self.evicted.cancel();
                }
                // The status shows these strings, and an untrusted node must not write there.
                if protocol != NodeProtocol::Work {
                    self.refusals.refused_by(peer, &by, &refusal);
                }
                Err(NodeConnectError::RefusedByPeer {
                    by,
                    address,
                    source: refusal,
                })
            }
            None => Err(failed(io::Error::new(
                io::ErrorKind::InvalidData,
                "the response to the hello is invalid",
            ))),
        }
    }

    /// Serves one incoming connection, from its handshake to its end. After the handshake `slot` is dropped and `over`
    /// is cancelled. Cancelling `over` earlier ends the handshake.
    pub async fn serve_incoming<S: Send>(
        self: Arc<Self>,
        socket: SocketOf<R>,
        address: SocketAddr,
        handlers: Arc<BTreeMap<NodeProtocol, ConnectionHandler<R>>>,
        slot: S,
        over: CancellationToken,
    ) {
        let limit = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
        let welcomed = over.run_until_cancelled(R::timeout(limit, self.welcome(socket, address)));
        let Some(welcomed) = welcomed.await else {
            tracing::debug!(%address, "handshake cancelled: it was slow, and other connections were waiting");
            return;
        };
        over.cancel();
        drop(slot);
        match welcomed {
            Ok(Ok(AcceptedConnection::Joiner(joiner))) => self.answer_joiner(joiner).await,
            Ok(Ok(AcceptedConnection::Member(protocol, connection))) => {
                let held = connection.held.clone();
                if let Some(handler) = handlers.get(&protocol) {
                    tokio::select! {
                        biased;
                        () = handler(*connection) => {}
                        () = held.ended() => {}
                    }
                }
            }
            Ok(Err(error)) => tracing::debug!(%address, error = %ErrorChain(&error), "connection refused"),
            Err(_) => tracing::debug!(%address, "connection refused: the handshake took too long"),
        }
    }

    async fn welcome(&self, socket: SocketOf<R>, address: SocketAddr) -> io::Result<AcceptedConnection<R>> {
        let before = self.gate.known_positions();
        let SecuredConnection {
            peer,
            protocol,
            mut frames,
        } = self.wire.accept(socket).await.inspect_err(|error| {
            self.refusals.log_handshake(address, error);
        })?;
        if protocol == NodeProtocol::Join {
            return self
                .read_joiner(peer, address, frames)
                .await
                .map(AcceptedConnection::Joiner);
        }
        let received: Hello = hello::decode(&next_frame(&mut frames).await?)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the hello is invalid"))?;
        let name = self.gate.hello(&peer).name;
        let admitted = if peer == self.id {
            let reason = format!("{address} has the same key as {name} (node.key): {ONE_KEY}");
            Err(NodeRefusal {
                kind: NodeRefusalKind::SameKey,
                reason,
            })
        } else if let Err(refusal) = self.check_protocol(&peer, protocol) {
            Err(refusal)
        } else {
            // Before the gate decides: it would blame the node for the hello of somebody with a copy of its key.
            self.hold_one_more(peer, &received)
                .await
                .and_then(|held| Ok((held, self.admit(protocol, &peer, &received, &before)?)))
        };
        let (held, frame_bytes_max) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                self.refusals.log(&self.gate, peer, address, &received, &refusal);
                let answer = hello::HelloAnswer::Refused {
                    by: name,
                    refusal: refusal.clone(),
                };
                frames.send(Bytes::from(hello::encode(&answer))).await?;
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal));
            }
        };
        // After the gate's decision, which may have recorded the disk of that node.
        let mine = self.gate.hello(&peer);
        frames
            .send(Bytes::from(hello::encode(&hello::HelloAnswer::Welcome(Box::new(mine)))))
            .await?;
        frames.allow(frame_bytes_max);
        Ok(AcceptedConnection::Member(
            protocol,
            Box::new(NodeConnection {
                peer,
                hello: received,
                address,
                frames: self.counted(peer, frames),
                held: Arc::new(held),
            }),
        ))
    }

    /// Registers an incoming connection; refuses more than one peer may have.
    async fn hold_one_more(&self, peer: NodeId, received: &Hello) -> Result<ConnectionEntry, NodeRefusal> {
        let held = self.hold(peer, true, received).await?;
        let count = self.open.lock().get(&peer).map_or(0, |standing| {
            standing.values().filter(|standing| standing.accepted).count()
        });
        if count > self.connections_max(&peer) {
            let reason = format!("{} already has {} connections open", peer.short(), count - 1);
            return Err(NodeRefusal {
                kind: NodeRefusalKind::TooMany,
                reason,
            });
        }
        Ok(held)
    }

    /// Registers a connection with a peer that sent the hello `received`.
    ///
    /// Refuses it while another process with the same key is connected from another address: this side cannot tell
    /// which of the two is the real one, and two that alternate would look like a node that loses its data. A process
    /// that has moved is the same one. A node that was restarted elsewhere has its disk, and its old connections are
    /// silent, so they are closed. Others are accepted once the kernel has closed the old connections.
    async fn hold(&self, peer: NodeId, accepted: bool, received: &Hello) -> Result<ConnectionEntry, NodeRefusal> {
        let process = ConnectedProcess::of(received);
        let other = match self.hold_now(peer, accepted, process) {
            Ok(held) => return Ok(held),
            Err(other) => other,
        };
        if process.may_follow(&other) && self.is_silent(&peer).await {
            self.end_connections(&peer, |standing| {
                !process.is_same(standing) && process.may_follow(standing)
            });
        }
        self.hold_now(peer, accepted, process).map_err(|other| NodeRefusal {
            kind: NodeRefusalKind::SameKey,
            reason: format!(
                "{} is connected from {}, and {} has a copy of its key (node.key): {ONE_KEY}",
                peer.short(),
                other.address,
                process.address
            ),
        })
    }

    /// Registers a connection, or returns another process with the same key that is connected.
    fn hold_now(
        &self,
        peer: NodeId,
        accepted: bool,
        process: ConnectedProcess,
    ) -> Result<ConnectionEntry, ConnectedProcess> {
        let mut open = self.open.lock();
        let standing = open.entry(peer).or_default();
        if let Some(other) = standing.values().find(|other| !process.is_same(&other.process)) {
            return Err(other.process);
        }
        let mut has_moved = false;
        for older in standing
            .values_mut()
            .filter(|older| older.process.version < process.version)
        {
            if older.process.address == process.address {
                // Its process may have continued above another announcement, and may move later.
                older.process.version = process.version;
            } else {
                has_moved = true;
            }
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let ended = CancellationToken::new();
        let one = OpenConnection {
            accepted,
            process,
            ended: ended.clone(),
        };
        standing.insert(number, one);
        drop(open);
        if has_moved {
            self.end_moved(peer, process);
        }
        Ok(ConnectionEntry {
            open: self.open.clone(),
            peer,
            number,
            ended,
        })
    }

    /// Returns true if nothing arrives from `peer` for [`limits::MOVED_SILENCE_MS`].
    async fn is_silent(&self, peer: &NodeId) -> bool {
        let before = self.traffic(peer).received;
        R::sleep(Duration::from_millis(limits::MOVED_SILENCE_MS)).await;
        self.traffic(peer).received == before
    }

    /// Closes the connections from the addresses that a process had before, once their calls had time to finish. They
    /// may work still, or lead nowhere.
    fn end_moved(&self, peer: NodeId, process: ConnectedProcess) {
        let open = self.open.clone();
        R::detach(async move {
            R::sleep(Duration::from_millis(limits::MOVED_LINKS_MS)).await;
            end_connections(&open, &peer, |standing| {
                standing.address != process.address && standing.version < process.version
            });
        });
    }

    fn end_connections(&self, peer: &NodeId, which: impl Fn(&ConnectedProcess) -> bool) {
        end_connections(&self.open, peer, which);
    }

    /// Closes all connections. Call it when this node has lost the address that they use.
    pub fn end_all(&self) {
        let open = std::mem::take(&mut *self.open.lock());
        for standing in open.into_values().flat_map(BTreeMap::into_values) {
            standing.ended.cancel();
        }
    }
}

/// Closes some of the connections with `peer`.
fn end_connections(open: &OpenConnections, peer: &NodeId, which: impl Fn(&ConnectedProcess) -> bool) {
    let mut open = open.lock();
    if let Some(standing) = open.get_mut(peer) {
        standing.retain(|_, one| {
            let ends = which(&one.process);
            if ends {
                one.ended.cancel();
            }
            !ends
        });
    }
}

/// A connection's entry among the open ones, removed on drop.
pub struct ConnectionEntry {
    open: OpenConnections,
    peer: NodeId,
    number: u64,
    ended: CancellationToken,
}

impl ConnectionEntry {
    /// Resolves when the other side may no longer stay connected. Cancel-safe.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }
}

impl std::fmt::Debug for ConnectionEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Held").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        if let Some(standing) = open.get_mut(&self.peer) {
            standing.remove(&self.number);
            if standing.is_empty() {
                open.remove(&self.peer);
            }
        }
    }
}

async fn next_frame(frames: &mut impl FramedStream) -> io::Result<BytesMut> {
    match frames.next().await {
        Some(frame) => frame,
        None => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the connection closed before the hello",
        )),
    }
}
