//! The probes by which two switches test the paths between them.
//!
//! A probe travels in the tunnel as an IPv4 packet from and to 0.0.0.0, which no container has. Its answer is as long as
//! the probe and returns on the same path, so one round trip tests both directions with full-size packets.

use super::{IP_HEADER_BYTES, IP_VERSION_AND_LENGTH, at, get_u32, set_u16};
use crate::limits::MTU;

/// A protocol number for experiments (RFC 3692).
const PROTOCOL_PROBE: u8 = 253;
const QUESTION: u8 = 1;
const ANSWER: u8 = 2;
/// The IP header, the kind and the time.
const SMALL_BYTES: usize = IP_HEADER_BYTES + 1 + 4;

/// A probe or its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProbePacket {
    pub is_answer: bool,
    /// It is padded to the MTU.
    pub is_full_size: bool,
    /// The clock of the asking switch, which wraps.
    pub sent_us: u32,
}

impl ProbePacket {
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let start = packet.first_chunk::<SMALL_BYTES>()?;
        let is_probe = start[at::PROTOCOL] == PROTOCOL_PROBE && start[at::SOURCE..IP_HEADER_BYTES] == [0; 8];
        (is_probe && matches!(start[IP_HEADER_BYTES], QUESTION | ANSWER)).then(|| Self {
            is_answer: start[IP_HEADER_BYTES] == ANSWER,
            is_full_size: packet.len() >= MTU,
            sent_us: get_u32(start, IP_HEADER_BYTES + 1),
        })
    }

    pub fn to_bytes(self) -> Vec<u8> {
        let length = if self.is_full_size { MTU } else { SMALL_BYTES };
        let mut packet = vec![0; length];
        packet[0] = IP_VERSION_AND_LENGTH;
        set_u16(&mut packet, at::LENGTH, length as u16);
        packet[at::PROTOCOL] = PROTOCOL_PROBE;
        packet[IP_HEADER_BYTES] = if self.is_answer { ANSWER } else { QUESTION };
        packet[IP_HEADER_BYTES + 1..SMALL_BYTES].copy_from_slice(&self.sent_us.to_be_bytes());
        packet
    }
}
