//! The committed history of the whole cluster, gathered from every node as it applies entries.
//!
//! Two nodes that applied different entries at one index contradict each other here, whichever is right. Rejected:
//! asking one node at the end. Data that it lost would not be missed.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_attest::Digest;
use revoada_core::keyspace::{EventKind, KeyRange, KeyspaceView, RangeQuery, Revision};
use revoada_core::machine::ReplicatedState;

use crate::oracles::{Violation, one_chain};
use crate::wire::MachineIndex;

/// Changes of one revision: the keys with their new values, none for a deleted key.
pub type RevisionChanges = BTreeMap<Bytes, Option<Bytes>>;
/// All keys with their values.
pub type KeyspaceContents = BTreeMap<Bytes, Bytes>;

/// The committed history so far.
#[derive(Debug, Default)]
pub struct CommittedHistory {
    /// Changes of each revision.
    pub changes: BTreeMap<Revision, RevisionChanges>,
    /// The whole state at revisions whose predecessors are unknown: after a restore.
    pub wholes: BTreeMap<Revision, KeyspaceContents>,
    /// The digests of the chain's blocks, by number.
    pub blocks: BTreeMap<u64, Digest>,
    /// Digests of the whole state, by the index of the last applied entry.
    states: BTreeMap<u64, (MachineIndex, Revision, Digest)>,
    /// The leader of each term.
    pub leaders: BTreeMap<u64, MachineIndex>,
    /// Entries by index and term, with the term before them.
    pub entries: BTreeMap<(u64, u64), (Digest, Option<u64>)>,
    /// Entries that are known to be committed, by index.
    pub committed: BTreeMap<u64, (u64, Digest)>,
}

/// The shared committed history, see the module.
#[derive(Debug, Default)]
pub struct Ledger(Mutex<CommittedHistory>);

fn value_of(kind: &EventKind) -> Option<Bytes> {
    match kind {
        EventKind::Put { version, .. } => Some(version.value.clone()),
        EventKind::Delete { .. } => None,
    }
}

impl Ledger {
    /// Reads the history.
    pub fn look<T>(&self, look: impl FnOnce(&CommittedHistory) -> T) -> T {
        look(&self.0.lock())
    }

    /// Adds the changes that a node has applied since `after`, and returns its revision.
    pub fn applied(
        &self,
        place: MachineIndex,
        state: &ReplicatedState,
        index: u64,
        after: Revision,
    ) -> Result<Revision, Violation> {
        let mut truth = self.0.lock();
        let keyspace = state.keyspace();
        let newest = truth.keyspace(place, keyspace, after)?;
        let fingerprint = fingerprint(state);
        if let Some((other, revision, digest)) = truth.states.insert(index, (place, newest, fingerprint))
            && (revision, digest) != (newest, fingerprint)
        {
            return Err(Violation::of(
                "state-machine-safety",
                format!("node-{place} and node-{other} differ behind entry {index}: revisions {newest} and {revision}"),
            ));
        }
        let chain = state.chain();
        let known = truth.blocks.len() as u64;
        for number in known.min(chain.len())..chain.len() {
            if let Some(sealed) = chain.get(number) {
                one_chain::block(&mut truth, place, number, sealed.block.digest())?;
            }
        }
        if let Some(number) = chain.len().checked_sub(1) {
            one_chain::block(&mut truth, place, number, chain.head())?;
        }
        Ok(newest)
    }

    /// Changes the history.
    pub fn add<T>(&self, add: impl FnOnce(&mut CommittedHistory) -> T) -> T {
        add(&mut self.0.lock())
    }
}

/// Hashes the parts of a state that are cheap to compare.
fn fingerprint(state: &ReplicatedState) -> Digest {
    let mut hasher = blake3::Hasher::new();
    let keyspace = state.keyspace();
    for number in [
        keyspace.revision(),
        keyspace.len() as u64,
        keyspace.data_bytes(),
        keyspace.leases().count() as u64,
        state.chain().len(),
        state.roles().nodes.len() as u64,
    ] {
        hasher.update(&number.to_le_bytes());
    }
    hasher.update(state.chain().head().as_bytes());
    Digest::from_bytes(*hasher.finalize().as_bytes())
}

