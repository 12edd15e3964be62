//! IPv4 packets, and the virtio header before each one on a TUN device (`struct virtio_net_hdr`, virtio 1.2, 5.1.6).
//!
//! With that header the kernel hands over up to 64 KiB of a TCP stream as one packet, and leaves its checksum unfinished.
//! A container with a packet socket chooses every byte, those of the header too. So a [`Frame`] is validated once, and
//! nothing that is done with it afterwards can change its addresses or leave its bounds.

mod checksum;
pub(crate) mod coalesce;
pub(crate) mod probe;
mod reset;
mod segments;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;

use crate::limits::{MTU, SEGMENTS_MAX};

pub(crate) const VIRTIO_HEADER_BYTES: usize = 10;
/// `VIRTIO_NET_HDR_F_NEEDS_CSUM`: the checksum field holds only the sum of the pseudo-header.
const NEEDS_CHECKSUM: u8 = 1;
const GSO_NONE: u8 = 0;
const GSO_TCP: u8 = 1;

/// The length of an IPv4 header. Packets with options are refused: source routes would go around the table.
const IP_HEADER_BYTES: usize = 20;
const IP_VERSION_AND_LENGTH: u8 = 0x45;
const PROTOCOL_TCP: u8 = 6;
const TCP_HEADER_BYTES_MIN: usize = 20;
const TCP_FIN: u8 = 0x01;
const TCP_SYN: u8 = 0x02;
const TCP_RST: u8 = 0x04;
const TCP_PSH: u8 = 0x08;
const TCP_ACK: u8 = 0x10;
const TCP_CWR: u8 = 0x80;

/// The offsets of fields from the start of a packet.
mod at {
    pub const LENGTH: usize = 2;
    pub const ID: usize = 4;
    pub const FRAGMENT: usize = 6;
    pub const TIME_TO_LIVE: usize = 8;
    pub const PROTOCOL: usize = 9;
    pub const IP_CHECKSUM: usize = 10;
    pub const SOURCE: usize = 12;
    pub const DESTINATION: usize = 16;
    pub const SEQUENCE: usize = 24;
    pub const ACKNOWLEDGEMENT: usize = 28;
    pub const DATA_OFFSET: usize = 32;
    pub const FLAGS: usize = 33;
    pub const WINDOW: usize = 34;
    pub const TCP_CHECKSUM: usize = 36;
    pub const URGENT: usize = 38;
}

fn get_u16(packet: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

fn set_u16(packet: &mut [u8], at: usize, value: u16) {
    packet[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

fn get_u32(packet: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([packet[at], packet[at + 1], packet[at + 2], packet[at + 3]])
}

/// The addresses of a valid IPv4 packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub source: Ipv4Addr,
    pub destination: Ipv4Addr,
}

impl Addresses {
    /// Returns none unless the bytes are exactly one IPv4 packet without options.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let header = packet.first_chunk::<IP_HEADER_BYTES>()?;
        let is_valid = header[0] == IP_VERSION_AND_LENGTH && usize::from(get_u16(header, at::LENGTH)) == packet.len();
        is_valid.then(|| Self {
            source: get_u32(header, at::SOURCE).into(),
            destination: get_u32(header, at::DESTINATION).into(),
        })
    }
}

/// Returns the length of both headers of a valid IPv4 packet, if it is a whole TCP segment.
fn tcp_headers_bytes(packet: &[u8]) -> Option<usize> {
    let is_fragment = get_u16(packet, at::FRAGMENT) & 0x3fff != 0;
    let tcp_bytes = usize::from(packet.get(at::DATA_OFFSET)? >> 4) * 4;
    let is_valid = tcp_bytes >= TCP_HEADER_BYTES_MIN && IP_HEADER_BYTES + tcp_bytes <= packet.len();
    (packet[at::PROTOCOL] == PROTOCOL_TCP && !is_fragment && is_valid).then_some(IP_HEADER_BYTES + tcp_bytes)
}

/// The work that the sender's kernel has left undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Offload {
    None,
    /// The sum from `start` to the end belongs at `field`. Both are behind the IP header.
    Checksum {
        start: usize,
        field: usize,
    },
    /// The payload behind the headers has to be cut into TCP segments.
    Segments {
        headers_bytes: usize,
        payload_bytes: usize,
    },
}

/// A valid packet from a TUN device, with its virtio header.
#[derive(Debug)]
pub(crate) struct Frame<'a> {
    bytes: &'a mut [u8],
    pub addresses: Addresses,
    offload: Offload,
}

impl<'a> Frame<'a> {
    /// Returns none for a malformed packet, and for one that exceeds the MTU even after its segmentation.
    pub fn parse(bytes: &'a mut [u8]) -> Option<Self> {
        let (header, packet) = bytes.split_first_chunk::<VIRTIO_HEADER_BYTES>()?;
        let addresses = Addresses::parse(packet)?;
        let number = |at: usize| usize::from(u16::from_ne_bytes([header[at], header[at + 1]]));
        let (payload_bytes, start, field) = (number(4), number(6), number(6) + number(8));
        let offload = match (header[1], header[0] & NEEDS_CHECKSUM != 0) {
            (GSO_NONE, _) if packet.len() > MTU => return None,
            (GSO_NONE, false) => Offload::None,
            (GSO_NONE, true) if start >= IP_HEADER_BYTES && field + 2 <= packet.len() => {
                Offload::Checksum { start, field }
            }
            (GSO_TCP, true) if (start, field) == (IP_HEADER_BYTES, at::TCP_CHECKSUM) => {
                let headers_bytes = tcp_headers_bytes(packet)?;
                let total_bytes = packet.len() - headers_bytes;
                if headers_bytes + payload_bytes > MTU || !(1..=payload_bytes * SEGMENTS_MAX).contains(&total_bytes) {
                    return None;
                }
                Offload::Segments {
                    headers_bytes,
                    payload_bytes,
                }
            }
            _ => return None,
        };
        Some(Self {
            bytes,
            addresses,
            offload,
        })
    }

    /// Returns the header and the packet, as another TUN device takes them.
    pub fn as_bytes(&self) -> &[u8] {
        self.bytes
    }

    /// Returns the frame that resets its TCP connection at the sender; none for other packets.
    pub fn reset(&self) -> Option<Vec<u8>> {
        reset::answer_to(&self.bytes[VIRTIO_HEADER_BYTES..])
    }

    /// Calls `send` with each of the packets that it stands for. They fit into the MTU, and have their checksums.
    pub fn into_packets(self, mut send: impl FnMut(&[u8])) {
        let packet = &mut self.bytes[VIRTIO_HEADER_BYTES..];
        match self.offload {
            Offload::None => send(packet),
            Offload::Checksum { start, field } => {
                let sum = !checksum::sum(&packet[start..], 0);
                // Both values mean zero, but to UDP a zero means that there is no checksum (RFC 768).
                set_u16(packet, field, if sum == 0 { 0xffff } else { sum });
                send(packet);
            }
            Offload::Segments {
                headers_bytes,
                payload_bytes,
            } => segments::cut(packet, headers_bytes, payload_bytes, send),
        }
    }
}
