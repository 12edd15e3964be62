//! The records of alarms and of a downgrade, and the hash by which members compare their keys.

use bytes::Bytes;
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceView, Txn, TxnOp};
use serde::de::DeserializeOwned;

use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};

fn with(key: &'static str, value: Vec<u8>) -> KeyspaceView {
    let mut view = KeyspaceView::new();
    let put = TxnOp::put(key, Bytes::from(value));
    view.apply(KeyspaceOperation::Txn(Txn::always(vec![put]))).unwrap();
    view
}

/// `value` is exactly the case, and is found under `key`.
fn pin<T>(file: &mut PinnedFile, name: &str, key: &'static str, record: &KeyspaceRecord<T>, value: &T)
where
    T: Serialize + DeserializeOwned + Clone + PartialEq + std::fmt::Debug,
{
    let stored = file.written(name, &cbor4ii::serde::to_vec(Vec::new(), value).unwrap());
    let read = record.of(&with(key, stored)).unwrap().unwrap().value;
    assert_eq!(*read, *value);
}

#[test]
fn the_records_of_maintenance_are_pinned() {
    compare_pinned("maintenance.txt", |file| {
        let mut alarms = Alarms::default();
        alarms.raise(5, alarm::AlarmKind::NoSpace);
        alarms.raise(300, alarm::AlarmKind::Corrupt);
        pin(file, "alarms", "\0etcd-alarms", &alarm::record(), &alarms);
        let target = Some("3.5.0".to_owned());
        let key = "\0etcd-downgrade";
        pin(file, "downgrade", key, &downgrade_record(), &Downgrade { target });
        pin(file, "no downgrade", key, &downgrade_record(), &Downgrade::default());
        let hash = digest(&with("ekey", b"value".to_vec()), 2).unwrap();
        file.written("hash of a key", &hash.to_be_bytes());
    });
}
