//! The bytes of a snapshot's own sections, and whole snapshots of a released version.

use bytes::Bytes;
use revoada_core::keyspace::{
    KeyEntry, KeyVersion, KeyspaceOperation, KeyspaceView, NO_LEASE, RestoredLease, Txn, TxnOp, space,
};
use revoada_core::resource::{Resource, ResourceFormat, key, stored};
use revoada_core::snapshot::section;

use super::snapshot::WholeSnapshot;
use super::*;
use crate::keyspace::{SnapshotExtras, SnapshotSection};
use crate::pinned_file::compare_pinned;

const LEASE: u64 = 7;
/// A record of users without a field: an empty map in CBOR.
const USERS: &[u8] = &[0xa0];

fn entry(key: &'static str, lease: u64) -> KeyEntry {
    KeyEntry {
        key: Bytes::from_static(key.as_bytes()),
        version: KeyVersion {
            create_revision: 4,
            mod_revision: 9,
            version: 3,
            lease,
            value: Bytes::from_static(b"value"),
        },
    }
}

#[test]
fn the_sections_of_a_snapshot_are_pinned() {
    compare_pinned("snapshot-sections.txt", |file| {
        let listed: Vec<Bytes> = [space::ETCD, space::ETCD_RECORDS].map(Bytes::from_static).into();
        let encode = |spaces: &Vec<Bytes>| spaces::encode(spaces).unwrap();
        file.case(section::SPACES, &listed, encode, spaces::decode);
        let leases = vec![spaces::SnapshotLease {
            id: LEASE,
            ttl_ms: 5_000,
        }];
        let encode = |leases: &Vec<spaces::SnapshotLease>| spaces::encode_leases(leases.iter().copied()).unwrap();
        file.case(section::LEASES, &leases, encode, spaces::decode_leases);

        let (mut keys, mut numbers) = (Vec::new(), Vec::new());
        for entry in [entry("ea", NO_LEASE), entry("eb", LEASE)] {
            spaces::put_entry(&mut keys, &mut numbers, &entry);
        }
        let keys = file.written(section::KEYS, &keys).into();
        let mut read = Vec::new();
        let attached = spaces::read_parts(&[keys], leases, &mut read).unwrap();
        let value = || Bytes::from_static(b"value");
        let expected = [
            (Bytes::from_static(b"ea"), value()),
            (Bytes::from_static(b"eb"), value()),
        ];
        assert_eq!(read, expected);
        let lease = RestoredLease {
            id: LEASE,
            ttl_ms: 5_000,
            keys: vec![Bytes::from_static(b"eb")],
        };
        assert_eq!(attached, [lease]);
        let numbers = file.written(section::NUMBERS, &numbers).into();
        let read = spaces::read_numbers(&[numbers]).unwrap();
        let read: Vec<_> = read
            .iter()
            .map(|numbers| (numbers.create_revision, numbers.mod_revision, numbers.version))
            .collect();
        assert_eq!(read, [(4, 9, 3); 2]);
    });
}

fn resource(format: ResourceFormat) -> Resource {
    let text = match format {
        ResourceFormat::Native | ResourceFormat::Json => r#"{"kind": "A", "metadata": {"name": "NAME"}}"#,
        ResourceFormat::Yaml => "kind: A\nmetadata: {name: NAME}\n",
        ResourceFormat::Hcl => "kind = \"A\"\nmetadata = { name = \"NAME\" }\n",
    };
    let text = text.replace("NAME", format.name()).into();
    let resource = match format {
        ResourceFormat::Native => {
            let json = Resource::parse(text, ResourceFormat::Json).unwrap();
            Resource::parse(json.render(format).unwrap(), format)
        }
        format => Resource::parse(text, format),
    };
    resource.unwrap().with_default_namespace("prod").unwrap()
}

