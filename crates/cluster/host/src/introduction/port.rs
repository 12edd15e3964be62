//! The port of a member's peer URLs. Other nodes and members without an introduction share it; the first bytes of a
//! connection tell which of the two it is.
//!
//! A node uses TLS and names a protocol of the mesh in its ClientHello (ALPN, RFC 7301 §3.1), which is inspected
//! without being consumed. Any other TLS connection is an introduction over TLS, and everything else one in plaintext,
//! as far as the URLs of the port allow it. Rejected: a second port. A firewall that was configured for etcd has one
//! open.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::routing::post;
use axum::{Json, Router};
use parking_lot::RwLock;
use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::limits;
use revoada_core::machine::ClusterCommand;
use revoada_core::roster::RosterChange;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::transport::NodeProtocol;
use revoada_net::handshake::{self, RefusedHandshakeLog};
use revoada_net::listener::{HandshakePlace, HandshakePlaces, StreamListener, accept};
use rustls::server::Acceptor;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::messages::{
    FOUND, InitialMemberMessage, IntroductionRefusal, IntroductionRefusalKind, JOIN, JoinRequest, JoinResponse,
    MembershipQuery, MembershipStatus, PROTOCOL, STANDING,
};
use super::{MemberIdentity, node_name};
use crate::bind::bind_etcd;
use crate::boot::BootError;
use crate::listen::http_server::serve_once;
use crate::listen::{HANDSHAKE_MAX, ListenerOrigins};

/// TLS configurations for peers, as far as certificates are configured.
#[derive(Clone, Default)]
pub struct PeerTls {
    /// Answers introductions over TLS.
    pub server: Option<Arc<ServerConfig>>,
    /// Sends introductions to other members over TLS.
    pub client: Option<Arc<ClientConfig>>,
}

/// The server side of the introduction. It can answer more requests as the member's start proceeds.
pub struct IntroductionServer {
    pub(super) tls: PeerTls,
    known: RwLock<IntroductionState>,
}

#[derive(Default)]
struct IntroductionState {
    initial_member: Option<InitialMemberMessage>,
    pins: Option<MemberIdentity>,
    host: Option<AdmittingMember>,
}

/// A running member, which can admit others.
#[derive(Clone)]
pub(crate) struct AdmittingMember {
    pub consensus: Consensus,
    pub cluster_file: Arc<ClusterFile>,
    pub token: String,
    /// The members that `--force-new-cluster` removes.
    pub left_out: BTreeSet<NodeId>,
}

impl IntroductionServer {
    /// Creates it without an identity; requests are refused until it has one.
    pub fn new(tls: PeerTls) -> Arc<Self> {
        let known = RwLock::default();
        Arc::new(Self { tls, known })
    }

    /// TLS configurations for peers.
    pub fn tls(&self) -> &PeerTls {
        &self.tls
    }

    pub(super) fn initial_member(&self, word: InitialMemberMessage) {
        self.known.write().initial_member = Some(word);
    }

    pub(super) fn pinned(&self, pins: &MemberIdentity) {
        self.known.write().pins = Some(pins.clone());
    }

    /// Sets the identity of a member that was introduced before, as the node with this key. Only an initial member has
    /// a `cluster_file`.
    pub fn returned(&self, pins: &MemberIdentity, node: NodeId, cluster_file: Option<&ClusterFile>) {
        self.pinned(pins);
        let Some((cluster_file, group)) =
            cluster_file.and_then(|cluster_file| Some((cluster_file, cluster_file.token_digest()?)))
        else {
            return;
        };
        self.initial_member(InitialMemberMessage {
            protocol: PROTOCOL,
            id: pins.id,
            node,
            group,
            // Initial members that are still looking for each other must build the same cluster file.
            feature_level: cluster_file.feature_level().number(),
        });
    }

    pub(crate) fn host(&self, host: AdmittingMember) {
        self.known.write().host = Some(host);
    }

