//! The history: the log of changes, from which both events and older states are read.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::Vector;
use serde::{Deserialize, Serialize};

use super::entry::{KeyRange, KeyVersion, Revision};
use super::map::MapKey;
use super::refused::HistoryCompacted;
use super::{FIRST_REVISION, KeyspaceView};
use crate::limits::EVENTS_EXAMINED_MAX;

/// Approximate memory of one event besides its key and its previous value, in bytes: its place in the log, the version,
/// and the allocations behind them. Measured by `examples/keyspace_bench.rs`.
const EVENT_BYTES: u64 = 160;

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceEvent {
    /// The revision that made it.
    #[serde(rename = "r")]
    pub revision: Revision,
    /// Its place among the changes of that revision, from 0.
    #[serde(rename = "s")]
    pub sub: u32,
    /// The key.
    #[serde(rename = "k")]
    pub key: Bytes,
    /// The change.
    #[serde(rename = "e")]
    pub kind: EventKind,
}

/// The change of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// It was written.
    #[serde(rename = "p")]
    Put {
        /// The new version; its `mod_revision` is the event's revision.
        #[serde(rename = "v")]
        version: KeyVersion,
        /// The previous version, `None` if the key was created.
        #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
        previous: Option<KeyVersion>,
    },
    /// It was deleted.
    #[serde(rename = "d")]
    Delete {
        /// The deleted version.
        #[serde(rename = "p")]
        previous: KeyVersion,
    },
}

/// Events for a watcher, and its position after them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceEvents {
    /// In order, whole revisions only.
    #[serde(rename = "e")]
    pub events: Vec<KeyspaceEvent>,
    /// Everything up to and including this revision has been examined: pass it as `after` next time. If it is below the
    /// newest revision, there are more events to examine now.
    #[serde(rename = "p")]
    pub position: Revision,
}

/// A change as the log stores it: both versions are shared with the map. At least one of them exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyspaceChange {
    pub(super) revision: Revision,
    pub(super) sub: u32,
    pub(super) key: MapKey,
    /// The new version; `None` for a delete.
    pub(super) version: Option<Arc<KeyVersion>>,
    /// The previous version; `None` for a creation.
    pub(super) previous: Option<Arc<KeyVersion>>,
}

impl KeyspaceChange {
    fn bytes(&self) -> u64 {
        let value = self.previous.as_ref().map_or(0, |previous| previous.value.len());
        EVENT_BYTES + (self.key.len() + value) as u64
    }

    fn event(&self) -> KeyspaceEvent {
        let previous = self.previous.as_deref().cloned();
        let kind = match (&self.version, previous) {
            (Some(version), previous) => EventKind::Put {
                version: KeyVersion::clone(version),
                previous,
            },
            (None, Some(previous)) => EventKind::Delete { previous },
            (None, None) => unreachable!("a change writes or deletes; History::record is given nothing else"),
        };
        KeyspaceEvent {
            revision: self.revision,
            sub: self.sub,
            key: Bytes::copy_from_slice(&self.key),
            kind,
        }
    }
}

/// The log of changes. The state at a revision is the newest state, except for the keys that changed since: for each of
/// them, it is the previous version of its first change after that revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyspaceHistory {
    log: Vector<KeyspaceChange>,
    bytes: u64,
    /// All events of this revision and of those above it are in the log.
    complete_from: Revision,
}