/// Resources of each format, a key of an etcd client with a lease, and users.
fn view() -> KeyspaceView {
    let mut view = KeyspaceView::new();
    let resources = ResourceFormat::ALL.map(resource);
    let mut puts: Vec<TxnOp> = resources
        .iter()
        .map(|resource| TxnOp::put(key(&resource.reference), stored::encode(resource)))
        .collect();
    puts.push(TxnOp::Put {
        key: Bytes::from_static(b"ekey"),
        value: Bytes::from_static(b"value"),
        lease: LEASE,
        keep_value: false,
        keep_lease: false,
        same_prefix_bytes: 0,
        previous: false,
    });
    puts.push(TxnOp::put("\0etcd-auth", USERS));
    puts.push(TxnOp::put("\0kubernetes-keys", "no part of a snapshot"));
    let grant = KeyspaceOperation::LeaseGrant {
        id: LEASE,
        ttl_ms: 5_000,
        now_ms: 0,
    };
    view.apply(grant).unwrap();
    view.apply(KeyspaceOperation::Txn(Txn::always(puts))).unwrap();
    view
}

/// Later versions may write more into a snapshot, and must read these completely.
#[tokio::test]
async fn snapshots_of_a_released_version_are_read() {
    let view = view();
    let mut extras = SnapshotExtras::of(&view);
    extras.declaration = "{}".to_owned();
    for name in [section::ROLES, section::CHAIN] {
        extras.sections.push(SnapshotSection {
            name: name.to_owned(),
            content: Bytes::from_static(b"content"),
        });
    }
    let mut written = Vec::new();
    write_snapshot(&view, "memory", extras, Some(512), &mut written)
        .await
        .unwrap();
    let mut first = Vec::new();
    let entries = [entry("ea", NO_LEASE), entry("eb", LEASE)].map(Ok::<_, StoreError>);
    let leases = [SnapshotLease {
        id: LEASE,
        ttl_ms: 5_000,
    }];
    let etcd = Bytes::from_static(space::ETCD);
    write_first_snapshot(&mut first, 90, "etcd 3.6.0".to_owned(), &etcd, &leases, entries).unwrap();
    compare_pinned("snapshots.txt", |file| {
        written = file.stored("of a cluster", || written.clone());
        first = file.stored("of an etcd", || first.clone());
    });

    let verified = verify_snapshot(&mut written.as_slice()).unwrap();
    assert_eq!((verified.inspection.entries, verified.keys), (4, 1));
    let WholeSnapshot {
        inspection,
        restore,
        sections,
        ..
    } = read_snapshot(&mut written.as_slice()).await.unwrap();
    assert_eq!((inspection.revision, &*inspection.declaration), (2, "{}"));
    let mut expected = ResourceFormat::ALL
        .map(resource)
        .map(|resource| (key(&resource.reference), stored::encode(&resource)))
        .to_vec();
    expected.sort();
    expected.push((Bytes::from_static(b"\0etcd-auth"), Bytes::from_static(USERS)));
    expected.push((Bytes::from_static(b"ekey"), Bytes::from_static(b"value")));
    assert_eq!(restore.entries, expected);
    let lease = RestoredLease {
        id: LEASE,
        ttl_ms: 5_000,
        keys: vec![Bytes::from_static(b"ekey")],
    };
    assert_eq!(restore.leases, [lease]);
    let content = |name| {
        let found = sections.iter().find(|section| section.name == name);
        found.map(|section| &section.content[..])
    };
    assert_eq!(
        (content(section::ROLES), content(section::CHAIN)),
        (Some(&b"content"[..]), Some(&b"content"[..]))
    );

    let restore = read_snapshot(&mut first.as_slice()).await.unwrap().restore;
    assert_eq!(
        (restore.revision, restore.entries.len(), restore.leases.len()),
        (90, 2, 1)
    );
    assert_eq!(restore.numbers.len(), 2);
    assert_eq!(restore.numbers[1].mod_revision, 9);
}