impl CommittedHistory {
    fn keyspace(
        &mut self,
        place: MachineIndex,
        keyspace: &KeyspaceView,
        after: Revision,
    ) -> Result<Revision, Violation> {
        let newest = keyspace.revision();
        if newest < after {
            return Err(Violation::of(
                "revision-never-goes-back",
                format!("node-{place} was at revision {after} and is at {newest}"),
            ));
        }
        let mut after = after;
        if keyspace.oldest_position() > after {
            // The node's history starts later, because of a compaction, a checkpoint of another node, or a restore. The
            // part that the other nodes know is compared.
            after = keyspace.oldest_position();
            let query = RangeQuery {
                revision: Some(after),
                ..RangeQuery::of(KeyRange::All)
            };
            if let Ok(answer) = keyspace.range(&query) {
                let whole: KeyspaceContents = answer
                    .entries
                    .into_iter()
                    .map(|entry| (entry.key, entry.version.value))
                    .collect();
                match self.at(after) {
                    Some(known) if known != whole => {
                        return Err(Violation::of(
                            "state-machine-safety",
                            format!("node-{place} has another state at revision {after} than the committed one"),
                        ));
                    }
                    Some(_) => {}
                    None => {
                        self.wholes.insert(after, whole);
                    }
                }
            }
        }
        let events = keyspace
            .events_in(&KeyRange::All, after, usize::MAX)
            .map_err(|compacted| {
                let what = format!("node-{place} cannot return its events after {after}: {compacted}");
                Violation::of("state-machine-safety", what)
            })?;
        let mut revisions: BTreeMap<Revision, RevisionChanges> = BTreeMap::new();
        for event in events.events {
            revisions
                .entry(event.revision)
                .or_default()
                .insert(event.key, value_of(&event.kind));
        }
        for (revision, changes) in revisions {
            match self.changes.get(&revision) {
                Some(known) if *known != changes => {
                    return Err(Violation::of(
                        "state-machine-safety",
                        format!("node-{place} has other changes in revision {revision} than another node"),
                    ));
                }
                Some(_) => {}
                None => {
                    self.changes.insert(revision, changes);
                }
            }
        }
        Ok(newest)
    }

    /// Returns an index of the known revisions, for many queries.
    pub fn known(&self) -> KnownRevisions {
        KnownRevisions {
            wholes: self.wholes.keys().copied().collect(),
            changes: self.changes.keys().copied().collect(),
        }
    }

    /// Returns the whole state at a revision; `None` if it is not known.
    pub fn at(&self, revision: Revision) -> Option<KeyspaceContents> {
        let (start, mut whole) = match self.wholes.range(..=revision).next_back() {
            Some((start, whole)) => (*start, whole.clone()),
            None => (1, KeyspaceContents::new()),
        };
        if start >= revision {
            return (start == revision || revision == 1).then_some(whole);
        }
        // Each revision has a change: if one is missing, the state is unknown.
        let known = self.changes.range(start + 1..=revision).count() as u64;
        if known != revision.saturating_sub(start) {
            return None;
        }
        for changes in self.changes.range(start + 1..=revision).map(|(_, changes)| changes) {
            for (key, value) in changes {
                match value {
                    Some(value) => whole.insert(key.clone(), value.clone()),
                    None => whole.remove(key),
                };
            }
        }
        Some(whole)
    }
}

/// The revisions that are known. One that no observer read before a restore cut it off is not.
#[derive(Debug)]
pub struct KnownRevisions {
    wholes: Vec<Revision>,
    changes: Vec<Revision>,
}

impl KnownRevisions {
    /// Returns true if the changes of this revision are known.
    pub fn is_change(&self, revision: Revision) -> bool {
        self.changes.binary_search(&revision).is_ok()
    }

    /// Returns true if the whole state at this revision is known.
    pub fn is_state(&self, revision: Revision) -> bool {
        let whole = self.wholes.partition_point(|whole| *whole <= revision);
        let start = whole.checked_sub(1).map_or(1, |at| self.wholes[at]);
        let before = |revision: Revision| self.changes.partition_point(|change| *change <= revision) as u64;
        before(revision) - before(start) == revision.saturating_sub(start)
    }
}
