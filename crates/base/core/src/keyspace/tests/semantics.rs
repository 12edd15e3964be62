//! Tests of the semantics that etcd documents, case by case, and of each refusal.

use bytes::Bytes;

use crate::keyspace::{
    Compare, CompareRelation, CompareTarget, EntryNumbers, FIRST_REVISION, HistoryCompacted, KeyRange,
    KeyspaceOperation, KeyspaceRestore, KeyspaceView, OpResult, OperationAnswer, OperationRefused, RangeQuery,
    RestoredLease, Txn, TxnAnswer, TxnOp,
};
use crate::limits::{KEY_BYTES_MAX, TXN_DEPTH_MAX, TXN_OPS_MAX, TXN_OPS_TOTAL_MAX, VALUE_BYTES_MAX};

fn always(ops: Vec<TxnOp>) -> KeyspaceOperation {
    KeyspaceOperation::Txn(Txn::always(ops))
}

fn one(key: &'static str) -> KeyRange {
    KeyRange::One(Bytes::from_static(key.as_bytes()))
}

fn nested(then: Vec<TxnOp>, otherwise: Vec<TxnOp>) -> TxnOp {
    TxnOp::Txn(Box::new(Txn {
        compares: Vec::new(),
        then,
        otherwise,
    }))
}

fn with(puts: &[(&'static str, &'static str)]) -> KeyspaceView {
    let mut keyspace = KeyspaceView::new();
    for (key, value) in puts {
        keyspace.apply(always(vec![TxnOp::put(*key, *value)])).unwrap();
    }
    keyspace
}

#[test]
fn a_transaction_adds_one_revision_however_many_keys_it_changes() {
    let mut keyspace = KeyspaceView::new();
    assert_eq!(keyspace.revision(), 1);
    let outcome = keyspace
        .apply(always(vec![TxnOp::put("a", "1"), TxnOp::put("b", "2")]))
        .unwrap();
    assert_eq!((outcome.revision, outcome.changed), (2, true));
    let subs: Vec<_> = keyspace
        .events_after(1, 10)
        .unwrap()
        .iter()
        .map(|event| (event.revision, event.sub))
        .collect();
    assert_eq!(subs, [(2, 0), (2, 1)]);
}

#[test]
fn deleting_nothing_takes_no_revision() {
    let mut keyspace = with(&[("a", "1")]);
    let outcome = keyspace.apply(always(vec![TxnOp::delete(one("b"))])).unwrap();
    assert_eq!((outcome.revision, outcome.changed), (2, false));
}

#[test]
fn the_version_restarts_after_a_delete() {
    let mut keyspace = with(&[("a", "1"), ("a", "2")]);
    assert_eq!(
        keyspace
            .get(b"a")
            .map(|version| (version.create_revision, version.version)),
        Some((2, 2))
    );
    keyspace.apply(always(vec![TxnOp::delete(one("a"))])).unwrap();
    keyspace.apply(always(vec![TxnOp::put("a", "3")])).unwrap();
    assert_eq!(
        keyspace
            .get(b"a")
            .map(|version| (version.create_revision, version.version)),
        Some((5, 1))
    );
}

#[test]
fn a_clone_is_not_changed_by_later_writes() {
    let mut keyspace = with(&[("a", "1")]);
    let clone = keyspace.clone();
    keyspace
        .apply(always(vec![TxnOp::put("a", "2"), TxnOp::put("b", "1")]))
        .unwrap();
    keyspace.apply(KeyspaceOperation::Compact { revision: 3 }).unwrap();
    assert_eq!(clone, with(&[("a", "1")]));
    assert_eq!(
        clone.get(b"a").map(|version| version.value.clone()),
        Some(Bytes::from_static(b"1"))
    );
}

#[test]
fn compares_of_a_nested_transaction_see_the_state_before_the_outer_one() {
    let mut keyspace = KeyspaceView::new();
    let missing = Compare {
        range: one("a"),
        target: CompareTarget::Exists(false),
        relation: CompareRelation::Equal,
    };
    let inner = Txn {
        compares: vec![missing],
        then: vec![TxnOp::put("b", "1")],
        otherwise: vec![],
    };
    let outcome = keyspace
        .apply(always(vec![TxnOp::put("a", "1"), TxnOp::Txn(Box::new(inner))]))
        .unwrap();
    let OperationAnswer::Txn(TxnAnswer { results, .. }) = outcome.answer else {
        panic!("another answer")
    };
    assert!(matches!(&results[1], OpResult::Txn(TxnAnswer { succeeded: true, .. })));
}

