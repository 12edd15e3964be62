//! Tests of recording the changes of another system.

use bytes::Bytes;

use crate::keyspace::{KeyspaceView, ObservedKey, OperationRefused};
use crate::limits::{KEY_BYTES_MAX, RESTORE_REVISION_MAX};

fn seen(key: &'static str, value: Option<&'static str>) -> ObservedKey {
    ObservedKey {
        key: Bytes::from_static(key.as_bytes()),
        value: value.map(|value| Bytes::from_static(value.as_bytes())),
    }
}

fn events(keyspace: &KeyspaceView, after: u64) -> Vec<(u64, u32, Bytes)> {
    let events = keyspace.events_after(after, 100).unwrap();
    events
        .into_iter()
        .map(|event| (event.revision, event.sub, event.key))
        .collect()
}

#[test]
fn a_change_has_the_revision_at_which_it_was_made() {
    let mut keyspace = KeyspaceView::new();
    let both = vec![seen("a", Some("1")), seen("b", Some("1"))];
    assert_eq!(keyspace.observe(10, both).unwrap(), 10);
    assert_eq!(events(&keyspace, 1), [(10, 0, "a".into()), (10, 1, "b".into())]);
    assert_eq!(keyspace.observe(15, vec![seen("a", None)]).unwrap(), 15);
    assert!(keyspace.get(b"a").is_none());
    assert_eq!(
        keyspace.get_at(b"a", 14).unwrap().map(|version| version.value.clone()),
        Some("1".into())
    );
}

#[test]
fn a_change_observed_twice_is_recorded_once() {
    let mut keyspace = KeyspaceView::new();
    for _ in 0..2 {
        keyspace.observe(10, vec![seen("a", Some("1"))]).unwrap();
    }
    assert_eq!(keyspace.get(b"a").map(|version| version.version), Some(1));
    for _ in 0..2 {
        keyspace.observe(11, vec![seen("a", None), seen("b", None)]).unwrap();
    }
    assert_eq!(events(&keyspace, 1), [(10, 0, "a".into()), (11, 0, "a".into())]);
}

#[test]
fn an_unchanged_put_gets_a_new_revision_with_exactly_once_delivery() {
    let mut keyspace = KeyspaceView::new();
    for at in [10, 12] {
        assert_eq!(keyspace.happened(at, vec![seen("a", Some("1"))]).unwrap(), at);
    }
    let there = keyspace
        .get(b"a")
        .map(|version| (version.mod_revision, version.version));
    assert_eq!(there, Some((12, 2)));
    assert_eq!(events(&keyspace, 1), [(10, 0, "a".into()), (12, 0, "a".into())]);
}

#[test]
fn a_change_observed_late_gets_the_next_revision() {
    let mut keyspace = KeyspaceView::new();
    keyspace.observe(10, vec![seen("a", Some("1"))]).unwrap();
    assert_eq!(keyspace.observe(7, vec![seen("b", Some("1"))]).unwrap(), 11);
    assert_eq!(keyspace.observe(7, vec![seen("b", Some("1"))]).unwrap(), 11);
    assert_eq!(events(&keyspace, 10), [(11, 0, "b".into())]);
}

#[test]
fn an_empty_observation_advances_the_revision_and_never_lowers_it() {
    let mut keyspace = KeyspaceView::new();
    assert_eq!(keyspace.observe(10, Vec::new()).unwrap(), 10);
    assert_eq!(keyspace.observe(9, Vec::new()).unwrap(), 10);
    assert_eq!(events(&keyspace, 1), []);
}

#[test]
fn a_refused_observation_changes_nothing() {
    let mut keyspace = KeyspaceView::new();
    let large = ObservedKey {
        key: vec![b'k'; KEY_BYTES_MAX + 1].into(),
        value: None,
    };
    assert!(keyspace.observe(10, vec![seen("a", Some("1")), large]).is_err());
    for at in [RESTORE_REVISION_MAX, u64::MAX] {
        let refused = keyspace.observe(at, vec![seen("a", Some("1"))]);
        assert_eq!(refused, Err(OperationRefused::NoRevisionLeft { revision: at }));
    }
    assert_eq!((keyspace.revision(), keyspace.len()), (1, 0));
}
