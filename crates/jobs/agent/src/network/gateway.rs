//! The node's own way into the network between containers, for its ingress and its node ports.
//!
//! The [`lender`] has the node's gateway address, and makes sockets with it. Replicas without an address, and all
//! replicas on a machine that cannot run the lender, are reached through the agent's proxy.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_holder::lender::{self, CONTROL_SOCKET_FILE, LenderOrder};
use revoada_holder::protocol::{DEVICE_SOCKET_FILE, receive_socket};
use revoada_holder::tables::InterfaceAddress;
use revoada_net::backoff::Backoff;
use revoada_net::byte_stream::ByteStream;
use revoada_net::listener;
use revoada_scheduler::{NetworkView, PortProtocol, WorkId};
use revoada_system::{task, unix_socket};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::forward::{self, DIAL_TIME, PeerRoutes};
use crate::settings::AgentSettings;
use crate::supervisor::link::HelperLink;
use crate::supervisor::protocol::line;

/// The socket in the ingress's folder on which sockets are lent. A client sends `t` for TCP or `u` for UDP, and receives `+`
/// with an unconnected socket, or `-`. It works while the node's process is down.
pub const INGRESS_LENDER_SOCKET: &str = "sockets";
/// The socket in the ingress's folder that leads to an allocation through the node's process. A client sends `ID PORT` and a
/// line break, and receives `+` before the bytes of the connection, or `-`.
pub const INGRESS_RELAY_SOCKET: &str = "relay";

/// The first and the longest pause before the lender is started again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));
/// The most relayed connections at a time. Further ones wait in the listener's queue.
const RELAYED_MAX: usize = 4_096;
/// The longest request for a relayed connection.
const REQUEST_BYTES_MAX: u64 = 64;

/// The node's way to all allocations.
pub(crate) struct NodeGateway {
    settings: Arc<AgentSettings>,
    routes: PeerRoutes,
    /// The socket on which the ingress borrows, while that is enabled.
    ingress_socket: watch::Sender<Option<PathBuf>>,
}