impl KeyspaceHistory {
    pub(super) fn new() -> Self {
        Self {
            log: Vector::new(),
            bytes: 0,
            complete_from: FIRST_REVISION,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.log.len()
    }

    pub(super) fn complete_from(&self) -> Revision {
        self.complete_from
    }

    /// Appends a change, which has a new version, a previous one, or both, and comes after all others.
    pub(super) fn record(&mut self, change: KeyspaceChange) {
        debug_assert!(
            change.version.is_some() || change.previous.is_some(),
            "a change writes or deletes"
        );
        self.bytes += change.bytes();
        self.log.push_back(change);
    }

    /// Drops the events before `revision`, the oldest that can still be read. Those of the revision itself stay,
    /// because a watch may start at it. Costs what it drops.
    pub(super) fn compact(&mut self, revision: Revision) -> u64 {
        let mut dropped = 0;
        while self.log.front().is_some_and(|change| change.revision < revision) {
            if let Some(change) = self.log.pop_front() {
                self.bytes = self.bytes.saturating_sub(change.bytes());
                dropped += 1;
            }
        }
        self.complete_from = self.complete_from.max(revision);
        dropped
    }

    /// Removes and returns the oldest change, without keeping the history readable: for a caller that consumes the log.
    pub(super) fn take_oldest(&mut self) -> Option<KeyspaceChange> {
        self.log.pop_front()
    }

    /// Drops everything; `complete_from` is the first revision whose events will be complete again.
    pub(super) fn cut(&mut self, complete_from: Revision) {
        *self = Self {
            complete_from,
            ..Self::new()
        };
    }

    /// Returns a key's version at `revision` if it changed since: `None` if it did not, `Some(None)` if it did not
    /// exist.
    pub(super) fn before(&self, key: &[u8], revision: Revision) -> Option<Option<&KeyVersion>> {
        self.since(revision)
            .find(|change| change.key == key)
            .map(|change| change.previous.as_deref())
    }

    /// Returns the versions at `revision` of those keys in a range that changed since, in key order.
    pub(super) fn before_in(&self, range: &KeyRange, revision: Revision) -> BTreeMap<&MapKey, Option<&KeyVersion>> {
        let mut before = BTreeMap::new();
        for change in self.since(revision).filter(|change| range.contains(&change.key)) {
            before.entry(&change.key).or_insert(change.previous.as_deref());
        }
        before
    }

    /// Returns all changes, in order.
    pub(super) fn changes(&self) -> impl Iterator<Item = &KeyspaceChange> {
        self.log.iter()
    }

    fn since(&self, revision: Revision) -> impl Iterator<Item = &KeyspaceChange> {
        self.log.focus().narrow(self.position(revision)..).into_iter()
    }

    /// The index of the first change above `after`.
    fn position(&self, after: Revision) -> usize {
        if self.log.back().is_none_or(|last| last.revision <= after) {
            return self.log.len();
        }
        let mut log = self.log.focus();
        let (mut low, mut high) = (0, log.len());
        while low < high {
            let middle = low + (high - low) / 2;
            if log.index(middle).revision <= after {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn events(
        &self,
        keep: impl Fn(&KeyspaceChange) -> bool,
        after: Revision,
        limit: usize,
        newest: Revision,
    ) -> KeyspaceEvents {
        let mut events: Vec<KeyspaceEvent> = Vec::new();
        let mut position = after;
        // Length of `events` when the current revision began.
        let mut whole = 0;
        let start = self.position(after);
        if start == self.log.len() {
            return KeyspaceEvents {
                events,
                position: after.max(newest),
            };
        }
        for (examined, change) in self.log.focus().narrow(start..).into_iter().enumerate() {
            if change.revision != position {
                let full = events.len() >= limit || examined >= EVENTS_EXAMINED_MAX;
                if full && position != after {
                    return KeyspaceEvents { events, position };
                }
                whole = events.len();
            }
            if keep(change) {
                if events.len() >= limit && whole > 0 {
                    events.truncate(whole);
                    return KeyspaceEvents {
                        events,
                        position: change.revision - 1,
                    };
                }
                events.push(change.event());
            }
            position = change.revision;
        }
        KeyspaceEvents {
            events,
            position: after.max(newest),
        }
    }
}

impl KeyspaceView {
    /// Returns the events after a revision, in order.
    ///
    /// Whole revisions only: at most `limit` events, unless the first revision alone has more; it is then returned
    /// completely. An empty result means that nothing happened yet, also if `after` is in the future.
    ///
    /// # Errors
    /// [`HistoryCompacted`] if events after `after` have been dropped: `after + 1` is below the last compaction, or a restore
    /// has ended all watches. The watcher has to read the state again.
    pub fn events_after(&self, after: Revision, limit: usize) -> Result<Vec<KeyspaceEvent>, HistoryCompacted> {
        self.events_kept(|_| true, after, limit).map(|events| events.events)
    }

    /// Returns the events in a range after a revision, and the position up to which it looked.
    ///
    /// As [`Self::events_after`]; besides, it examines a bounded number of events in one call, whether or not they are
    /// in the range. So an empty result with a position below the newest revision means: call again from there.
    ///
    /// # Errors
    /// As [`Self::events_after`].
    pub fn events_in(
        &self,
        range: &KeyRange,
        after: Revision,
        limit: usize,
    ) -> Result<KeyspaceEvents, HistoryCompacted> {
        self.events_kept(|change| range.contains(&change.key), after, limit)
    }

    /// Returns the events of some keys after a revision: as [`Self::events_in`], for keys that form no range.
    ///
    /// # Errors
    /// As [`Self::events_after`].
    pub fn events_of(
        &self,
        keep: impl Fn(&[u8]) -> bool,
        after: Revision,
        limit: usize,
    ) -> Result<KeyspaceEvents, HistoryCompacted> {
        self.events_kept(|change| keep(&change.key), after, limit)
    }

    /// The lowest revision that may be passed as `after`.
    pub fn oldest_position(&self) -> Revision {
        self.history.complete_from() - 1
    }

    fn events_kept(
        &self,
        keep: impl Fn(&KeyspaceChange) -> bool,
        after: Revision,
        limit: usize,
    ) -> Result<KeyspaceEvents, HistoryCompacted> {
        if after < self.oldest_position() {
            return Err(HistoryCompacted {
                oldest: self.history.complete_from(),
            });
        }
        Ok(self.history.events(keep, after, limit, self.revision))
    }
}