#[test]
fn a_key_is_changed_once_in_a_transaction() {
    let put = |key: &'static str| TxnOp::put(key, "1");
    let all = || TxnOp::delete(KeyRange::All);
    let refused: Vec<Vec<TxnOp>> = vec![
        vec![put("a"), put("a")],
        vec![put("a"), all()],
        vec![all(), put("a")],
        vec![nested(vec![put("a")], vec![]), put("a")],
        vec![nested(vec![put("a")], vec![]), nested(vec![], vec![put("a")])],
        vec![nested(vec![all()], vec![]), put("a")],
        vec![nested(vec![all()], vec![]), nested(vec![put("a")], vec![])],
        vec![all(), nested(vec![], vec![put("a")])],
        vec![nested(vec![put("a"), nested(vec![put("a")], vec![])], vec![])],
    ];
    for ops in refused {
        let mut keyspace = KeyspaceView::new();
        let key = Bytes::from_static(b"a");
        assert_eq!(
            keyspace.apply(always(ops.clone())),
            Err(OperationRefused::DuplicateKey { key }),
            "{ops:?}"
        );
        assert_eq!(keyspace, KeyspaceView::new());
    }
    let done: Vec<Vec<TxnOp>> = vec![
        vec![all(), all()],
        vec![nested(vec![put("a")], vec![put("a")])],
        vec![nested(vec![put("a")], vec![]), nested(vec![all()], vec![])],
        vec![put("a"), TxnOp::delete(one("b"))],
    ];
    for ops in done {
        KeyspaceView::new().apply(always(ops)).unwrap();
    }
}

#[test]
fn compaction_follows_etcds_rules() {
    let mut keyspace = with(&[("a", "1"), ("a", "2"), ("a", "3")]);
    assert_eq!(
        keyspace.apply(KeyspaceOperation::Compact { revision: 5 }),
        Err(OperationRefused::Future { asked: 5, current: 4 })
    );
    keyspace.apply(KeyspaceOperation::Compact { revision: 3 }).unwrap();
    assert_eq!(
        keyspace.apply(KeyspaceOperation::Compact { revision: 3 }),
        Err(OperationRefused::Compacted { asked: 3, oldest: 3 })
    );
    // A watch from the compacted revision itself still works: etcd refuses only those that start below it.
    assert_eq!(keyspace.events_after(2, 10).map(|events| events.len()), Ok(2));
    assert_eq!(keyspace.events_after(1, 10), Err(HistoryCompacted { oldest: 3 }));
    assert!(
        keyspace
            .get_at(b"a", 3)
            .is_ok_and(|version| version.is_some_and(|version| version.value == "2"))
    );
    assert!(keyspace.get_at(b"a", 2).is_err());
}

#[test]
fn issue_etcd_16028_a_restore_resets_every_watch_and_no_revision_goes_back() {
    let mut keyspace = with(&[("r/a", "1"), ("other", "1")]);
    let position = keyspace.revision();
    let entries = vec![(Bytes::from_static(b"r/b"), Bytes::from_static(b"2"))];
    let restore = |revision, entries| {
        KeyspaceOperation::Restore(KeyspaceRestore {
            prefix: Bytes::from_static(b"r/"),
            revision,
            entries,
            ..KeyspaceRestore::default()
        })
    };
    let outcome = keyspace.apply(restore(1, entries.clone())).unwrap();
    assert_eq!(outcome.answer, OperationAnswer::Restored { deleted: 1, entries: 1 });
    assert_eq!(outcome.revision, position + 1);
    assert_eq!(
        keyspace.events_after(position, 10),
        Err(HistoryCompacted { oldest: position + 2 })
    );
    assert_eq!(keyspace.events_after(position + 1, 10), Ok(vec![]));
    assert!(keyspace.get(b"r/a").is_none() && keyspace.get(b"r/b").is_some() && keyspace.get(b"other").is_some());
    assert_eq!(
        keyspace.apply(restore(100, entries)).map(|outcome| outcome.revision),
        Ok(101)
    );
    let outside = vec![(Bytes::from_static(b"x"), Bytes::new())];
    assert!(matches!(
        keyspace.apply(restore(1, outside)),
        Err(OperationRefused::OutsidePrefix { .. })
    ));
    assert!(matches!(
        keyspace.apply(restore(u64::MAX, vec![])),
        Err(OperationRefused::NoRevisionLeft { .. })
    ));
}