impl NodeGateway {
    pub(super) fn new(settings: Arc<AgentSettings>, routes: PeerRoutes) -> Self {
        Self {
            settings,
            routes,
            ingress_socket: watch::Sender::default(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.settings.folder.join(lender::FOLDER).join(name)
    }

    /// Returns an unconnected, non-blocking socket with the gateway's address. It fails unless the lender runs.
    pub async fn socket(&self, protocol: PortProtocol) -> io::Result<OwnedFd> {
        let borrowing = async {
            let mut stream = unix_socket::connect(&self.file(lender::AGENT_SOCKET_FILE)).await?;
            stream.write_all(&protocol.name().as_bytes()[..1]).await?;
            receive_socket(&stream).await
        };
        let socket = tokio::time::timeout(DIAL_TIME, borrowing).await??;
        socket.ok_or_else(|| io::Error::other("the node has too many open files"))
    }

    /// Connects to a port of an allocation on any node, through the proxy.
    pub async fn dial(&self, allocation: WorkId, port: u16) -> io::Result<Box<dyn ByteStream>> {
        tokio::time::timeout(DIAL_TIME, forward::dial(&self.routes, allocation, port)).await?
    }

    /// Returns the order for the lender; none while nothing needs it.
    fn order(&self, view: &NetworkView) -> Option<LenderOrder> {
        let ingress_socket = self.ingress_socket.borrow().clone();
        let device = InterfaceAddress {
            address: view.gateway_of(self.settings.node)?,
            prefix_length: view.range()?.prefix_bits(),
        };
        let is_needed = ingress_socket.is_some() || !view.node_ports().is_empty();
        is_needed.then_some(LenderOrder::Lend { device, ingress_socket })
    }

    /// Keeps the lender running while it is needed, until the future is dropped.
    pub async fn keep(&self, mut views: watch::Receiver<Arc<NetworkView>>) {
        let mut ingress = self.ingress_socket.subscribe();
        loop {
            let order = self.order(&views.borrow());
            let changed = async {
                while self.order(&views.borrow()) == order {
                    tokio::select! {
                        Ok(()) = views.changed() => {}
                        _ = ingress.changed() => {}
                    }
                }
            };
            tokio::select! {
                never = self.keep_lender(order.as_ref()) => never,
                () = changed => {}
            }
        }
    }

    async fn keep_lender(&self, order: Option<&LenderOrder>) -> ! {
        let Some(order @ LenderOrder::Lend { device, .. }) = order else {
            std::future::pending::<!>().await
        };
        let (mut pauses, mut has_warned) = (RETRY, false);
        loop {
            match self.start_lender(order).await {
                Ok(mut link) => {
                    super::attach(&self.settings, device.address, &self.file(DEVICE_SOCKET_FILE)).await;
                    while link.receive().await.is_some() {}
                    pauses = RETRY;
                }
                // A lender with another address exits without an answer.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || has_warned => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot create a network namespace; the ingress and node ports use the node's proxy");
                    has_warned = true;
                }
            }
            pauses.wait().await;
        }
    }

    /// Gives the lender its order, and starts it if none runs.
    async fn start_lender(&self, order: &LenderOrder) -> io::Result<HelperLink> {
        let (socket, folder) = (
            self.file(CONTROL_SOCKET_FILE),
            self.settings.folder.join(lender::FOLDER),
        );
        let mut link = match HelperLink::connect(&socket).await? {
            Some(link) => link,
            None => HelperLink::start(&self.settings.program, "gateway", &folder, socket).await?,
        };
        link.send(&line(order)).await;
        let answer = link.receive().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        let result: Result<(), String> = serde_json::from_slice(answer.as_bytes())?;
        result.map(|()| link).map_err(io::Error::other)
    }
}

impl NodeGateway {
    /// Lends sockets and relays connections to the ingress, in `folder`. Dropping the future ends only the relay.
    pub async fn serve_ingress(self: Arc<Self>, folder: &Path) -> ! {
        self.ingress_socket
            .send_replace(Some(folder.join(INGRESS_LENDER_SOCKET)));
        let mut pauses = RETRY;
        let mut relay = loop {
            let path = folder.join(INGRESS_RELAY_SOCKET);
            let bound = task::blocking(move || lender::bind_for_all_users(&path)).await;
            match bound.and_then(|bound| bound.set_nonblocking(true).and_then(|()| UnixListener::from_std(bound))) {
                Ok(relay) => break relay,
                Err(error) => {
                    tracing::warn!(folder = %folder.display(), %error, "cannot create the relay for the ingress")
                }
            }
            pauses.wait().await;
        };
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = open.join_next() => {}
                client = listener::accept(&mut relay), if open.len() < RELAYED_MAX => {
                    let gateway = Arc::clone(&self);
                    open.spawn(Box::pin(async move { relay_connection(&gateway, client).await }));
                }
            }
        }
    }

    /// Stops lending sockets to the ingress.
    pub async fn dismiss_ingress(&self) {
        self.ingress_socket.send_replace(None);
        let folder = self.settings.folder.clone();
        drop(task::blocking(move || lender::send(&folder, &LenderOrder::DismissIngress)).await);
    }
}

async fn relay_connection(gateway: &NodeGateway, client: UnixStream) -> io::Result<()> {
    let (mut client, mut request) = (BufReader::new(client), String::new());
    let mut head = (&mut client).take(REQUEST_BYTES_MAX);
    tokio::time::timeout(DIAL_TIME, head.read_line(&mut request)).await??;
    let target = request.trim_end().split_once(' ');
    let server = match target.and_then(|(id, port)| Some((id.parse().ok()?, port.parse().ok()?))) {
        Some((allocation, port)) => gateway.dial(allocation, port).await,
        None => Err(io::ErrorKind::InvalidInput.into()),
    };
    client.write_all(if server.is_ok() { b"+" } else { b"-" }).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server?).await.map(drop)
}