    /// Answers an initial member with this member's own identity.
    fn meet_initial_member(&self, word: &InitialMemberMessage) -> Result<InitialMemberMessage, IntroductionRefusal> {
        let known = self.known.read();
        let later = || refuse(IntroductionRefusalKind::Later, "this member is starting");
        let mine = known.initial_member.as_ref().ok_or_else(later)?;
        if word.protocol != PROTOCOL {
            let why = format!(
                "it uses version {} of the introduction, and this member version {PROTOCOL}",
                word.protocol
            );
            return Err(refuse(IntroductionRefusalKind::OtherGroup, why));
        }
        if word.group != mine.group {
            let why = "it was started with another token, or with other members";
            return Err(refuse(IntroductionRefusalKind::OtherGroup, why));
        }
        let pinned = known.pins.iter().flat_map(|pins| &pins.members);
        let mut pinned = pinned
            .filter(|member| member.id == word.id)
            .filter_map(|member| member.node);
        if let Some(node) = pinned.find(|node| *node != word.node) {
            let why = format!(
                "{} was bootstrapped with the key {}, which it no longer has: remove the member and add it again",
                node_name(word.id),
                node.short()
            );
            return Err(refuse(IntroductionRefusalKind::Bootstrapped, why));
        }
        Ok(mine.clone())
    }

    fn hosted(&self) -> Result<AdmittingMember, IntroductionRefusal> {
        let host = self.known.read().host.clone();
        host.ok_or_else(|| refuse(IntroductionRefusalKind::Later, "this member is starting"))
    }

    /// Admits a member that was added, or returns the reason for refusing it.
    async fn join(&self, word: JoinRequest) -> Result<JoinResponse, IntroductionRefusal> {
        let host = self.hosted()?;
        let later = |error: &dyn std::error::Error| refuse(IntroductionRefusalKind::Later, error.to_string());
        host.consensus.newest().await.map_err(|error| later(&error))?;
        let roles = || host.consensus.read(|state| state.roles().clone());
        let member = roles().roster.of_urls(&word.peer_urls).cloned().ok_or_else(|| {
            let why = format!("no member was added with the peer URLs {}", word.peer_urls.join(","));
            refuse(IntroductionRefusalKind::NotAdded, why)
        })?;
        if member.node != Some(word.node) {
            let (id, node) = (member.id, word.node);
            let taken = |why: &str| {
                let why = format!("{}: {why}: remove the member and add it again", node_name(id));
                refuse(IntroductionRefusalKind::Bootstrapped, why)
            };
            if member.node.is_some() {
                return Err(taken("it was bootstrapped with another key"));
            }
            let introduce = ClusterCommand::Roster(RosterChange::Introduce { id, node });
            let reply = host.consensus.propose(introduce).await.map_err(|error| later(&error))?;
            reply.map_err(|refused| taken(&refused.reason))?;
            host.consensus.newest().await.map_err(|error| later(&error))?;
        }
        Ok(JoinResponse {
            id: member.id,
            token: host.token,
            cluster_file: host.cluster_file.render(),
            members: roles().roster.members().cloned().collect(),
        })
    }

    /// Reads the applied state of a member that was introduced before. It waits for no quorum, because the member asks
    /// before it votes.
    fn standing(&self, word: MembershipQuery) -> Result<MembershipStatus, IntroductionRefusal> {
        let host = self.hosted()?;
        if host.left_out.contains(&word.node) {
            return Ok(MembershipStatus::Removed);
        }
        let standing = host.consensus.read(|state| {
            let roles = state.roles();
            // Another cluster that was started with the same flags has the same ids, but other keys.
            let is_known =
                roles.get(&word.node).is_some() || host.cluster_file.initial_members().contains_key(&word.node);
            match roles.roster.get(word.id) {
                Some(member) if member.node == Some(word.node) => MembershipStatus::Member,
                None if is_known && roles.roster.was_removed(word.id) => MembershipStatus::Removed,
                _ => MembershipStatus::Unknown,
            }
        });
        let raft = host.consensus.view();
        if raft.voters.contains(&word.node) || raft.learners.contains(&word.node) {
            // A node that still replicates has not left yet: its vote may be needed for that.
            return Ok(MembershipStatus::Member);
        }
        Ok(standing)
    }
}

