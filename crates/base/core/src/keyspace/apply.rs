//! Applies operations: each is validated completely before it changes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use revoada_attest::planted::{Bug, is_planted};

use super::check::{self, BranchPath};
use super::entry::{KeyEntry, KeyRange, KeyVersion, LeaseId, NO_LEASE, Revision};
use super::history::KeyspaceChange;
use super::map::MapKey;
use super::operation::{
    EntryNumbers, KeyspaceOperation, KeyspaceOutcome, KeyspaceRestore, OpResult, OperationAnswer, Txn, TxnAnswer, TxnOp,
};
use super::refused::OperationRefused;
use super::{FIRST_REVISION, KeyspaceView, REVISION_MAX};
use crate::limits::{LEASE_TTL_MS_MAX, LEASES_MAX, RESTORE_REVISION_MAX};

/// The revision that is being written, and its number of changes so far.
pub(super) struct PendingRevision {
    pub(super) revision: Revision,
    pub(super) changes: u32,
}

impl KeyspaceView {
    /// Applies an operation, or refuses it.
    ///
    /// Atomic: it is applied completely, or refused without any change and without taking a revision. The outcome
    /// depends on the state and the operation alone. Keys and values are stored as they are given, without copying:
    /// they should own their bytes rather than share a large buffer, which would stay allocated as long as they do.
    ///
    /// # Errors
    /// [`OperationRefused`], which has one variant for each reason.
    pub fn apply(&mut self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, OperationRefused> {
        let before = self.revision;
        let answer = match operation {
            KeyspaceOperation::Txn(txn) => OperationAnswer::Txn(self.txn(txn)?),
            KeyspaceOperation::Compact { revision } => self.compact(revision)?,
            KeyspaceOperation::LeaseGrant { id, ttl_ms, now_ms } => self.lease_grant(id, ttl_ms, now_ms)?,
            KeyspaceOperation::LeaseRevoke { id } => {
                if !self.leases.contains(id) {
                    return Err(OperationRefused::LeaseNotFound { id });
                }
                self.leases_end(vec![id])
            }
            KeyspaceOperation::LeaseKeepAlive { id, now_ms } => self.lease_keep_alive(id, now_ms)?,
            KeyspaceOperation::LeasesRenew { now_ms } => OperationAnswer::LeasesRenewed {
                count: self.leases.renew_all(now_ms) as u64,
            },
            KeyspaceOperation::LeaseExpire { ids, ends, now_ms } => {
                let end = |id: LeaseId| self.leases.get(id).map(|lease| lease.expires_at_ms);
                let over = |(at, id): &(usize, LeaseId)| match ends.get(*at) {
                    Some(expected) => end(*id) == Some(*expected),
                    None => end(*id).is_some_and(|end| end <= now_ms),
                };
                let mut ids: Vec<LeaseId> = ids.into_iter().enumerate().filter(over).map(|(_, id)| id).collect();
                ids.sort_unstable();
                ids.dedup();
                self.leases_end(ids)
            }
            KeyspaceOperation::Restore(restore) => self.restore(restore)?,
        };
        Ok(KeyspaceOutcome {
            revision: self.revision,
            changed: self.revision != before,
            answer,
        })
    }

    fn begin(&self) -> PendingRevision {
        PendingRevision {
            revision: self.revision + 1,
            changes: 0,
        }
    }

    fn end(&mut self, writing: &PendingRevision) {
        if writing.changes > 0 {
            self.revision = writing.revision;
        }
    }

    fn txn(&mut self, txn: Txn) -> Result<TxnAnswer, OperationRefused> {
        check::form(&txn)?;
        let mut path = BranchPath::new();
        self.decide(&txn, &mut path)?;
        let mut writing = self.begin();
        let answer = self.run(txn, &mut path.into_iter(), &mut writing);
        self.end(&writing);
        Ok(answer)
    }

    /// Runs the branches that were decided on; their preconditions have been checked.
    fn run(&mut self, txn: Txn, path: &mut impl Iterator<Item = bool>, writing: &mut PendingRevision) -> TxnAnswer {
        let succeeded = path
            .next()
            .unwrap_or_else(|| unreachable!("the path has one step for each transaction on it"));
        let ops = if succeeded { txn.then } else { txn.otherwise };
        let mut results = Vec::with_capacity(ops.len());
        for op in ops {
            results.push(match op {
                TxnOp::Put {
                    key,
                    value,
                    lease,
                    keep_value,
                    keep_lease,
                    same_prefix_bytes,
                    previous,
                } => {
                    // A plain put, which is almost every one, has no need to look first.
                    let looks = keep_value || keep_lease || same_prefix_bytes > 0;
                    let stored = if looks { self.current.get(key.as_ref()) } else { None };
                    let value = if keep_value {
                        stored.map(|stored| stored.value.clone()).unwrap_or_default()
                    } else {
                        value
                    };
                    let lease = if keep_lease {
                        stored.map_or(NO_LEASE, |stored| stored.lease)
                    } else {
                        lease
                    };
                    let same = |stored: &&Arc<KeyVersion>| {
                        stored.lease == lease && same(&stored.value, &value, same_prefix_bytes)
                    };
                    match stored.filter(same) {
                        Some(stored) => OpResult::Unchanged {
                            mod_revision: stored.mod_revision,
                        },
                        None => {
                            let before = self.put(&key, value, lease, writing);
                            OpResult::Put {
                                created: before.is_none(),
                                previous: before.filter(|_| previous).map(|before| KeyVersion::clone(&before)),
                            }
                        }
                    }
                }
                TxnOp::Delete { range, previous } => {
                    let keys = self.keys_in(&range);
                    let count = keys.len() as u64;
                    let mut before = Vec::new();
                    for key in keys {
                        if let Some(version) = self.delete(&key, writing).filter(|_| previous) {
                            before.push(KeyEntry {
                                key: Bytes::copy_from_slice(&key),
                                version: KeyVersion::clone(&version),
                            });
                        }
                    }
                    OpResult::Deleted {
                        count,
                        previous: before,
                    }
                }
                TxnOp::Range(query) => {
                    let newest = if writing.changes > 0 {
                        writing.revision
                    } else {
                        self.revision
                    };
                    OpResult::Range(self.range_in(&query, newest))
                }
                TxnOp::Txn(nested) => OpResult::Txn(self.run(*nested, path, writing)),
            });
        }
        TxnAnswer { succeeded, results }
    }

    /// Writes one key and returns its previous version.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: Bytes,
        lease: LeaseId,
        writing: &mut PendingRevision,
    ) -> Option<Arc<KeyVersion>> {
        let revision = writing.revision;
        self.data_bytes += value.len() as u64;
        let mut version = KeyVersion {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease,
            value,
        };
        let (key, version, previous) = match self.current.get_key_value_mut(key) {
            Some((stored, slot)) => {
                self.data_bytes -= slot.value.len() as u64;
                version.create_revision = slot.create_revision;
                version.version = slot.version + 1;
                let version = Arc::new(version);
                let previous = mem::replace(slot, Arc::clone(&version));
                // The stored key is used on, so that the history holds one copy of a long key, not one for each change.
                (stored.clone(), version, Some(previous))
            }
            None => {
                self.data_bytes += key.len() as u64;
                let key = MapKey::from(key);
                let version = Arc::new(version);
                self.current.insert(key.clone(), Arc::clone(&version));
                (key, version, None)
            }
        };
        let lease_before = previous.as_ref().map_or(NO_LEASE, |previous| previous.lease);
        if lease_before != lease {
            self.leases.detach(lease_before, &key);
            self.leases.attach(lease, key.clone());
        }
        self.record(key, Some(version), previous.clone(), writing);
        previous
    }

