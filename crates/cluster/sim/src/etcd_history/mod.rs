//! Histories of clients of the etcd API of real processes, checked by the oracles of the simulation.
//!
//! Every response of etcd contains its revision, so the clients' records have the form that the oracles of the
//! simulation expect: no order has to be searched for. The committed changes are read from the cluster at the end, by
//! one watch from the first revision on each node; two nodes that differ contradict each other. [`answers`] adds checks
//! that only etcd's responses allow: the events of one revision in one response, the previous value, the version,
//! bookmarks. Rejected: taking the acknowledged writes for the committed ones. A watch that reports a write without an
//! answer would then look wrong.

pub mod answers;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use revoada_core::keyspace::{KeyspaceEvent, Revision};

use crate::history::{ClientRecords, WatchRecord};
use crate::ledger::{CommittedHistory, RevisionChanges};
use crate::oracles::{Violation, durable, exactly_once, linearizable, monotonic, watches};
use crate::wire::MachineIndex;
use answers::{EtcdWatchOptions, replay};

/// The oracle that reports contradictions between the nodes' whole histories.
const WHOLE: &str = "state-machine-safety";

/// One watch through the etcd API, from its creation to its end.
#[derive(Debug, Clone)]
pub struct EtcdWatch {
    /// The watching client.
    pub watcher: usize,
    /// The node.
    pub place: MachineIndex,
    /// The revision after which it began.
    pub after: Revision,
    /// The prefix of the watched keys.
    pub prefix: Bytes,
    /// The options of the request.
    pub wants: EtcdWatchOptions,
    /// The responses, in order.
    pub answers: Vec<EtcdWatchResponse>,
}

/// One response to a watch.
#[derive(Debug, Clone, PartialEq)]
pub enum EtcdWatchResponse {
    /// Events; with `goes_on`, the next response continues them.
    Events {
        /// The response is a fragment, and not the last one.
        goes_on: bool,
        /// The events. The version of a deletion is empty except for its revision.
        events: Vec<KeyspaceEvent>,
    },
    /// A bookmark: the watch has delivered everything up to this revision.
    Progress(Revision),
}

/// A write with an unknown outcome: it took effect completely and at most once, or not at all.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct UnacknowledgedWrite {
    /// The keys that it puts; no other write has the same values.
    pub puts: BTreeMap<Bytes, Bytes>,
    /// The keys that it deletes, if they exist.
    pub deletes: BTreeSet<Bytes>,
}

/// Everything that clients recorded.
#[derive(Debug, Default)]
pub struct EtcdHistory {
    /// Writes, reads, failed conditions, observed revisions. The revisions are those in the headers of the responses.
    pub records: ClientRecords,
    /// Writes with an unknown outcome.
    pub attempts: Vec<UnacknowledgedWrite>,
    /// The clients' watches.
    pub watches: Vec<EtcdWatch>,
    /// For each node one watch of all keys from the first revision on, read at the end and closed by a bookmark.
    pub wholes: Vec<EtcdWatch>,
}

impl EtcdHistory {
    /// Checks the history against etcd's guarantees (etcd, *API guarantees*), and returns the first violation.
    pub fn check(mut self) -> Result<(), Violation> {
        let (truth, newest) = self.truth()?;
        let states = replay(&truth);
        for watch in self.wholes.iter().chain(&self.watches) {
            answers::check(watch, &states).map_err(|what| violation_of(watch, &what))?;
        }
        for (wants, group) in by_filter(&self.watches) {
            self.records.watches = group;
            watches::check(&self.records, &shown(&truth, wants))?;
        }
        self.nobody_elses(&truth)?;
        durable::check(&self.records, &truth, newest)?;
        exactly_once::check(&truth)?;
        monotonic::glances(&self.records)?;
        linearizable::check(&self.records, &truth)
    }