fn refuse(kind: IntroductionRefusalKind, why: impl Into<String>) -> IntroductionRefusal {
    IntroductionRefusal { kind, why: why.into() }
}

type IntroductionResponse<T> = Result<Json<T>, (StatusCode, Json<IntroductionRefusal>)>;

fn answer<T>(result: Result<T, IntroductionRefusal>) -> IntroductionResponse<T> {
    result
        .map(Json)
        .map_err(|refusal| (StatusCode::CONFLICT, Json(refusal)))
}

fn router(introductions: Arc<IntroductionServer>) -> Router {
    type Us = State<Arc<IntroductionServer>>;
    Router::new()
        .route(
            FOUND,
            post(async |State(us): Us, Json(word): Json<InitialMemberMessage>| answer(us.meet_initial_member(&word))),
        )
        .route(
            JOIN,
            post(async |State(us): Us, Json(word): Json<JoinRequest>| answer(us.join(word).await)),
        )
        .route(
            STANDING,
            post(async |State(us): Us, Json(word): Json<MembershipQuery>| answer(us.standing(word))),
        )
        .layer(DefaultBodyLimit::max(limits::INTRODUCTION_BYTES_MAX))
        .layer(from_fn(ListenerOrigins::refuse_pages))
        .with_state(introductions)
}

/// Connections of other nodes to the peer port of a member.
#[derive(Clone)]
pub(crate) struct NodeConnections(Arc<Mutex<mpsc::Receiver<(TcpStream, SocketAddr)>>>);

impl StreamListener for NodeConnections {
    type Accepted = (TcpStream, SocketAddr);

    async fn accept_one(&mut self) -> io::Result<Self::Accepted> {
        match self.0.lock().await.recv().await {
            Some(connection) => Ok(connection),
            // The port is closed.
            None => std::future::pending().await,
        }
    }
}

/// An open peer port. It answers introductions until it is dropped.
pub struct PeerPort {
    nodes: NodeConnections,
    _open: DropGuard,
}

/// An address of a [`PeerPort`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerListenAddress {
    /// The address to bind.
    pub address: SocketAddr,
    /// Its URL begins with `https`.
    pub has_tls: bool,
}

impl PeerPort {
    /// Listens on every address.
    ///
    /// # Errors
    /// [`BootError::Listen`].
    pub async fn open(
        listen: &[PeerListenAddress],
        introductions: &Arc<IntroductionServer>,
    ) -> Result<Self, BootError> {
        let (sender, receiver) = mpsc::channel(limits::HANDSHAKES_MAX);
        let closed = CancellationToken::new();
        for PeerListenAddress { address, has_tls } in listen.iter().copied() {
            let hint = "";
            let failed = |source| BootError::Listen { address, hint, source };
            let listener = bind_etcd(address).await.map_err(failed)?;
            let port_listener = PeerPortListener {
                acceptor: introductions
                    .tls
                    .server
                    .clone()
                    .filter(|_| has_tls)
                    .map(TlsAcceptor::from),
                router: router(introductions.clone()),
                nodes: sender.clone(),
                refused: Arc::default(),
                opened: Instant::now(),
            };
            tokio::spawn(
                closed
                    .clone()
                    .run_until_cancelled_owned(port_listener.accept_connections(listener)),
            );
        }
        Ok(Self {
            nodes: NodeConnections(Arc::new(Mutex::new(receiver))),
            _open: closed.drop_guard(),
        })
    }

    pub(crate) fn nodes(&self) -> NodeConnections {
        self.nodes.clone()
    }
}

/// One listener of the port.
#[derive(Clone)]
struct PeerPortListener {
    acceptor: Option<TlsAcceptor>,
    router: Router,
    nodes: mpsc::Sender<(TcpStream, SocketAddr)>,
    refused: Arc<RefusedHandshakeLog>,
    opened: Instant,
}

/// The kind of a client, according to its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerPortClient {
    Node,
    OverTls,
    InTheClear,
}

