//! Checks of the responses to a watch, each alone and in their order.

use std::collections::BTreeMap;

use bytes::Bytes;
use revoada_core::keyspace::{EventKind, KeyVersion, KeyspaceEvent, Revision};

use super::{EtcdWatch, EtcdWatchResponse};
use crate::ledger::CommittedHistory;

/// Options of a watch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdWatchOptions {
    /// Events include the previous value (`prev_kv`).
    pub previous: bool,
    /// Large responses are split (`fragment`).
    pub fragments: bool,
    /// Puts are included: no filter NOPUT.
    pub puts: bool,
    /// Deletions are included: no filter NODELETE.
    pub deletions: bool,
}

impl Default for EtcdWatchOptions {
    fn default() -> Self {
        Self {
            previous: false,
            fragments: false,
            puts: true,
            deletions: true,
        }
    }
}

/// The versions of each key by revision; none for a deletion.
pub(super) type KeyVersions = BTreeMap<Bytes, BTreeMap<Revision, Option<KeyVersion>>>;

/// Returns the value that an event puts; `None` for a deletion.
pub(super) fn value(event: &KeyspaceEvent) -> Option<&Bytes> {
    match &event.kind {
        EventKind::Put { version, .. } => Some(&version.value),
        EventKind::Delete { .. } => None,
    }
}

/// Computes every version of every key from the committed changes.
pub(super) fn replay(truth: &CommittedHistory) -> KeyVersions {
    let mut states = KeyVersions::new();
    for (revision, changes) in &truth.changes {
        for (key, value) in changes {
            let versions = states.entry(key.clone()).or_default();
            let before = versions.values().next_back().cloned().flatten();
            let after = value.as_ref().map(|value| KeyVersion {
                create_revision: before.as_ref().map_or(*revision, |before| before.create_revision),
                mod_revision: *revision,
                version: before.map_or(0, |before| before.version) + 1,
                lease: revoada_core::keyspace::NO_LEASE,
                value: value.clone(),
            });
            versions.insert(*revision, after);
        }
    }
    states
}

/// Returns the events of each response, with fragments joined. Fragments without their last one are left out, as a
/// client does.
pub(super) fn assembled(answers: &[EtcdWatchResponse]) -> Vec<Vec<KeyspaceEvent>> {
    let (mut whole, mut parts) = (Vec::new(), Vec::new());
    for answer in answers {
        if let EtcdWatchResponse::Events { goes_on, events } = answer {
            parts.extend(events.iter().cloned());
            if !goes_on {
                whole.push(std::mem::take(&mut parts));
            }
        }
    }
    whole
}

/// Checks that the watch was atomic and bookmarkable, and that its versions are right. The oracle of watches checks for
/// missing, repeated and unordered events.
pub(super) fn check(watch: &EtcdWatch, states: &KeyVersions) -> Result<(), String> {
    let (mut bookmark, mut parts) = (0, false);
    for answer in &watch.answers {
        match answer {
            EtcdWatchResponse::Progress(revision) => {
                if parts {
                    return Err(format!("a bookmark at {revision} came between two fragments"));
                }
                bookmark = bookmark.max(*revision);
            }
            EtcdWatchResponse::Events { goes_on, events } => {
                if *goes_on && !watch.wants.fragments {
                    return Err("it received a fragment, and did not request any".to_owned());
                }
                parts = *goes_on;
                if let Some(event) = events.iter().find(|event| event.revision <= bookmark) {
                    let revision = event.revision;
                    return Err(format!("received revision {revision} after a bookmark at {bookmark}"));
                }
                events.iter().try_for_each(|event| of_event(watch, event, states))?;
            }
        }
    }
    let mut last = watch.after;
    for events in assembled(&watch.answers) {
        let (Some(first), Some(end)) = (events.first(), events.last()) else {
            return Err("it received a response without events".to_owned());
        };
        if first.revision <= last {
            return Err(format!("revision {} is in two responses, or repeated", first.revision));
        }
        last = end.revision;
        let mut told = std::collections::BTreeSet::new();
        if let Some(event) = events.iter().find(|event| !told.insert((event.revision, &event.key))) {
            return Err(format!("received {:?} of revision {} twice", event.key, event.revision));
        }
    }
    Ok(())
}

fn of_event(watch: &EtcdWatch, event: &KeyspaceEvent, states: &KeyVersions) -> Result<(), String> {
    let (key, revision) = (&event.key, event.revision);
    if !key.starts_with(&watch.prefix) {
        return Err(format!("received {key:?}, which it does not watch"));
    }
    let versions = states.get(key);
    let at = versions.and_then(|versions| versions.get(&revision)).cloned().flatten();
    let earlier = versions.and_then(|versions| versions.range(..revision).next_back());
    let before = earlier.and_then(|(_, before)| before.clone());
    let previous = match &event.kind {
        EventKind::Put { version, previous } => {
            if !watch.wants.puts {
                return Err(format!("received a put of {key:?}, which its filter excludes"));
            }
            if at.as_ref() != Some(version) {
                return Err(format!(
                    "{key:?} became {at:?} in revision {revision}, and it received {version:?}"
                ));
            }
            previous.as_ref()
        }
        EventKind::Delete { previous } => {
            if !watch.wants.deletions {
                return Err(format!("received a deletion of {key:?}, which its filter excludes"));
            }
            Some(previous).filter(|previous| previous.version > 0)
        }
    };
    let wanted = before.as_ref().filter(|_| watch.wants.previous);
    if previous == wanted {
        return Ok(());
    }
    Err(format!(
        "before revision {revision} {key:?} was {wanted:?}, and it received {previous:?}"
    ))
}
