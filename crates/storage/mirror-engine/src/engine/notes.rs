//! The facts that an engine remembers but does not depend on, and the weekly comparison that they schedule.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, SystemTime};

use revoada_mirror::{CopyId, Input};
use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};

use super::{DiskWork, Engine, State};
use crate::folder;

const COMPARISON_INTERVAL_S: u64 = 7 * 24 * 3600;
/// The interval at which the writer checks whether a comparison is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    /// The port on which the engine has listened last.
    pub port: u16,
    comparisons: BTreeMap<CopyId, Comparison>,
}

/// The last comparison with another copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Comparison {
    /// Seconds since 1970.
    at_s: u64,
    differing_bytes: u64,
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

impl Notes {
    pub fn read(folder: &Path) -> Self {
        let bytes = std::fs::read(folder.join(folder::NOTES)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Returns the members that differed.
    pub fn differing_bytes(&self, members: &[CopyId]) -> BTreeMap<CopyId, u64> {
        let all = self
            .comparisons
            .iter()
            .map(|(copy, last)| (*copy, last.differing_bytes));
        all.filter(|(copy, bytes)| *bytes > 0 && members.contains(copy))
            .collect()
    }

    /// Returns the members whose last comparison is a week old. The week of a new member begins now.
    fn due(&mut self, mut members: Vec<CopyId>, now_s: u64) -> Vec<CopyId> {
        let first = Comparison {
            at_s: now_s,
            differing_bytes: 0,
        };
        members.retain(|copy| {
            self.comparisons.entry(*copy).or_insert(first).at_s.abs_diff(now_s) >= COMPARISON_INTERVAL_S
        });
        members
    }
}

impl Engine {
    pub(super) fn note_comparison(&self, state: &mut State, copy: CopyId, differing_bytes: u64) {
        let placed = &state.machine.record().copies;
        state.notes.comparisons.retain(|copy, _| placed.contains(copy));
        state.notes.comparisons.insert(
            copy,
            Comparison {
                at_s: now_s(),
                differing_bytes,
            },
        );
        let _ = self.notes_changed.try_send(());
        self.status_changed.notify_all();
    }

    /// A resync may have repaired a difference without reading everything, so only a new comparison can tell.
    pub(super) fn note_resync(&self, state: &mut State, copy: CopyId, sent_bytes: u64) {
        state.resync_sent_bytes += sent_bytes;
        if let Some(last) = state
            .notes
            .comparisons
            .get_mut(&copy)
            .filter(|last| last.differing_bytes > 0)
        {
            last.at_s = 0;
        }
    }

    /// Starts the comparisons that are due, and stores the notes when they have changed.
    pub(super) fn keep_notes(self: Arc<Self>, changed: &Receiver<()>) {
        let mut stored = Notes::read(&self.folder);
        loop {
            let _ = changed.recv_timeout(CHECK_INTERVAL);
            let mut state = self.state.lock();
            if state.machine.open_epoch().is_some() {
                let members = state.other_members();
                for copy in state.notes.due(members, now_s()) {
                    self.feed(&mut state, Input::Compare(copy), DiskWork::Background);
                }
            }
            let notes = state.notes.clone();
            drop(state);
            let (path, bytes) = (
                self.folder.join(folder::NOTES),
                serde_json::to_vec(&notes).unwrap_or_default(),
            );
            if notes != stored && durable_file::write(&path, &bytes, FileReaders::Owner).is_ok() {
                stored = notes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_compared_a_week_after_it_was_first_seen() {
        let (mut notes, members) = (Notes::default(), || vec![CopyId(1)]);
        assert_eq!(notes.due(members(), 100), []);
        assert_eq!(notes.due(members(), 99 + COMPARISON_INTERVAL_S), []);
        assert_eq!(notes.due(members(), 100 + COMPARISON_INTERVAL_S), members());
    }
}
