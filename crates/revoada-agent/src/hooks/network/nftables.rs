//! The rules that send connections for other groups to the agent's listener, inside an allocation's network.
//!
//! The kernel rewrites the destination, so one listener serves every name and port, and the containers can listen on the same
//! ports themselves. The messages are those of `linux/netfilter/nf_tables.h`. Rejected: the `nft` program, which a machine
//! need not have, and a listener for each port, which excludes a container's own on `0.0.0.0`.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use serde::{Deserialize, Serialize};

/// The listener for connections to other groups. No protocol has its port.
pub(super) const PROXY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 77, 0, 1), 4);
/// A port without a listener, which refuses connections.
const CLOSED: SocketAddrV4 = SocketAddrV4::new(*PROXY.ip(), 6);
/// The most rules that fit into one message with the default size of socket buffers.
pub(super) const RULES_MAX: usize = 1_000;
/// The name of the table, and of its chain.
const NAME: &[u8] = b"revoada\0";

/// The fate of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum PeerVerdict {
    /// The agent gets it.
    Forward,
    /// Its first packet is dropped, so that the client's kernel tries again.
    Delay,
    /// It is refused.
    Refuse,
}

/// A rule for TCP connections. The first one that matches applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PeerRule {
    /// Their destination.
    pub address: Ipv4Addr,
    /// Their port; none for all.
    pub port: Option<u16>,
    /// Their fate.
    pub verdict: PeerVerdict,
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | 0x8000, &parts.concat())
}

fn expression(name: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[attribute(1, format!("{name}\0").as_bytes()), nested(2, fields)])
}

/// Returns the expression that ends a rule unless register 1 has this value.
fn equals(value: &[u8]) -> Vec<u8> {
    expression("cmp", &[number(1, 1), number(2, 0), nested(3, &[attribute(1, value)])])
}

/// Returns the expression that loads bytes of a header into register 1.
fn load(header: u32, offset: u32, length: u32) -> Vec<u8> {
    expression(
        "payload",
        &[number(1, 1), number(2, header), number(3, offset), number(4, length)],
    )
}

fn store(register: u32, data: Vec<u8>) -> Vec<u8> {
    expression("immediate", &[number(1, register), nested(2, &[data])])
}

fn expressions(rule: &PeerRule) -> Vec<Vec<u8>> {
    let (ip_header, tcp_header, tcp) = (1, 2, 6);
    let mut all = vec![load(ip_header, 16, 4), equals(&rule.address.octets())];
    all.extend([load(ip_header, 9, 1), equals(&[tcp])]);
    if let Some(port) = rule.port {
        all.extend([load(tcp_header, 2, 2), equals(&port.to_be_bytes())]);
    }
    let target = match rule.verdict {
        PeerVerdict::Forward => PROXY,
        PeerVerdict::Refuse => CLOSED,
        PeerVerdict::Delay => {
            // Register 0 takes the verdict, and 0 is `drop`.
            all.push(store(0, nested(2, &[number(1, 0)])));
            return all;
        }
    };
    all.push(store(1, attribute(1, &target.ip().octets())));
    all.push(store(2, attribute(1, &target.port().to_be_bytes())));
    // Destination NAT for IPv4, with the address in register 1 and the port in register 2.
    all.push(expression(
        "nat",
        &[number(1, 1), number(2, 2), number(3, 1), number(5, 2)],
    ));
    all
}

/// Returns the transaction that replaces all rules.
fn transaction(rules: &[PeerRule]) -> Vec<u8> {
    let (begin, end, new_table, new_chain, new_rule, delete_rules) = (0x10, 0x11, 0xa00, 0xa03, 0xa06, 0xa08);
    let (request, create, append) = (0x1, 0x400, 0x800);
    let mut bytes = Vec::new();
    let mut add = |kind: u16, flags: u16, attributes: &[Vec<u8>]| {
        let body = attributes.concat();
        bytes.extend(u32::try_from(body.len() + 20).unwrap_or(0).to_ne_bytes());
        bytes.extend([kind.to_ne_bytes(), (request | flags).to_ne_bytes()].concat());
        // No sequence number and no sender; then IPv4, version 0, and the subsystem of nftables.
        bytes.extend([0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 10]);
        bytes.extend(body);
    };
    let table = || attribute(1, NAME);
    let (output_hook, nat_priority) = (3, (-100_i32).cast_unsigned());
    let hook = nested(4, &[number(1, output_hook), number(2, nat_priority)]);
    add(begin, 0, &[]);
    add(new_table, create, &[table()]);
    add(
        new_chain,
        create,
        &[table(), attribute(3, NAME), hook, attribute(7, b"nat\0")],
    );
    add(delete_rules, 0, &[table(), attribute(2, NAME)]);
    // The kernel tracks connections, and so looks at this chain, only while some rule rewrites them. This one changes nothing.
    let anchor = PeerRule {
        address: *CLOSED.ip(),
        port: Some(CLOSED.port()),
        verdict: PeerVerdict::Refuse,
    };
    for rule in rules.iter().chain([&anchor]) {
        add(
            new_rule,
            create | append,
            &[table(), attribute(2, NAME), nested(4, &expressions(rule))],
        );
    }
    add(end, 0, &[]);
    bytes
}

/// Replaces the rules of this thread's network, all at once. Connections that exist stay.
pub(super) fn replace(rules: &[PeerRule]) -> io::Result<()> {
    let family = AddressFamily::NETLINK;
    let socket = rustix::net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(netlink::NETFILTER))?;
    let bytes = transaction(rules);
    rustix::net::sockopt::set_socket_send_buffer_size(&socket, bytes.len())?;
    rustix::net::send(&socket, &bytes, SendFlags::empty())?;
    // The kernel executes the transaction during the call, and answers only with errors.
    let mut answer = [0; 20];
    match rustix::net::recv(&socket, &mut answer, RecvFlags::DONTWAIT) {
        Err(Errno::AGAIN) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => {
            let [.., a, b, c, d] = answer;
            Err(io::Error::from_raw_os_error(
                i32::from_ne_bytes([a, b, c, d]).saturating_neg(),
            ))
        }
    }
}
