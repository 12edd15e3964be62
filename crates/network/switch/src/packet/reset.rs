//! The reset with which a host answers a TCP segment for which it has no connection (RFC 9293, 3.10.7.1).

use super::{
    IP_HEADER_BYTES, IP_VERSION_AND_LENGTH, PROTOCOL_TCP, TCP_ACK, TCP_FIN, TCP_HEADER_BYTES_MIN, TCP_RST, TCP_SYN,
    VIRTIO_HEADER_BYTES, at, checksum, get_u32, set_u16, tcp_headers_bytes,
};

const PACKET_BYTES: usize = IP_HEADER_BYTES + TCP_HEADER_BYTES_MIN;
const TIME_TO_LIVE: u8 = 64;

/// Returns the frame with the reset for a valid IPv4 packet; none unless that is a TCP segment and no reset itself.
pub(super) fn answer_to(packet: &[u8]) -> Option<Vec<u8>> {
    let payload_bytes = packet.len() - tcp_headers_bytes(packet)?;
    let flags = Some(packet[at::FLAGS]).filter(|flags| flags & TCP_RST == 0)?;
    let mut frame = vec![0; VIRTIO_HEADER_BYTES + PACKET_BYTES];
    let reset = &mut frame[VIRTIO_HEADER_BYTES..];
    (reset[0], reset[at::TIME_TO_LIVE], reset[at::PROTOCOL]) = (IP_VERSION_AND_LENGTH, TIME_TO_LIVE, PROTOCOL_TCP);
    reset[at::SOURCE..at::SEQUENCE].copy_from_slice(&packet[at::SOURCE..at::SEQUENCE]);
    // The addresses and the ports change places.
    reset[at::SOURCE..IP_HEADER_BYTES].rotate_left(4);
    reset[IP_HEADER_BYTES..at::SEQUENCE].rotate_left(2);
    let (field, number, answer_flags) = match flags & TCP_ACK {
        0 => {
            let length = payload_bytes as u32 + (flags & (TCP_SYN | TCP_FIN)).count_ones();
            let end = get_u32(packet, at::SEQUENCE).wrapping_add(length);
            (at::ACKNOWLEDGEMENT, end, TCP_RST | TCP_ACK)
        }
        _ => (at::SEQUENCE, get_u32(packet, at::ACKNOWLEDGEMENT), TCP_RST),
    };
    reset[field..][..4].copy_from_slice(&number.to_be_bytes());
    (reset[at::DATA_OFFSET], reset[at::FLAGS]) = ((TCP_HEADER_BYTES_MIN as u8 / 4) << 4, answer_flags);
    checksum::finish_ip_header(reset, PACKET_BYTES);
    let sum = checksum::sum(&reset[IP_HEADER_BYTES..], checksum::pseudo_header(reset, PACKET_BYTES));
    set_u16(reset, at::TCP_CHECKSUM, !sum);
    Some(frame)
}
