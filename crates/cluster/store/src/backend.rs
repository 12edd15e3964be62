//! The trait of all stores of resources: five operations, a snapshot and its restore, and health.
//!
//! The trait is as small as the least able backend (systemd has no old revisions to read), and its [`Capabilities`]
//! state what a backend can do beyond that. Rejected: one trait per capability. A declaration names a backend at run
//! time, and a caller that holds `Arc<dyn StoreBackend>` cannot ask it for another trait.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::resource::{KindSelector, LabelSelector, Resource, ResourceRef};

use crate::capability::Capabilities;
use crate::error::StoreError;
use crate::health::BackendHealth;
use crate::lazy_resource::LazyResource;
use crate::limits::APPLY_RESOURCES_MAX;
use crate::resources::{ApplyResult, KindFilter, StoredResource};
use crate::version_log::ResourceAuthor;
use crate::watch::{WatchRequest, WatchStream};

/// Resources to apply, and the conditions for it.
#[derive(Debug, Clone)]
pub struct ApplyRequest {
    /// The resources, in the order in which they are applied: each is a transaction of its own.
    pub resources: Vec<Resource>,
    /// Apply only if the resource was last changed at this revision; 0 means that it must not exist.
    /// Only together with exactly one resource, else the request is invalid.
    pub if_revision: Option<u64>,
    /// Return what would happen, and change nothing.
    pub dry_run: bool,
}

impl ApplyRequest {
    /// Applies one resource, whatever its present revision.
    pub fn one(resource: Resource) -> Self {
        Self::many(vec![resource])
    }

    /// Applies each of `resources`, whatever its present revision.
    pub fn many(resources: Vec<Resource>) -> Self {
        Self {
            resources,
            if_revision: None,
            dry_run: false,
        }
    }

    /// The same, only if the resource was last changed at `revision` (0: must not exist).
    #[must_use]
    pub fn if_revision(mut self, revision: u64) -> Self {
        self.if_revision = Some(revision);
        self
    }

    /// The same as a dry run.
    #[must_use]
    pub fn dry_run(mut self) -> Self {
        self.dry_run = true;
        self
    }

    /// Validates the number of resources.
    ///
    /// # Errors
    /// `Invalid` for an expected revision without exactly one resource; `Exhausted` above [`APPLY_RESOURCES_MAX`].
    pub fn validate_count(&self) -> Result<(), StoreError> {
        let count = self.resources.len();
        if self.if_revision.is_some() && count != 1 {
            return Err(StoreError::invalid(format_args!(
                "an expected revision applies to one resource, but the request has {count}"
            )));
        }
        if count > APPLY_RESOURCES_MAX {
            return Err(StoreError::exhausted(format_args!(
                "one apply accepts at most {APPLY_RESOURCES_MAX} resources, but the request has {count}"
            )));
        }
        Ok(())
    }
}

/// Revision and consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadOptions {
    /// Read the state at this revision; needs `ReadAtRevision`. None reads the newest.
    pub revision: Option<u64>,
    /// Answer from the state at hand, without confirming that it is the newest. Default: linearizable.
    pub stale: bool,
}

impl ReadOptions {
    /// The newest state, linearizable.
    pub const LINEARIZABLE: Self = Self {
        revision: None,
        stale: false,
    };
    /// The state at hand, possibly stale.
    pub const STALE: Self = Self {
        revision: None,
        stale: true,
    };

    /// A linearizable read of the state at `revision`.
    pub const fn at(revision: u64) -> Self {
        Self {
            revision: Some(revision),
            stale: false,
        }
    }
}

/// Resources to list, and the page to return.
#[derive(Debug, Clone, Default)]
pub struct ListRequest {
    /// The kinds.
    pub kind: KindFilter,
    /// The namespace; none for all, empty for resources without one. If the system puts such resources into a default
    /// namespace, the list includes everything in it.
    pub namespace: Option<String>,
    /// The name; none for any. It is meant for a kind whose group is not known: otherwise a get is cheaper.
    pub name: Option<String>,
    /// The labels; none for any.
    pub selector: Option<LabelSelector>,
    /// The most items in this page; none, and anything above [`LIST_PAGE_ITEMS_MAX`], means that maximum. A page with a
    /// selector may be shorter, and is never empty before the last.
    ///
    /// [`LIST_PAGE_ITEMS_MAX`]: crate::limits::LIST_PAGE_ITEMS_MAX
    pub limit: Option<usize>,
    /// Token of the previous page ([`ResourcePage::continue_token`]). The other fields must be the same as for that page.
    pub continue_token: Option<String>,
    /// Revision and consistency of the read. With a continue token the revision is the first page's, and `revision`
    /// must be none or that.
    pub read: ReadOptions,
}

