//! TCP segmentation, as a network card does it.

use super::{IP_HEADER_BYTES, TCP_CWR, TCP_FIN, TCP_PSH, at, checksum, get_u16, get_u32, set_u16};

/// The longest IP and TCP headers together.
const HEADERS_BYTES_MAX: usize = IP_HEADER_BYTES + 60;

/// Cuts a large TCP packet into segments with at most `payload_bytes` each.
///
/// No payload is moved: the headers of each segment overwrite the bytes before it, which have been sent by then.
pub(super) fn cut(packet: &mut [u8], headers_bytes: usize, payload_bytes: usize, mut send: impl FnMut(&[u8])) {
    let mut headers = [0; HEADERS_BYTES_MAX];
    let headers = &mut headers[..headers_bytes];
    headers.copy_from_slice(&packet[..headers_bytes]);
    set_u16(headers, at::TCP_CHECKSUM, 0);
    let (id, sequence) = (get_u16(headers, at::ID), get_u32(headers, at::SEQUENCE));
    let total_bytes = packet.len() - headers_bytes;
    for (index, offset) in (0..total_bytes).step_by(payload_bytes).enumerate() {
        let end = total_bytes.min(offset + payload_bytes);
        let segment = &mut packet[offset..end + headers_bytes];
        let length = segment.len();
        segment[..headers_bytes].copy_from_slice(headers);
        set_u16(segment, at::ID, id.wrapping_add(index as u16));
        checksum::finish_ip_header(segment, length);
        segment[at::SEQUENCE..][..4].copy_from_slice(&sequence.wrapping_add(offset as u32).to_be_bytes());
        if index > 0 {
            segment[at::FLAGS] &= !TCP_CWR;
        }
        if end < total_bytes {
            segment[at::FLAGS] &= !(TCP_FIN | TCP_PSH);
        }
        let sum = checksum::sum(&segment[IP_HEADER_BYTES..], checksum::pseudo_header(segment, length));
        set_u16(segment, at::TCP_CHECKSUM, !sum);
        send(segment);
    }
}
