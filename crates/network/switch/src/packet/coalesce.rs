//! Joins consecutive TCP segments into one large packet, as a network card's receive offload does. The receiving kernel then
//! runs its TCP code once for all of them.
//!
//! The checksums of joined segments are not verified: WireGuard has authenticated their bytes.

use std::io::IoSlice;
use std::ops::Range;

use super::{
    GSO_TCP, IP_HEADER_BYTES, NEEDS_CHECKSUM, TCP_ACK, TCP_PSH, VIRTIO_HEADER_BYTES, at, checksum, get_u32, set_u16,
    tcp_headers_bytes,
};

/// The most segments in one packet.
const JOINED_MAX: usize = 64;

/// Valid IPv4 packets in a buffer that become one write to a TUN device. The payloads are not copied.
#[derive(Debug, Default)]
pub(crate) struct JoinedPacket {
    /// The whole first packet, and the payloads of the others.
    parts: Vec<Range<usize>>,
    headers_bytes: usize,
    /// The payload of the first segment. Only the last one may have less.
    payload_bytes: usize,
    total_bytes: usize,
    /// Another segment may follow.
    is_open: bool,
    has_push: bool,
}

impl JoinedPacket {
    /// Begins anew with the packet at `place` in the buffer.
    pub fn start(&mut self, buffer: &[u8], place: Range<usize>) {
        let packet = &buffer[place.clone()];
        self.headers_bytes = tcp_headers_bytes(packet).unwrap_or(packet.len());
        self.payload_bytes = packet.len() - self.headers_bytes;
        self.total_bytes = packet.len();
        self.is_open = self.payload_bytes > 0 && packet[at::FLAGS] == TCP_ACK;
        self.has_push = false;
        self.parts.clear();
        self.parts.push(place);
    }

    /// Appends the packet at `place` if it is the next segment of the same connection. Returns true if so.
    pub fn join(&mut self, buffer: &[u8], place: Range<usize>) -> bool {
        let Some(first) = self.parts.first().filter(|_| self.is_open) else {
            return false;
        };
        let (first, next) = (&buffer[first.clone()], &buffer[place.clone()]);
        let payload_bytes = next.len().saturating_sub(self.headers_bytes);
        if !(1..=self.payload_bytes).contains(&payload_bytes) || self.total_bytes + payload_bytes > u16::MAX.into() {
            return false;
        }
        // Everything but the lengths, the id, the checksums, the sequence number and the flags.
        let shared = [
            0..at::LENGTH,
            at::FRAGMENT..at::IP_CHECKSUM,
            at::SOURCE..at::SEQUENCE,
            at::ACKNOWLEDGEMENT..at::FLAGS,
            at::WINDOW..at::TCP_CHECKSUM,
            at::URGENT..self.headers_bytes,
        ];
        let expected = get_u32(first, at::SEQUENCE).wrapping_add((self.total_bytes - self.headers_bytes) as u32);
        let follows = get_u32(next, at::SEQUENCE) == expected && next[at::FLAGS] & !TCP_PSH == TCP_ACK;
        if !follows || shared.into_iter().any(|field| first[field.clone()] != next[field]) {
            return false;
        }
        self.parts.push(place.start + self.headers_bytes..place.end);
        self.total_bytes += payload_bytes;
        self.has_push = next[at::FLAGS] & TCP_PSH != 0;
        self.is_open = !self.has_push && payload_bytes == self.payload_bytes && self.parts.len() < JOINED_MAX;
        true
    }

    /// Calls `write` with the virtio header and the pieces of the packet, and forgets them. Does nothing without a packet.
    pub fn finish(&mut self, buffer: &mut [u8], write: impl FnOnce(&[IoSlice<'_>])) {
        let mut header = [0; VIRTIO_HEADER_BYTES];
        match self.parts.as_slice() {
            [] => {}
            [only] => write(&[IoSlice::new(&header), IoSlice::new(&buffer[only.clone()])]),
            [first, ..] => {
                self.finish_headers(&mut header, &mut buffer[first.clone()]);
                let mut pieces = [IoSlice::new(&header); JOINED_MAX + 1];
                for (piece, part) in pieces[1..].iter_mut().zip(&self.parts) {
                    *piece = IoSlice::new(&buffer[part.clone()]);
                }
                write(&pieces[..=self.parts.len()]);
            }
        }
        self.parts.clear();
    }

    /// Makes the headers of the first segment those of the whole packet.
    fn finish_headers(&self, virtio: &mut [u8; VIRTIO_HEADER_BYTES], first: &mut [u8]) {
        checksum::finish_ip_header(first, self.total_bytes);
        let pseudo_header = checksum::pseudo_header(first, self.total_bytes);
        set_u16(first, at::TCP_CHECKSUM, pseudo_header);
        if self.has_push {
            first[at::FLAGS] |= TCP_PSH;
        }
        (virtio[0], virtio[1]) = (NEEDS_CHECKSUM, GSO_TCP);
        let checksum_offset = at::TCP_CHECKSUM - IP_HEADER_BYTES;
        let numbers = [self.headers_bytes, self.payload_bytes, IP_HEADER_BYTES, checksum_offset];
        for (field, number) in virtio[2..].as_chunks_mut().0.iter_mut().zip(numbers) {
            *field = (number as u16).to_ne_bytes();
        }
    }
}
