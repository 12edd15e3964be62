//! Watches of resources: the events of keys, converted and filtered by labels.
//!
//! A watch has two phases: the present resources, in pages at one revision, then the later events. It holds its
//! position (a key in the first phase, a revision in the second) and at most one pull's worth of events.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use revoada_core::keyspace::{
    EventKind, KeyVersion, KeyspaceEvent, KeyspaceView, RangeQuery, Revision, RevisionReadError,
};
use revoada_core::resource::ResourceRef;

use super::list::ResourceScope;
use super::{WatchOpen, got};
use crate::error::StoreError;
use crate::keyspace::{KeyEventStream, KeyEvents, Keyspace, watch_keys};
use crate::limits::{SCAN_ENTRIES_MAX, WATCH_BOOKMARK_REVISIONS};
use crate::resources::StoredResource;
use crate::watch::{WatchEvent, WatchRequest, WatchStream};

/// Opens a watch. `view` has to be linearizable; `unstated` as for [`ResourceScope::of`].
pub(super) fn open<K: Keyspace + ?Sized + 'static>(
    keyspace: Arc<K>,
    view: &KeyspaceView,
    request: WatchRequest,
    unstated: Option<&str>,
    open: WatchOpen,
) -> Result<WatchStream, StoreError> {
    let newest = view.revision();
    if let Some(after) = request.after.filter(|after| *after > newest) {
        return Err(StoreError::invalid(format_args!(
            "revision {after} is in the future; the newest is {newest}"
        )));
    }
    let (namespace, name) = (request.namespace.as_deref(), request.name.as_deref());
    let part = ResourceScope::of(&request.kind, namespace, name, unstated);
    let phase = match request.after {
        Some(after) => WatchPhase::events(&keyspace, &part, after),
        None => WatchPhase::Present {
            revision: newest,
            after: None,
        },
    };
    let sent_until = request.after.unwrap_or(newest);
    let watch = ResourceWatch {
        keyspace,
        part,
        request,
        phase,
        ready: VecDeque::new(),
        sent_until,
        _open: open,
    };
    Ok(Box::pin(futures::stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        if matches!(event, Err(_) | Ok(WatchEvent::Reset { .. })) {
            watch.phase = WatchPhase::Ended;
            watch.ready.clear();
        }
        Some((event, watch))
    })))
}

enum WatchPhase {
    /// Sends the present resources at a revision, from behind a key.
    Present {
        revision: Revision,
        after: Option<Bytes>,
    },
    /// Sends later events.
    Events(KeyEventStream),
    Ended,
}

impl WatchPhase {
    fn events<K: Keyspace + ?Sized + 'static>(keyspace: &Arc<K>, part: &ResourceScope, after: Revision) -> Self {
        Self::Events(watch_keys(Arc::clone(keyspace), part.range.clone(), after))
    }
}

struct ResourceWatch<K: ?Sized> {
    keyspace: Arc<K>,
    part: ResourceScope,
    request: WatchRequest,
    phase: WatchPhase,
    /// Events that were read and not yet sent.
    ready: VecDeque<WatchEvent>,
    /// The revision of the newest event that was sent, or the start of the watch.
    sent_until: Revision,
    _open: WatchOpen,
}

