//! The keys of a snapshot that are no resources: those of etcd clients, and internal records.
//!
//! ```text
//! part: { key u32+bytes | lease u64 | value u32+bytes }*
//! ```
//!
//! Numbers are little-endian. A key keeps its value and its lease, not its revisions: a restore assigns new ones, above
//! all earlier ones. The leases of the keys are restored with them, and their TTL restarts.
//!
//! Only a snapshot that bootstraps a new cluster has revisions beside its keys, in parts of their own:
//!
//! ```text
//! numbers: { create revision u64 | modify revision u64 | version u64 }*
//! ```
//!
//! Without any keys it has one such part, which is empty.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use revoada_core::keyspace::{
    EntryNumbers, FIRST_REVISION, KeyEntry, KeyRange, KeyspaceView, LeaseId, NO_LEASE, RangeQuery, RestoredLease,
    Revision, space,
};
use revoada_core::limits::{KEY_BYTES_MAX, LEASE_TTL_MS_MAX, LEASES_MAX, SNAPSHOT_PART_BYTES, VALUE_BYTES_MAX};
use revoada_core::resource::RESOURCE_PREFIX;

use super::login_secret;
use crate::error::StoreError;
use crate::limits::SCAN_ENTRIES_MAX;

/// Encodes the prefixes as a section.
pub(super) fn encode(spaces: &[Bytes]) -> Result<Vec<u8>, StoreError> {
    cbor4ii::serde::to_vec(Vec::new(), &spaces)
        .map_err(|error| StoreError::unavailable_because("the snapshot cannot be written", error))
}

/// Decodes the prefixes of a section.
pub(super) fn decode(section: &[u8]) -> Result<Vec<Bytes>, StoreError> {
    cbor4ii::serde::from_slice(section)
        .map_err(|error| StoreError::invalid_because("the snapshot's list of prefixes cannot be read", error))
}

/// A lease without its keys. A snapshot stores it as the pair `[id, ttl_ms]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotLease {
    /// The id by which keys refer to it.
    pub id: LeaseId,
    /// The granted TTL.
    pub ttl_ms: u64,
}

/// Encodes leases as a section.
pub(super) fn encode_leases(leases: impl Iterator<Item = SnapshotLease>) -> Result<Vec<u8>, StoreError> {
    let pairs: Vec<_> = leases.map(|lease| (lease.id, lease.ttl_ms)).collect();
    cbor4ii::serde::to_vec(Vec::new(), &pairs)
        .map_err(|error| StoreError::unavailable_because("the snapshot cannot be written", error))
}

/// Decodes the leases of a section.
pub(super) fn decode_leases(section: &[u8]) -> Result<Vec<SnapshotLease>, StoreError> {
    let pairs: Vec<(LeaseId, u64)> = cbor4ii::serde::from_slice(section)
        .map_err(|error| StoreError::invalid_because("the snapshot's leases cannot be read", error))?;
    let leases = pairs.into_iter().map(|(id, ttl_ms)| SnapshotLease { id, ttl_ms });
    Ok(leases.collect())
}

/// Reads the keys of a view under some prefixes, part by part.
pub(super) struct SnapshotKeyParts<'a> {
    view: &'a KeyspaceView,
    spaces: Vec<Bytes>,
    after: Option<Bytes>,
}

impl<'a> SnapshotKeyParts<'a> {
    pub(super) fn of(view: &'a KeyspaceView, mut spaces: Vec<Bytes>) -> Self {
        spaces.sort_by(|a, b| b.cmp(a));
        Self {
            view,
            spaces,
            after: None,
        }
    }

