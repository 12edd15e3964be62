//! The ports that Services of the type NodePort open on every trusted node.
//!
//! The agent listens, and connects to a ready Pod from the node's gateway address. Rejected: ports that the engine publishes
//! for the Pods. Those are fixed when a Pod starts, and exist only on its own node.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{self, ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage};
use revoada_net::backoff::Backoff;
use revoada_net::byte_stream::ByteStream;
use revoada_net::listener;
use revoada_scheduler::{NetworkView, PortProtocol, RoutedPort, ServiceBackend, WorkId};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::allocation::AgentShared;

/// The first and the longest pause before a port that is taken is tried again.
const BIND_RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The most TCP connections of one port, and the most UDP clients.
const CLIENTS_MAX: usize = 1_024;
/// The most Pods that are tried for one connection.
const ATTEMPTS_MAX: usize = 3;
/// Time limit of the attempt to reach one Pod.
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// Time without a datagram after which a UDP client is forgotten.
const UDP_IDLE_TIME: Duration = Duration::from_secs(30);
/// The most datagrams of one client that wait to be sent.
const UDP_QUEUE_MAX: usize = 32;
/// The longest datagram.
const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Keeps the ports of the node's view open, until the future is dropped.
pub(crate) async fn keep(agent: &Arc<AgentShared>) {
    let (mut views, mut servers) = (agent.network.subscribe(), JoinSet::new());
    let mut open: BTreeMap<RoutedPort, watch::Sender<Vec<ServiceBackend>>> = BTreeMap::new();
    loop {
        let wanted = views.borrow_and_update().node_ports();
        // A server ends when its sender is dropped.
        open.retain(|port, _| wanted.contains_key(port));
        for (port, backends) in wanted {
            if let Some(known) = open.get(&port) {
                known.send_replace(backends);
                continue;
            }
            let (sender, backends) = watch::channel(backends);
            open.insert(port, sender);
            let agent = Arc::clone(agent);
            servers.spawn(Box::pin(NodePort { agent, port, backends }.run()));
        }
        while servers.try_join_next().is_some() {}
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Opens a socket on all addresses: of both families if the machine has IPv6.
fn bind(port: RoutedPort) -> io::Result<OwnedFd> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
    let kind = match port.protocol {
        PortProtocol::Tcp => SocketType::STREAM,
        PortProtocol::Udp => SocketType::DGRAM,
    };
    let open = |family| socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None);
    let (socket, address) = match open(AddressFamily::INET6) {
        Ok(socket) => {
            sockopt::set_ipv6_v6only(&socket, false)?;
            socket::setsockopt(&socket, socket::sockopt::Ipv6RecvPacketInfo, &true)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port.number)))
        }
        Err(_) => (open(AddressFamily::INET)?, (Ipv4Addr::UNSPECIFIED, port.number).into()),
    };
    sockopt::set_socket_reuseaddr(&socket, port.protocol == PortProtocol::Tcp)?;
    rustix::net::bind(&socket, &address)?;
    if port.protocol == PortProtocol::Tcp {
        rustix::net::listen(&socket, CLIENTS_MAX as i32)?;
    }
    Ok(socket)
}

/// A client of a UDP port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct UdpClient {
    address: SocketAddr,
    /// The machine's address that it sends to, and from which it expects the answers. It is unknown without IPv6.
    destination: Option<[u8; 16]>,
}

