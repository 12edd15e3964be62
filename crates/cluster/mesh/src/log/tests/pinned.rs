//! The bytes of segments and their records.

use super::*;
use crate::log::format::{
    ChecksumSalt, LogExtent, RECORD_HEADER_BYTES, RecordFields, RecordHeader, RecordKind, SEGMENT_HEADER_FIXED_BYTES,
    SegmentHeader, encode_record,
};
use crate::pinned_file::compare_pinned;

#[test]
fn the_records_of_a_segment_are_pinned() {
    let kinds = [
        ("entry", RecordKind::Entry),
        ("metadata", RecordKind::Metadata),
        ("truncation", RecordKind::TruncateFrom),
        ("purge", RecordKind::PurgeTo),
        ("mark", RecordKind::Mark),
    ];
    let salt = ChecksumSalt::of(0x0102_0304_0506_0708, 2);
    let header = SegmentHeader {
        identity: 0x0102_0304_0506_0708,
        number: 2,
        first_sequence: 300,
        extent: LogExtent {
            first: 4,
            next: 500,
            started: true,
        },
        metadata: BTreeMap::from([(0, Bytes::from_static(b"vote")), (3, Bytes::new())]),
    };
    compare_pinned("segment.txt", |file| {
        let stored = file.written("header", &header.encode());
        let fixed = stored[..SEGMENT_HEADER_FIXED_BYTES].try_into().unwrap();
        let claimed = SegmentHeader::claimed_bytes(&fixed).unwrap();
        assert_eq!(SegmentHeader::decode(&stored[..claimed]), Ok(header));
        for (name, kind) in kinds {
            let fields = RecordFields {
                kind,
                slot: 3,
                sequence: 300,
                synced: 299,
                index: 42,
            };
            let mut written = Vec::new();
            encode_record(&mut written, salt, fields, b"payload");
            let stored = file.written(name, &written);
            let (header, payload) = stored.split_at(RECORD_HEADER_BYTES);
            let header = RecordHeader::decode(salt, header.try_into().unwrap()).unwrap();
            assert_eq!((header.kind, header.slot, header.sequence), (kind, 3, 300));
            assert_eq!((header.synced, header.index, header.length), (299, 42, 7));
            assert!(header.is_payload(salt, &payload[..7]));
        }
    });
}

#[test]
fn a_segment_of_a_released_version_is_read() {
    let options = || RaftLogOptions { identity: 7, ..small() };
    let written = || {
        let folder = tempfile::tempdir().unwrap();
        let (engine, _) = open(folder.path(), options());
        put(&engine, 0, "vote").unwrap();
        append(&engine, 1..5, "a").unwrap();
        truncate_from(&engine, 4).unwrap();
        append(&engine, 4..6, "b").unwrap();
        purge_to(&engine, 2).unwrap();
        engine.close().unwrap();
        let [segment] = &used_segments(folder.path())[..] else {
            panic!("all of it fits one segment");
        };
        assert!(segment.ends_with(FIRST), "{}", segment.display());
        std::fs::read(segment).unwrap()
    };
    compare_pinned("segment-file.txt", |file| {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(FIRST), file.stored(FIRST, written)).unwrap();
        let (engine, recovered) = open(folder.path(), options());
        assert_eq!(recovered.torn_tail, None);
        assert_eq!(engine.metadata(0), Some(Bytes::from_static(b"vote")));
        let expected = [entries(3..4, "a"), entries(4..6, "b")].concat();
        assert_eq!(engine.read(0..u64::MAX, usize::MAX).unwrap(), expected);
    });
}

/// The name of the first segment.
const FIRST: &str = "0000000000000001.log";
