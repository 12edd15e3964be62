//! Snapshots of keys other than resources: leases, revisions, and verification.

use bytes::Bytes;
use revoada_core::keyspace::{KeyEntry, KeyVersion, KeyspaceOperation, KeyspaceView, Txn, TxnOp, space};
use revoada_core::limits::SNAPSHOT_PART_BYTES;
use revoada_core::snapshot::{SnapshotItem, SnapshotReader};
use revoada_store::{
    Keyspace as _, MemoryBackend, MemoryKeyspace, SnapshotExtras, SnapshotLease, StoreBackend as _, StoreError,
    read_snapshot, verify_snapshot, write_first_snapshot, write_snapshot,
};

const LEASE: u64 = 7;

fn leased() -> KeyspaceView {
    let mut view = KeyspaceView::new();
    let grant = KeyspaceOperation::LeaseGrant {
        id: LEASE,
        ttl_ms: 60_000,
        now_ms: 0,
    };
    view.apply(grant).unwrap();
    let put = put_leased(b"ekey", LEASE);
    view.apply(KeyspaceOperation::Txn(Txn::always(vec![put]))).unwrap();
    view
}

fn put_leased(key: &'static [u8], lease: u64) -> TxnOp {
    TxnOp::Put {
        key: Bytes::from_static(key),
        value: Bytes::from_static(b"value"),
        lease,
        keep_value: false,
        keep_lease: false,
        same_prefix_bytes: 0,
        previous: false,
    }
}

async fn written(view: &KeyspaceView, extras: SnapshotExtras) -> Vec<u8> {
    let mut file = Vec::new();
    write_snapshot(view, "a test", extras, None, &mut file).await.unwrap();
    file
}

#[tokio::test]
async fn a_lease_that_ends_while_a_snapshot_is_made_still_holds_its_keys_in_it() {
    let view = leased();
    let mut later = view.clone();
    later.apply(KeyspaceOperation::LeaseRevoke { id: LEASE }).unwrap();
    let file = written(&view, SnapshotExtras::of(&later)).await;
    verify_snapshot(&mut file.as_slice()).unwrap();
    let whole = read_snapshot(&mut file.as_slice()).await.unwrap();
    let leases: Vec<_> = whole
        .restore
        .leases
        .iter()
        .map(|lease| (lease.id, lease.keys.clone()))
        .collect();
    assert_eq!(leases, [(LEASE, vec![Bytes::from_static(b"ekey")])]);
}

#[tokio::test]
async fn a_restore_ends_the_newer_leases_whose_keys_it_deletes() {
    let [holding, unused] = [LEASE + 1, LEASE + 2];
    let backend = MemoryBackend::new();
    let keyspace = backend.keyspace();
    for id in [LEASE, holding, unused] {
        let (ttl_ms, now_ms) = (600_000, 0);
        keyspace
            .execute(KeyspaceOperation::LeaseGrant { id, ttl_ms, now_ms })
            .await
            .unwrap();
    }
    let puts = vec![put_leased(b"eother", LEASE), put_leased(b"elock", holding)];
    keyspace.txn(Txn::always(puts)).await.unwrap();
    let file = written(&leased(), SnapshotExtras::of(&leased())).await;
    backend.restore(&mut file.as_slice()).await.unwrap();
    let left: Vec<_> = keyspace.view_at_hand().leases().map(|lease| lease.id).collect();
    assert_eq!(left, [LEASE, unused]);
}

#[tokio::test]
async fn large_values_fill_several_sections() {
    const VALUE_BYTES: usize = 1 << 20;
    let mut view = KeyspaceView::new();
    for number in 0..9 {
        let put = TxnOp::Put {
            key: Bytes::from(format!("ekey{number}")),
            value: vec![number; VALUE_BYTES].into(),
            lease: 0,
            keep_value: false,
            keep_lease: false,
            same_prefix_bytes: 0,
            previous: false,
        };
        view.apply(KeyspaceOperation::Txn(Txn::always(vec![put]))).unwrap();
    }
    let file = written(&view, SnapshotExtras::of(&view)).await;
    let mut reader = SnapshotReader::open(file.as_slice()).unwrap();
    while let Some(item) = reader.next_item().unwrap() {
        if let SnapshotItem::Section { name, content } = item {
            assert!(
                content.len() < SNAPSHOT_PART_BYTES + 2 * VALUE_BYTES,
                "{name}: {}",
                content.len()
            );
        }
    }
    let whole = read_snapshot(&mut file.as_slice()).await.unwrap();
    let keys: Vec<&[u8]> = whole.restore.entries.iter().map(|(key, _)| &key[..]).collect();
    assert_eq!(keys.len(), 9, "{keys:?}");
}