    /// Deletes one key and returns its previous version.
    pub(super) fn delete(&mut self, key: &MapKey, writing: &mut PendingRevision) -> Option<Arc<KeyVersion>> {
        let previous = self.current.remove(key)?;
        self.data_bytes -= (key.len() + previous.value.len()) as u64;
        self.leases.detach(previous.lease, key);
        self.record(key.clone(), None, Some(Arc::clone(&previous)), writing);
        Some(previous)
    }

    pub(super) fn record(
        &mut self,
        key: MapKey,
        version: Option<Arc<KeyVersion>>,
        previous: Option<Arc<KeyVersion>>,
        writing: &mut PendingRevision,
    ) {
        let change = KeyspaceChange {
            revision: writing.revision,
            sub: writing.changes,
            key,
            version,
            previous,
        };
        self.history.record(change);
        writing.changes += 1;
    }

    fn keys_in(&self, range: &KeyRange) -> Vec<MapKey> {
        match range.bounds(None) {
            Some(bounds) => self
                .current
                .range(bounds.borrowed())
                .map(|(key, _)| key.clone())
                .collect(),
            None => Vec::new(),
        }
    }

    fn compact(&mut self, revision: Revision) -> Result<OperationAnswer, OperationRefused> {
        if revision <= self.compacted {
            return Err(OperationRefused::Compacted {
                asked: revision,
                oldest: self.oldest_readable(),
            });
        }
        if revision > self.revision {
            return Err(OperationRefused::Future {
                asked: revision,
                current: self.revision,
            });
        }
        self.compacted = revision;
        Ok(OperationAnswer::Compacted {
            events: self.history.compact(revision),
        })
    }

