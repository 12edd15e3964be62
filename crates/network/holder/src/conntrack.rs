//! The connections that the kernel tracks in a holder's network.
//!
//! A translated connection keeps its destination as long as its entry exists. UDP has no end, so a client that keeps sending
//! would stay with a removed replica for ever. The numbers are those of `linux/netfilter/nfnetlink_conntrack.h`.

use std::io;
use std::net::SocketAddrV4;

use crate::netlink::{self, NetlinkSocket, field, find, nested};

/// The number of entries in this process's network.
const COUNT_FILE: &str = "/proc/sys/net/netfilter/nf_conntrack_count";
/// The kind of the request for all entries.
const GET: u16 = 0x101;
/// The kind of the request that deletes one.
const DELETE: u16 = 0x102;
/// The `struct nfgenmsg` with which each message begins: IPv4, and version 0.
const HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];
/// The attribute with the addresses of the client's packets.
const ORIGINAL: u16 = 1;
/// The attribute with those of the answers.
const REPLY: u16 = 2;
/// The attribute with the status, and its bit for a connection that was answered.
const STATUS: (u16, u32) = (3, 0x2);
/// The path to the attribute with the state of a TCP connection.
const TCP_STATE: [u16; 3] = [4, 1, 1];
/// The state `TCP_CONNTRACK_ESTABLISHED`.
const ESTABLISHED: u8 = 3;

/// A tracked connection. The ports of ICMP are 0.
#[derive(Debug)]
pub(crate) struct TrackedFlow {
    /// The number of its protocol.
    pub protocol: u8,
    pub client: SocketAddrV4,
    /// The destination that the client has dialled.
    pub dialled: SocketAddrV4,
    /// The destination after the translation.
    pub server: SocketAddrV4,
    pub is_answered: bool,
    /// It is a TCP connection that neither end has closed.
    pub is_open: bool,
}

impl TrackedFlow {
    fn parse(attributes: &[u8]) -> Option<Self> {
        let (addresses, ports, source, destination) = (1, 2, 1, 2);
        let end = |direction: u16, side: u16| {
            let address: [u8; 4] = field(find(attributes, &[direction, addresses, side])?, 0)?;
            // The protocol's number comes before the two ports.
            let port = find(attributes, &[direction, ports, side + 1]).and_then(|port| field(port, 0));
            Some(SocketAddrV4::new(address.into(), port.map_or(0, u16::from_be_bytes)))
        };
        let status = u32::from_be_bytes(field(find(attributes, &[STATUS.0])?, 0)?);
        Some(Self {
            protocol: *find(attributes, &[ORIGINAL, ports, 1])?.first()?,
            client: end(ORIGINAL, source)?,
            dialled: end(ORIGINAL, destination)?,
            server: end(REPLY, source)?,
            is_answered: status & STATUS.1 != 0,
            is_open: find(attributes, &TCP_STATE) == Some(&[ESTABLISHED][..]),
        })
    }

    pub fn is_tcp(&self) -> bool {
        i32::from(self.protocol) == libc::IPPROTO_TCP
    }
}

/// Deletes the entries that `is_stale` selects, and returns them. The next packet of each is translated like a first one.
pub(crate) fn forget(socket: &NetlinkSocket, is_stale: &dyn Fn(&TrackedFlow) -> bool) -> io::Result<Vec<TrackedFlow>> {
    let (mut flows, mut tuples) = (Vec::new(), Vec::new());
    // A dump walks the table of the whole machine, and all holders of a network ask for one at the same time.
    if std::fs::read(COUNT_FILE).is_ok_and(|count| count == b"0\n") {
        return Ok(flows);
    }
    socket.dump(GET, &HEADER, &mut |body| {
        let attributes = body.get(HEADER.len()..).unwrap_or_default();
        if let Some(flow) = TrackedFlow::parse(attributes).filter(is_stale)
            && let Some(tuple) = find(attributes, &[ORIGINAL])
        {
            flows.push(flow);
            tuples.push(nested(ORIGINAL, &[tuple.to_vec()]));
        }
    })?;
    for tuple in tuples {
        match socket.execute(&netlink::message(DELETE, 0, &[&HEADER[..], &tuple].concat())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(flows)
}
