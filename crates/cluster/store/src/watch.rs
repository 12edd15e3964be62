//! Requests and events of watches.
//!
//! A watcher pulls. It holds a position in the sequence of events and reads on when it is ready, so a slow one costs no
//! memory, and one whose position was compacted receives a reset. Rejected: a channel per watcher, which either grows
//! without bound or drops events in silence.

use std::pin::Pin;

use futures::Stream;
use revoada_core::resource::LabelSelector;

use crate::error::StoreError;
use crate::resources::{KindFilter, StoredResource};

/// Resources to watch, and the position to start from.
#[derive(Debug, Clone, Default)]
pub struct WatchRequest {
    /// The kinds.
    pub kind: KindFilter,
    /// The namespace, as in a [`ListRequest`](crate::ListRequest).
    pub namespace: Option<String>,
    /// The name; none for any.
    pub name: Option<String>,
    /// The labels; none for any. A resource whose labels change into the selection counts as added, and one whose
    /// labels change out of it as deleted.
    pub selector: Option<LabelSelector>,
    /// Resume after this revision: exactly the events of later ones. Without it the present resources come first, as
    /// added, then a bookmark.
    pub after: Option<u64>,
}

impl WatchRequest {
    /// Watches everything of this kind, beginning with the present resources.
    pub fn of(kind: KindFilter) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    /// The same, resuming after `revision`.
    #[must_use]
    pub fn after(mut self, revision: u64) -> Self {
        self.after = Some(revision);
        self
    }
}

/// An event of a watch.
#[derive(Debug, Clone, PartialEq)]
pub enum WatchEvent {
    /// A resource was created, or entered the selection.
    Added(StoredResource),
    /// A resource changed.
    Modified(StoredResource),
    /// A resource was deleted, or left the selection.
    Deleted {
        /// The revision of that change.
        revision: u64,
        /// The resource before it left the selection.
        last: StoredResource,
    },
    /// The watcher has every event up to this revision: a watch may be resumed after it.
    Bookmark {
        /// The revision.
        revision: u64,
    },
    /// Events are missing; the watcher has to start again without a position. Always the last event.
    Reset {
        /// The store's revision at that time.
        revision: u64,
    },
}

impl WatchEvent {
    /// The name used in every output: `added`, `modified`, `deleted`, `bookmark`, `reset`.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Added(_) => "added",
            Self::Modified(_) => "modified",
            Self::Deleted { .. } => "deleted",
            Self::Bookmark { .. } => "bookmark",
            Self::Reset { .. } => "reset",
        }
    }

    /// The revision of the event.
    pub const fn revision(&self) -> u64 {
        match self {
            Self::Added(got) | Self::Modified(got) => got.revision,
            Self::Deleted { revision, .. } | Self::Bookmark { revision } | Self::Reset { revision } => *revision,
        }
    }

    /// The resource of the event: as it is now, or as it was before it was deleted.
    pub const fn object(&self) -> Option<&StoredResource> {
        match self {
            Self::Added(got) | Self::Modified(got) | Self::Deleted { last: got, .. } => Some(got),
            Self::Bookmark { .. } | Self::Reset { .. } => None,
        }
    }
}

/// The events of a watch, in the order of their revisions; the present resources come in the order of a list.
///
/// It ends after a reset or an error and never otherwise, except when the store is shut down. Dropping it closes the
/// watch; polling may be abandoned at any point without losing an event.
pub type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchEvent, StoreError>> + Send>>;
