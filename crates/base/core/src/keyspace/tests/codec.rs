//! The checkpoint: complete, deterministic, and harmless whatever its bytes.

use proptest::collection::vec;
use proptest::prelude::*;

use super::properties::operation;
use crate::keyspace::{KeyspaceCheckpointError, KeyspaceOperation, KeyspaceView};

fn after(operations: Vec<KeyspaceOperation>) -> KeyspaceView {
    let mut keyspace = KeyspaceView::new();
    for operation in operations {
        // Refusals occur too; they change nothing.
        drop(keyspace.apply(operation));
    }
    keyspace
}

fn written(keyspace: &KeyspaceView) -> Vec<u8> {
    let mut bytes = Vec::new();
    keyspace.clone().write_checkpoint(&mut bytes).unwrap();
    bytes
}

proptest! {
    #[test]
    fn a_checkpoint_gives_the_same_keyspace_and_the_same_bytes(operations in vec(operation(), 0..60)) {
        let keyspace = after(operations);
        let bytes = written(&keyspace);
        let mut rest = bytes.as_slice();
        let read = KeyspaceView::read_checkpoint(&mut rest).unwrap();
        prop_assert!(rest.is_empty());
        prop_assert_eq!(&read, &keyspace);
        prop_assert_eq!(read.history_bytes(), keyspace.history_bytes());
        prop_assert_eq!(written(&read), bytes);
    }

    #[test]
    fn operations_give_the_same_results_after_a_checkpoint_round_trip(
        first in vec(operation(), 0..40), second in vec(operation(), 0..40),
    ) {
        let mut keyspace = after(first);
        let mut read = KeyspaceView::read_checkpoint(written(&keyspace).as_slice()).unwrap();
        for operation in second {
            prop_assert_eq!(keyspace.apply(operation.clone()), read.apply(operation));
        }
        prop_assert_eq!(read, keyspace);
    }

    #[test]
    fn a_truncated_checkpoint_is_reported_as_truncated(
        operations in vec(operation(), 0..40), cut in any::<prop::sample::Index>(),
    ) {
        let bytes = written(&after(operations));
        let cut = &bytes[..cut.index(bytes.len())];
        prop_assert!(matches!(KeyspaceView::read_checkpoint(cut), Err(KeyspaceCheckpointError::CutShort)));
    }

    #[test]
    fn a_changed_checkpoint_is_refused_or_encodes_to_the_same_bytes(
        operations in vec(operation(), 0..40),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = written(&after(operations));
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let mut rest = bytes.as_slice();
        if let Ok(read) = KeyspaceView::read_checkpoint(&mut rest) {
            let used = bytes.len() - rest.len();
            prop_assert_eq!(&written(&read)[..], &bytes[..used]);
        }
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes in vec(any::<u8>(), 0..400), header in any::<bool>()) {
        let start = if header { written(&KeyspaceView::new())[..12].to_vec() } else { Vec::new() };
        drop(KeyspaceView::read_checkpoint([start, bytes].concat().as_slice()));
    }
}

#[test]
fn a_newer_checkpoint_is_distinguished_from_a_foreign_file() {
    let mut bytes = written(&KeyspaceView::new());
    bytes[8] = 2;
    assert!(matches!(
        KeyspaceView::read_checkpoint(bytes.as_slice()),
        Err(KeyspaceCheckpointError::NewerFormat { found: 2, known: 1 })
    ));
    assert!(matches!(
        KeyspaceView::read_checkpoint(&b"something else"[..]),
        Err(KeyspaceCheckpointError::NotACheckpoint)
    ));
}
