//! Everything that was written since the last compaction, in the order of revisions: for copies that keep the history.

use super::KeyspaceView;
use super::entry::{KeyVersion, Revision};
use super::map::MapKey;

/// A change of a key that can still be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetainedWrite<'a> {
    /// The revision that made it.
    pub revision: Revision,
    /// Orders the changes of one revision.
    pub sub: u32,
    /// The key.
    pub key: &'a [u8],
    /// The version that was put; none for a deletion.
    pub version: Option<&'a KeyVersion>,
}

/// The changes of the keys with a prefix, as far as they can still be read.
#[derive(Debug)]
pub struct RetainedWrites<'a> {
    keyspace: &'a KeyspaceView,
    prefix: &'a [u8],
    /// Versions that are older than the log of changes, in order.
    older: Vec<(&'a MapKey, &'a KeyVersion)>,
}

impl KeyspaceView {
    /// Returns the changes of all keys with a prefix since the last compaction, and before them the versions that it
    /// left. Takes 16 bytes for each key that did not change since.
    pub fn retained<'a>(&'a self, prefix: &'a [u8]) -> RetainedWrites<'a> {
        let logged_from = self.history.complete_from();
        let current = self.current.iter().map(|(key, version)| (key, version.as_ref()));
        let replaced = self.history.changes().filter(|change| change.revision > self.compacted);
        let replaced = replaced.filter_map(|change| Some((&change.key, change.previous.as_deref()?)));
        let mut older: Vec<_> = current
            .chain(replaced)
            .filter(|(key, version)| version.mod_revision < logged_from && key.starts_with(prefix))
            .collect();
        older.sort_unstable_by_key(|(key, version)| (version.mod_revision, *key));
        RetainedWrites {
            keyspace: self,
            prefix,
            older,
        }
    }
}

impl<'a> RetainedWrites<'a> {
    /// Returns the changes in order.
    pub fn iter(&self) -> impl Iterator<Item = RetainedWrite<'a>> {
        let mut last = (0, 0);
        let older = self.older.iter().map(move |(key, version)| {
            let revision = version.mod_revision;
            last = (revision, if last.0 == revision { last.1 + 1 } else { 0 });
            RetainedWrite {
                revision,
                sub: last.1,
                key: key.as_slice(),
                version: Some(version),
            }
        });
        let changes = self.keyspace.history.changes().map(|change| RetainedWrite {
            revision: change.revision,
            sub: change.sub,
            key: change.key.as_slice(),
            version: change.version.as_deref(),
        });
        older.chain(changes.filter(|change| change.key.starts_with(self.prefix)))
    }
}
