//! The TCP sockets of this process's network, from the kernel's socket diagnostics (sock_diag(7)).
//!
//! The kernel answers from its table of listeners alone. Rejected: `/proc/net/tcp`, for each read of which it walks the table
//! of all connections of the machine, also in an empty network.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};

use crate::netlink::{self, NetlinkSocket, field};

/// The length of a `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = 56;
/// The kind of the request for a list of sockets.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The kind of the request that aborts a connection.
const SOCK_DESTROY: u16 = 21;
/// The state `TCP_LISTEN`, as a set.
const LISTENING_STATES: u32 = 1 << 10;

/// Returns the addresses of all listeners, those of IPv6 first. It fails if the kernel lacks the module `tcp_diag`.
pub(crate) fn listening_addresses() -> io::Result<Vec<SocketAddr>> {
    let (socket, mut found) = (NetlinkSocket::open(rustix::net::netlink::SOCK_DIAG)?, Vec::new());
    for family in [libc::AF_INET6, libc::AF_INET] {
        let mut request = request(family, LISTENING_STATES);
        request.resize(REQUEST_BYTES, 0);
        socket.dump(SOCK_DIAG_BY_FAMILY, &request, &mut |body| {
            found.extend(local_address(body));
        })?;
    }
    Ok(found)
}

/// Aborts a connection, so that its program gets an error. It fails if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub(crate) fn abort(local: SocketAddrV4, remote: SocketAddrV4) -> io::Result<()> {
    let mut request = request(libc::AF_INET, u32::MAX);
    request.extend([local.port(), remote.port()].map(u16::to_be_bytes).concat());
    for address in [local.ip(), remote.ip()] {
        request.extend(address.octets().into_iter().chain([0; 12]));
    }
    // Any interface, and then `INET_DIAG_NOCOOKIE`.
    request.extend([0; 4]);
    request.resize(REQUEST_BYTES, u8::MAX);
    NetlinkSocket::open(rustix::net::netlink::SOCK_DIAG)?.execute(&netlink::message(SOCK_DESTROY, 0, &request))
}

/// Returns the beginning of a request, up to the socket's addresses.
fn request(family: i32, states: u32) -> Vec<u8> {
    [[family as u8, libc::IPPROTO_TCP as u8, 0, 0], states.to_ne_bytes()].concat()
}

/// Reads a `struct inet_diag_msg`, which has the family at byte 0, the local port at 4, and the local address at 8.
fn local_address(body: &[u8]) -> Option<SocketAddr> {
    let address = match field::<1>(body, 0)? == [libc::AF_INET as u8] {
        true => IpAddr::from(field::<4>(body, 8)?),
        false => IpAddr::from(field::<16>(body, 8)?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_be_bytes(field(body, 4)?)))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn listeners_are_found_and_connections_are_not() {
        let listeners: Vec<_> = ["127.0.0.1:0", "[::1]:0"].iter().flat_map(TcpListener::bind).collect();
        let client = TcpStream::connect(listeners[0].local_addr().unwrap()).unwrap();
        let found = listening_addresses().unwrap();
        assert!(listeners.iter().all(|one| found.contains(&one.local_addr().unwrap())));
        assert!(!found.contains(&client.local_addr().unwrap()));
    }
}
