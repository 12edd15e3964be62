//! Properties of the packet code. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` make a fuzzing run of them.

use proptest::prelude::*;
use proptest::sample::Index;

use super::coalesce::JoinedPacket;
use super::probe::ProbePacket;
use super::*;

/// The checksum as RFC 1071 defines it, word by word.
fn plain_sum(bytes: &[u8]) -> u16 {
    let word = |pair: &[u8]| u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]);
    bytes.chunks(2).map(word).fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

fn pseudo_header(packet: &[u8]) -> Vec<u8> {
    let length = (packet.len() as u16 - 20).to_be_bytes();
    [&packet[12..20], &[0, packet[9]], &length].concat()
}

fn has_valid_checksums(packet: &[u8]) -> bool {
    plain_sum(&packet[..20]) == 0xffff && plain_sum(&[&pseudo_header(packet), &packet[20..]].concat()) == 0xffff
}

/// Returns a frame as a kernel makes it, with an unfinished checksum. A `segment_bytes` of zero means no segmentation.
fn tcp_frame(payload: &[u8], option_words: u8, segment_bytes: u16, sequence: u32, flags: u8) -> Vec<u8> {
    let mut packet = vec![
        0x45, 0, 0, 0, 0xff, 0xfe, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 0, 80, 1, 1,
    ];
    packet.extend(sequence.to_be_bytes());
    packet.extend([0, 0, 0, 9, (5 + option_words) << 4, flags, 1, 0, 0, 0, 0, 0]);
    packet.extend(vec![1; usize::from(option_words) * 4]);
    let headers_bytes = packet.len() as u16;
    packet.extend(payload);
    let length = packet.len() as u16;
    set_u16(&mut packet, 2, length);
    let (ip_sum, pseudo_sum) = (plain_sum(&packet[..20]), plain_sum(&pseudo_header(&packet)));
    set_u16(&mut packet, 10, !ip_sum);
    set_u16(&mut packet, 36, pseudo_sum);
    let numbers = [headers_bytes, segment_bytes, 20, 16].map(u16::to_ne_bytes);
    [&[1, u8::from(segment_bytes > 0)], numbers.as_flattened(), &packet].concat()
}

fn packets_of(mut frame: Vec<u8>) -> Option<Vec<Vec<u8>>> {
    let mut packets = Vec::new();
    Frame::parse(&mut frame)?.into_packets(|packet| packets.push(packet.to_vec()));
    Some(packets)
}

/// Returns the frames that a device gets for these packets.
fn joined(packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let (mut buffer, mut joined, mut frames, mut start) = (packets.concat(), JoinedPacket::default(), Vec::new(), 0);
    let mut finish = |joined: &mut JoinedPacket, buffer: &mut [u8]| {
        joined.finish(buffer, |pieces| {
            frames.push(pieces.iter().flat_map(|piece| piece.to_vec()).collect())
        });
    };
    for packet in packets {
        let place = start..start + packet.len();
        start = place.end;
        if !joined.join(&buffer, place.clone()) {
            finish(&mut joined, &mut buffer);
            joined.start(&buffer, place);
        }
    }
    finish(&mut joined, &mut buffer);
    frames
}

/// Clears the fields that joining and cutting may change.
fn without_id_and_checksums(mut packet: Vec<u8>) -> Vec<u8> {
    for at in [4, 5, 10, 11, 36, 37] {
        packet.get_mut(at).into_iter().for_each(|byte| *byte = 0);
    }
    packet
}

fn any_tcp_frame() -> impl Strategy<Value = Vec<u8>> {
    let segment_bytes = prop_oneof![Just(0), 1..1_300_u16];
    let parts = (0..4_000_usize, 0..=10_u8, segment_bytes, any::<u32>(), any::<u8>());
    parts.prop_map(|(length, options, each, sequence, flags)| {
        tcp_frame(&vec![7; length], options, each, sequence, flags)
    })
}

fn damage() -> impl Strategy<Value = Vec<(usize, u8)>> {
    prop::collection::vec((0..60_usize, prop_oneof![any::<u8>(), 0..22_u8]), 0..4)
}

fn apply_damage(bytes: &mut [u8], damage: Vec<(usize, u8)>) {
    for (at, value) in damage {
        bytes.get_mut(at).into_iter().for_each(|byte| *byte = value);
    }
}

