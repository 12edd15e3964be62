//! The production wire: TCP, and TLS 1.3 with the nodes' own keys.

#[cfg(test)]
mod pinned;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeKey;
use revoada_core::limits;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::{ChannelBinding, FramedStream, NodeProtocol, NodeWire, SecuredConnection, tls};

/// The label of the channel binding (RFC 9266 §4).
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The buffer below TLS of a node that fetches blobs, because rustls reads 4 KiB at a time. Other links have none: a leader
/// has thousands, which carry small messages.
const BLOB_READ_BYTES: usize = 64 << 10;

/// The smallest buffer that `BufReader` allows. Every read bypasses it.
const UNBUFFERED_BYTES: usize = 1;

/// Frames over TLS.
pub type TlsFrames = Framed<TlsStream<BufReader<TcpStream>>, LengthDelimitedCodec>;

/// A [`NodeWire`] over TLS; see the module.
pub struct TlsWire {
    server: Arc<ServerConfig>,
    clients: BTreeMap<NodeProtocol, Arc<ClientConfig>>,
}

impl TlsWire {
    /// Makes a wire that authenticates with `key`.
    pub(super) fn new(key: &NodeKey) -> Result<Self, rustls::Error> {
        let names: Vec<&[u8]> = NodeProtocol::ALL.iter().map(|protocol| protocol.name()).collect();
        let clients = NodeProtocol::ALL
            .iter()
            .map(|protocol| Ok((*protocol, tls::client(key, protocol.name())?)))
            .collect::<Result<_, rustls::Error>>()?;
        Ok(Self {
            server: tls::server(key, &names)?,
            clients,
        })
    }
}

impl FramedStream for TlsFrames {
    fn allow(&mut self, frame_bytes_max: usize) {
        self.codec_mut().set_max_frame_length(frame_bytes_max);
    }

    fn binding(&self) -> io::Result<ChannelBinding> {
        let binding = ChannelBinding::default();
        let exported = match self.get_ref() {
            TlsStream::Client(stream) => stream.get_ref().1.export_keying_material(binding, BINDING_LABEL, None),
            TlsStream::Server(stream) => stream.get_ref().1.export_keying_material(binding, BINDING_LABEL, None),
        };
        exported.map_err(io::Error::other)
    }
}

impl NodeWire for TlsWire {
    type Socket = TcpStream;
    type Frames = TlsFrames;

    async fn call(&self, address: SocketAddr) -> io::Result<TcpStream> {
        TcpStream::connect(address).await
    }

    async fn secure(
        &self,
        tcp: TcpStream,
        address: SocketAddr,
        protocol: NodeProtocol,
    ) -> io::Result<SecuredConnection<TlsFrames>> {
        tune(&tcp)?;
        let config = self.clients[&protocol].clone();
        let name = ServerName::IpAddress(address.ip().into());
        let buffer_bytes = match protocol {
            NodeProtocol::Content => BLOB_READ_BYTES,
            _ => UNBUFFERED_BYTES,
        };
        let tcp = BufReader::with_capacity(buffer_bytes, tcp);
        let stream = TlsStream::Client(TlsConnector::from(config).connect(name, tcp).await?);
        let connection = identify(stream)?;
        if connection.protocol != protocol {
            return Err(refused("it answered with another protocol"));
        }
        Ok(connection)
    }

    async fn accept(&self, tcp: TcpStream) -> io::Result<SecuredConnection<TlsFrames>> {
        tune(&tcp)?;
        let tcp = BufReader::with_capacity(UNBUFFERED_BYTES, tcp);
        let stream = TlsStream::Server(TlsAcceptor::from(self.server.clone()).accept(tcp).await?);
        identify(stream)
    }
}

/// Sends small messages at once, and closes a connection whose other side has disappeared. Otherwise a reader would
/// wait for ever, and after a partition TCP doubles its retransmission timeout with each attempt.
fn tune(tcp: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, Duration::from_secs(limits::LINK_PROBE_S))?;
    sockopt::set_tcp_keepintvl(tcp, Duration::from_secs(limits::LINK_PROBE_S))?;
    sockopt::set_tcp_keepcnt(tcp, limits::LINK_PROBES_MAX)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(tcp, limits::LINK_UNACKNOWLEDGED_MS_MAX)?;
    Ok(())
}

fn codec(frame_bytes_max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .little_endian()
        .length_field_type::<u32>()
        .max_frame_length(frame_bytes_max)
        .new_codec()
}

fn refused(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

/// Reads the other side's key and the protocol from a finished handshake.
fn identify(stream: TlsStream<BufReader<TcpStream>>) -> io::Result<SecuredConnection<TlsFrames>> {
    let (_, session) = stream.get_ref();
    let key = session
        .peer_certificates()
        .and_then(<[_]>::first)
        .ok_or_else(|| refused("it presented no key"))?;
    let peer = tls::node_of(key).ok_or_else(|| refused("its key is not an ed25519 key"))?;
    let protocol = match session.alpn_protocol() {
        Some(name) => NodeProtocol::ALL.into_iter().find(|protocol| protocol.name() == name),
        None => None,
    };
    let protocol =
        protocol.ok_or_else(|| refused("it supports none of this node's protocols: it may run another version"))?;
    let frames = Framed::new(stream, codec(limits::HELLO_BYTES_MAX));
    Ok(SecuredConnection { peer, protocol, frames })
}