impl UdpClient {
    fn receive(from: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Self)> {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(libc::in6_pktinfo));
        let message =
            socket::recvmsg::<SockaddrStorage>(from.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
        let destination = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(info.ipi6_addr.s6_addr),
            _ => None,
        });
        let sender = message.address.ok_or(io::ErrorKind::InvalidData)?;
        let ipv4 = sender.as_sockaddr_in().map(|address| SocketAddr::from(*address));
        let address = ipv4.or_else(|| sender.as_sockaddr_in6().map(|address| SocketAddr::from(*address)));
        let address = address.ok_or(io::ErrorKind::InvalidData)?;
        Ok((message.bytes, Self { address, destination }))
    }

    async fn answer(self, from: &UdpSocket, datagram: &[u8]) -> io::Result<usize> {
        let send = || {
            let source = self.destination.map(|s6_addr| libc::in6_pktinfo {
                ipi6_addr: libc::in6_addr { s6_addr },
                ipi6_ifindex: 0,
            });
            let (control, to) = (
                source.as_ref().map(ControlMessage::Ipv6PacketInfo),
                SockaddrStorage::from(self.address),
            );
            let parts = [IoSlice::new(datagram)];
            Ok(socket::sendmsg(
                from.as_raw_fd(),
                &parts,
                control.as_slice(),
                MsgFlags::empty(),
                Some(&to),
            )?)
        };
        from.async_io(Interest::WRITABLE, send).await
    }
}

#[derive(Clone)]
struct NodePort {
    agent: Arc<AgentShared>,
    port: RoutedPort,
    backends: watch::Receiver<Vec<ServiceBackend>>,
}

impl NodePort {
    async fn run(self) {
        let mut backends = self.backends.clone();
        let serving = async {
            let (mut pauses, mut has_warned) = (BIND_RETRY, false);
            loop {
                // The nodes of `revoada up` share a machine, and the first one serves the port.
                if let Err(error) = self.serve().await
                    && !std::mem::replace(&mut has_warned, true)
                {
                    let RoutedPort { number, protocol } = self.port;
                    tracing::warn!(%error, "cannot open the node port {number}/{}; trying again", protocol.name());
                }
                pauses.wait().await;
            }
        };
        tokio::select! {
            _ = serving => {}
            _ = backends.wait_for(|_| false) => {}
        }
    }

    async fn serve(&self) -> io::Result<()> {
        let socket = bind(self.port)?;
        match self.port.protocol {
            PortProtocol::Tcp => self.serve_tcp(TcpListener::from_std(socket.into())?).await,
            PortProtocol::Udp => self.serve_udp(Arc::new(UdpSocket::from_std(socket.into())?)).await,
        }
    }

    /// Returns the Pods to try for a client, beginning with another at each `turn`.
    fn candidates(&self, turn: usize) -> Vec<ServiceBackend> {
        let backends = self.backends.borrow();
        let rotated = backends
            .iter()
            .cycle()
            .skip(turn.checked_rem(backends.len()).unwrap_or(0));
        rotated.take(backends.len().min(ATTEMPTS_MAX)).cloned().collect()
    }

    async fn serve_tcp(&self, mut socket: TcpListener) -> io::Result<()> {
        let (mut open, mut turn) = (JoinSet::new(), 0_usize);
        loop {
            tokio::select! {
                Some(_) = open.join_next() => {}
                (client, _) = listener::accept(&mut socket), if open.len() < CLIENTS_MAX => {
                    turn = turn.wrapping_add(1);
                    open.spawn(Box::pin(self.clone().forward(client, turn)));
                }
            }
        }
    }