    /// Returns the next part; `None` after the last key.
    pub(super) fn next_part(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        let mut part = Vec::new();
        while let Some(space) = self.spaces.last() {
            let query = RangeQuery {
                limit: SCAN_ENTRIES_MAX as u64,
                after: self.after.take(),
                ..RangeQuery::of(KeyRange::Prefix(space.clone()))
            };
            let read = self.view.range(&query).map_err(super::unreadable)?;
            for (index, entry) in read.entries.iter().enumerate() {
                put_sized(&mut part, &entry.key);
                part.put_u64_le(entry.version.lease);
                if entry.key == space::ETCD_USERS {
                    let users = login_secret::replace(&entry.version.value, None)?;
                    put_sized(&mut part, &users);
                } else {
                    put_sized(&mut part, &entry.version.value);
                }
                // A few large values fill a part.
                if part.len() >= SNAPSHOT_PART_BYTES && index + 1 < read.entries.len() {
                    self.after = Some(entry.key.clone());
                    return Ok(Some(part));
                }
            }
            if read.more {
                self.after = read.entries.last().map(|entry| entry.key.clone());
            } else {
                self.spaces.pop();
            }
            if part.len() >= SNAPSHOT_PART_BYTES {
                break;
            }
        }
        Ok((!part.is_empty()).then_some(part))
    }
}

/// Appends an entry to a part, and its revisions to the part of numbers.
pub(super) fn put_entry(part: &mut Vec<u8>, numbers: &mut Vec<u8>, entry: &KeyEntry) {
    put_sized(part, &entry.key);
    part.put_u64_le(entry.version.lease);
    put_sized(part, &entry.version.value);
    numbers.put_u64_le(entry.version.create_revision);
    numbers.put_u64_le(entry.version.mod_revision);
    numbers.put_u64_le(entry.version.version);
}

/// Decodes the revisions in all parts of numbers.
pub(super) fn read_numbers(parts: &[Bytes]) -> Result<Vec<EntryNumbers>, StoreError> {
    let mut numbers = Vec::new();
    for part in parts {
        let mut part = &part[..];
        while part.has_remaining() {
            numbers.push(EntryNumbers {
                create_revision: part.try_get_u64_le().map_err(cut)?,
                mod_revision: part.try_get_u64_le().map_err(cut)?,
                version: part.try_get_u64_le().map_err(cut)?,
            });
        }
    }
    Ok(numbers)
}

/// Checks a part of numbers as a restore does, for a snapshot at `revision`. Returns the number of keys that it is for.
pub(super) fn check_numbers(part: &Bytes, revision: Revision) -> Result<usize, StoreError> {
    let numbers = read_numbers(std::slice::from_ref(part))?;
    let fit = |numbers: &EntryNumbers| {
        let (created, modified) = (numbers.create_revision, numbers.mod_revision);
        FIRST_REVISION < created && created <= modified && modified <= revision && numbers.version > 0
    };
    match numbers.iter().find(|numbers| !fit(numbers)) {
        None => Ok(numbers.len()),
        Some(unfit) => Err(StoreError::invalid(format_args!(
            "the snapshot is at revision {revision}, and holds a key that was created at {}, modified at {} and has \
             version {}",
            unfit.create_revision, unfit.mod_revision, unfit.version
        ))),
    }
}

fn put_sized(part: &mut Vec<u8>, bytes: &[u8]) {
    // Keys and values are far shorter than 32 bits can count.
    part.put_u32_le(bytes.len() as u32);
    part.put_slice(bytes);
}

/// Appends the keys of all parts to `entries`, and returns the leases with their keys.
pub(super) fn read_parts(
    parts: &[Bytes],
    granted: Vec<SnapshotLease>,
    entries: &mut Vec<(Bytes, Bytes)>,
) -> Result<Vec<RestoredLease>, StoreError> {
    let mut attached: BTreeMap<LeaseId, Vec<Bytes>> = BTreeMap::new();
    for part in parts {
        let mut part = &part[..];
        while part.has_remaining() {
            let key = plain_key(&mut part)?;
            let lease = part.try_get_u64_le().map_err(cut)?;
            let value = sized(&mut part)?;
            if lease != NO_LEASE {
                attached.entry(lease).or_default().push(key.clone());
            }
            entries.push((key, value));
        }
    }
    let lease = |SnapshotLease { id, ttl_ms }| RestoredLease {
        id,
        ttl_ms,
        keys: attached.remove(&id).unwrap_or_default(),
    };
    Ok(granted.into_iter().map(lease).collect())
}