    /// Returns the committed changes, on which all nodes have to agree, and the newest revision.
    fn truth(&self) -> Result<(CommittedHistory, Revision), Violation> {
        let mut truth = CommittedHistory::default();
        let mut newest = 0;
        for whole in &self.wholes {
            let told = changes(&answers::assembled(&whole.answers).concat());
            let bookmark = whole.answers.iter().rev().find_map(|answer| match answer {
                EtcdWatchResponse::Progress(revision) => Some(*revision),
                EtcdWatchResponse::Events { .. } => None,
            });
            let until = bookmark.ok_or_else(|| violation_of(whole, "it received no bookmark"))?;
            for revision in 2..=until {
                // Revisions of others than etcd clients change nothing here.
                let did = told.get(&revision).cloned().unwrap_or_default();
                let known = truth.changes.entry(revision).or_insert_with(|| did.clone());
                if *known != did {
                    let what = format!(
                        "node-{} has the changes {did:?} in revision {revision}, and another node has {known:?}",
                        whole.place
                    );
                    return Err(Violation::of(WHOLE, what));
                }
            }
            newest = newest.max(until);
        }
        if newest == 0 {
            return Err(Violation::of(WHOLE, "no node returned the whole history".to_owned()));
        }
        Ok((truth, newest))
    }

    /// Checks that every change belongs to a client's write, acknowledged or of unknown outcome.
    fn nobody_elses(&self, truth: &CommittedHistory) -> Result<(), Violation> {
        let acknowledged: BTreeMap<Revision, &RevisionChanges> = self
            .records
            .writes
            .iter()
            .map(|write| (write.revision, &write.changes))
            .collect();
        for (revision, changes) in truth.changes.iter().filter(|(_, changes)| !changes.is_empty()) {
            let explained = acknowledged.get(revision).is_some_and(|write| *write == changes)
                || self.attempts.iter().any(|attempt| attempt.explains(changes));
            if !explained {
                let what = format!("revision {revision} changed {changes:?}, which no client requested as a whole");
                return Err(Violation::of("exactly-once", what));
            }
        }
        Ok(())
    }
}

impl UnacknowledgedWrite {
    fn explains(&self, changes: &RevisionChanges) -> bool {
        let puts = changes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
        let deleted = changes.iter().filter(|(_, value)| value.is_none());
        puts.eq(&self.puts) && deleted.into_iter().all(|(key, _)| self.deletes.contains(key))
    }
}

fn violation_of(watch: &EtcdWatch, what: &str) -> Violation {
    let what = format!(
        "watcher {} on node-{} after revision {}: {what}",
        watch.watcher, watch.place, watch.after
    );
    Violation::of("watches", what)
}

/// Groups the changes of these events by revision.
fn changes(events: &[KeyspaceEvent]) -> BTreeMap<Revision, RevisionChanges> {
    let mut all: BTreeMap<Revision, RevisionChanges> = BTreeMap::new();
    for event in events {
        let value = answers::value(event).cloned();
        all.entry(event.revision).or_default().insert(event.key.clone(), value);
    }
    all
}

/// Converts the watches for the oracle, grouped by their filters for puts and deletions.
fn by_filter(all: &[EtcdWatch]) -> BTreeMap<(bool, bool), Vec<WatchRecord>> {
    let mut groups: BTreeMap<_, Vec<WatchRecord>> = BTreeMap::new();
    for watch in all {
        let bookmarks = watch.answers.iter().filter_map(|answer| match answer {
            EtcdWatchResponse::Progress(revision) => Some(*revision),
            EtcdWatchResponse::Events { .. } => None,
        });
        let group = groups.entry((watch.wants.puts, watch.wants.deletions)).or_default();
        group.push(WatchRecord {
            watcher: watch.watcher,
            place: watch.place,
            after: watch.after,
            prefix: watch.prefix.clone(),
            position: bookmarks.max().unwrap_or(0),
            batches: answers::assembled(&watch.answers),
            // `answers::check` checks them, together with fragments.
            bookmarks: Vec::new(),
        });
    }
    groups
}

/// Returns the part of the committed changes that a watch with these filters receives.
fn shown(truth: &CommittedHistory, (puts, deletions): (bool, bool)) -> CommittedHistory {
    let wanted = |(_, value): &(&Bytes, &Option<Bytes>)| if value.is_some() { puts } else { deletions };
    let of = |(revision, changes): (&Revision, &RevisionChanges)| {
        let left = changes.iter().filter(wanted);
        (
            *revision,
            left.map(|(key, value)| (key.clone(), value.clone())).collect(),
        )
    };
    let mut left = CommittedHistory::default();
    left.changes.extend(truth.changes.iter().map(of));
    left
}