proptest! {
    #[test]
    fn the_fast_sum_is_that_of_the_rfc(bytes in prop::collection::vec(any::<u8>(), 0..200), start: u16) {
        prop_assert_eq!(checksum::sum(&bytes, start), plain_sum(&[&start.to_be_bytes(), &bytes[..]].concat()));
    }

    #[test]
    fn segments_carry_the_stream_and_join_into_the_same_frame(
        payload in prop::collection::vec(any::<u8>(), 1_201..6_400),
        options in 0..=10_u8,
        each in 100..=1_200_u16,
        sequence in prop_oneof![any::<u32>(), u32::MAX - 3_000..],
        flags in prop::sample::select(vec![TCP_ACK, TCP_ACK | TCP_PSH]),
    ) {
        let frame = tcp_frame(&payload, options, each, sequence, flags);
        let (segments, mut stream) = (packets_of(frame.clone()).unwrap(), Vec::<u8>::new());
        for (index, segment) in segments.iter().enumerate() {
            prop_assert!(has_valid_checksums(segment));
            prop_assert_eq!(get_u32(segment, 24), sequence.wrapping_add(stream.len() as u32));
            prop_assert_eq!(segment[33], if index + 1 == segments.len() { flags } else { TCP_ACK });
            stream.extend(&segment[40 + usize::from(options) * 4..]);
        }
        prop_assert_eq!(stream, payload);
        prop_assert_eq!(joined(&segments), [frame]);
    }

    #[test]
    fn an_unfinished_checksum_is_finished(payload in prop::collection::vec(any::<u8>(), 0..1_200)) {
        let packets = packets_of(tcp_frame(&payload, 3, 0, 1, TCP_ACK)).unwrap();
        prop_assert!(packets.len() == 1 && has_valid_checksums(&packets[0]));
    }

    #[test]
    fn a_damaged_frame_is_refused_or_keeps_its_addresses(
        mut frame in any_tcp_frame(), damage in damage(), cut in prop::option::weighted(0.1, any::<Index>())
    ) {
        apply_damage(&mut frame, damage);
        frame.truncate(cut.map_or(frame.len(), |cut| cut.index(frame.len())));
        let addresses = Frame::parse(&mut frame).map(|frame| frame.addresses);
        if let Some(reset) = Frame::parse(&mut frame).and_then(|frame| frame.reset()) {
            let (packet, sent) = (&reset[VIRTIO_HEADER_BYTES..], addresses.unwrap());
            let reversed = Addresses { source: sent.destination, destination: sent.source };
            prop_assert!(has_valid_checksums(packet) && Addresses::parse(packet) == Some(reversed));
        }
        let packets = packets_of(frame).unwrap_or_default();
        prop_assert!(packets.len() <= SEGMENTS_MAX);
        for packet in packets {
            prop_assert!(packet.len() <= MTU);
            prop_assert_eq!(Addresses::parse(&packet), addresses);
        }
    }

    #[test]
    fn joining_changes_no_packet_of_a_peer(
        length in 1..3_000_usize, each in 40..400_u16, faults in prop::collection::vec((any::<Index>(), damage(), 0..4), 0..4)
    ) {
        let mut packets = packets_of(tcp_frame(&vec![7; length], 3, each, 1, TCP_ACK)).unwrap();
        for (which, damage, kind) in faults {
            let which = which.index(packets.len());
            match kind {
                0 => packets.push(packets[which].clone()),
                1 => packets.swap(0, which),
                _ => apply_damage(&mut packets[which], damage),
            }
        }
        packets.retain(|packet| Addresses::parse(packet).is_some());
        let again = joined(&packets).into_iter().flat_map(|frame| packets_of(frame).unwrap());
        prop_assert!(again.map(without_id_and_checksums).eq(packets.into_iter().map(without_id_and_checksums)));
    }

    #[test]
    fn any_short_packet_passes_the_parsers(mut bytes in prop::collection::vec(any::<u8>(), 20..70), protocol in 5..8_u8) {
        let length = bytes.len() as u16;
        (bytes[0], bytes[6], bytes[7], bytes[9]) = (0x45, 0, 0, protocol);
        set_u16(&mut bytes, 2, length);
        prop_assert_eq!(ProbePacket::parse(&bytes), None);
        let frame = [&[0; VIRTIO_HEADER_BYTES], &bytes[..]].concat();
        prop_assert_eq!(joined(&[bytes.clone(), bytes]), [frame.clone(), frame]);
    }
}

#[test]
fn a_checksum_that_would_overwrite_the_source_address_is_refused() {
    let mut frame = tcp_frame(b"x", 0, 0, 1, TCP_ACK);
    frame[6..10].copy_from_slice([0_u16, 14].map(u16::to_ne_bytes).as_flattened());
    assert_eq!(packets_of(frame), None);
}

#[test]
fn a_packet_that_would_become_thousands_of_segments_is_refused() {
    assert_eq!(packets_of(tcp_frame(&[0; 60_000], 0, 8, 1, TCP_ACK)), None);
    assert_eq!(
        packets_of(tcp_frame(&[0; 60_000], 0, 48, 1, TCP_ACK)).unwrap().len(),
        1_250
    );
}