impl<K: Keyspace + ?Sized + 'static> ResourceWatch<K> {
    async fn next(&mut self) -> Option<Result<WatchEvent, StoreError>> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.sent_until = self.sent_until.max(event.revision());
                return Some(Ok(event));
            }
            let filled = match &mut self.phase {
                WatchPhase::Ended => return None,
                WatchPhase::Present { revision, after } => {
                    let (revision, after) = (*revision, after.take());
                    self.read_present(revision, after)
                }
                WatchPhase::Events(events) => {
                    let events = events.next().await?;
                    self.read_events(events)
                }
            };
            if let Err(error) = filled {
                return Some(Err(error));
            }
        }
    }

    /// Reads the next page of the present resources; a bookmark follows the last one.
    fn read_present(&mut self, revision: Revision, after: Option<Bytes>) -> Result<(), StoreError> {
        let view = self.keyspace.view_at_hand();
        let query = RangeQuery {
            revision: Some(revision),
            limit: SCAN_ENTRIES_MAX as u64,
            after,
            ..RangeQuery::of(self.part.range.clone())
        };
        let read = match view.range(&query) {
            Ok(read) => read,
            Err(RevisionReadError::Compacted { .. }) => {
                self.ready.push_back(WatchEvent::Reset {
                    revision: view.revision(),
                });
                return Ok(());
            }
            Err(error @ RevisionReadError::Future { .. }) => {
                return Err(StoreError::unavailable_because(
                    "the state of this node was rolled back to an earlier revision",
                    error,
                ));
            }
        };
        for entry in &read.entries {
            let Some(reference) = self.part.reference(&entry.key) else {
                continue;
            };
            let got = got(&reference, &entry.version)?;
            if self.selects(&got) {
                self.ready.push_back(WatchEvent::Added(got));
            }
        }
        self.phase = match read.entries.last().filter(|_| read.more) {
            Some(last) => WatchPhase::Present {
                revision,
                after: Some(last.key.clone()),
            },
            None => {
                self.ready.push_back(WatchEvent::Bookmark { revision });
                WatchPhase::events(&self.keyspace, &self.part, revision)
            }
        };
        Ok(())
    }

    fn read_events(&mut self, events: KeyEvents) -> Result<(), StoreError> {
        match events {
            KeyEvents::Changed(events) => {
                for event in events {
                    if let Some(reference) = self.part.reference(&event.key) {
                        let event = self.event_for(reference, &event)?;
                        self.ready.extend(event);
                    }
                }
            }
            KeyEvents::Progress(revision) if revision.saturating_sub(self.sent_until) >= WATCH_BOOKMARK_REVISIONS => {
                self.ready.push_back(WatchEvent::Bookmark { revision });
            }
            KeyEvents::Progress(_) => {}
            KeyEvents::Compacted { .. } => {
                let revision = self.keyspace.view_at_hand().revision();
                self.ready.push_back(WatchEvent::Reset { revision });
            }
        }
        Ok(())
    }

    /// Converts the change of a key into the event that this watcher sees: a change of labels can add a resource to the
    /// selection or remove it.
    fn event_for(&self, reference: ResourceRef, event: &KeyspaceEvent) -> Result<Option<WatchEvent>, StoreError> {
        let selected = |version: Option<&KeyVersion>| -> Result<Option<StoredResource>, StoreError> {
            let got = version.map(|version| got(&reference, version)).transpose()?;
            Ok(got.filter(|got| self.selects(got)))
        };
        let (before, now) = match &event.kind {
            EventKind::Put { version, previous } => {
                // Without a selector only the existence of the previous version matters, which needs no decoding. A
                // resource that existed before its mirror keeps its older revision; the event carries its own, because
                // the revisions of a watch never decrease.
                let now = selected(Some(version))?.map(|now| StoredResource {
                    revision: event.revision,
                    ..now
                });
                if self.request.selector.is_none() {
                    return Ok(now.map(|now| {
                        if previous.is_some() {
                            WatchEvent::Modified(now)
                        } else {
                            WatchEvent::Added(now)
                        }
                    }));
                }
                (selected(previous.as_ref())?, now)
            }
            EventKind::Delete { previous } => (selected(Some(previous))?, None),
        };
        Ok(match (before, now) {
            (None, None) => None,
            (None, Some(now)) => Some(WatchEvent::Added(now)),
            (Some(_), Some(now)) => Some(WatchEvent::Modified(now)),
            (Some(last), None) => Some(WatchEvent::Deleted {
                revision: event.revision,
                last,
            }),
        })
    }

    fn selects(&self, got: &StoredResource) -> bool {
        self.request
            .selector
            .as_ref()
            .is_none_or(|selector| selector.matches(&got.resource))
    }
}
