//! The name server of a holder, at the address where Docker has its own.
//!
//! It answers from the holder's table, and forwards other queries unchanged to the resolvers that the engine has chosen for the
//! holder, or through the relay to the machine's. Each allocation has its own server, so a flood of queries delays only the
//! containers that send it.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use crate::dns::{self, DnsOutcome, DnsTransport};
use crate::resolver_file::{self, RESOLV_CONF, RESOLVER};

/// The address to which nftables leads the queries to [`RESOLVER`], so that a container can listen on port 53 itself. No
/// protocol has this port.
pub(crate) const RESOLVER_LISTENER: SocketAddrV4 = SocketAddrV4::new(*RESOLVER.ip(), 4);
/// The most queries over UDP that wait for other resolvers at a time. Further ones fail at once.
const FORWARDS_MAX: usize = 256;
/// The most connections at a time. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// The longest query over UDP.
const QUERY_BYTES_MAX: usize = 4_096;
/// Time for which all other resolvers together may take. Clients wait 5 s by default.
pub(crate) const FORWARD_TIME: Duration = Duration::from_millis(4_500);
/// Time after which an idle connection is closed.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// The pause after a failure to receive or accept, such as for lack of descriptors.
const RETRY_TIME: Duration = Duration::from_millis(50);

/// Decides on a query.
pub(crate) type DnsAnswers = Arc<dyn Fn(&[u8], DnsTransport) -> DnsOutcome + Send + Sync>;

/// The way to the machine's resolvers, if the holder cannot reach them itself. It returns their response to a query.
pub(crate) type SharedRelay = Option<Arc<dyn Fn(&[u8], DnsTransport) -> io::Result<Vec<u8>> + Send + Sync>>;

/// Starts the server in this thread's network. It runs until the process exits.
pub(crate) fn start(answers: DnsAnswers, relay: SharedRelay) -> io::Result<()> {
    let datagrams = Arc::new(UdpSocket::bind(RESOLVER_LISTENER)?);
    let (listener, shared) = (TcpListener::bind(RESOLVER_LISTENER)?, Arc::clone(&answers));
    let shared_relay = relay.clone();
    std::thread::Builder::new().spawn(move || serve_datagrams(&datagrams, &shared, &shared_relay))?;
    std::thread::Builder::new().spawn(move || serve_connections(&listener, &answers, &relay))?;
    Ok(())
}

/// Runs `work` in a thread if one of the places is free. Returns false otherwise.
fn spawn_within(places: &Arc<Semaphore>, work: impl FnOnce() + Send + 'static) -> bool {
    let Ok(place) = Arc::clone(places).try_acquire_owned() else {
        return false;
    };
    let holding = move || {
        work();
        drop(place);
    };
    std::thread::Builder::new().spawn(holding).is_ok()
}

fn serve_datagrams(socket: &Arc<UdpSocket>, answers: &DnsAnswers, relay: &SharedRelay) {
    let (places, mut buffer) = (Arc::new(Semaphore::new(FORWARDS_MAX)), [0; QUERY_BYTES_MAX]);
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer) else {
            std::thread::sleep(RETRY_TIME);
            continue;
        };
        let query = &buffer[..length];
        let reply = match answers(query, DnsTransport::Udp) {
            DnsOutcome::Ignore => continue,
            DnsOutcome::Reply(reply) => reply,
            DnsOutcome::Forward => {
                let (own_socket, own_query, relay) = (Arc::clone(socket), query.to_vec(), relay.clone());
                let forwarding =
                    move || drop(own_socket.send_to(&forward(&relay, &own_query, DnsTransport::Udp), client));
                if spawn_within(&places, forwarding) {
                    continue;
                }
                dns::failure(query)
            }
        };
        drop(socket.send_to(&reply, client));
    }
}

fn serve_connections(listener: &TcpListener, answers: &DnsAnswers, relay: &SharedRelay) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    for client in listener.incoming() {
        let (answers, relay) = (Arc::clone(answers), relay.clone());
        match client {
            Ok(client) => _ = spawn_within(&places, move || drop(serve_connection(client, &answers, &relay))),
            Err(_) => std::thread::sleep(RETRY_TIME),
        }
    }
}

fn serve_connection(mut client: TcpStream, answers: &DnsAnswers, relay: &SharedRelay) -> io::Result<()> {
    client.set_read_timeout(Some(IDLE_TIME))?;
    client.set_write_timeout(Some(IDLE_TIME))?;
    loop {
        let query = read_message(&mut client)?;
        let reply = match answers(&query, DnsTransport::Tcp) {
            DnsOutcome::Ignore => return Ok(()),
            DnsOutcome::Reply(reply) => reply,
            DnsOutcome::Forward => forward(relay, &query, DnsTransport::Tcp),
        };
        write_message(&mut client, &reply)?;
    }
}

/// Reads a message after its length (RFC 1035, section 4.2.2).
pub(crate) fn read_message(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message)?;
    Ok(message)
}

pub(crate) fn write_message(stream: &mut impl Write, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat())
}

/// Returns the response of the other resolvers. Without its relay a query fails, because the engine may have chosen a public
/// resolver in the place of the machine's.
fn forward(relay: &SharedRelay, query: &[u8], transport: DnsTransport) -> Vec<u8> {
    if let Some(relay) = relay {
        return relay(query, transport).unwrap_or_else(|_| dns::failure(query));
    }
    // The engine may rewrite the file when the machine changes its network.
    let servers = resolver_file::upstream_servers(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default());
    ask_in_turn(&servers, query, transport)
}

/// Asks resolvers in their order, and returns the first useful response.
pub(crate) fn ask_in_turn(servers: &[SocketAddr], query: &[u8], transport: DnsTransport) -> Vec<u8> {
    let limit = FORWARD_TIME / u32::try_from(servers.len().max(1)).unwrap_or(1);
    let mut last = None;
    for &server in servers {
        let response = match transport {
            DnsTransport::Udp => ask_by_datagram(server, query, limit),
            DnsTransport::Tcp => ask_by_connection(server, query, limit),
        };
        match response {
            Ok(response) if dns::is_failure(&response) => last = Some(response),
            Ok(response) => return response,
            Err(_) => {}
        }
    }
    last.unwrap_or_else(|| dns::failure(query))
}

/// Asks from a new socket, whose random port makes a response hard to forge.
fn ask_by_datagram(server: SocketAddr, query: &[u8], limit: Duration) -> io::Result<Vec<u8>> {
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(server)?;
    socket.send(query)?;
    let (end, mut buffer) = (Instant::now() + limit, vec![0; u16::MAX.into()]);
    loop {
        let rest = end.checked_duration_since(Instant::now());
        socket.set_read_timeout(Some(rest.ok_or(io::ErrorKind::TimedOut)?))?;
        let length = socket.recv(&mut buffer)?;
        if dns::responds_to(&buffer[..length], query) {
            return Ok(buffer[..length].to_vec());
        }
    }
}

fn ask_by_connection(server: SocketAddr, query: &[u8], limit: Duration) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, limit)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    write_message(&mut stream, query)?;
    let response = Some(read_message(&mut stream)?).filter(|response| dns::responds_to(response, query));
    Ok(response.ok_or(io::ErrorKind::InvalidData)?)
}