    fn lease_grant(&mut self, id: LeaseId, ttl_ms: u64, now_ms: u64) -> Result<OperationAnswer, OperationRefused> {
        if id == NO_LEASE {
            return Err(OperationRefused::LeaseIdZero);
        }
        if ttl_ms == 0 || ttl_ms > LEASE_TTL_MS_MAX {
            return Err(OperationRefused::LeaseTime {
                ttl_ms,
                max: LEASE_TTL_MS_MAX,
            });
        }
        if self.leases.contains(id) {
            return Err(OperationRefused::LeaseExists { id });
        }
        if self.leases.len() >= LEASES_MAX {
            return Err(OperationRefused::TooManyLeases { max: LEASES_MAX });
        }
        let expires_at_ms = now_ms.saturating_add(ttl_ms);
        self.leases.insert(id, ttl_ms, expires_at_ms);
        Ok(OperationAnswer::Lease {
            id,
            ttl_ms,
            expires_at_ms,
        })
    }

    fn lease_keep_alive(&mut self, id: LeaseId, now_ms: u64) -> Result<OperationAnswer, OperationRefused> {
        let lease = self
            .leases
            .renew(id, now_ms)
            .ok_or(OperationRefused::LeaseNotFound { id })?;
        Ok(OperationAnswer::Lease {
            id,
            ttl_ms: lease.ttl_ms,
            expires_at_ms: lease.expires_at_ms,
        })
    }

    /// Ends existing leases and deletes their keys, in one revision.
    fn leases_end(&mut self, ids: Vec<LeaseId>) -> OperationAnswer {
        let mut writing = self.begin();
        for id in &ids {
            let Some(lease) = self.leases.remove(*id) else { continue };
            for key in &lease.keys {
                self.delete(key, &mut writing);
            }
        }
        self.end(&writing);
        OperationAnswer::LeasesEnded {
            ids,
            deleted: u64::from(writing.changes),
        }
    }

    fn restore(&mut self, restore: KeyspaceRestore) -> Result<OperationAnswer, OperationRefused> {
        if !restore.numbers.is_empty() {
            return self.found(restore);
        }
        let above = if is_planted(Bug::RevisionIsReused) {
            restore.revision
        } else {
            self.revision.max(restore.revision)
        };
        if above >= RESTORE_REVISION_MAX {
            return Err(OperationRefused::NoRevisionLeft { revision: above });
        }
        let leases = self.restored_leases(&restore)?;
        let mut sorted = BTreeMap::new();
        for (key, value) in &restore.entries {
            check::key_size(key)?;
            check::value_size(value)?;
            if !restore.replaces(key) {
                return Err(OperationRefused::OutsidePrefix { key: key.clone() });
            }
            if sorted.insert(key.clone(), value.clone()).is_some() {
                return Err(OperationRefused::DuplicateKey { key: key.clone() });
            }
        }
        if is_planted(Bug::RestoreLosesTheLast) {
            sorted.pop_last();
        }
        let mut writing = PendingRevision {
            revision: above + 1,
            changes: 0,
        };
        let KeyspaceRestore { prefix, also, .. } = restore;
        let prefixes = std::iter::once(prefix).chain(also);
        let keys: BTreeSet<MapKey> = prefixes
            .flat_map(|prefix| self.keys_in(&KeyRange::Prefix(prefix)))
            .collect();
        let answer = OperationAnswer::Restored {
            deleted: keys.len() as u64,
            entries: sorted.len() as u64,
        };
        for key in keys {
            self.delete(&key, &mut writing);
        }
        for lease in &restore.leases {
            if !self.leases.contains(lease.id) {
                let end = restore.now_ms.saturating_add(lease.ttl_ms);
                self.leases.insert(lease.id, lease.ttl_ms, end);
            }
        }
        for (key, value) in sorted {
            let lease = leases.get(&key).copied().unwrap_or(NO_LEASE);
            self.put(&key, value, lease, &mut writing);
        }
        // A restore that changes no key takes a revision too: every watcher has to start again.
        self.revision = writing.revision;
        self.compacted = self.revision;
        self.history.cut(self.revision + 1);
        Ok(answer)
    }

