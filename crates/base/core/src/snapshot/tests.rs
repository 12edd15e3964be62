//! Tests of the snapshot file: the same resources give the same bytes, and each kind of damage is recognized.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;
use crate::limits::{DOCUMENT_BYTES_MAX, NAME_BYTES_MAX};

fn reference(kind: &str, name: &str) -> ResourceRef {
    ResourceRef {
        group: String::new(),
        kind: kind.into(),
        namespace: "default".into(),
        name: name.into(),
    }
}

fn header() -> SnapshotHeader {
    SnapshotHeader {
        revision: 41,
        declaration: "face: homelab\n".into(),
        created_by: "revoada test, memory".into(),
    }
}

fn snapshot(
    header: SnapshotHeader,
    entries: &[(ResourceRef, &[u8])],
    sections: &[(&str, &[u8])],
) -> (Vec<u8>, SnapshotInspection) {
    let mut writer = SnapshotWriter::new(Vec::new(), header).unwrap();
    for (reference, document) in entries {
        writer.entry(reference, ResourceFormat::Yaml, document).unwrap();
    }
    for (name, content) in sections {
        writer.section(name, content).unwrap();
    }
    let finished = writer.finish().unwrap();
    (finished.sink, finished.inspection)
}

fn small() -> (Vec<u8>, SnapshotInspection) {
    let entries: [(ResourceRef, &[u8]); 2] = [
        (reference("ConfigMap", "a"), b"kind: ConfigMap\n"),
        (reference("ConfigMap", "b"), b""),
    ];
    snapshot(
        header(),
        &entries,
        &[(section::ROLES, b"who is what"), (section::CHAIN, b"")],
    )
}

#[test]
fn inspecting_a_snapshot_returns_the_metadata_that_was_written() {
    let (bytes, written) = small();
    let read = inspect(bytes.as_slice()).unwrap();
    assert_eq!(read, written);
    assert_eq!((read.format, read.revision, read.entries), (FORMAT, 41, 2));
    assert_eq!(read.bytes, bytes.len() as u64);
    assert_eq!(read.declaration, "face: homelab\n");
    assert_eq!(read.sections, [section::ROLES, section::CHAIN]);
}

#[test]
fn the_resource_section_is_independent_of_the_header_and_other_sections() {
    let entries: [(ResourceRef, &[u8]); 1] = [(reference("ConfigMap", "a"), b"x")];
    let other = SnapshotHeader {
        revision: 7,
        declaration: "another".into(),
        created_by: "revoada test, folder".into(),
    };
    let (bytes, mine) = snapshot(header(), &entries, &[]);
    let (others, theirs) = snapshot(other, &entries, &[(section::CHAIN, b"blocks")]);
    assert_eq!(mine.resources, theirs.resources);
    assert_ne!(mine.digest, theirs.digest);
    // From the first resource to the digest of the section, byte for byte.
    let section = |bytes: &[u8]| {
        let end = bytes
            .windows(Digest::BYTES)
            .position(|window| window == mine.resources.as_bytes())
            .unwrap();
        let start = bytes
            .windows(4)
            .position(|window| window == [tag::RESOURCE, 1, 0, 0])
            .unwrap();
        bytes[start..end].to_vec()
    };
    assert_eq!(section(&bytes), section(&others));
}

#[test]
fn every_truncation_is_reported_as_truncated() {
    let (bytes, _) = small();
    for cut in 1..bytes.len() {
        let error = verify(&bytes[..cut]).unwrap_err();
        assert!(
            matches!(error, SnapshotError::CutShort { bytes } if bytes == cut as u64),
            "at {cut}: {error}"
        );
    }
    assert!(matches!(verify(&b""[..]), Err(SnapshotError::NotASnapshot)));
}

