//! The listening TCP sockets of this process's network, from the kernel's socket diagnostics (sock_diag(7)).
//!
//! The kernel answers from its table of listeners alone. Rejected: `/proc/net/tcp`, for each read of which it walks the table
//! of all connections of the machine, also in an empty network.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

/// The length of a `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The length of a request: the header, and a `struct inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The kind of the request, and of each socket in the answer.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The flags `NLM_F_REQUEST` and `NLM_F_DUMP`.
const DUMP_REQUEST: u16 = 0x301;
/// The state `TCP_LISTEN`, as a set.
const LISTENING_STATES: u32 = 1 << 10;
/// The longest part of an answer that the kernel sends at once.
const ANSWER_BYTES_MAX: usize = 32 << 10;

/// Returns the addresses of all listeners, those of IPv6 first. It fails if the kernel lacks the module `tcp_diag`.
pub(super) fn listening_addresses() -> io::Result<Vec<SocketAddr>> {
    let (kind, protocol) = (SocketType::RAW, Some(netlink::SOCK_DIAG));
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, kind, SocketFlags::CLOEXEC, protocol)?;
    let (mut found, mut buffer) = (Vec::new(), vec![0; ANSWER_BYTES_MAX]);
    for family in [libc::AF_INET6, libc::AF_INET] {
        rustix::net::send(&socket, &request(family as u8), SendFlags::empty())?;
        loop {
            let (count, _) = rustix::net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
            if read_answer(&buffer[..count], &mut found)? {
                break;
            }
        }
    }
    Ok(found)
}

fn request(family: u8) -> Vec<u8> {
    let mut bytes = REQUEST_BYTES.to_ne_bytes().to_vec();
    bytes.extend([SOCK_DIAG_BY_FAMILY, DUMP_REQUEST].map(u16::to_ne_bytes).concat());
    bytes.resize(HEADER_BYTES, 0);
    bytes.extend([family, libc::IPPROTO_TCP as u8, 0, 0]);
    bytes.extend(LISTENING_STATES.to_ne_bytes());
    bytes.resize(REQUEST_BYTES as usize, 0);
    bytes
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; N]> {
    let found = bytes.get(at..).and_then(<[u8]>::first_chunk);
    found.copied().ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Adds the sockets in a part of an answer. Returns true if it is the last part.
fn read_answer(mut bytes: &[u8], found: &mut Vec<SocketAddr>) -> io::Result<bool> {
    while !bytes.is_empty() {
        let length = u32::from_ne_bytes(field(bytes, 0)?) as usize;
        let body = bytes.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
        if u16::from_ne_bytes(field(bytes, 4)?) != SOCK_DIAG_BY_FAMILY {
            // Both the end and an error begin with a negated error number.
            return match i32::from_ne_bytes(field(body, 0)?) {
                0.. => Ok(true),
                error => Err(io::Error::from_raw_os_error(error.saturating_neg())),
            };
        }
        // A `struct inet_diag_msg` has the family at byte 0, the local port at 4, and the local address at 8.
        let address = match field::<1>(body, 0)? == [libc::AF_INET as u8] {
            true => IpAddr::from(field::<4>(body, 8)?),
            false => IpAddr::from(field::<16>(body, 8)?).to_canonical(),
        };
        found.push(SocketAddr::new(address, u16::from_be_bytes(field(body, 4)?)));
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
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