impl ListRequest {
    /// Everything of this kind.
    pub fn of(kind: KindFilter) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq)]
pub struct ResourcePage {
    /// The revision of all pages.
    pub revision: u64,
    /// In the order of group, kind, namespace, name.
    pub items: Vec<StoredResource>,
    /// Token for the next page; none on the last. Opaque, and valid only for the backend that returned it.
    pub continue_token: Option<String>,
    /// Number of items behind this page, if the backend knows it without reading them.
    pub remaining: Option<u64>,
}

/// Result of a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeleteResult {
    /// The revision that deleted it.
    pub revision: u64,
}

/// Summary of a snapshot that was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotResult {
    /// The revision that it shows.
    pub revision: u64,
    /// The number of entries in its resource section.
    pub entries: u64,
}

/// Result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreResult {
    /// The store's revision after the restore: larger than any that it ever returned, and than the snapshot's.
    pub revision: u64,
    /// The number of resources in the snapshot.
    pub entries: u64,
}

/// A store of resources.
///
/// To ensure correctness:
/// - A revision is assigned once, and never decreases, not even by a restore or a restart.
/// - An operation that returned `Ok` is visible to every later linearizable read, and is as durable as the capabilities
///   declare.
/// - A mutation that may or may not have happened is `OutcomeUnknown`, never `Unavailable`.
/// - Every operation may be cancelled by dropping its future; a mutation that was dropped may or may not happen.
///
/// Every operation may fail with `Unavailable`, `Denied` or `Unauthenticated`; its own comment lists the other errors.
#[async_trait]
pub trait StoreBackend: Send + Sync {
    /// The name used in declarations and outputs: `openraft`, `memory`, `folder`, …
    fn name(&self) -> &str;

    /// Returns the capabilities of this backend.
    fn capabilities(&self) -> Capabilities;

    /// Creates or updates resources, each in its own transaction, in order, stopping at the first that fails; if any
    /// was applied before it, the error is `PartlyApplied`.
    ///
    /// A resource that is [`Unchanged`](crate::ApplyAction::Unchanged) takes no revision.
    ///
    /// Errors: `AlreadyExists` (`if_revision` 0), `Conflict`, `Invalid`, `Exhausted`, `OutcomeUnknown`.
    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError>;

    /// Reads one resource. Errors: `NotFound`, `Compacted`, `Invalid` (a revision in the future).
    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError>;

    /// Reads one resource as [`Self::get`] does, for a caller that may not need its parsed content.
    async fn get_lazily(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        self.get(reference, options).await.map(LazyResource::from)
    }

    /// Reads one page of resources. Errors: `Compacted` (also of a continue token), `Invalid` (a token of another
    /// request or backend, a revision in the future).
    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError>;

    /// Returns the kinds of which there are resources, sorted; a system with a catalog of kinds adds those. Errors:
    /// as for [`Self::list`]. The default reads every resource.
    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        let mut request = ListRequest {
            read,
            ..ListRequest::default()
        };
        let mut kinds = BTreeSet::new();
        loop {
            let page = self.list(request.clone()).await?;
            kinds.extend(
                page.items
                    .into_iter()
                    .map(|one| KindSelector::of(one.resource.reference)),
            );
            request.continue_token = page.continue_token;
            if request.continue_token.is_none() {
                return Ok(kinds);
            }
        }
    }

    /// Deletes one resource, with `if_revision` only if it was last changed then.
    /// Errors: `NotFound`, `Conflict`, `OutcomeUnknown`.
    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError>;

    /// Opens a watch. The stream holds a position and no queue: a watcher that does not read costs nothing, and
    /// receives a `reset` when its position is compacted. Errors: `Invalid` (a position in the future), `Exhausted`
    /// (too many watches). A position that is compacted already is no error: the stream's only event is a reset.
    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError>;

    /// Writes the whole state at one revision as a snapshot into `sink`, without blocking writers. Errors:
    /// `Unavailable` with the sink's error as its source; the sink then holds an incomplete snapshot.
    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError>;

    /// Replaces all resources by those of a snapshot, or changes nothing. Moves the revision past every one that this
    /// store or the snapshot's origin ever assigned, and ends every watch with a reset. Errors: `Invalid` (cut short,
    /// changed, of a newer format), `Exhausted`, `OutcomeUnknown`.
    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError>;

    /// Returns the health of the backend. Never fails: a problem is a check that is not ok.
    async fn health(&self) -> BackendHealth;

    /// Returns this backend with its transactions sent to the log of `author`, if it is on a keyspace. A node calls it
    /// for the backend on its own keyspace; other implementations keep the default.
    #[doc(hidden)]
    fn authored_by(&self, _author: &ResourceAuthor) -> Option<Arc<dyn StoreBackend>> {
        None
    }
}
