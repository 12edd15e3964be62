//! The answers of a holder's name server, without I/O.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, OPCODE, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};

use crate::tables::NetworkSettings;

/// The length of a message's header.
const HEADER_BYTES: usize = 12;
/// The length of an address record whose name refers to the question.
const RECORD_BYTES: usize = 16;
/// The longest answer over UDP to a client without EDNS (RFC 1035).
const PLAIN_DATAGRAM_BYTES_MAX: u16 = 512;
/// The longest answer over UDP to any client.
const DATAGRAM_BYTES_MAX: u16 = 4_096;
/// Seconds for which clients may cache an answer. A service keeps its address, but the replicas behind `tasks.NAME` change.
const TTL_SECONDS: u32 = 5;

/// The way by which a query came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DnsTransport {
    Udp,
    Tcp,
}

/// The fate of a query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DnsOutcome {
    /// It is no query.
    Ignore,
    Reply(Vec<u8>),
    /// The machine's resolvers answer it.
    Forward,
}

/// The names that a holder knows.
pub(crate) struct DnsZone<'a> {
    pub names: &'a BTreeMap<String, Vec<Ipv4Addr>>,
    pub settings: &'a NetworkSettings,
}

impl DnsZone<'_> {
    /// Decides on a message from a container. The addresses of a name begin with another one at each `turn`, unless
    /// the first is the allocation's own: a server listens on the first address of its name.
    pub fn answer(&self, message: &[u8], transport: DnsTransport, turn: usize) -> DnsOutcome {
        if message.len() < HEADER_BYTES || is_response(message) {
            return DnsOutcome::Ignore;
        }
        let query = match Packet::parse(message) {
            Ok(query) if query.opcode() != OPCODE::StandardQuery => {
                return DnsOutcome::Reply(header_only(message, RCODE::NotImplemented));
            }
            Ok(query) if query.questions.len() == 1 => query,
            _ => return DnsOutcome::Reply(header_only(message, RCODE::FormatError)),
        };
        let question = &query.questions[0];
        // The text of a name has a dot or another odd byte of a label in escaped form, so it matches no other name.
        let name = question.qname.to_string().to_ascii_lowercase();
        let reply = match self.names.get(&name) {
            Some(addresses) if matches!(question.qtype, QTYPE::TYPE(TYPE::A) | QTYPE::ANY) => {
                let is_own = addresses.first().copied() == self.settings.device.map(|own| own.address);
                reply_to(
                    &query,
                    RCODE::NoError,
                    addresses,
                    transport,
                    if is_own { 0 } else { turn },
                )
            }
            // A name such as `mail.example.com` may have MX and TXT records outside. Its AAAA records would lead elsewhere.
            Some(_)
                if question.qtype != QTYPE::TYPE(TYPE::AAAA) && name.contains('.') && !self.is_authority_for(&name) =>
            {
                return DnsOutcome::Forward;
            }
            Some(_) => reply_to(&query, RCODE::NoError, &[], transport, 0),
            None if self.is_authority_for(&name) => reply_to(&query, RCODE::NameError, &[], transport, 0),
            None => return DnsOutcome::Forward,
        };
        DnsOutcome::Reply(reply.unwrap_or_else(|| header_only(message, RCODE::ServerFailure)))
    }

    /// Returns true if no other resolver is asked for a name.
    fn is_authority_for(&self, name: &str) -> bool {
        let is_below = |domain: &String| {
            let rest = name.strip_suffix(domain.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        // Servers look up their clients' addresses, and would wait for resolvers that do not know the range.
        let is_in_range = || Some(self.settings.device?.contains(reversed_address(name)?));
        self.settings.is_internal || self.settings.own_domains.iter().any(is_below) || is_in_range() == Some(true)
    }
}

/// Returns the address in a name such as `7.0.0.10.in-addr.arpa`.
fn reversed_address(name: &str) -> Option<Ipv4Addr> {
    let reversed: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(Ipv4Addr::from_bits(reversed.to_bits().swap_bytes()))
}

fn is_response(message: &[u8]) -> bool {
    message.get(2).is_some_and(|flags| flags & 0x80 != 0)
}

/// Returns true if a message from another resolver is the response to a query.
pub(crate) fn responds_to(message: &[u8], query: &[u8]) -> bool {
    message.len() >= HEADER_BYTES && is_response(message) && message.get(..2) == query.get(..2)
}

/// Returns true if a response says that its resolver has failed or refuses, so another may know better.
pub(crate) fn is_failure(response: &[u8]) -> bool {
    let code = response.get(3).map(|flags| RCODE::from(u16::from(flags & 0x0f)));
    matches!(code, Some(RCODE::ServerFailure | RCODE::Refused))
}

/// Returns the response to a query that no resolver has answered.
pub(crate) fn failure(message: &[u8]) -> Vec<u8> {
    let reply = |query| reply_to(&query, RCODE::ServerFailure, &[], DnsTransport::Udp, 0);
    let reply = Packet::parse(message).ok().and_then(reply);
    reply.unwrap_or_else(|| header_only(message, RCODE::ServerFailure))
}

/// Returns a response with the id, the operation and the wish for recursion of a message, and no question.
fn header_only(message: &[u8], code: RCODE) -> Vec<u8> {
    let byte = |index: usize| message.get(index).copied().unwrap_or(0);
    let mut header = vec![byte(0), byte(1), 0x80 | byte(2) & 0x79, 0x80 | u16::from(code) as u8];
    header.resize(HEADER_BYTES, 0);
    header
}

/// Returns a response with as many of the addresses as the client can receive.
fn reply_to(
    query: &Packet<'_>,
    code: RCODE,
    addresses: &[Ipv4Addr],
    transport: DnsTransport,
    turn: usize,
) -> Option<Vec<u8>> {
    let question = query.questions.first()?;
    let mut reply = Packet::new_reply(query.id());
    reply.questions.push(question.clone());
    *reply.rcode_mut() = code;
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
    if query.has_flags(PacketFlag::RECURSION_DESIRED) {
        reply.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    *reply.opt_mut() = query.opt().map(|_| OPT {
        opt_codes: Vec::new(),
        udp_packet_size: DATAGRAM_BYTES_MAX,
        version: 0,
        flags: 0,
    });
    let limit_bytes = match (transport, query.opt()) {
        (DnsTransport::Tcp, _) => u16::MAX,
        (DnsTransport::Udp, Some(edns)) => edns.udp_packet_size.clamp(PLAIN_DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_MAX),
        (DnsTransport::Udp, None) => PLAIN_DATAGRAM_BYTES_MAX,
    };
    let room = usize::from(limit_bytes).saturating_sub(reply.build_bytes_vec().ok()?.len()) / RECORD_BYTES;
    if addresses.len() > room && transport == DnsTransport::Udp {
        reply.set_flags(PacketFlag::TRUNCATION);
    }
    let (before, from) = addresses.split_at(turn.checked_rem(addresses.len()).unwrap_or(0));
    for address in from.iter().chain(before).take(room) {
        let data = RData::A((*address).into());
        let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_SECONDS, data);
        reply.answers.push(record);
    }
    reply.build_bytes_vec_compressed().ok()
}
