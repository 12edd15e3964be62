//! Rules and transactions of nftables, for the network namespace of a holder.
//!
//! The numbers are those of `linux/netfilter/nf_tables.h`. Rejected: the `nft` program, which a machine need not have.

use std::io;
use std::net::Ipv4Addr;

use revoada_scheduler::PortProtocol;

use crate::netlink::{self, NetlinkSocket, attribute, nested, number, text};
use crate::tables::InterfaceAddress;

/// The kinds of messages.
mod kind {
    pub const BEGIN: u16 = 0x10;
    pub const END: u16 = 0x11;
    pub const NEW_TABLE: u16 = 0xa00;
    pub const NEW_CHAIN: u16 = 0xa03;
    pub const DELETE_CHAIN: u16 = 0xa05;
    pub const NEW_RULE: u16 = 0xa06;
    pub const DELETE_RULES: u16 = 0xa08;
    pub const NEW_SET: u16 = 0xa09;
    pub const NEW_ELEMENT: u16 = 0xa0c;
    pub const DELETE_ELEMENT: u16 = 0xa0e;
}

/// The flag `NLM_F_CREATE`.
const CREATE: u16 = 0x400;
/// The flag `NLM_F_APPEND`.
const APPEND: u16 = 0x800;
/// The register that takes a rule's verdict.
const VERDICT_REGISTER: u32 = 0;
/// The header of a packet's network layer, as the base of an offset.
const IP_HEADER: u32 = 1;
/// The header of its transport layer.
const TRANSPORT_HEADER: u32 = 2;

/// Opens the socket for nftables and connection tracking.
pub(crate) fn open_netfilter() -> io::Result<NetlinkSocket> {
    NetlinkSocket::open(rustix::net::netlink::NETFILTER)
}

/// Returns the number of a protocol in an IP header.
pub(crate) fn protocol_number(protocol: PortProtocol) -> u8 {
    match protocol {
        PortProtocol::Tcp => libc::IPPROTO_TCP as u8,
        PortProtocol::Udp => libc::IPPROTO_UDP as u8,
    }
}

/// A comparison of register 1 with a value. The rule ends unless it holds.
#[derive(Clone, Copy)]
enum Comparison {
    Equal = 0,
    NotEqual = 1,
    AtMost = 3,
    AtLeast = 5,
}

/// A rule: its conditions in order, and then one action.
#[derive(Default)]
#[must_use]
pub(crate) struct NftRule(Vec<Vec<u8>>);

impl NftRule {
    fn with(mut self, name: &str, fields: &[Vec<u8>]) -> Self {
        self.0.push(nested(1, &[text(1, name), nested(2, fields)]));
        self
    }

    /// Loads bytes of a header into register 1.
    fn load(self, header: u32, offset: u32, length: u32) -> Self {
        let fields = [number(1, 1), number(2, header), number(3, offset), number(4, length)];
        self.with("payload", &fields)
    }

    /// Loads a property of the packet (`meta`) or of its connection (`ct`) into register 1.
    fn load_property(self, source: &str, key: u32) -> Self {
        self.with(source, &[number(1, 1), number(2, key)])
    }

    fn mask(self, bits: [u8; 4]) -> Self {
        let (mask, xor) = (nested(4, &[attribute(1, &bits)]), nested(5, &[attribute(1, &[0; 4])]));
        self.with("bitwise", &[number(1, 1), number(2, 1), number(3, 4), mask, xor])
    }

    fn compare(self, operation: Comparison, value: &[u8]) -> Self {
        let operation = number(2, operation as u32);
        self.with("cmp", &[number(1, 1), operation, nested(3, &[attribute(1, value)])])
    }

    fn store(self, register: u32, data: Vec<u8>) -> Self {
        self.with("immediate", &[number(1, register), nested(2, &[data])])
    }

    fn interface(self, key: u32, name: &str) -> Self {
        let name = [name.as_bytes(), &[0]].concat();
        self.load_property("meta", key).compare(Comparison::Equal, &name)
    }

    /// Matches packets that arrive at an interface.
    pub fn entering(self, name: &str) -> Self {
        self.interface(6, name)
    }

    /// Matches packets that leave by an interface.
    pub fn leaving(self, name: &str) -> Self {
        self.interface(7, name)
    }

    /// Matches packets of IPv4. In a table for both families, it has to precede a condition on an address.
    pub fn ipv4(self) -> Self {
        self.load_property("meta", 15)
            .compare(Comparison::Equal, &[TableFamily::Ipv4 as u8])
    }

