//! Opens connections to replicas.
//!
//! The machine has no route to containers. A holder inside their network lends sockets that were created there, and the
//! ingress connects those. The node's process relays connections to allocations that are not in that network.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use revoada_net::byte_stream::ByteStream;
use revoada_system::unix_socket;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, UdpSocket, UnixStream};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::control::receive_byte;
use crate::limits::CONNECT_TIME;
use crate::table::{Replica, ReplicaAddress};

/// The name of the holder's socket. It answers the byte `t` or `u` with `+` and a TCP or UDP socket.
pub const LENDER_SOCKET: &str = "sockets";
/// The name of the node's socket. It answers the line `ALLOCATION PORT` with `+`, and is then connected to that port.
pub const RELAY_SOCKET: &str = "relay";

/// Number of sockets that are borrowed at once.
const LOAN_SIZE: usize = 8;
/// Time limit of a connection through the node, which may have to connect to another node first.
const RELAY_TIME: Duration = Duration::from_secs(10);
/// Time after which a pooled connection without any acknowledgement fails.
const UNACKNOWLEDGED_MS: u32 = 10_000;

/// The use of a connection, which decides how it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionUse {
    /// Requests without a body, one after the other. It fails soon if the machine is dead, and the request goes to another
    /// replica. The other uses cannot have that limit, because it also ends an upload that the server does not read.
    Pooled,
    /// One request. It is reset after the response, so that no port stays in `TIME_WAIT`.
    Single,
    /// A stream in both directions.
    Stream,
}

/// The dialer of one thread.
pub struct Dialer {
    /// The folder with [`LENDER_SOCKET`] and [`RELAY_SOCKET`].
    folder: PathBuf,
    lender: Mutex<Option<Lender>>,
}

struct Lender {
    stream: UnixStream,
    spare_tcp: Vec<OwnedFd>,
    spare_udp: Vec<OwnedFd>,
}

#[derive(Clone, Copy)]
#[repr(u8)]
enum SocketKind {
    Tcp = b't',
    Udp = b'u',
}

impl Dialer {
    pub fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            lender: Mutex::default(),
        }
    }

    /// Connects to a replica. Only a replica that does not listen causes [`io::ErrorKind::ConnectionRefused`].
    pub async fn connect(&self, replica: &Replica, usage: ConnectionUse) -> io::Result<Box<dyn ByteStream>> {
        let stream = match &replica.address {
            ReplicaAddress::Network(address) => match timeout(CONNECT_TIME, self.borrow(SocketKind::Tcp)).await?? {
                Some(socket) => {
                    timeout(
                        CONNECT_TIME,
                        TcpSocket::from_std_stream(socket.into()).connect(*address),
                    )
                    .await
                }
                None => return timeout(RELAY_TIME, self.relay(&replica.id, address.port())).await?,
            },
            ReplicaAddress::Relayed(port) => return timeout(RELAY_TIME, self.relay(&replica.id, *port)).await?,
            ReplicaAddress::Host(address) => timeout(CONNECT_TIME, TcpStream::connect(address)).await,
            ReplicaAddress::Named { host, port } => timeout(CONNECT_TIME, TcpStream::connect((&**host, *port))).await,
        }??;
        stream.set_nodelay(true)?;
        keep_alive(&stream, Duration::from_secs(5), Duration::from_secs(2))?;
        match usage {
            ConnectionUse::Pooled => sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MS)?,
            ConnectionUse::Single => sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?,
            ConnectionUse::Stream => {}
        }
        Ok(Box::new(stream))
    }

    /// Returns a UDP socket that is connected to a replica.
    pub async fn connect_udp(&self, replica: &Replica) -> io::Result<UdpSocket> {
        let (socket, address) = match replica.address {
            ReplicaAddress::Network(address) => {
                let socket = timeout(CONNECT_TIME, self.borrow(SocketKind::Udp)).await??;
                let socket = socket.ok_or(io::ErrorKind::NetworkUnreachable)?;
                (UdpSocket::from_std(socket.into())?, address)
            }
            ReplicaAddress::Host(address @ SocketAddr::V4(_)) => {
                (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?, address)
            }
            ReplicaAddress::Host(address) => (UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?, address),
            ReplicaAddress::Relayed(_) | ReplicaAddress::Named { .. } => return Err(io::ErrorKind::Unsupported.into()),
        };
        socket.connect(address).await?;
        Ok(socket)
    }

    /// Returns a socket of the containers' network; none if no holder runs.
    async fn borrow(&self, kind: SocketKind) -> io::Result<Option<OwnedFd>> {
        let mut slot = self.lender.lock().await;
        // It is put back only after a whole exchange. The spare sockets of a holder that has exited lead nowhere.
        let mut lender = match slot.take().filter(Lender::is_open) {
            Some(lender) => lender,
            None => match unix_socket::connect(&self.folder.join(LENDER_SOCKET)).await {
                Ok(stream) => Lender {
                    stream,
                    spare_tcp: Vec::new(),
                    spare_udp: Vec::new(),
                },
                Err(_) => return Ok(None),
            },
        };
        let socket = lender.take(kind).await?;
        *slot = Some(lender);
        Ok(Some(socket))
    }

    async fn relay(&self, allocation: &str, port: u16) -> io::Result<Box<dyn ByteStream>> {
        // The node may be restarting.
        let stream = unix_socket::connect(&self.folder.join(RELAY_SOCKET)).await;
        let mut stream = stream.map_err(|error| io::Error::new(io::ErrorKind::NotConnected, error))?;
        stream.write_all(format!("{allocation} {port}\n").as_bytes()).await?;
        match stream.read_u8().await? {
            b'+' => Ok(Box::new(stream)),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

impl Lender {
    fn is_open(&self) -> bool {
        matches!(self.stream.try_read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    async fn take(&mut self, kind: SocketKind) -> io::Result<OwnedFd> {
        let spare = match kind {
            SocketKind::Tcp => &mut self.spare_tcp,
            SocketKind::Udp => &mut self.spare_udp,
        };
        if spare.is_empty() {
            self.stream.write_all(&[kind as u8; LOAN_SIZE]).await?;
            for _ in 0..LOAN_SIZE {
                spare.extend(receive_byte(&self.stream).await?.socket);
            }
        }
        spare
            .pop()
            .ok_or_else(|| io::Error::other("the holder lends no socket"))
    }
}

/// Makes a connection fail if its other end has vanished: after `idle`, and 9 probes at `interval`.
pub fn keep_alive(stream: &TcpStream, idle: Duration, interval: Duration) -> io::Result<()> {
    sockopt::set_tcp_keepidle(stream, idle)?;
    sockopt::set_tcp_keepintvl(stream, interval)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}
