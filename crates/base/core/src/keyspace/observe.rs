//! Records the changes of another system, as a mirror of a foreign store needs them.
//!
//! The other system has its own revisions, and reports changes that have already happened. So nothing is decided here:
//! a change becomes the newest state, at the foreign revision if that is above the last recorded one, else at the next
//! one of our own. Several watches of one system may report out of order, and no reader may see a revision go back.
//! Rejected: an [`Operation`](super::Operation). Operations travel in a cluster's log, and a mirror has none.

use std::sync::Arc;

use bytes::Bytes;

use super::apply::PendingRevision;
use super::check;
use super::entry::{KeyVersion, NO_LEASE, Revision};
use super::map::MapKey;
use super::refused::OperationRefused;
use super::{FIRST_REVISION, KeyspaceView};
use crate::limits::RESTORE_REVISION_MAX;

/// The current state of one key in another system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedKey {
    /// The key.
    pub key: Bytes,
    /// Its value; none if it was deleted.
    pub value: Option<Bytes>,
}

/// A key that existed in another system before anybody watched it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExistingKey {
    /// Its current state.
    pub observed: ObservedKey,
    /// The other system's revision of its last change.
    pub since: Revision,
}

/// The way in which a change was reported.
#[derive(Clone, Copy)]
enum ObservationKind {
    /// The key's current state, which may be reported twice.
    AsItIs,
    /// A change that is reported exactly once.
    Once,
    /// The key's current state, and the revision of its last change.
    Since(Revision),
}

fn with_kind(changes: Vec<ObservedKey>, kind: ObservationKind) -> Vec<(ObservedKey, ObservationKind)> {
    changes.into_iter().map(|change| (change, kind)).collect()
}

impl KeyspaceView {
    /// Records the changes of another system at its revision `at`, all in one revision, and returns the keyspace's.
    ///
    /// An unchanged value changes nothing, so a change may be reported twice. If nothing changes, the revision still
    /// becomes `at` if that is higher: nothing is missing up to there.
    ///
    /// # Errors
    /// [`OperationRefused`] for a key or value that is too large, and for a revision that leaves none above it; then
    /// nothing is recorded.
    pub fn observe(&mut self, at: Revision, changes: Vec<ObservedKey>) -> Result<Revision, OperationRefused> {
        self.write_down(at, with_kind(changes, ObservationKind::AsItIs))
    }

    /// Records changes that are reported exactly once, all those of the other system's revision `at`. A put of an
    /// unchanged value is a change there, and so it is here: the key gets a new revision, which compares see.
    ///
    /// # Errors
    /// As [`Self::observe`].
    pub fn happened(&mut self, at: Revision, changes: Vec<ObservedKey>) -> Result<Revision, OperationRefused> {
        self.write_down(at, with_kind(changes, ObservationKind::Once))
    }

    /// As [`Self::observe`], for keys that may have existed before anybody watched: a key that is new here gets the
    /// given revision as that of its last change, not the one at which it was first seen. So all mirrors of one system
    /// give it the same revision. Its event has the revision that is returned, like any other.
    ///
    /// # Errors
    /// As [`Self::observe`].
    pub fn observe_since(&mut self, at: Revision, keys: Vec<ExistingKey>) -> Result<Revision, OperationRefused> {
        let since = |key: ExistingKey| (key.observed, ObservationKind::Since(key.since));
        self.write_down(at, keys.into_iter().map(since).collect())
    }

    fn write_down(
        &mut self,
        at: Revision,
        changes: Vec<(ObservedKey, ObservationKind)>,
    ) -> Result<Revision, OperationRefused> {
        if at.max(self.revision) >= RESTORE_REVISION_MAX {
            return Err(OperationRefused::NoRevisionLeft { revision: at });
        }
        for (change, _) in &changes {
            check::key_size(&change.key)?;
            if let Some(value) = &change.value {
                check::value_size(value)?;
            }
        }
        let mut writing = PendingRevision {
            revision: at.max(self.revision + 1),
            changes: 0,
        };
        for (ObservedKey { key, value }, kind) in changes {
            let there = self.current.get(key.as_ref()).map(|version| &version.value);
            match (value, kind) {
                (Some(value), ObservationKind::AsItIs | ObservationKind::Since(_)) if there == Some(&value) => {}
                (Some(value), ObservationKind::Since(since)) if there.is_none() => {
                    self.put_since(&key, value, since, &mut writing)
                }
                (Some(value), _) => {
                    self.put(&key, value, NO_LEASE, &mut writing);
                }
                (None, _) => {
                    self.delete(&MapKey::from(&key[..]), &mut writing);
                }
            }
        }
        self.revision = if writing.changes > 0 {
            writing.revision
        } else {
            self.revision.max(at)
        };
        Ok(self.revision)
    }

    fn put_since(&mut self, key: &[u8], value: Bytes, since: Revision, writing: &mut PendingRevision) {
        let since = since.clamp(FIRST_REVISION, writing.revision);
        self.data_bytes += (key.len() + value.len()) as u64;
        let version = Arc::new(KeyVersion {
            create_revision: since,
            mod_revision: since,
            version: 1,
            lease: NO_LEASE,
            value,
        });
        let key = MapKey::from(key);
        self.current.insert(key.clone(), Arc::clone(&version));
        self.record(key, Some(version), None, writing);
    }
}