    async fn forward(self, mut client: TcpStream, turn: usize) {
        drop(client.set_nodelay(true));
        // A client that has vanished must not keep its place.
        let _ = rustix::net::sockopt::set_socket_keepalive(&client, true);
        for backend in self.candidates(turn) {
            let Ok(Ok(mut server)) = tokio::time::timeout(CONNECT_TIME, self.connect(&backend)).await else {
                continue;
            };
            tokio::select! {
                copied = tokio::io::copy_bidirectional(&mut client, &mut server) => if copied.is_ok() { return },
                () = self.end_of(backend.allocation) => {}
            }
            break;
        }
        // The client sees a reset, and so does not take the end for a complete answer.
        let _ = rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO));
    }

    /// Resolves when an allocation has ended and its last bytes have had time to arrive. A lost machine closes nothing.
    async fn end_of(&self, allocation: WorkId) {
        let is_gone = |view: &Arc<NetworkView>| view.endpoint(allocation).is_none();
        drop(self.agent.network.subscribe().wait_for(is_gone).await);
        tokio::time::sleep(CONNECT_TIME).await;
    }

    async fn connect(&self, backend: &ServiceBackend) -> io::Result<Box<dyn ByteStream>> {
        let (gateway, port) = (&self.agent.gateway, backend.port.unwrap_or(self.port.number));
        if let Some(address) = backend.address
            && let Ok(socket) = gateway.socket(PortProtocol::Tcp).await
        {
            let socket = TcpSocket::from_std_stream(socket.into());
            let stream = socket.connect((address, port).into()).await?;
            stream.set_nodelay(true)?;
            return Ok(Box::new(stream));
        }
        gateway.dial(backend.allocation, port).await
    }

    async fn serve_udp(&self, socket: Arc<UdpSocket>) -> io::Result<()> {
        let (mut flows, mut buffer, mut turn) = (JoinSet::new(), vec![0; DATAGRAM_BYTES_MAX], 0_usize);
        let mut clients: BTreeMap<UdpClient, mpsc::Sender<Vec<u8>>> = BTreeMap::new();
        loop {
            let (length, client) = tokio::select! {
                Some(ended) = flows.join_next() => {
                    if let Ok(client) = ended && clients.get(&client).is_some_and(mpsc::Sender::is_closed) {
                        clients.remove(&client);
                    }
                    continue;
                }
                received = socket.async_io(Interest::READABLE, || UdpClient::receive(&socket, &mut buffer)) => received?,
            };
            if clients.get(&client).is_none_or(mpsc::Sender::is_closed) && flows.len() < CLIENTS_MAX {
                let (sender, datagrams) = mpsc::channel(UDP_QUEUE_MAX);
                clients.insert(client, sender);
                turn = turn.wrapping_add(1);
                let (port, socket) = (self.clone(), Arc::clone(&socket));
                flows.spawn(Box::pin(async move {
                    drop(port.relay(&socket, client, datagrams, turn).await);
                    client
                }));
            }
            if let Some(flow) = clients.get(&client) {
                drop(flow.try_send(buffer[..length].to_vec()));
            }
        }
    }

    /// Exchanges the datagrams of one client with one Pod, until they pause or the Pod stops serving.
    async fn relay(
        mut self,
        outside: &UdpSocket,
        client: UdpClient,
        mut datagrams: mpsc::Receiver<Vec<u8>>,
        turn: usize,
    ) -> io::Result<()> {
        let mut candidates = self.candidates(turn).into_iter();
        let target = candidates.find_map(|one| Some((one.address?, one.port?)));
        let (address, port) = target.ok_or(io::ErrorKind::HostUnreachable)?;
        let inside = UdpSocket::from_std(self.agent.gateway.socket(PortProtocol::Udp).await?.into())?;
        inside.connect((address, port)).await?;
        let is_target = |one: &ServiceBackend| (one.address, one.port) == (Some(address), Some(port));
        let mut answer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        loop {
            answer.clear();
            let withdrawn = async { drop(self.backends.wait_for(|all| !all.iter().any(is_target)).await) };
            tokio::select! {
                Some(datagram) = datagrams.recv() => inside.send(&datagram).await?,
                received = inside.recv_buf(&mut answer) => client.answer(outside, &answer[..received?]).await?,
                () = withdrawn => return Ok(()),
                () = tokio::time::sleep(UDP_IDLE_TIME) => return Ok(()),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_datagram_is_answered_from_the_address_that_it_was_sent_to() {
        let (number, protocol) = (0, PortProtocol::Udp);
        let server = UdpSocket::from_std(bind(RoutedPort { number, protocol }).unwrap().into()).unwrap();
        let bound = server.local_addr().unwrap();
        let host = Ipv4Addr::new(127, 0, 0, if bound.is_ipv6() { 9 } else { 1 });
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(b"ping", (host, bound.port())).await.unwrap();
        let mut buffer = [0; 8];
        let received = server.async_io(Interest::READABLE, || UdpClient::receive(&server, &mut buffer));
        let (length, sender) = received.await.unwrap();
        sender.answer(&server, &buffer[..length]).await.unwrap();
        assert_eq!(
            client.recv_from(&mut buffer).await.unwrap(),
            (4, (host, bound.port()).into())
        );
    }
}