    fn address_in(self, offset: u32, network: InterfaceAddress) -> Self {
        let masked = self.load(IP_HEADER, offset, 4).mask(network.mask().octets());
        masked.compare(Comparison::Equal, &(network.address & network.mask()).octets())
    }

    /// Matches packets from a network.
    pub fn source_in(self, network: InterfaceAddress) -> Self {
        self.address_in(12, network)
    }

    /// Matches packets to a network.
    pub fn destination_in(self, network: InterfaceAddress) -> Self {
        self.address_in(16, network)
    }

    /// Matches packets to an address.
    pub fn destination(self, address: Ipv4Addr) -> Self {
        self.load(IP_HEADER, 16, 4)
            .compare(Comparison::Equal, &address.octets())
    }

    fn numbered_protocol(self, protocol: u8) -> Self {
        self.load_property("meta", 16).compare(Comparison::Equal, &[protocol])
    }

    /// Matches TCP or UDP.
    pub fn protocol(self, protocol: PortProtocol) -> Self {
        self.numbered_protocol(protocol_number(protocol))
    }

    /// Matches a range of message types of ICMPv6.
    pub fn icmpv6_types(self, first: u8, last: u8) -> Self {
        let kind = self
            .numbered_protocol(libc::IPPROTO_ICMPV6 as u8)
            .load(TRANSPORT_HEADER, 0, 1);
        kind.compare(Comparison::AtLeast, &[first])
            .compare(Comparison::AtMost, &[last])
    }

    /// Matches a destination port, after [`Self::protocol`]; none matches all.
    pub fn port(self, port: Option<u16>) -> Self {
        match port {
            Some(port) => self
                .load(TRANSPORT_HEADER, 2, 2)
                .compare(Comparison::Equal, &port.to_be_bytes()),
            None => self,
        }
    }

    /// Matches packets of connections that have been answered, and errors about them.
    pub fn established(self) -> Self {
        let (established, related) = (2_u32, 4);
        let states = self.load_property("ct", 0).mask((established | related).to_ne_bytes());
        states.compare(Comparison::NotEqual, &[0; 4])
    }

    /// Matches packets that begin a connection.
    pub fn beginning(self) -> Self {
        let states = self.load_property("ct", 0).mask(8_u32.to_ne_bytes());
        states.compare(Comparison::NotEqual, &[0; 4])
    }

    /// Matches packets from the side that has accepted their connection.
    pub fn reply(self) -> Self {
        self.load_property("ct", 1).compare(Comparison::Equal, &[1])
    }

    /// Matches the first of every `count` packets that get this far.
    pub fn every(self, count: u32) -> Self {
        if count <= 1 {
            return self;
        }
        let counted = self.with("numgen", &[number(1, 1), number(2, count), number(3, 0)]);
        counted.compare(Comparison::Equal, &[0; 4])
    }

    /// Accepts the packet.
    pub fn accept(self) -> Self {
        self.store(VERDICT_REGISTER, nested(2, &[number(1, 1)]))
    }

    /// Drops the packet.
    pub fn discard(self) -> Self {
        self.store(VERDICT_REGISTER, nested(2, &[number(1, 0)]))
    }

    /// Drops the packet, and tells its sender that there is no route.
    pub fn reject(self) -> Self {
        self.with("reject", &[number(1, 2), attribute(2, &[0])])
    }

    /// Drops a packet of a protocol, and answers as a port without a listener does.
    pub fn refuse(self, protocol: PortProtocol) -> Self {
        self.protocol(protocol).with(
            "reject",
            &match protocol {
                PortProtocol::Tcp => vec![number(1, 1)],
                PortProtocol::Udp => vec![number(1, 2), attribute(2, &[1])],
            },
        )
    }

    /// Gives the packet's connection another destination. Without a port, it keeps its own.
    pub fn translate(self, address: Ipv4Addr, port: Option<u16>) -> Self {
        let mut rule = self.store(1, attribute(1, &address.octets()));
        // Destination NAT for IPv4, with the address in register 1 and the port in register 2.
        let mut fields = vec![number(1, 1), number(2, TableFamily::Ipv4 as u32), number(3, 1)];
        if let Some(port) = port {
            rule = rule.store(2, attribute(1, &port.to_be_bytes()));
            fields.push(number(5, 2));
        }
        rule.with("nat", &fields)
    }

    /// Jumps to the chain that a map has for the packet's destination, if it has one.
    pub fn dispatch(self, map: &str) -> Self {
        let fields = [text(1, map), number(2, 1), number(3, VERDICT_REGISTER)];
        self.load(IP_HEADER, 16, 4).with("lookup", &fields)
    }
}