#[test]
fn a_lease_that_was_kept_alive_is_not_expired() {
    let mut keyspace = KeyspaceView::new();
    keyspace
        .apply(KeyspaceOperation::LeaseGrant {
            id: 7,
            ttl_ms: 10,
            now_ms: 100,
        })
        .unwrap();
    assert_eq!(keyspace.leases_over(110, 5), [7]);
    keyspace
        .apply(KeyspaceOperation::LeaseKeepAlive { id: 7, now_ms: 109 })
        .unwrap();
    let outcome = keyspace
        .apply(KeyspaceOperation::LeaseExpire {
            ids: vec![7],
            ends: vec![],
            now_ms: 110,
        })
        .unwrap();
    assert_eq!(
        outcome.answer,
        OperationAnswer::LeasesEnded {
            ids: vec![],
            deleted: 0
        }
    );
    assert_eq!(keyspace.leases_over(119, 5), [7]);
}

#[test]
fn a_new_leader_restarts_all_lease_ttls_and_expiries_by_the_old_leader_are_ignored() {
    let mut keyspace = KeyspaceView::new();
    for (id, ttl_ms) in [(7, 10), (8, 1_000)] {
        let grant = KeyspaceOperation::LeaseGrant {
            id,
            ttl_ms,
            now_ms: 100,
        };
        keyspace.apply(grant).unwrap();
    }
    let seen_by_the_old = KeyspaceOperation::LeaseExpire {
        ids: vec![7],
        ends: vec![110],
        now_ms: 500,
    };
    // The new leader's clock is far behind.
    let renewed = keyspace.apply(KeyspaceOperation::LeasesRenew { now_ms: 3 }).unwrap();
    assert_eq!(renewed.answer, OperationAnswer::LeasesRenewed { count: 2 });
    let ends = |keyspace: &KeyspaceView| [7, 8].map(|id| keyspace.lease(id).map(|lease| lease.expires_at_ms));
    assert_eq!(ends(&keyspace), [Some(13), Some(1_003)]);
    keyspace.apply(seen_by_the_old).unwrap();
    assert_eq!(ends(&keyspace), [Some(13), Some(1_003)]);
    assert_eq!(keyspace.leases_over(13, 5), [7]);
    let seen_by_the_new = KeyspaceOperation::LeaseExpire {
        ids: vec![7],
        ends: vec![13],
        now_ms: 13,
    };
    keyspace.apply(seen_by_the_new).unwrap();
    assert_eq!(ends(&keyspace), [None, Some(1_003)]);
}

#[test]
fn the_keys_of_leases_that_expire_together_are_deleted_in_one_revision() {
    let mut keyspace = KeyspaceView::new();
    for id in [1, 2] {
        keyspace
            .apply(KeyspaceOperation::LeaseGrant {
                id,
                ttl_ms: 10,
                now_ms: 0,
            })
            .unwrap();
        let key = Bytes::from(format!("k{id}"));
        let put = TxnOp::Put {
            key,
            value: Bytes::new(),
            lease: id,
            keep_value: false,
            keep_lease: false,
            same_prefix_bytes: 0,
            previous: false,
        };
        keyspace.apply(always(vec![put])).unwrap();
    }
    let outcome = keyspace
        .apply(KeyspaceOperation::LeaseExpire {
            ids: vec![2, 1, 2, 9],
            ends: vec![],
            now_ms: 10,
        })
        .unwrap();
    assert_eq!(
        outcome.answer,
        OperationAnswer::LeasesEnded {
            ids: vec![1, 2],
            deleted: 2
        }
    );
    assert_eq!((outcome.revision, keyspace.len()), (4, 0));
}

#[test]
fn keys_values_and_nesting_beyond_their_limits_are_refused() {
    let mut keyspace = KeyspaceView::new();
    let long = vec![b'k'; KEY_BYTES_MAX + 1];
    assert!(matches!(
        keyspace.apply(always(vec![TxnOp::put(long, "")])),
        Err(OperationRefused::KeyTooLong { .. })
    ));
    assert_eq!(
        keyspace.apply(always(vec![TxnOp::put("", "")])),
        Err(OperationRefused::EmptyKey)
    );
    let long = Bytes::from(vec![0; VALUE_BYTES_MAX + 1]);
    assert!(matches!(
        keyspace.apply(always(vec![TxnOp::put("k", long)])),
        Err(OperationRefused::ValueTooLong { .. })
    ));
    let deep = |depth| (1..depth).fold(Txn::default(), |txn, _| Txn::always(vec![TxnOp::Txn(Box::new(txn))]));
    assert!(keyspace.apply(KeyspaceOperation::Txn(deep(TXN_DEPTH_MAX))).is_ok());
    assert_eq!(
        keyspace.apply(KeyspaceOperation::Txn(deep(TXN_DEPTH_MAX + 1))),
        Err(OperationRefused::TooDeep { max: TXN_DEPTH_MAX })
    );
    assert_eq!(keyspace, KeyspaceView::new());
}

