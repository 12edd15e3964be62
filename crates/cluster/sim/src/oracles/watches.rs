//! etcd's guarantees for a watch: ordered, unique, atomic, reliable, resumable, bookmarkable
//! (etcd, *API guarantees*, Watch APIs).

use std::collections::BTreeMap;

use super::Violation;
use crate::history::{ClientRecords, WatchRecord};
use crate::ledger::{CommittedHistory, KnownRevisions, RevisionChanges};

/// Checks all watches, including those that resumed after another one.
pub fn check(records: &ClientRecords, truth: &CommittedHistory) -> Result<(), Violation> {
    let known = truth.known();
    for watched in &records.watches {
        if let Err(what) = one(watched, truth, &known) {
            let what = format!(
                "watcher {} on node-{} after revision {}: {what}",
                watched.watcher, watched.place, watched.after
            );
            return Err(Violation::of("watches", what));
        }
    }
    Ok(())
}

fn one(watched: &WatchRecord, truth: &CommittedHistory, known: &KnownRevisions) -> Result<(), String> {
    let mut told: BTreeMap<u64, RevisionChanges> = BTreeMap::new();
    let mut last = (watched.after, u32::MAX);
    let mut bookmarks = watched.bookmarks.iter().peekable();
    let mut bookmark = watched.after;
    for (number, batch) in watched.batches.iter().enumerate() {
        while let Some((_, revision)) = bookmarks.next_if(|(behind, _)| *behind <= number) {
            bookmark = bookmark.max(*revision);
        }
        // Atomic: the changes of one revision arrive in one batch.
        if let Some(event) = batch.first().filter(|event| event.revision == last.0) {
            return Err(format!("received revision {} in two parts", event.revision));
        }
        for event in batch {
            if event.revision <= bookmark {
                return Err(format!(
                    "received revision {} after a bookmark at {bookmark}",
                    event.revision
                ));
            }
            let at = (event.revision, event.sub);
            if event.revision <= watched.after {
                return Err(format!("received revision {}, which it had already", event.revision));
            }
            if at <= last {
                return Err(format!("received {at:?} after {last:?}: out of order, or repeated"));
            }
            last = at;
            let value = match &event.kind {
                revoada_core::keyspace::EventKind::Put { version, .. } => Some(version.value.clone()),
                revoada_core::keyspace::EventKind::Delete { .. } => None,
            };
            told.entry(event.revision).or_default().insert(event.key.clone(), value);
        }
    }
    let until = watched.position.max(last.0);
    if until <= watched.after {
        return Ok(());
    }
    for (revision, changes) in truth.changes.range(watched.after + 1..=until) {
        let wanted: RevisionChanges = changes
            .iter()
            .filter(|(key, _)| key.starts_with(&watched.prefix))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let got = told.remove(revision).unwrap_or_default();
        if wanted != got {
            return Err(format!(
                "revision {revision} changed {wanted:?}, and it received {got:?}"
            ));
        }
    }
    match told
        .into_iter()
        .find(|(revision, _)| known.is_change(*revision) || truth.wholes.range(revision..).next().is_none())
    {
        None => Ok(()),
        Some((revision, changes)) => Err(format!(
            "received revision {revision}, which does not exist: {changes:?}"
        )),
    }
}