impl PeerPortListener {
    async fn accept_connections(self, mut listener: TcpListener) {
        let timeout = Duration::from_millis(limits::HANDSHAKE_MS_CONTENDED);
        let mut places = HandshakePlaces::new(limits::HANDSHAKES_MAX, timeout);
        let mut tasks = tokio::task::JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let place = places.take().await;
            let (tcp, address) = accept(&mut listener).await;
            let HandshakePlace { place, over } = places.start(place);
            let port_listener = self.clone();
            tasks.spawn(async move {
                if over
                    .run_until_cancelled(port_listener.answer(tcp, address))
                    .await
                    .is_none()
                {
                    tracing::debug!(%address, "closed a connection, because others were waiting for its slot");
                }
                over.cancel();
                drop(place);
            });
        }
    }

    /// Serves one connection, or hands it over to the node.
    async fn answer(self, tcp: TcpStream, address: SocketAddr) {
        let limit = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
        let refuse = |reason: &str| {
            self.refused.log(address, reason, self.opened.elapsed());
        };
        match (tokio::time::timeout(limit, caller(&tcp)).await, self.acceptor) {
            // If the queue is full, the other node connects again.
            (Ok(Ok(PeerPortClient::Node)), _) => drop(self.nodes.try_send((tcp, address))),
            (Ok(Ok(PeerPortClient::InTheClear)), None) => serve_once(Box::new(tcp), self.router).await,
            (Ok(Ok(PeerPortClient::OverTls)), Some(acceptor)) => {
                if let Some(tls) = handshake::accept(&acceptor, tcp, address, HANDSHAKE_MAX).await {
                    serve_once(Box::new(tls), self.router).await;
                }
            }
            (Ok(Ok(PeerPortClient::OverTls)), None) => refuse("the URL of this port has no TLS"),
            (Ok(Ok(PeerPortClient::InTheClear)), Some(_)) => {
                refuse("the URL of this port has TLS, and the client sent plaintext");
            }
            (Ok(Err(error)), _) if error.kind() == io::ErrorKind::InvalidData => refuse("the ClientHello is too long"),
            _ => tracing::debug!(%address, "a connection closed or timed out before its first message"),
        }
    }
}

/// Inspects the first bytes of a connection without consuming them.
async fn caller(tcp: &TcpStream) -> io::Result<PeerPortClient> {
    let mut buffer = vec![0; limits::CLIENT_HELLO_BYTES_MAX];
    loop {
        let seen = tcp.peek(&mut buffer).await?;
        match judge(&buffer[..seen]) {
            Some(caller) => return Ok(caller),
            None if seen == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            None if seen == buffer.len() => return Err(io::ErrorKind::InvalidData.into()),
            // Inspected bytes stay readable, so readiness does not announce further ones.
            None => tokio::time::sleep(Duration::from_millis(limits::CLIENT_HELLO_POLL_MS)).await,
        }
    }
}

/// Classifies the first bytes of a connection; none if more of them are needed.
fn judge(mut bytes: &[u8]) -> Option<PeerPortClient> {
    /// The first byte of a record of a TLS handshake (RFC 8446 §5.1).
    const HANDSHAKE: u8 = 22;
    if *bytes.first()? != HANDSHAKE {
        return Some(PeerPortClient::InTheClear);
    }
    let mut acceptor = Acceptor::default();
    // The TLS server tells the client what is wrong with its ClientHello.
    if acceptor.read_tls(&mut bytes).is_err() {
        return Some(PeerPortClient::OverTls);
    }
    match acceptor.accept() {
        Ok(None) => None,
        Ok(Some(accepted)) => {
            let hello = accepted.client_hello();
            let mut names = hello.alpn().into_iter().flatten();
            let of_ours = |name: &[u8]| NodeProtocol::ALL.iter().any(|protocol| protocol.name() == name);
            Some(if names.any(of_ours) {
                PeerPortClient::Node
            } else {
                PeerPortClient::OverTls
            })
        }
        Err(_) => Some(PeerPortClient::OverTls),
    }
}