#[test]
fn operations_are_counted_in_each_list() {
    let puts = |count: usize| {
        (0..count)
            .map(|index| TxnOp::put(index.to_string(), ""))
            .collect::<Vec<_>>()
    };
    let compare = Compare {
        range: KeyRange::One("0".into()),
        target: CompareTarget::Exists(false),
        relation: CompareRelation::Equal,
    };
    let full = Txn {
        compares: vec![compare; TXN_OPS_MAX],
        then: puts(TXN_OPS_MAX),
        otherwise: puts(TXN_OPS_MAX),
    };
    let mut keyspace = KeyspaceView::new();
    keyspace.apply(KeyspaceOperation::Txn(full.clone())).unwrap();
    assert_eq!(keyspace.len(), TXN_OPS_MAX);
    assert_eq!(
        keyspace.apply(always(puts(TXN_OPS_MAX + 1))),
        Err(OperationRefused::TooManyOps { max: TXN_OPS_MAX })
    );
    assert_eq!(
        keyspace.apply(always(vec![TxnOp::Txn(Box::new(full))])),
        Err(OperationRefused::TooManyOps { max: TXN_OPS_TOTAL_MAX })
    );
}

#[test]
fn an_encoded_put_has_less_than_24_bytes_of_overhead() {
    let operation = always(vec![TxnOp::put(vec![b'k'; 40], vec![b'v'; 1024])]);
    let bytes = cbor4ii::serde::to_vec(Vec::new(), &operation).unwrap();
    assert!(bytes.len() < 40 + 1024 + 24, "{} bytes", bytes.len());
}

#[test]
fn a_restore_of_several_prefixes_brings_leases_back_with_their_keys() {
    let mut keyspace = KeyspaceView::new();
    let now_ms = 1_000;
    let grant = |id, ttl_ms| KeyspaceOperation::LeaseGrant { id, ttl_ms, now_ms };
    keyspace.apply(grant(7, 60_000)).unwrap();
    for key in ["e/old", "r/old", "x/stays"] {
        let put = TxnOp::put(key, "before");
        keyspace.apply(KeyspaceOperation::Txn(Txn::always(vec![put]))).unwrap();
    }
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    let restore = KeyspaceRestore {
        prefix: bytes("r/"),
        also: vec![bytes("e/")],
        revision: 50,
        entries: vec![
            (bytes("e/a"), bytes("1")),
            (bytes("e/b"), bytes("2")),
            (bytes("r/c"), bytes("3")),
        ],
        numbers: Vec::new(),
        leases: vec![
            RestoredLease {
                id: 7,
                ttl_ms: 5_000,
                keys: vec![bytes("e/a")],
            },
            RestoredLease {
                id: 9,
                ttl_ms: 5_000,
                keys: vec![bytes("e/b")],
            },
            RestoredLease {
                id: 9,
                ttl_ms: 5_000,
                keys: vec![bytes("r/c")],
            },
        ],
        now_ms: 2_000,
    };
    let outside = KeyspaceRestore {
        also: Vec::new(),
        ..restore.clone()
    };
    let refused = keyspace.clone().apply(KeyspaceOperation::Restore(outside)).unwrap_err();
    assert!(matches!(refused, OperationRefused::OutsidePrefix { .. }), "{refused:?}");
    let nameless = KeyspaceRestore {
        leases: vec![RestoredLease {
            id: 0,
            ttl_ms: 5_000,
            keys: Vec::new(),
        }],
        ..restore.clone()
    };
    let refused = keyspace
        .clone()
        .apply(KeyspaceOperation::Restore(nameless))
        .unwrap_err();
    assert!(matches!(refused, OperationRefused::LeaseIdZero), "{refused:?}");

    let outcome = keyspace.apply(KeyspaceOperation::Restore(restore)).unwrap();
    assert_eq!(
        (outcome.revision, outcome.answer),
        (51, OperationAnswer::Restored { deleted: 2, entries: 3 })
    );
    let all = keyspace.range(&RangeQuery::of(KeyRange::All)).unwrap();
    let keys: Vec<_> = all
        .entries
        .iter()
        .map(|entry| (&entry.key[..], entry.version.lease))
        .collect();
    assert_eq!(keys, [(&b"e/a"[..], 7), (b"e/b", 9), (b"r/c", 9), (b"x/stays", 0)]);
    assert_eq!(
        keyspace.lease(7).unwrap().ttl_ms,
        60_000,
        "one that is there goes on as it is"
    );
    assert_eq!(keyspace.lease(9).unwrap().expires_at_ms, 7_000);
    let expire = KeyspaceOperation::LeaseExpire {
        ids: vec![9],
        ends: vec![],
        now_ms: 7_000,
    };
    keyspace.apply(expire).unwrap();
    assert_eq!(keyspace.len(), 2);
}

