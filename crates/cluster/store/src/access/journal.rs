//! The file in which a node keeps its copy of the users and roles.
//!
//! The file is a journal: its first frame has all records, and each later one has a change. So a change costs the same however
//! many users there are. The file is written anew when the changes have outgrown the first frame.

use std::collections::BTreeMap;

use bytes::Bytes;
use revoada_core::keyspace::{KeyEntry, KeyVersion, Revision};
use serde::{Deserialize, Serialize};

use super::state::AccessRecords;
/// The first bytes of a journal. A file without them is one CBOR map with all records, as old versions wrote it.
const MAGIC: &[u8] = b"revoada access journal 1\n";
/// The size up to which changes are appended to a journal whose first frame is smaller.
const APPENDED_BYTES_MIN: usize = 64 << 10;

/// A write to the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessFileWrite {
    /// Replaces the file atomically.
    Replace(Vec<u8>),
    /// Adds bytes at its end. A crash may leave any part of them.
    Append(Vec<u8>),
}

/// The difference between two states.
#[derive(Serialize, Deserialize)]
struct RecordChanges {
    revision: Revision,
    written: Vec<KeyEntry>,
    deleted: Vec<Bytes>,
}

impl RecordChanges {
    fn between(before: &AccessRecords, after: &AccessRecords) -> Self {
        let old = before.entries.iter().map(|entry| (&entry.key, &entry.version));
        let mut old: BTreeMap<&Bytes, &KeyVersion> = old.collect();
        let is_new = |entry: &&KeyEntry| old.remove(&entry.key) != Some(&entry.version);
        let written = after.entries.iter().filter(is_new).cloned().collect();
        Self {
            revision: after.revision,
            written,
            deleted: old.into_keys().cloned().collect(),
        }
    }

    /// Returns the length of its CBOR in four bytes, the BLAKE3 digest of that, and the CBOR.
    fn frame(&self) -> Option<Vec<u8>> {
        let body = cbor4ii::serde::to_vec(Vec::new(), self).ok()?;
        let length = u32::try_from(body.len()).ok()?.to_le_bytes();
        Some([&length[..], blake3::hash(&body).as_bytes(), &body].concat())
    }

    /// Takes the next frame; none at the end, and for one that a crash has damaged.
    fn take(frames: &mut &[u8]) -> Option<Self> {
        let (length, rest) = frames.split_first_chunk::<4>()?;
        let (digest, rest) = rest.split_first_chunk::<{ blake3::OUT_LEN }>()?;
        let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length).try_into().ok()?)?;
        *frames = rest;
        if blake3::hash(body).as_bytes() != digest {
            return None;
        }
        cbor4ii::serde::from_slice(body).ok()
    }
}

/// Reads the file in either format; none if it is damaged from its beginning.
pub(super) fn read(file: &[u8]) -> Option<AccessRecords> {
    let Some(mut frames) = file.strip_prefix(MAGIC) else {
        return cbor4ii::serde::from_slice(file).ok();
    };
    let (mut revision, mut entries) = (None, BTreeMap::new());
    while let Some(changes) = RecordChanges::take(&mut frames) {
        for key in &changes.deleted {
            entries.remove(key);
        }
        entries.extend(changes.written.into_iter().map(|entry| (entry.key, entry.version)));
        revision = Some(changes.revision);
    }
    let entries = entries.into_iter().map(|(key, version)| KeyEntry { key, version });
    Some(AccessRecords {
        revision: revision?,
        entries: entries.collect(),
    })
}

/// The writer of the file. A new one knows nothing about the file's end, so its first write replaces the file.
#[derive(Default)]
pub(super) struct AccessJournal {
    /// The number of bytes that may still be appended.
    room_bytes: usize,
}

impl AccessJournal {
    /// Returns the write that takes the file from `before` to `after`. If that write fails, continue with a new journal.
    pub fn next_write(&mut self, before: &AccessRecords, after: &AccessRecords) -> Option<AccessFileWrite> {
        let room_bytes = std::mem::take(&mut self.room_bytes);
        let change = RecordChanges::between(before, after).frame()?;
        if let Some(rest) = room_bytes.checked_sub(change.len()) {
            self.room_bytes = rest;
            return Some(AccessFileWrite::Append(change));
        }
        let whole = RecordChanges::between(&AccessRecords::default(), after).frame()?;
        self.room_bytes = whole.len().max(APPENDED_BYTES_MIN);
        Some(AccessFileWrite::Replace([MAGIC, &whole].concat()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(users: std::ops::Range<u64>) -> AccessRecords {
        let entry = |number: u64| KeyEntry {
            key: format!("user-{number:05}").into(),
            version: KeyVersion {
                create_revision: number,
                mod_revision: number,
                version: 1,
                lease: Default::default(),
                value: Bytes::from_static(&[b'x'; 200]),
            },
        };
        AccessRecords {
            revision: users.end,
            entries: users.map(entry).collect(),
        }
    }

    /// A journal with its file.
    #[derive(Default)]
    struct WrittenFile {
        journal: AccessJournal,
        records: AccessRecords,
        bytes: Vec<u8>,
    }

    impl WrittenFile {
        /// Returns the number of bytes that were written.
        fn store(&mut self, records: AccessRecords) -> usize {
            let written = match self.journal.next_write(&self.records, &records).unwrap() {
                AccessFileWrite::Append(bytes) => bytes,
                AccessFileWrite::Replace(bytes) => {
                    self.bytes.clear();
                    bytes
                }
            };
            self.bytes.extend(&written);
            self.records = records;
            written.len()
        }
    }

    #[test]
    fn a_change_writes_only_itself_and_the_file_stays_in_proportion() {
        let mut file = WrittenFile::default();
        let whole = file.store(records(0..400));
        // Each change adds one user and removes one.
        let costs = (1..=400).map(|first| file.store(records(first..first + 400)));
        let large: Vec<usize> = costs.filter(|bytes| *bytes > 400).collect();
        assert_eq!(large.len(), 1, "{large:?}");
        assert!(file.bytes.len() <= 2 * whole);
        let found = read(&file.bytes).unwrap();
        assert_eq!((found.revision, found.entries), (800, records(400..800).entries));
    }

    #[test]
    fn a_change_that_a_crash_has_damaged_leaves_the_state_before_it() {
        let mut file = WrittenFile::default();
        let first = file.store(records(0..2));
        file.store(records(1..3));
        for end in first..file.bytes.len() {
            let mut zeroed = file.bytes.clone();
            zeroed[end..].fill(0);
            for damaged in [&file.bytes[..end], &zeroed[..]] {
                assert_eq!(read(damaged).unwrap().entries, records(0..2).entries, "{end}");
            }
        }
        assert!(read(&file.bytes[..first - 1]).is_none());
    }

    #[test]
    fn a_file_with_a_single_value_is_read() {
        let file = cbor4ii::serde::to_vec(Vec::new(), &records(0..2)).unwrap();
        assert_eq!(read(&file).unwrap().entries, records(0..2).entries);
    }
}