#[test]
fn every_flipped_bit_is_detected() {
    let (bytes, _) = small();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = verify(flipped.as_slice()).unwrap_err();
        match bit / 8 {
            // A file that does not begin as a snapshot is none, and the end mark is not part of the digest.
            at if at < MAGIC.len() => assert!(matches!(error, SnapshotError::NotASnapshot), "bit {bit}: {error}"),
            at if at >= bytes.len() - END.len() => {
                assert!(matches!(error, SnapshotError::Malformed { .. }), "bit {bit}: {error}");
            }
            _ => assert!(matches!(error, SnapshotError::Damaged { .. }), "bit {bit}: {error}"),
        }
    }
}

/// Appends the correct digest of the content, as in a file that was written so on purpose.
fn sealed(mut body: Vec<u8>) -> Vec<u8> {
    let digest = blake3::hash(&body);
    body.extend(digest.as_bytes());
    body.extend(END);
    body
}

#[test]
fn a_newer_format_is_reported_with_its_version() {
    let (bytes, _) = small();
    let mut body = bytes[..bytes.len() - TRAILER_BYTES].to_vec();
    body[MAGIC.len()] = 2;
    let error = verify(sealed(body).as_slice()).unwrap_err();
    assert!(
        matches!(
            error,
            SnapshotError::NewerFormat {
                found: 2,
                known: FORMAT
            }
        ),
        "{error}"
    );
}

#[test]
fn a_size_out_of_bounds_is_refused() {
    let mut body = Vec::new();
    body.extend(MAGIC);
    body.extend(FORMAT.to_le_bytes());
    body.extend(1_u64.to_le_bytes());
    body.extend(u32::MAX.to_le_bytes());
    let error = verify(sealed(body).as_slice()).unwrap_err();
    assert!(
        matches!(error, SnapshotError::OutOfBounds { size, .. } if size == u64::from(u32::MAX)),
        "{error}"
    );
}

#[test]
fn bytes_behind_the_end_are_refused() {
    let (bytes, _) = small();
    let error = verify([bytes.as_slice(), b"more"].concat().as_slice()).unwrap_err();
    assert!(matches!(error, SnapshotError::CutShort { .. }), "{error}");
    let mut body = bytes[..bytes.len() - TRAILER_BYTES].to_vec();
    body.push(0);
    let error = verify(sealed(body).as_slice()).unwrap_err();
    assert!(matches!(error, SnapshotError::Malformed { .. }), "{error}");
}

#[test]
fn the_writer_refuses_misordered_duplicate_and_oversized_items() {
    let mut writer = SnapshotWriter::new(Vec::new(), header()).unwrap();
    let put = |writer: &mut SnapshotWriter<Vec<u8>>, name: &str, bytes: usize| {
        writer.entry(&reference("ConfigMap", name), ResourceFormat::Json, &vec![0; bytes])
    };
    put(&mut writer, "b", 1).unwrap();
    assert!(matches!(
        put(&mut writer, "b", 1),
        Err(WriteSnapshotError::OutOfOrder { .. })
    ));
    assert!(matches!(
        put(&mut writer, "a", 1),
        Err(WriteSnapshotError::OutOfOrder { .. })
    ));
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    assert!(matches!(
        put(&mut writer, &long, 1),
        Err(WriteSnapshotError::TooLarge { what: "a name", .. })
    ));
    assert!(matches!(
        put(&mut writer, "c", DOCUMENT_BYTES_MAX + 1),
        Err(WriteSnapshotError::TooLarge { .. })
    ));
    writer.section("x", b"").unwrap();
    assert!(matches!(
        writer.section("x", b""),
        Err(WriteSnapshotError::SectionTwice { .. })
    ));
    assert!(matches!(
        put(&mut writer, "d", 1),
        Err(WriteSnapshotError::ResourceBehindSection)
    ));
    let FinishedSnapshot {
        sink: bytes,
        inspection,
    } = writer.finish().unwrap();
    assert_eq!(verify(bytes.as_slice()).unwrap(), inspection);
    assert_eq!(inspection.entries, 1);
}

