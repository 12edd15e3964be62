//! Builds a state from entries that are stored elsewhere: files of a folder, or another system.
//!
//! A checkpoint is the whole state, history and leases included. A store that keeps only the newest versions starts
//! from them here: the entries keep their revisions, nothing older than the revision can be read, and nothing before it
//! can be watched.

use std::sync::Arc;

use super::map::MapKey;
use super::{FIRST_REVISION, KeyEntry, KeyspaceView, NO_LEASE, REVISION_MAX, Revision};
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// A revision or an entry that cannot be part of a state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadRefused {
    /// The state's revision.
    #[error("the revision {revision} is out of bounds")]
    Revision {
        /// The revision.
        revision: Revision,
    },
    /// An entry.
    #[error("the entry {} cannot be loaded: {what}", key.escape_ascii())]
    Entry {
        /// The key.
        key: bytes::Bytes,
        /// The reason.
        what: &'static str,
    },
}

impl KeyspaceView {
    /// Returns a state at `revision`, or at the newest revision of the entries if that is higher, without history and
    /// leases.
    ///
    /// # Errors
    /// A revision that is out of bounds, or an entry whose revisions are inconsistent, that occurs twice, is too large,
    /// or is attached to a lease.
    pub fn load(revision: Revision, entries: impl IntoIterator<Item = KeyEntry>) -> Result<Self, LoadRefused> {
        if revision > REVISION_MAX {
            return Err(LoadRefused::Revision { revision });
        }
        let mut keyspace = Self {
            revision: revision.max(FIRST_REVISION),
            ..Self::new()
        };
        for KeyEntry { key, version } in entries {
            let within = |revision| (FIRST_REVISION + 1..=REVISION_MAX).contains(&revision);
            let is_counted = (1..=REVISION_MAX).contains(&version.version);
            let what = if key.is_empty() || key.len() > KEY_BYTES_MAX || version.value.len() > VALUE_BYTES_MAX {
                Some("its key or value is too long, or its key is empty")
            } else if version.lease != NO_LEASE {
                Some("it is attached to a lease")
            } else if !within(version.create_revision) || !within(version.mod_revision) || !is_counted {
                Some("its revisions are out of bounds")
            } else if version.create_revision > version.mod_revision {
                Some("it was changed before it was created")
            } else {
                None
            };
            if let Some(what) = what {
                return Err(LoadRefused::Entry { key, what });
            }
            keyspace.revision = keyspace.revision.max(version.mod_revision);
            keyspace.data_bytes += (key.len() + version.value.len()) as u64;
            if keyspace
                .current
                .insert(MapKey::from(&key[..]), Arc::new(version))
                .is_some()
            {
                return Err(LoadRefused::Entry {
                    key,
                    what: "it occurs twice",
                });
            }
        }
        keyspace.compacted = keyspace.revision;
        keyspace.history.cut(keyspace.revision + 1);
        Ok(keyspace)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::keyspace::{KeyRange, KeyVersion, KeyspaceOperation, KeyspaceRestore, RangeQuery, Txn, TxnOp};
    use crate::limits::RESTORE_REVISION_MAX;

    fn entry(key: &'static str, create_revision: u64, mod_revision: u64) -> KeyEntry {
        let version = KeyVersion {
            create_revision,
            mod_revision,
            version: 1,
            lease: NO_LEASE,
            value: Bytes::from_static(b"v"),
        };
        KeyEntry {
            key: Bytes::from_static(key.as_bytes()),
            version,
        }
    }

    #[test]
    fn a_loaded_keyspace_keeps_its_entries_and_continues_at_the_next_revision() {
        let entries = vec![entry("a", 2, 4), entry("b", 3, 3)];
        let mut keyspace = KeyspaceView::load(3, entries.clone()).unwrap();
        assert_eq!(keyspace.revision(), 4);
        let all = keyspace.range(&RangeQuery::of(KeyRange::All)).unwrap();
        assert_eq!(all.entries, entries);
        assert!(keyspace.get_at(b"a", 3).is_err(), "what came before is not known");
        assert!(keyspace.events_after(3, 10).is_err(), "nor what happened before");
        assert!(keyspace.events_after(4, 10).unwrap().is_empty());

        let outcome = keyspace
            .apply(KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put("a", "w")])))
            .unwrap();
        assert_eq!(outcome.revision, 5);
        assert_eq!(keyspace.get(b"a").unwrap().version, 2);
        assert_eq!(keyspace.events_after(4, 10).unwrap().len(), 1);
    }

    #[test]
    fn loading_refuses_invalid_entries() {
        for entries in [
            vec![entry("a", 2, 2), entry("a", 2, 2)],
            vec![entry("", 2, 2)],
            vec![entry("a", 3, 2)],
            vec![entry("a", 0, 2)],
            vec![entry("a", 2, u64::MAX)],
        ] {
            assert!(KeyspaceView::load(1, entries.clone()).is_err(), "{entries:?}");
        }
        let mut counted = entry("a", 2, 2);
        counted.version.version = u64::MAX;
        assert!(KeyspaceView::load(1, [counted]).is_err());
    }

    #[test]
    fn loading_refuses_a_revision_above_the_maximum() {
        for revision in [REVISION_MAX + 1, u64::MAX] {
            let refused = KeyspaceView::load(revision, []).unwrap_err();
            assert_eq!(refused, LoadRefused::Revision { revision });
        }
    }

    #[test]
    fn the_state_after_the_highest_restore_can_be_loaded() {
        let mut keyspace = KeyspaceView::new();
        let restore = KeyspaceRestore {
            prefix: Bytes::new(),
            also: Vec::new(),
            revision: RESTORE_REVISION_MAX - 1,
            entries: Vec::new(),
            numbers: Vec::new(),
            leases: Vec::new(),
            now_ms: 0,
        };
        keyspace.apply(KeyspaceOperation::Restore(restore)).unwrap();
        let put = Txn::always(vec![TxnOp::put("a", "v")]);
        keyspace.apply(KeyspaceOperation::Txn(put)).unwrap();
        let all = keyspace.range(&RangeQuery::of(KeyRange::All)).unwrap();
        let loaded = KeyspaceView::load(keyspace.revision(), all.entries).unwrap();
        assert_eq!(loaded.revision(), RESTORE_REVISION_MAX + 1);
    }
}