/// State of a check of a snapshot's keys, fed with its sections in their order. It keeps no values.
#[derive(Default)]
pub(super) struct CheckedKeys {
    spaces: Vec<Bytes>,
    leases: BTreeSet<LeaseId>,
    last: Bytes,
    count: usize,
    /// Number of those that etcd clients have written.
    pub(super) of_etcd_clients: usize,
}

impl CheckedKeys {
    /// Returns the number of keys so far.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns the prefixes that the file names.
    pub(super) fn spaces(&self) -> &[Bytes] {
        &self.spaces
    }

    pub(super) fn check_spaces(&mut self, section: &[u8]) -> Result<(), StoreError> {
        self.spaces = decode(section)?;
        Ok(())
    }

    pub(super) fn check_leases(&mut self, section: &[u8]) -> Result<(), StoreError> {
        for SnapshotLease { id, ttl_ms } in decode_leases(section)? {
            if id == NO_LEASE || ttl_ms == 0 || ttl_ms > LEASE_TTL_MS_MAX {
                return Err(StoreError::invalid(format_args!(
                    "the snapshot's lease {id} has a TTL of {ttl_ms} ms, which is out of range"
                )));
            }
            self.leases.insert(id);
        }
        if self.leases.len() > LEASES_MAX {
            return Err(StoreError::invalid(format_args!(
                "the snapshot holds {} leases; at most {LEASES_MAX} can be restored",
                self.leases.len()
            )));
        }
        Ok(())
    }

    pub(super) fn check_part(&mut self, part: &Bytes) -> Result<(), StoreError> {
        let mut part = &part[..];
        while part.has_remaining() {
            let key = plain_key(&mut part)?;
            let lease = part.try_get_u64_le().map_err(cut)?;
            let value = sized(&mut part)?;
            let what = if key.is_empty() || key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
                "with an empty key, or a key or value that is too long"
            } else if self.count > 0 && key <= self.last {
                "out of order"
            } else if !self.spaces.iter().any(|space| key.starts_with(space)) {
                "outside the prefixes in its list"
            } else if lease != NO_LEASE && !self.leases.contains(&lease) {
                "with a lease that is not in the snapshot"
            } else {
                self.count += 1;
                self.of_etcd_clients += usize::from(key.starts_with(space::ETCD));
                self.last = key;
                continue;
            };
            let key = key.slice(..key.len().min(64));
            return Err(StoreError::invalid(format_args!(
                "the snapshot holds the key {} {what}",
                key.escape_ascii()
            )));
        }
        Ok(())
    }
}

/// Reads a key, and refuses that of a resource: nothing would validate its document, and reads may return it unparsed.
fn plain_key(part: &mut &[u8]) -> Result<Bytes, StoreError> {
    let key = sized(part)?;
    if key.starts_with(RESOURCE_PREFIX) {
        return Err(StoreError::invalid(
            "the snapshot is damaged: its section of keys contains a resource",
        ));
    }
    Ok(key)
}

fn sized(part: &mut &[u8]) -> Result<Bytes, StoreError> {
    let length = part.try_get_u32_le().map_err(cut)? as usize;
    if part.remaining() < length {
        return Err(StoreError::invalid("the snapshot's keys are truncated"));
    }
    Ok(part.copy_to_bytes(length))
}

fn cut(error: bytes::TryGetError) -> StoreError {
    StoreError::invalid_because("the snapshot's keys are truncated", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_among_the_keys_is_refused() {
        let key = [RESOURCE_PREFIX, b"\0A\0\0a\0"].concat();
        let mut part = Vec::new();
        part.put_u32_le(key.len() as u32);
        part.put_slice(&key);
        part.put_u64_le(NO_LEASE);
        part.put_u32_le(0);
        let error = read_parts(&[part.into()], Vec::new(), &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("contains a resource"), "{error}");
    }
}