/// Returns one byte at a time.
struct Dripping<'a>(&'a [u8]);

impl std::io::Read for Dripping<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = buffer.len().min(1);
        self.0.read(&mut buffer[..count])
    }
}

#[test]
fn items_larger_than_the_buffers_round_trip() {
    let document = vec![7_u8; DOCUMENT_BYTES_MAX];
    let content = vec![9_u8; 700_001];
    let entries: [(ResourceRef, &[u8]); 2] = [(reference("A", "a"), &document), (reference("A", "b"), &document)];
    let (bytes, written) = snapshot(header(), &entries, &[("large", &content)]);
    assert_eq!(verify(bytes.as_slice()).unwrap(), written);
    let mut reader = SnapshotReader::open(bytes.as_slice()).unwrap();
    let mut items = Vec::new();
    while let Some(item) = reader.next_item().unwrap() {
        items.push(item);
    }
    assert_eq!(reader.finish().unwrap(), written);
    assert_eq!(
        items[2],
        SnapshotItem::Section {
            name: "large".into(),
            content: content.into()
        }
    );
}

proptest! {
    #[test]
    fn a_snapshot_round_trips_with_short_reads(
        entries in btree_map(("[a-z]{0,3}", "[A-Z]{1,3}", "[a-z]{0,2}", "[a-zé]{1,4}"), vec(any::<u8>(), 0..40), 0..8),
        sections in btree_map("[a-z]{1,4}", vec(any::<u8>(), 0..40), 0..3),
        revision in any::<u64>(),
    ) {
        let mut writer = SnapshotWriter::new(Vec::new(), SnapshotHeader { revision, ..header() }).unwrap();
        let mut expected = Vec::new();
        for ((group, kind, namespace, name), document) in entries {
            let reference = ResourceRef { group, kind, namespace, name };
            writer.entry(&reference, ResourceFormat::Hcl, &document).unwrap();
            expected.push(SnapshotItem::Entry(SnapshotEntry { reference, format: ResourceFormat::Hcl, document: document.into() }));
        }
        for (name, content) in sections {
            writer.section(&name, &content).unwrap();
            expected.push(SnapshotItem::Section { name, content: content.into() });
        }
        let FinishedSnapshot { sink: bytes, inspection: written } = writer.finish().unwrap();
        let mut reader = SnapshotReader::open(Dripping(&bytes)).unwrap();
        let mut items = Vec::new();
        while let Some(item) = reader.next_item().unwrap() {
            items.push(item);
        }
        prop_assert_eq!(items, expected);
        prop_assert_eq!(reader.finish().unwrap(), written);
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes in vec(any::<u8>(), 0..300), keep in 0..200_usize, seal in any::<bool>()) {
        let (whole, _) = small();
        let body = [&whole[..keep.min(whole.len())], &bytes].concat();
        let file = if seal { sealed(body) } else { body };
        prop_assert!(verify(file.as_slice()).is_err());
    }
}

#[test]
fn an_appended_section_gives_the_bytes_of_a_written_one_and_never_covers_damage() {
    use std::io::Write as _;

    let appended = |file: &[u8], step: usize| {
        let mut longer = Vec::new();
        let mut appender = SnapshotAppender::new(&mut longer);
        file.chunks(step).for_each(|part| appender.write_all(part).unwrap());
        appender.finish(section::USERS, b"alice").map(|()| longer).ok()
    };
    let (mut file, _) = snapshot(header(), &[], &[("first", b"1")]);
    let (expected, _) = snapshot(header(), &[], &[("first", b"1"), (section::USERS, b"alice")]);
    for step in [1, 40, 41, 42, 4096] {
        assert_eq!(appended(&file, step).as_ref(), Some(&expected), "{step} bytes at once");
    }
    assert_eq!(appended(&file[..file.len() - 1], 7), None);
    file[20] ^= 1;
    assert_eq!(appended(&file, 7), None);
}
