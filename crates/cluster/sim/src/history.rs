//! The records of the clients: their requests and answers with times, which the oracles check.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_attest::Digest;
use revoada_core::keyspace::{KeyspaceEvent, Revision};

use crate::wire::MachineIndex;

/// Times of a call and its answer, both since the same start, by a clock that all clients share.
#[derive(Debug, Clone, Copy)]
pub struct CallSpan {
    /// Time of the call.
    pub called: Duration,
    /// Time of the answer.
    pub returned: Duration,
}

/// An acknowledged write.
#[derive(Debug, Clone)]
pub struct AcknowledgedWrite {
    /// Times of the call and the answer.
    pub span: CallSpan,
    /// Its revision.
    pub revision: Revision,
    /// The changed keys with their values; none for a deleted key.
    pub changes: BTreeMap<Bytes, Option<Bytes>>,
}

/// An answered read, or a failed condition.
#[derive(Debug, Clone)]
pub struct AnsweredRead {
    /// Times of the call and the answer.
    pub span: CallSpan,
    /// The revision of the state that it saw.
    pub revision: Revision,
    /// The read was linearizable.
    pub linearizable: bool,
    /// The keys with the values that they had; none for a key that did not exist.
    pub seen: BTreeMap<Bytes, Option<Bytes>>,
}

/// A failed condition: the key did not have the expected value.
#[derive(Debug, Clone)]
pub struct FailedCondition {
    /// Times of the call and the answer.
    pub span: CallSpan,
    /// The revision of the state that it saw.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// The expected value.
    pub expected: Bytes,
}

/// An acknowledged restore.
#[derive(Debug, Clone)]
pub struct AcknowledgedRestore {
    /// Its revision.
    pub revision: Revision,
    /// The revision of the snapshot.
    pub taken: Revision,
    /// Prefix of the replaced keys.
    pub prefix: Bytes,
    /// Keys and values of the snapshot.
    pub entries: BTreeMap<Bytes, Bytes>,
}

/// One watch, from its beginning to its end.
#[derive(Debug, Clone)]
pub struct WatchRecord {
    /// The watching client.
    pub watcher: usize,
    /// The node.
    pub place: MachineIndex,
    /// The revision after which it began.
    pub after: Revision,
    /// The prefix of the watched keys.
    pub prefix: Bytes,
    /// The events, batch by batch.
    pub batches: Vec<Vec<KeyspaceEvent>>,
    /// The revision up to which it was complete.
    pub position: Revision,
    /// The bookmarks: the number of batches before each, and its revision.
    pub bookmarks: Vec<(usize, Revision)>,
}

/// A revision that a client saw on one process.
#[derive(Debug, Clone)]
pub struct ObservedRevision {
    /// The node.
    pub place: MachineIndex,
    /// The number of the node's start.
    pub start: u64,
    /// The revision.
    pub revision: Revision,
}

/// An acknowledged change of the declaration.
#[derive(Debug, Clone, Copy)]
pub struct AcknowledgedDeclaration {
    /// The digest of the former declaration.
    pub replaces: Digest,
    /// The digest of the new one.
    pub digest: Digest,
}

/// All records of a run.
#[derive(Debug, Default)]
pub struct ClientRecords {
    /// Acknowledged writes.
    pub writes: Vec<AcknowledgedWrite>,
    /// Reads.
    pub reads: Vec<AnsweredRead>,
    /// Failed conditions.
    pub mismatches: Vec<FailedCondition>,
    /// Keys and values of refused writes; no other write has the same values.
    pub refused: Vec<(Bytes, Bytes)>,
    /// Restores of snapshots.
    pub put_back: Vec<AcknowledgedRestore>,
    /// Watches.
    pub watches: Vec<WatchRecord>,
    /// Revisions seen by stale reads, in order.
    pub glances: Vec<ObservedRevision>,
    /// Acknowledged changes of the declaration.
    pub declarations: Vec<AcknowledgedDeclaration>,
    /// Number of operations by kind and result.
    pub counts: BTreeMap<String, u64>,
}

/// The shared records of all clients.
#[derive(Debug, Default)]
pub struct SharedClientRecords(Mutex<ClientRecords>);

impl SharedClientRecords {
    /// Changes the records.
    pub fn add(&self, what: impl FnOnce(&mut ClientRecords)) {
        what(&mut self.0.lock());
    }

    /// Counts an operation.
    pub fn count(&self, kind: &str) {
        let mut records = self.0.lock();
        match records.counts.get_mut(kind) {
            Some(count) => *count += 1,
            None => {
                records.counts.insert(kind.to_owned(), 1);
            }
        }
    }

    /// Takes all records, and leaves none.
    pub fn take(&self) -> ClientRecords {
        std::mem::take(&mut self.0.lock())
    }
}