#[tokio::test]
async fn a_snapshot_with_any_bit_flipped_or_cut_is_not_verified() {
    let view = leased();
    let file = written(&view, SnapshotExtras::of(&view)).await;
    assert_eq!(
        verify_snapshot(&mut file.as_slice()).unwrap().inspection.revision,
        view.revision()
    );
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 4;
        assert!(verify_snapshot(&mut changed.as_slice()).is_err(), "byte {at}");
        assert!(verify_snapshot(&mut &file[..at]).is_err(), "cut at {at}");
    }
}

fn entry(key: &'static str, lease: u64) -> Result<KeyEntry, StoreError> {
    Ok(KeyEntry {
        key: Bytes::from_static(key.as_bytes()),
        version: KeyVersion {
            create_revision: 4,
            mod_revision: 9,
            version: 3,
            lease,
            value: Bytes::from_static(b"value"),
        },
    })
}

#[tokio::test]
async fn a_first_snapshot_keeps_its_revisions_and_fails_verification_with_invalid_entries() {
    let etcd = Bytes::from_static(space::ETCD);
    let first = |entries: Vec<Result<KeyEntry, StoreError>>| {
        let mut file = Vec::new();
        let leases = [SnapshotLease {
            id: LEASE,
            ttl_ms: 1_000,
        }];
        write_first_snapshot(&mut file, 90, "a test".to_owned(), &etcd, &leases, entries).unwrap();
        file
    };
    let file = first(vec![entry("ea", 0), entry("eb", LEASE)]);
    verify_snapshot(&mut file.as_slice()).unwrap();
    let restore = read_snapshot(&mut file.as_slice()).await.unwrap().restore;
    let keyspace = MemoryKeyspace::new();
    keyspace
        .execute(KeyspaceOperation::Restore(restore.clone()))
        .await
        .unwrap();
    let view = keyspace.view_at_hand();
    assert_eq!(view.revision(), 90);
    assert_eq!(view.get(b"eb").map(|version| version.mod_revision), Some(9));
    assert!(
        keyspace.execute(KeyspaceOperation::Restore(restore)).await.is_err(),
        "only once"
    );

    let numbered = |create_revision, mod_revision, version| {
        let mut entry = entry("ea", 0)?;
        (entry.version.create_revision, entry.version.mod_revision) = (create_revision, mod_revision);
        entry.version.version = version;
        Ok(entry)
    };
    for wrong in [
        vec![numbered(1, 9, 3)],
        vec![numbered(9, 4, 3)],
        vec![numbered(4, 91, 3)],
        vec![numbered(4, 9, 0)],
        vec![entry("eb", 0), entry("ea", 0)],
        vec![entry("ea", 0), entry("ea", 0)],
        vec![entry("fa", 0)],
        vec![entry("ea", LEASE + 1)],
        vec![entry("", 0)],
    ] {
        let file = first(wrong);
        assert!(verify_snapshot(&mut file.as_slice()).is_err());
    }
}

#[tokio::test]
async fn a_first_snapshot_without_entries_is_refused_by_a_cluster_that_exists() {
    let etcd = Bytes::from_static(space::ETCD);
    for (revision, starts_at) in [(0, 1), (1, 1), (90, 90)] {
        let mut file = Vec::new();
        let none = Vec::<Result<KeyEntry, StoreError>>::new();
        write_first_snapshot(&mut file, revision, "a test".to_owned(), &etcd, &[], none).unwrap();
        assert_eq!(verify_snapshot(&mut file.as_slice()).unwrap().keys, 0);
        let restore = read_snapshot(&mut file.as_slice()).await.unwrap().restore;
        let mut existing = leased();
        existing.apply(KeyspaceOperation::Restore(restore.clone())).unwrap_err();
        assert!(existing.get(b"ekey").is_some());
        let mut new = KeyspaceView::new();
        new.apply(KeyspaceOperation::Restore(restore)).unwrap();
        assert_eq!(new.revision(), starts_at);
    }
}
