//! The messages between a node and its switch.
//!
//! The switch describes its whole state in each report, instead of sending events. So a report that does not fit into the
//! socket is simply sent later, and a node that has restarted misses nothing.
//!
//! A node replaces a switch whose [`SwitchLaunch`] differs from its own, so only that message has to be understood across
//! versions. [`RelayedDatagrams`] also travel between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::peer_id::PeerId;
use crate::table::{DropReason, TableChange};

/// The version of these messages.
pub(crate) const PROTOCOL_VERSION: u32 = 1;
/// The first byte of a message with [`RelayedDatagrams`]. All other messages are JSON.
pub(crate) const DATAGRAMS_TAG: u8 = 0;

/// The settings of a switch process. It reads them from its folder, and sends them first on each connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SwitchLaunch {
    pub protocol: u32,
    /// Identifies the file of its program.
    pub program: String,
    pub node: PeerId,
    pub listen: SocketAddr,
}

/// A message to the switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SwitchOrder {
    /// A new port comes with the descriptor of a connection to its holder.
    Change(TableChange),
    /// Deletes all entries that no change on this connection has named.
    DeleteOthers,
    /// Starts a [`PeerProbe`].
    Probe(PeerId),
    /// Asks for a report with this number as `acknowledged`.
    Ping(u64),
}

/// The numbers of dropped packets since the switch has started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DropCounts {
    /// They were invalid, or failed their decryption.
    pub malformed: u64,
    /// Their source address did not belong to their sender.
    pub spoofed: u64,
    /// Their source and destination share no network.
    pub denied: u64,
    /// Their destination was not known.
    pub unreachable: u64,
    /// A queue was full.
    pub congested: u64,
}

impl DropCounts {
    pub(crate) const fn count(&mut self, reason: DropReason) {
        *match reason {
            DropReason::Malformed => &mut self.malformed,
            DropReason::Spoofed => &mut self.spoofed,
            DropReason::Denied => &mut self.denied,
            DropReason::Unreachable => &mut self.unreachable,
            DropReason::Congested => &mut self.congested,
        } += 1;
    }
}

/// The round trips of encrypted probes to another switch, in microseconds; none without an answer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerProbe {
    /// A small packet over UDP.
    pub small_udp_us: Option<u32>,
    /// A packet of the size of the MTU over UDP.
    pub udp_us: Option<u32>,
    /// A packet of the size of the MTU over the nodes' TLS link.
    pub tls_us: Option<u32>,
}

impl PeerProbe {
    pub(crate) const fn is_complete(&self) -> bool {
        self.small_udp_us.is_some() && self.udp_us.is_some() && self.tls_us.is_some()
    }
}

/// The state of a switch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SwitchReport {
    /// The number of the last ping. All orders before it are in force.
    pub acknowledged: u64,
    /// The ports whose holders have closed their connections.
    pub closed_ports: BTreeSet<Ipv4Addr>,
    /// The peers for which it has packets, and which have no key or do not answer.
    pub unanswered: BTreeSet<PeerId>,
    /// The peers that answer over TLS, and not over UDP.
    pub relayed: BTreeSet<PeerId>,
    /// The results so far of recent probes.
    pub probes: BTreeMap<PeerId, PeerProbe>,
    /// The reason why it has no UDP socket.
    pub udp_error: Option<String>,
    /// Its dropped packets.
    pub drops: DropCounts,
}

/// WireGuard datagrams for one node, which take the TLS links. All but the last have the same length.
///
/// The bytes are the node (16), that length (2), the length of all datagrams (2), and the datagrams. Numbers are big-endian.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayedDatagrams(Bytes);

impl RelayedDatagrams {
    pub(crate) const HEADER_BYTES: usize = 20;

    /// Both lengths are below 65,536.
    pub(crate) fn header(to: PeerId, datagram_bytes: usize, total_bytes: usize) -> [u8; Self::HEADER_BYTES] {
        let mut header = [0; Self::HEADER_BYTES];
        let mut rest = &mut header[..];
        rest.put_u128(to.0);
        rest.put_u16(datagram_bytes as u16);
        rest.put_u16(total_bytes as u16);
        header
    }

    /// Takes the first record from the bytes of a stream; none until it is complete.
    pub fn take_from(stream: &mut BytesMut) -> Option<Self> {
        let [.., high, low] = *stream.first_chunk::<{ Self::HEADER_BYTES }>()?;
        let length = Self::HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
        (stream.len() >= length).then(|| Self(stream.split_to(length).freeze()))
    }

    /// Returns the node whose switch they are for.
    pub fn destination(&self) -> PeerId {
        PeerId(self.0.first_chunk().copied().map_or(0, u128::from_be_bytes))
    }

    /// Returns the record, with its header.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    pub(crate) fn datagrams(&self) -> impl Iterator<Item = &[u8]> {
        let length = u16::from_be_bytes([self.0[16], self.0[17]]);
        self.0[Self::HEADER_BYTES..].chunks(length.max(1).into())
    }
}

/// A message on the control socket.
pub(crate) enum ControlMessage<T> {
    Json(T),
    Datagrams(RelayedDatagrams),
}

impl<T: DeserializeOwned> ControlMessage<T> {
    pub fn parse(message: &[u8]) -> Option<Self> {
        match message {
            [DATAGRAMS_TAG, record @ ..] => RelayedDatagrams::take_from(&mut record.into()).map(Self::Datagrams),
            json => serde_json::from_slice(json).ok().map(Self::Json),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_taken_from_a_stream_that_arrives_byte_by_byte() {
        let record = |to, data: &[u8]| [&RelayedDatagrams::header(PeerId(to), 2, data.len()), data].concat();
        let (mut stream, mut taken) = (BytesMut::new(), Vec::new());
        for byte in [record(7, b"aabbc"), record(8, b"")].concat() {
            stream.put_u8(byte);
            taken.extend(RelayedDatagrams::take_from(&mut stream));
        }
        let seen = taken.iter().map(|one| (one.destination().0, one.datagrams().collect()));
        let expected: [(u128, Vec<&[u8]>); 2] = [(7, vec![b"aa", b"bb", b"c"]), (8, vec![])];
        assert_eq!(seen.collect::<Vec<_>>(), expected);
    }
}
