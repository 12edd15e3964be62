//! Pins the bytes of a snapshot file.

use super::*;
use crate::pinned_file::compare_pinned;

#[test]
fn a_snapshot_file_is_pinned() {
    let header = SnapshotHeader {
        revision: 41,
        declaration: "{}".to_owned(),
        created_by: "revoada 0.1.0, memory".to_owned(),
    };
    let reference = |kind: &str| ResourceRef {
        group: "apps".to_owned(),
        kind: kind.to_owned(),
        namespace: "default".to_owned(),
        name: "web".to_owned(),
    };
    let entries = [
        (reference("A"), ResourceFormat::Native),
        (reference("B"), ResourceFormat::Yaml),
        (reference("C"), ResourceFormat::Json),
        (reference("D"), ResourceFormat::Hcl),
    ];
    let mut writer = SnapshotWriter::new(Vec::new(), header).unwrap();
    let mut expected = Vec::new();
    for (reference, format) in entries {
        writer.entry(&reference, format, b"document").unwrap();
        expected.push(SnapshotItem::Entry(SnapshotEntry {
            reference,
            format,
            document: Bytes::from_static(b"document"),
        }));
    }
    for name in [
        section::ROLES,
        section::CHAIN,
        section::LEASES,
        section::SPACES,
        section::KEYS,
        section::NUMBERS,
    ] {
        writer.section(name, b"content").unwrap();
        expected.push(SnapshotItem::Section {
            name: name.to_owned(),
            content: Bytes::from_static(b"content"),
        });
    }
    writer.pad(512).unwrap();
    let FinishedSnapshot {
        sink: written,
        inspection,
    } = writer.finish().unwrap();
    compare_pinned("snapshot.txt", |file| {
        let stored = file.written("snapshot", &written);
        let mut reader = SnapshotReader::open(stored.as_slice()).unwrap();
        let mut items = Vec::new();
        while let Some(item) = reader.next_item().unwrap() {
            items.push(item);
        }
        assert!(matches!(items.pop(), Some(SnapshotItem::Section { name, .. }) if name == section::PADDING));
        assert_eq!(items, expected);
        assert_eq!(reader.finish().unwrap(), inspection);
    });
}
