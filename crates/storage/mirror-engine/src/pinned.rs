//! The bytes that engines store and exchange. A running engine meets the nodes and engines of later versions.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use bytes::Bytes;
use revoada_mirror::{
    Change, CopyHeader, CopyId, CopyReport, CopyRole, CopyState, Digest, Extent, Hello, ImageId, ImageWrite, Members,
    Message, MirrorRecord, PromiseRequest, Proposal, ResyncProgress, StampRun, StreamPosition, UserDeadline, VolumeId,
    Welcome,
};

use crate::control::{self, Answer, EngineOrders, EnginePeer, EngineStatus, Request};
use crate::pinned_file::compare_pinned;
use crate::store::undo;
use crate::wire::{self, WireVersion};
use crate::{deadline_feed, header_file};

const POSITION: StreamPosition = StreamPosition { epoch: 4, sequence: 5 };

fn members() -> Members {
    Members::from([(CopyId(2), ImageId(3))])
}

fn header(state: CopyState) -> CopyHeader {
    CopyHeader {
        volume: VolumeId(1),
        copy: CopyId(2),
        image: ImageId(3),
        size_bytes: 1 << 30,
        epoch: 4,
        writer: Some(CopyId(2)),
        members: members(),
        state,
        token: Some(POSITION),
        ..CopyHeader::default()
    }
}

#[test]
fn the_files_of_a_copy_keep_their_bytes() {
    compare_pinned("files.txt", |file| {
        let states = [
            ("blank", CopyState::Blank),
            ("whole", CopyState::Whole { epoch: 3 }),
            ("joining", CopyState::Joining { undo_epoch: Some(3) }),
        ];
        for (name, state) in states {
            let stored = file.written(name, &header_file::encode(&header(state)).unwrap());
            assert_eq!(header_file::decode(&stored), Some(header(state)));
        }
        file.written("undo-of-zeros", &undo::encode(7, &[0; 65_536]));
        file.written("undo-of-data", &undo::encode(7, &[1; 65_536]));
        let with_promises = CopyHeader {
            promise_ms: Some(1_500),
            ..header(CopyState::Whole { epoch: 3 })
        };
        let stored = file.written("with-promises", &header_file::encode(&with_promises).unwrap());
        assert_eq!(header_file::decode(&stored), Some(with_promises));
        let thin = CopyHeader {
            is_thin: true,
            ..header(CopyState::Blank)
        };
        let stored = file.written("thin", &header_file::encode(&thin).unwrap());
        assert_eq!(header_file::decode(&stored), Some(thin));
    });
}

#[test]
fn the_messages_between_engines_keep_their_bytes() {
    let write = ImageWrite::of_data(4096, Bytes::from_static(b"data"));
    let hole = ImageWrite::of_hole(write.extent());
    let hello = Hello {
        volume: VolumeId(1),
        writer: CopyId(2),
        to: CopyId(6),
        epoch: 4,
        members: members(),
        promise_ms: None,
        used_bytes: None,
    };
    let hello_with_promises = Hello {
        promise_ms: Some(1_500),
        ..hello.clone()
    };
    let thin_hello = Hello {
        used_bytes: Some(9),
        ..hello_with_promises.clone()
    };
    let request = PromiseRequest {
        volume: VolumeId(1),
        writer: CopyId(2),
        to: CopyId(6),
        epoch: 4,
        duration_ms: 1_500,
        sent_ms: 9,
    };
    let (image, sent_ms) = (ImageId(3), 9);
    let welcome = Welcome {
        image: ImageId(3),
        size_bytes: 1 << 30,
        position: Some(POSITION),
    };
    let messages = [
        ("hello", Message::Hello(hello)),
        ("keep", Message::Keep),
        ("join", Message::Join { size_bytes: 1 << 30 }),
        (
            "write",
            Message::Write {
                sequence: 5,
                write: write.clone(),
            },
        ),
        ("repair", Message::Repair(write)),
        (
            "hash",
            Message::Hash(Extent {
                offset: 1 << 21,
                length: 1 << 20,
            }),
        ),
        ("whole", Message::Whole { sequence: 5 }),
        ("flush", Message::Flush),
        ("ping", Message::Ping),
        ("members", Message::Members(members())),
        ("reserve", Message::Reserve { size_bytes: 1 << 31 }),
        ("seal", Message::Seal),
        ("welcome", Message::Welcome(welcome)),
        ("done", Message::Done),
        ("digest", Message::Digest(Digest([7; 32]))),
        ("reserved", Message::Reserved { size_bytes: 1 << 31 }),
        ("hello-with-promises", Message::Hello(hello_with_promises)),
        ("ask", Message::Ask(request)),
        ("promise", Message::Promise { image, sent_ms }),
        ("release", Message::Release),
        ("stamp", Message::Stamp(vec![StampRun { chunks: 1..3, stamp: 7 }])),
        ("list-stamps", Message::ListStamps(1..3)),
        ("stamps", Message::Stamps(vec![0, 7])),
        ("thin-hello", Message::Hello(thin_hello)),
        ("probe", Message::Probe(hole.extent())),
        ("repair-hole", Message::Repair(hole.clone())),
        (
            "write-hole",
            Message::Write {
                sequence: 5,
                write: hole,
            },
        ),
        ("room", Message::Room { room_bytes: 9 }),
    ];
    compare_pinned("wire.txt", |file| {
        file.written("protocol", WireVersion::First.name());
        for (name, message) in messages {
            let (head, data) = wire::encode(&message).unwrap();
            let stored = file.written(name, &[&head, data].concat());
            assert_eq!(wire::decode(&mut &stored[..]).unwrap(), message);
        }
        file.written("protocol-with-promises", WireVersion::WithPromises.name());
    });
}