#[test]
fn only_a_new_keyspace_accepts_a_restore_that_keeps_revisions_and_versions() {
    let numbers = |create_revision, mod_revision, version| EntryNumbers {
        create_revision,
        mod_revision,
        version,
    };
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    let first = KeyspaceRestore {
        prefix: bytes("r/"),
        also: vec![bytes("e")],
        revision: 90,
        entries: vec![(bytes("eb"), bytes("2")), (bytes("ea"), bytes("1"))],
        numbers: vec![numbers(7, 80, 3), numbers(2, 2, 1)],
        leases: vec![RestoredLease {
            id: 5,
            ttl_ms: 4_000,
            keys: vec![bytes("eb")],
        }],
        now_ms: 100,
    };
    let mut keyspace = KeyspaceView::new();
    let outcome = keyspace.apply(KeyspaceOperation::Restore(first.clone())).unwrap();
    assert_eq!(outcome.answer, OperationAnswer::Restored { deleted: 0, entries: 2 });
    assert_eq!((outcome.revision, keyspace.revision()), (90, 90));
    let version = keyspace.get(b"eb").unwrap();
    assert_eq!((version.create_revision, version.mod_revision), (7, 80));
    assert_eq!((version.version, version.lease), (3, 5));
    assert_eq!(keyspace.compacted_revision(), 90, "what was before is gone");
    let mut ended = keyspace.clone();
    ended.apply(KeyspaceOperation::LeaseRevoke { id: 5 }).unwrap();
    assert!(ended.get(b"eb").is_none() && ended.get(b"ea").is_some());
    keyspace.apply(always(vec![TxnOp::put("ea", "3")])).unwrap();
    let version = keyspace.get(b"ea").unwrap();
    assert_eq!((version.create_revision, version.mod_revision), (2, 91));
    assert_eq!(version.version, 2);
    let again = keyspace.apply(KeyspaceOperation::Restore(first.clone())).unwrap_err();
    assert!(matches!(again, OperationRefused::NotNew { revision: 91 }), "{again:?}");

    for unfit in [
        numbers(1, 2, 1),
        numbers(3, 2, 1),
        numbers(2, 91, 1),
        numbers(2, 2, 0),
        numbers(2, 2, u64::MAX),
    ] {
        let first = KeyspaceRestore {
            numbers: vec![numbers(7, 80, 3), unfit],
            ..first.clone()
        };
        let refused = KeyspaceView::new()
            .apply(KeyspaceOperation::Restore(first))
            .unwrap_err();
        assert!(matches!(refused, OperationRefused::EntryNumbers { .. }), "{refused:?}");
    }
    let few = KeyspaceRestore {
        numbers: vec![numbers(7, 80, 3)],
        ..first
    };
    assert!(KeyspaceView::new().apply(KeyspaceOperation::Restore(few)).is_err());
}

#[test]
fn a_restore_without_entries_leaves_a_state_whose_checkpoint_can_be_read() {
    let numbers = EntryNumbers {
        create_revision: 2,
        mod_revision: 2,
        version: 1,
    };
    for (revision, expected) in [(0, FIRST_REVISION), (1, FIRST_REVISION), (7, 7)] {
        let restore = KeyspaceRestore {
            prefix: Bytes::new(),
            also: Vec::new(),
            revision,
            entries: Vec::new(),
            numbers: vec![numbers],
            leases: Vec::new(),
            now_ms: 0,
        };
        let mut keyspace = KeyspaceView::new();
        keyspace.apply(KeyspaceOperation::Restore(restore)).unwrap();
        assert_eq!(keyspace.revision(), expected);
        let mut checkpoint = Vec::new();
        keyspace.clone().write_checkpoint(&mut checkpoint).unwrap();
        assert_eq!(KeyspaceView::read_checkpoint(&checkpoint[..]).unwrap(), keyspace);
    }
}
