use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use revoada_core::keyspace::{NO_LEASE, space};
use revoada_store::{Keyspace as _, StoreBackend as _};

use super::single::alone;
use super::*;
use crate::keyspace::{EntropySource, RaftKeyspace, raft_backend};

/// A key of etcd's clients, with the prefix byte under which the keyspace stores them.
const KEY: &str = "e/key";
const LEASED: usize = 40;

/// Counts up, so that nothing is drawn twice.
fn drawn() -> EntropySource {
    let next = AtomicU64::new(1);
    Arc::new(move |bytes| {
        let number = next.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        bytes.iter_mut().zip(number).for_each(|(byte, drawn)| *byte = drawn);
        Ok(())
    })
}

/// A put of a key that is tied to a lease.
fn leased(key: String, lease: u64) -> KeyspaceOperation {
    KeyspaceOperation::Txn(Txn::always(vec![TxnOp::Put {
        key: key.into(),
        value: Bytes::from(vec![7; 60_000]),
        lease,
        keep_value: false,
        keep_lease: false,
        same_prefix_bytes: 0,
        previous: false,
    }]))
}

/// The record of etcd users, of which only the secret matters here.
fn users(secret: [u8; 32]) -> Bytes {
    let record = BTreeMap::from([("secret", secret)]);
    cbor4ii::serde::to_vec(Vec::new(), &record).unwrap().into()
}

/// The encoded secret of such a record.
fn secret(users: &[u8]) -> &[u8] {
    &users[users.len() - 32..]
}

#[tokio::test]
async fn a_restore_makes_a_new_secret_for_logins_and_no_snapshot_holds_the_one_in_use() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let keyspace = RaftKeyspace::new(node.consensus.clone(), drawn());
    let backend = raft_backend(node.consensus.clone(), drawn());
    let put = TxnOp::put(space::ETCD_USERS, users([3; 32]));
    keyspace
        .execute(KeyspaceOperation::Txn(Txn::always(vec![put])))
        .await
        .unwrap();
    let record = || node.read(|state| state.keyspace().get(space::ETCD_USERS).unwrap().value.clone());
    let before = record();
    let mut snapshot = Vec::new();
    backend.snapshot(&mut snapshot).await.unwrap();
    let has = |text: &[u8]| snapshot.windows(text.len()).any(|window| window == text);
    assert!(!has(secret(&before)) && !has(b"secret"));
    backend.restore(&mut &snapshot[..]).await.unwrap();
    let after = record();
    // Other nodes get it in checkpoints, so that they know the logins.
    let mut checkpoint = Vec::new();
    node.read(ReplicatedState::clone)
        .write_checkpoint(&mut checkpoint)
        .unwrap();
    assert!(checkpoint.windows(after.len()).any(|window| window == after));
    assert_ne!(after, before);
    assert!(!has(secret(&after)));
    node.stop().await;
}

#[tokio::test]
async fn a_restore_larger_than_one_entry_recovers_etcd_keys_and_their_leases() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let keyspace = RaftKeyspace::new(node.consensus.clone(), drawn());
    let backend = raft_backend(node.consensus.clone(), drawn());
    let grant = KeyspaceOperation::LeaseGrant {
        id: 5,
        ttl_ms: 30_000,
        now_ms: 0,
    };
    keyspace.execute(grant).await.unwrap();
    // Together more than one entry holds.
    for n in 0..LEASED {
        keyspace.execute(leased(format!("{KEY}/{n:02}"), 5)).await.unwrap();
    }
    let mut snapshot = Vec::new();
    let taken = backend.snapshot(&mut snapshot).await.unwrap();

    keyspace
        .execute(KeyspaceOperation::LeaseRevoke { id: 5 })
        .await
        .unwrap();
    keyspace.execute(leased("e/later".into(), NO_LEASE)).await.unwrap();
    keyspace.execute(leased("other".into(), NO_LEASE)).await.unwrap();
    let before = node.read(|state| state.keyspace().revision());
    let restored = backend.restore(&mut &snapshot[..]).await.unwrap();
    assert!(restored.revision > before && before > taken.revision);
    node.read(|state| {
        let view = state.keyspace();
        assert_eq!(
            view.len(),
            LEASED + 1,
            "what is nobody's space stays, what came later in one goes"
        );
        assert!(view.get(b"other").is_some() && view.get(b"e/later").is_none());
        let lease = view.lease(5).unwrap();
        assert_eq!((lease.ttl_ms, lease.keys), (30_000, LEASED));
        let left_ms = lease.expires_at_ms - node.consensus.own_time_ms();
        assert!((1..=30_000).contains(&left_ms), "{left_ms} ms of it are left");
        assert!(view.get(format!("{KEY}/39").as_bytes()).unwrap().create_revision > before);
    });
    node.stop().await;
}
