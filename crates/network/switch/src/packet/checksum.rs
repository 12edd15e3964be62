//! The Internet checksum (RFC 1071).

use super::{IP_HEADER_BYTES, PROTOCOL_TCP, at, set_u16};

/// Returns the one's complement sum of `start` and of the big-endian words in `bytes`.
pub(super) fn sum(bytes: &[u8], start: u16) -> u16 {
    // The sum does not depend on the byte order or the width of the words, and the compiler vectorizes this loop.
    let (words, rest) = bytes.as_chunks::<4>();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);
    let first = u64::from(start.to_be()) + u64::from(u32::from_ne_bytes(last));
    let add = |total: u64, word: &[u8; 4]| total.wrapping_add(u32::from_ne_bytes(*word).into());
    let mut total = words.iter().fold(first, add);
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    u16::from_be(total as u16)
}

/// Returns the sum of TCP's pseudo-header for a packet of `packet_bytes` that begins with this IP header.
pub(super) fn pseudo_header(header: &[u8], packet_bytes: usize) -> u16 {
    let rest = u16::from(PROTOCOL_TCP) + (packet_bytes - IP_HEADER_BYTES) as u16;
    sum(&header[at::SOURCE..IP_HEADER_BYTES], rest)
}

/// Sets the length in an IP header, and then its checksum.
pub(super) fn finish_ip_header(header: &mut [u8], packet_bytes: usize) {
    set_u16(header, at::LENGTH, packet_bytes as u16);
    set_u16(header, at::IP_CHECKSUM, 0);
    let checksum = !sum(&header[..IP_HEADER_BYTES], 0);
    set_u16(header, at::IP_CHECKSUM, checksum);
}