fn orders() -> EngineOrders {
    let peer = EnginePeer {
        public_key: [7; 32],
        address: Some((Ipv4Addr::new(192, 0, 2, 2), 7000).into()),
    };
    EngineOrders {
        copy: CopyId(2),
        record: MirrorRecord {
            copies: [CopyId(2), CopyId(6)].into(),
            in_sync: members(),
            epoch: 4,
            opened_epoch: 3,
            writer: Some(CopyId(2)),
            formatted: true,
            ..MirrorRecord::new(VolumeId(1), 1 << 30, 2)
        },
        key_pkcs8: vec![8, 9],
        listen: Ipv4Addr::new(192, 0, 2, 1).into(),
        ports: 7000..=7099,
        peers: BTreeMap::from([(CopyId(6), peer)]),
    }
}

fn done(role: CopyRole, change: Change) -> Answer {
    let progress = ResyncProgress {
        done_bytes: 1,
        total_bytes: 2,
        sent_bytes: 3,
    };
    let status = EngineStatus {
        protocol: control::PROTOCOL,
        report: CopyReport {
            role,
            proposal: Some(Proposal {
                volume: VolumeId(1),
                copy: CopyId(2),
                epoch: 4,
                version: 9,
                change,
            }),
            resyncs: BTreeMap::from([(CopyId(6), progress)]),
            ..CopyReport::of_header(header(CopyState::Blank))
        },
        ..EngineStatus::default()
    };
    Answer::Done {
        status: Box::new(status),
        size_bytes: 1 << 30,
    }
}

#[test]
fn the_control_messages_keep_their_bytes() {
    let requests = [
        ("status", Request::Status),
        ("watch", Request::Watch { serial: 3 }),
        ("orders", Request::Orders(Box::new(orders()))),
        ("open", Request::Open),
        ("serve", Request::Serve),
        (
            "mounted",
            Request::Mounted {
                size_bytes: 1 << 30,
                growth_needs_remount: true,
            },
        ),
        ("close", Request::Close),
        ("stop", Request::Stop),
    ];
    let answers = [
        ("failed", Answer::Failed("a reason".to_owned())),
        ("next-epoch", done(CopyRole::Replica, Change::NextEpoch)),
        ("opening", done(CopyRole::Opening, Change::Open(members()))),
        ("in-sync", done(CopyRole::WaitingForCopies, Change::InSync(members()))),
        ("size", done(CopyRole::Writer, Change::Size(1 << 31))),
        ("closing", done(CopyRole::Closing, Change::Close)),
        ("resign", done(CopyRole::Idle, Change::Resign)),
    ];
    compare_pinned("control.txt", |file| {
        for (name, request) in requests {
            let stored = file.written(name, &control::line(&request));
            assert_eq!(control::parse::<Request>(&stored).unwrap(), request);
        }
        for (name, answer) in answers {
            let stored = file.written(name, &control::line(&answer));
            assert_eq!(control::parse::<Answer>(&stored).unwrap(), answer);
        }
        let deadline = UserDeadline { epoch: 4, until_ms: 9 };
        file.written("deadline", &deadline_feed::encode(Some(deadline)));
        file.written("no-deadline", &deadline_feed::encode(None));
    });
}
