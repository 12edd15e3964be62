//! Reads, of the newest state and of older ones.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::KeyspaceView;
use super::entry::{KeyEntry, KeyVersion, LeaseId, Revision};
use super::lease::LeaseInfo;
use super::map::MapKey;
use super::operation::{RangeAnswer, RangeQuery};
use super::refused::RevisionReadError;

impl KeyspaceView {
    /// Returns the newest version of a key.
    pub fn get(&self, key: &[u8]) -> Option<&KeyVersion> {
        self.current.get(key).map(Arc::as_ref)
    }

    /// Returns a key for another map: the stored one if there is one, so that its bytes exist once.
    pub(crate) fn shared_key(&self, key: &[u8]) -> MapKey {
        self.entry(key).map_or_else(|| key.into(), |(stored, _)| stored.clone())
    }

    /// Returns the stored key with its newest version.
    pub(crate) fn entry(&self, key: &[u8]) -> Option<(&MapKey, &KeyVersion)> {
        self.current.get_key_value(key).map(|(key, version)| (key, &**version))
    }

    /// Returns the version of a key at a revision.
    ///
    /// # Errors
    /// The revision was compacted, or is in the future.
    pub fn get_at(&self, key: &[u8], revision: Revision) -> Result<Option<&KeyVersion>, RevisionReadError> {
        self.readable(revision, self.revision)?;
        let newest = self.get(key);
        if newest.is_some_and(|version| version.mod_revision <= revision) {
            return Ok(newest);
        }
        Ok(self.history.before(key, revision).flatten())
    }

    /// Returns the entries of a range, in key order. The cost grows with the result; a read of an older revision also
    /// walks over the changes since then. A caller that serves many pages of one list keeps a clone of the keyspace and
    /// reads its newest revision instead.
    ///
    /// # Errors
    /// The revision was compacted, or is in the future.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeAnswer, RevisionReadError> {
        if let Some(revision) = query.revision {
            self.readable(revision, self.revision)?;
        }
        Ok(self.range_in(query, self.revision))
    }

    /// Returns all leases, by id.
    pub fn leases(&self) -> impl Iterator<Item = LeaseInfo> {
        self.leases.iter().map(|(id, lease)| lease.info(id))
    }

    /// Returns one lease.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.leases.get(id).map(|lease| lease.info(id))
    }

    /// Returns the keys attached to a lease, in order; `None` if there is no such lease.
    pub fn lease_keys(&self, id: LeaseId) -> Option<impl Iterator<Item = &[u8]>> {
        self.leases.get(id).map(|lease| lease.keys.iter().map(MapKey::as_slice))
    }

    /// Returns at most `limit` leases that have expired at `now_ms`, the earliest first: the ones to propose for
    /// expiry. Costs what it returns.
    pub fn leases_over(&self, now_ms: u64, limit: usize) -> Vec<LeaseId> {
        self.leases.over(now_ms).take(limit).collect()
    }

    /// Checks that a revision can be read if `newest` is the newest one.
    pub(super) fn readable(&self, revision: Revision, newest: Revision) -> Result<(), RevisionReadError> {
        let oldest = self.oldest_readable();
        if revision > newest {
            Err(RevisionReadError::Future {
                asked: revision,
                current: newest,
            })
        } else if revision < oldest {
            Err(RevisionReadError::Compacted {
                asked: revision,
                oldest,
            })
        } else {
            Ok(())
        }
    }

    /// Reads a range, where `newest` is the revision of the newest state: inside a transaction that has changed
    /// something it is one above the keyspace's own. The requested revision has been checked.
    pub(super) fn range_in(&self, query: &RangeQuery, newest: Revision) -> RangeAnswer {
        let mut page = RangePage::new(query, newest);
        let Some(bounds) = query.range.bounds(query.after.as_ref()) else {
            return page.answer;
        };
        let places = self.current.span(bounds.borrowed());
        page.answer.count = places.len() as u64;
        match query.revision {
            Some(revision) if revision < newest => {
                let behind = |key: &[u8]| query.after.as_ref().is_none_or(|after| key > after.as_ref());
                let mut changed = self.history.before_in(&query.range, revision);
                changed.retain(|key, _| behind(key));
                for (key, before) in &changed {
                    page.answer.count -= u64::from(self.current.contains_key(key));
                    page.answer.count += u64::from(before.is_some());
                }
                page.fill_with(self.current.iter_at(places), changed);
            }
            _ => {
                for (key, version) in self.current.iter_at(places) {
                    if page.add(key, version).is_full() {
                        break;
                    }
                }
            }
        }
        page.answer
    }
}

/// A page that is being filled.
struct RangePage<'a> {
    query: &'a RangeQuery,
    answer: RangeAnswer,
}

/// The state of a page: open for further entries, or full.
#[derive(PartialEq, Eq)]
enum PageState {
    Open,
    Full,
}

impl PageState {
    fn is_full(&self) -> bool {
        *self == Self::Full
    }
}

impl<'a> RangePage<'a> {
    fn new(query: &'a RangeQuery, revision: Revision) -> Self {
        Self {
            query,
            answer: RangeAnswer {
                revision,
                entries: Vec::new(),
                more: false,
                count: 0,
            },
        }
    }

    /// Adds the entries of the older state: for a key that changed since, the previous version of its first change; for
    /// every other one, the current version.
    fn fill_with<'b>(
        &mut self,
        now: impl Iterator<Item = (&'b MapKey, &'b Arc<KeyVersion>)>,
        changed: BTreeMap<&'b MapKey, Option<&'b KeyVersion>>,
    ) {
        let mut now = now.map(|(key, version)| (key, version.as_ref())).peekable();
        let mut changed = changed.into_iter().peekable();
        loop {
            let order = match (now.peek(), changed.peek()) {
                (Some((key, _)), Some((other, _))) => key.cmp(other),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            let newest = if order.is_le() { now.next() } else { None };
            let then = if order.is_ge() { changed.next() } else { None };
            let visible = match then {
                Some((key, version)) => version.map(|version| (key, version)),
                None => newest,
            };
            if visible.is_some_and(|(key, version)| self.add(key, version).is_full()) {
                break;
            }
        }
    }

    fn add(&mut self, key: &[u8], version: &KeyVersion) -> PageState {
        if self.query.count_only {
            return PageState::Full;
        }
        if !self.query.passes(version) {
            return PageState::Open;
        }
        if self.query.limit > 0 && self.answer.entries.len() as u64 >= self.query.limit {
            self.answer.more = true;
            return PageState::Full;
        }
        let value = if self.query.keys_only {
            Bytes::new()
        } else {
            version.value.clone()
        };
        self.answer.entries.push(KeyEntry {
            key: Bytes::copy_from_slice(key),
            version: KeyVersion { value, ..*version },
        });
        PageState::Open
    }
}