/// The packets that a table sees.
#[derive(Clone, Copy)]
pub(crate) enum TableFamily {
    /// Those of IPv4 and IPv6.
    Both = 1,
    Ipv4 = 2,
}

/// The place at which the kernel calls a chain.
#[derive(Clone, Copy)]
pub(crate) enum ChainHook {
    /// Before the first packet of a connection leaves. It precedes [`Self::Output`].
    OutputNat,
    Input,
    Forward,
    Output,
}

/// Changes of one table, which take effect all at once.
pub(crate) struct NftTransaction {
    family: TableFamily,
    table: &'static str,
    messages: Vec<u8>,
}

impl NftTransaction {
    /// Begins with the creation of the table, unless that exists.
    pub fn new(family: TableFamily, table: &'static str) -> Self {
        let mut transaction = Self {
            family,
            table,
            messages: Vec::new(),
        };
        transaction.add_message(kind::BEGIN, 0, &[]);
        transaction.add(kind::NEW_TABLE, CREATE, &[]);
        transaction
    }

    fn add_message(&mut self, kind: u16, flags: u16, attributes: &[u8]) {
        // The family, version 0, and the subsystem of nftables.
        let body = [&[self.family as u8, 0, 0, 10], attributes].concat();
        self.messages.extend(netlink::message(kind, flags, &body));
    }

    /// Adds a message. Each kind has the table as its attribute 1.
    fn add(&mut self, kind: u16, flags: u16, attributes: &[Vec<u8>]) {
        self.add_message(kind, flags, &[text(1, self.table), attributes.concat()].concat());
    }

    /// Returns the length of its messages so far.
    pub fn length_bytes(&self) -> usize {
        self.messages.len()
    }

    /// Creates a chain, or deletes its rules. Without a hook, only a jump leads to it.
    pub fn reset_chain(&mut self, name: &str, hook: Option<ChainHook>) {
        let mut attributes = vec![text(3, name)];
        if let Some(hook) = hook {
            let (place, priority, purpose) = match hook {
                ChainHook::OutputNat => (3, -100_i32, "nat"),
                ChainHook::Input => (1, 0, "filter"),
                ChainHook::Forward => (2, 0, "filter"),
                ChainHook::Output => (3, 0, "filter"),
            };
            attributes.push(nested(4, &[number(1, place), number(2, priority.cast_unsigned())]));
            attributes.push(text(7, purpose));
        }
        self.add(kind::NEW_CHAIN, CREATE, &attributes);
        self.add(kind::DELETE_RULES, 0, &[text(2, name)]);
    }

    /// Deletes a chain to which nothing jumps.
    pub fn delete_chain(&mut self, name: &str) {
        self.add(kind::DELETE_RULES, 0, &[text(2, name)]);
        self.add(kind::DELETE_CHAIN, 0, &[text(3, name)]);
    }

    /// Appends a rule to a chain.
    pub fn add_rule(&mut self, chain: &str, rule: NftRule) {
        self.add(kind::NEW_RULE, CREATE | APPEND, &[text(2, chain), nested(4, &rule.0)]);
    }

    /// Creates a map from addresses of IPv4 to chains, unless it exists.
    pub fn add_map(&mut self, name: &str) {
        let (is_map, address_type, verdict_type) = (0x8, 7, 0xffff_ff00);
        let key = [number(4, address_type), number(5, 4)].concat();
        let attributes = [
            text(2, name),
            number(3, is_map),
            key,
            number(6, verdict_type),
            number(10, 1),
        ];
        self.add(kind::NEW_SET, CREATE, &attributes);
    }

    /// Gives an address its chain in a map. Without a chain, it deletes the address, which has to be there.
    pub fn set_jump(&mut self, map: &str, address: Ipv4Addr, chain: Option<&str>) {
        let mut element = vec![nested(1, &[attribute(1, &address.octets())])];
        let jump = number(1, (-3_i32).cast_unsigned());
        element.extend(chain.map(|chain| nested(2, &[nested(2, &[jump, text(2, chain)])])));
        let attributes = [text(2, map), nested(3, &[nested(1, &element)])];
        match chain {
            Some(_) => self.add(kind::NEW_ELEMENT, CREATE, &attributes),
            None => self.add(kind::DELETE_ELEMENT, 0, &attributes),
        }
    }

    /// Applies all changes, or none. Connections that exist keep their destinations.
    pub fn commit(mut self, socket: &NetlinkSocket) -> io::Result<()> {
        self.add_message(kind::END, 0, &[]);
        socket.execute(&self.messages)
    }
}