    /// Starts an empty keyspace with entries that keep their revisions.
    fn found(&mut self, restore: KeyspaceRestore) -> Result<OperationAnswer, OperationRefused> {
        if self.revision != FIRST_REVISION || !self.current.is_empty() {
            return Err(OperationRefused::NotNew {
                revision: self.revision,
            });
        }
        if restore.revision >= RESTORE_REVISION_MAX {
            return Err(OperationRefused::NoRevisionLeft {
                revision: restore.revision,
            });
        }
        let leases = self.restored_leases(&restore)?;
        let mut numbers = restore.numbers.iter().copied();
        let mut sorted = BTreeMap::new();
        for (key, value) in &restore.entries {
            check::key_size(key)?;
            check::value_size(value)?;
            if !restore.replaces(key) {
                return Err(OperationRefused::OutsidePrefix { key: key.clone() });
            }
            let fit = |numbers: &EntryNumbers| {
                let within = FIRST_REVISION < numbers.create_revision && numbers.mod_revision <= restore.revision;
                let is_counted = (1..=REVISION_MAX).contains(&numbers.version);
                within && numbers.create_revision <= numbers.mod_revision && is_counted
            };
            let unfit = || OperationRefused::EntryNumbers { key: key.clone() };
            let numbers = numbers.next().filter(fit).ok_or_else(unfit)?;
            let version = KeyVersion {
                create_revision: numbers.create_revision,
                mod_revision: numbers.mod_revision,
                version: numbers.version,
                lease: leases.get(key).copied().unwrap_or(NO_LEASE),
                value: value.clone(),
            };
            if sorted.insert(key.clone(), version).is_some() {
                return Err(OperationRefused::DuplicateKey { key: key.clone() });
            }
        }
        let entries = sorted.len() as u64;
        for lease in &restore.leases {
            if !self.leases.contains(lease.id) {
                let end = restore.now_ms.saturating_add(lease.ttl_ms);
                self.leases.insert(lease.id, lease.ttl_ms, end);
            }
        }
        for (key, version) in sorted {
            let key = MapKey::from(&key[..]);
            self.data_bytes += (key.len() + version.value.len()) as u64;
            if version.lease != NO_LEASE {
                self.leases.attach(version.lease, key.clone());
            }
            self.current.insert(key, Arc::new(version));
        }
        // Without entries nothing has checked that the given revision exists.
        self.revision = self.revision.max(restore.revision);
        self.compacted = self.revision;
        self.history.cut(self.revision + 1);
        Ok(OperationAnswer::Restored { deleted: 0, entries })
    }

    /// Checks the leases of a restore, and returns the lease of each attached key.
    fn restored_leases(&self, restore: &KeyspaceRestore) -> Result<BTreeMap<Bytes, LeaseId>, OperationRefused> {
        let mut new = BTreeSet::new();
        let mut attached = BTreeMap::new();
        for lease in &restore.leases {
            if lease.id == NO_LEASE {
                return Err(OperationRefused::LeaseIdZero);
            }
            if lease.ttl_ms == 0 || lease.ttl_ms > LEASE_TTL_MS_MAX {
                return Err(OperationRefused::LeaseTime {
                    ttl_ms: lease.ttl_ms,
                    max: LEASE_TTL_MS_MAX,
                });
            }
            if !self.leases.contains(lease.id) {
                new.insert(lease.id);
            }
            attached.extend(lease.keys.iter().map(|key| (key.clone(), lease.id)));
        }
        if self.leases.len() + new.len() > LEASES_MAX {
            return Err(OperationRefused::TooManyLeases { max: LEASES_MAX });
        }
        Ok(attached)
    }
}

/// Returns true if a put of `new` over `old` would change nothing, see [`TxnOp::Put`].
fn same(old: &[u8], new: &[u8], prefix_bytes: u32) -> bool {
    match prefix_bytes {
        0 => false,
        u32::MAX => old == new,
        bytes => {
            let bytes = bytes as usize;
            matches!((old.get(..bytes), new.get(..bytes)), (Some(old), Some(new)) if old == new)
        }
    }
}
