//! The bytes at the beginning of a connection: the names of protocols, the frames, and a hello with its answer.

use bytes::{Bytes, BytesMut};
use revoada_attest::Digest;
use tokio_util::codec::{Decoder, Encoder};

use super::*;
use crate::disk_id::{DiskId, PresentedDisk};
use crate::pinned_file::compare_pinned;
use crate::transport::hello::{HelloAnswer, decode, encode};
use crate::transport::{Hello, NodeRefusal, NodeRefusalKind};

fn framed(body: &[u8]) -> Vec<u8> {
    let mut frame = BytesMut::new();
    codec(limits::HELLO_BYTES_MAX)
        .encode(Bytes::copy_from_slice(body), &mut frame)
        .unwrap();
    frame.to_vec()
}

fn unframed(frame: &[u8]) -> BytesMut {
    let mut frame = BytesMut::from(frame);
    codec(limits::HELLO_BYTES_MAX).decode(&mut frame).unwrap().unwrap()
}

#[test]
fn the_beginning_of_a_connection_is_pinned() {
    let hello = Hello {
        cluster: Digest::from_bytes([0xc1; 32]),
        name: "node-1".to_owned(),
        version: "0.1.0".to_owned(),
        address: "10.0.0.1:7400".parse().unwrap(),
        bootstrapped: true,
        term: 3,
        last_index: 300,
        shown: PresentedDisk {
            disk: DiskId::of([5; 8]),
            confirmed: true,
        },
        your_first_disk: Some(DiskId::of([6; 8])),
        announced: None,
        your_address: None,
    };
    let new = Hello {
        address: "[fd00::1]:7400".parse().unwrap(),
        your_first_disk: None,
        ..hello.clone()
    };
    let refused = [
        ("other cluster", NodeRefusalKind::OtherCluster),
        ("unknown key", NodeRefusalKind::UnknownKey),
        ("same key", NodeRefusalKind::SameKey),
        ("log went back", NodeRefusalKind::LogWentBack),
        ("other disk", NodeRefusalKind::OtherDisk),
        ("other node", NodeRefusalKind::OtherNode),
        ("evicted", NodeRefusalKind::Evicted),
        ("too many", NodeRefusalKind::TooMany),
    ];
    let refused = refused.map(|(name, kind)| {
        let (by, reason) = ("node-2".to_owned(), "why".to_owned());
        let refusal = NodeRefusal { kind, reason };
        (name, HelloAnswer::Refused { by, refusal })
    });
    compare_pinned("hello.txt", |file| {
        for (name, protocol) in ["raft", "forward", "gossip"].into_iter().zip(NodeProtocol::ALL) {
            file.written(name, protocol.name());
        }
        for (name, hello) in [("hello", &hello), ("hello over IPv6", &new)] {
            file.case(
                name,
                hello,
                |hello| framed(&encode(hello)),
                |frame| decode::<Hello>(&unframed(frame)).ok_or("it is no hello"),
            );
        }
        let welcome = ("welcome", HelloAnswer::Welcome(Box::new(hello)));
        for (name, answer) in refused.into_iter().chain([welcome]) {
            file.case(
                name,
                &answer,
                |answer| framed(&encode(answer)),
                |frame| decode::<HelloAnswer>(&unframed(frame)).ok_or("it is no answer"),
            );
        }
    });
}
