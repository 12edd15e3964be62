//! Resources on a keyspace: the operations of a backend, written once for every keyspace.
//!
//! Memory, folder and Raft differ in how an operation becomes durable and visible, and in nothing else; so the code is
//! here, on the trait of the keyspace. Each call is one operation, decided where operations are ordered: the comparison
//! with the stored content or the expected revision happens there and costs no round trip of its own. Rejected: read,
//! decide, compare-and-set, which retries under contention and pays two rounds for each write.

mod list;
mod login_secret;
#[cfg(test)]
mod pinned;
mod snapshot;
mod spaces;
mod watch;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyVersion, KeyspaceView, NO_LEASE, OpResult, RangeQuery,
    Revision, RevisionReadError, Txn, TxnAnswer, TxnOp,
};
use revoada_core::resource::{KindSelector, RESOURCE_PREFIX, Resource, ResourceRef, key, stored};

use crate::backend::{
    ApplyRequest, DeleteResult, ListRequest, ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend,
};
use crate::capability::{Capabilities, Capability};
use crate::error::{AlreadyExists, NotFound, PartlyApplied, RevisionCompacted, RevisionConflict, StoreError};
use crate::health::{BackendHealth, HealthCheck};
use crate::keyspace::{Consistency, Keyspace, KeyspaceError, TxnOutcome};
use crate::lazy_resource::{self, LazyResource};
use crate::limits::WATCHES_MAX;
use crate::resources::{ApplyAction, ApplyResult, StoredResource};
use crate::version_log::ResourceAuthor;
use crate::watch::{WatchRequest, WatchStream};

pub use login_secret::{is_etcd_auth_enabled, renew_login_secret};
pub use snapshot::{
    VerifiedSnapshot, WholeSnapshot, describe_contents, read_snapshot, verify_snapshot, write_etcd_snapshot,
    write_first_snapshot, write_snapshot,
};
pub use spaces::SnapshotLease;

/// A backend that keeps resources in a keyspace.
pub struct KeyspaceBackend<K: ?Sized> {
    name: &'static str,
    capabilities: Capabilities,
    keyspace: Arc<K>,
    default_namespace: Option<String>,
    watches: Arc<AtomicU64>,
    /// The author of all writes, if they are recorded.
    author: Option<ResourceAuthor>,
}

impl<K: Keyspace + ?Sized> KeyspaceBackend<K> {
    /// Creates the backend `name` on `keyspace`. The capabilities are the keyspace's to state.
    pub fn on(name: &'static str, capabilities: Capabilities, keyspace: Arc<K>) -> Self {
        Self {
            name,
            capabilities,
            keyspace,
            default_namespace: None,
            watches: Arc::default(),
            author: None,
        }
    }

    /// Sets the namespace into which the system puts resources that name none. Lists and watches of resources without a
    /// namespace then include everything in it.
    #[must_use]
    pub fn with_default_namespace(mut self, namespace: Option<String>) -> Self {
        self.default_namespace = namespace;
        self
    }

    /// The keyspace.
    pub fn keyspace(&self) -> &Arc<K> {
        &self.keyspace
    }

    /// Returns the number of open watches.
    pub fn watches(&self) -> u64 {
        self.watches.load(Ordering::Relaxed)
    }

    /// Counts a watch for as long as the guard lives.
    fn open_watch(&self) -> Result<WatchOpen, StoreError> {
        let open = WatchOpen(Arc::clone(&self.watches));
        if open.0.fetch_add(1, Ordering::Relaxed) >= WATCHES_MAX as u64 {
            return Err(StoreError::exhausted(format_args!(
                "{WATCHES_MAX} watches are open, which is the limit; close some and try again"
            )));
        }
        Ok(open)
    }

    async fn view(&self, options: ReadOptions) -> Result<KeyspaceView, StoreError> {
        let consistency = if options.stale {
            Consistency::Stale
        } else {
            Consistency::Linearizable
        };
        Ok(self.keyspace.view(consistency).await?)
    }

    fn require(&self, capability: Capability) -> Result<(), StoreError> {
        if self.capabilities.has(capability) {
            Ok(())
        } else {
            Err(StoreError::unsupported(self.name, capability))
        }
    }

    /// Executes a transaction that writes or deletes one resource.
    async fn write(&self, txn: Txn) -> Result<TxnOutcome, KeyspaceError> {
        match &self.author {
            Some(author) => author.log.txn(txn, author.now()).await,
            None => self.keyspace.txn(txn).await.map(TxnOutcome::from),
        }
    }

    async fn apply_one(&self, resource: &Resource, if_revision: Option<u64>) -> Result<ApplyResult, StoreError> {
        let reference = &resource.reference;
        let put = TxnOp::Put {
            key: key(reference),
            value: stored::encode(resource),
            lease: NO_LEASE,
            keep_value: false,
            keep_lease: false,
            same_prefix_bytes: stored::same_prefix_bytes(resource),
            previous: false,
        };
        let TxnOutcome { revision, answer } = self.write(conditional(put, reference, if_revision)).await?;
        let (action, revision) = match first(&answer) {
            Some(OpResult::Put { created: true, .. }) => (ApplyAction::Created, revision),
            Some(OpResult::Put { created: false, .. }) => (ApplyAction::Updated, revision),
            Some(OpResult::Unchanged { mod_revision }) => (ApplyAction::Unchanged, *mod_revision),
            result => return Err(not_as_expected(reference, if_revision, result)),
        };
        Ok(ApplyResult {
            reference: reference.clone(),
            action,
            revision,
        })
    }

    /// Returns what `apply_one` would do to the present state.
    async fn apply_one_dry(&self, resource: &Resource, if_revision: Option<u64>) -> Result<ApplyResult, StoreError> {
        let view = self.view(ReadOptions::LINEARIZABLE).await?;
        let there = view.get(&key(&resource.reference));
        if let Some(expected) = if_revision {
            let actual = there.map(|version| version.mod_revision);
            if actual.unwrap_or(0) != expected {
                return Err(conflict(&resource.reference, expected, actual));
            }
        }
        let (action, revision) = match there {
            None => (ApplyAction::Created, view.revision()),
            Some(version) if is_same(&version.value, resource) => (ApplyAction::Unchanged, version.mod_revision),
            Some(_) => (ApplyAction::Updated, view.revision()),
        };
        Ok(ApplyResult {
            reference: resource.reference.clone(),
            action,
            revision,
        })
    }
}

/// Counts one open watch.
struct WatchOpen(Arc<AtomicU64>);

impl Drop for WatchOpen {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns true if applying `resource` over the stored value changes nothing, by the same rule as [`TxnOp::Put`].
fn is_same(there: &[u8], resource: &Resource) -> bool {
    let new = stored::encode(resource);
    match stored::same_prefix_bytes(resource) as usize {
        prefix if prefix <= there.len() && prefix <= new.len() => there[..prefix] == new[..prefix],
        _ => *there == *new,
    }
}

/// Returns the transaction that makes `change` if the resource is at `if_revision`, and otherwise reads its revision.
/// Without a condition it has no read, which every node would store and decode in vain.
fn conditional(change: TxnOp, reference: &ResourceRef, if_revision: Option<Revision>) -> Txn {
    let (compares, otherwise) = match if_revision {
        Some(revision) => (
            vec![last_changed_at(reference, revision)],
            vec![read_numbers(reference)],
        ),
        None => (Vec::new(), Vec::new()),
    };
    Txn {
        compares,
        then: vec![change],
        otherwise,
    }
}

/// Compares the revision of the resource's last change with `revision`; 0 means that it does not exist.
fn last_changed_at(reference: &ResourceRef, revision: Revision) -> Compare {
    Compare {
        range: KeyRange::One(key(reference)),
        target: CompareTarget::Mod(revision),
        relation: CompareRelation::Equal,
    }
}

/// Reads the revisions of a resource without its document.
fn read_numbers(reference: &ResourceRef) -> TxnOp {
    TxnOp::Range(RangeQuery {
        keys_only: true,
        ..RangeQuery::of(KeyRange::One(key(reference)))
    })
}

/// Returns the result of a branch with one operation.
fn first(answer: &TxnAnswer) -> Option<&OpResult> {
    answer.results.first()
}

/// Returns the error of a failed comparison; `result` is what [`read_numbers`] found.
fn not_as_expected(reference: &ResourceRef, expected: Option<u64>, result: Option<&OpResult>) -> StoreError {
    match (expected, result) {
        (Some(expected), Some(OpResult::Range(range))) => conflict(
            reference,
            expected,
            range.entries.first().map(|entry| entry.version.mod_revision),
        ),
        (_, result) => StoreError::outcome_unknown(format_args!("the keyspace answered {result:?} for {reference}")),
    }
}

fn conflict(reference: &ResourceRef, expected: u64, actual: Option<u64>) -> StoreError {
    let reference = reference.clone();
    match (expected, actual) {
        (0, Some(revision)) => AlreadyExists { reference, revision }.into(),
        (expected, actual) => RevisionConflict {
            reference,
            expected,
            actual,
        }
        .into(),
    }
}

/// Decodes a stored resource.
fn got(reference: &ResourceRef, version: &KeyVersion) -> Result<StoredResource, StoreError> {
    Ok(StoredResource {
        resource: lazy_resource::decode(reference, &version.value)?,
        create_revision: version.create_revision,
        revision: version.mod_revision,
        version: version.version,
    })
}

fn unreadable(error: RevisionReadError) -> StoreError {
    match error {
        RevisionReadError::Compacted { asked, oldest } => RevisionCompacted {
            requested: asked,
            oldest,
        }
        .into(),
        RevisionReadError::Future { asked, current } => StoreError::invalid(format_args!(
            "revision {asked} is in the future; the newest is {current}"
        )),
    }
}

/// Validates a reference that comes from a flag or a path instead of a document.
fn check(reference: &ResourceRef) -> Result<(), StoreError> {
    reference
        .check()
        .map_err(|refusal| StoreError::invalid_because("the reference is not valid", refusal).about(reference))
}

#[async_trait]
impl<K: Keyspace + ?Sized + 'static> StoreBackend for KeyspaceBackend<K> {
    fn name(&self) -> &str {
        self.name
    }

    fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        request.validate_count()?;
        let ApplyRequest {
            resources,
            if_revision,
            dry_run,
        } = request;
        resources.iter().try_for_each(|resource| check(&resource.reference))?;

        let mut applied = Vec::with_capacity(resources.len());
        for resource in &resources {
            let one = if dry_run {
                self.apply_one_dry(resource, if_revision).await
            } else {
                self.apply_one(resource, if_revision).await
            };
            match one {
                Ok(one) => applied.push(one),
                Err(error) if applied.is_empty() || dry_run => return Err(error.about(&resource.reference)),
                Err(error) => {
                    let failed = resource.reference.clone();
                    return Err(PartlyApplied {
                        applied,
                        failed,
                        source: Box::new(error),
                    }
                    .into());
                }
            }
        }
        Ok(applied)
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.get_lazily(reference, options).await?.parse()
    }

    async fn get_lazily(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        check(reference)?;
        let view = self.view(options).await?;
        let version = match options.revision {
            Some(revision) => view.get_at(&key(reference), revision).map_err(unreadable)?,
            None => view.get(&key(reference)),
        };
        let version = version.ok_or_else(|| NotFound {
            reference: reference.clone(),
        })?;
        LazyResource::encoded(reference.clone(), version)
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        let view = self.view(request.read).await?;
        list::page(&view, &request, self.default_namespace.as_deref()).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        let view = self.view(read).await?;
        list::kinds(&view, read.revision).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        check(reference)?;
        if if_revision == Some(0) {
            return Err(StoreError::invalid(
                "revision 0 means that the resource does not exist; specify its current revision to delete it",
            ));
        }
        let delete = TxnOp::delete(KeyRange::One(key(reference)));
        let TxnOutcome { revision, answer } = self.write(conditional(delete, reference, if_revision)).await?;
        match first(&answer) {
            Some(OpResult::Deleted { count: 0, .. }) => Err(NotFound {
                reference: reference.clone(),
            }
            .into()),
            Some(OpResult::Deleted { .. }) => Ok(DeleteResult { revision }),
            // A resource that does not exist is `NotFound`, whatever revision was expected.
            Some(OpResult::Range(range)) if range.entries.is_empty() => Err(NotFound {
                reference: reference.clone(),
            }
            .into()),
            result => Err(not_as_expected(reference, if_revision, result)),
        }
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.require(Capability::Watch)?;
        let open = self.open_watch()?;
        let view = self.view(ReadOptions::LINEARIZABLE).await?;
        let unstated = self.default_namespace.as_deref();
        watch::open(Arc::clone(&self.keyspace), &view, request, unstated, open)
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        let view = self.view(ReadOptions::LINEARIZABLE).await?;
        let extras = self.keyspace.snapshot_extras();
        let written = write_snapshot(&view, self.name, extras, None, sink).await?;
        Ok(SnapshotResult {
            revision: written.revision,
            entries: written.entries,
        })
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        snapshot::restore(&*self.keyspace, source).await
    }

    async fn health(&self) -> BackendHealth {
        let view = self.keyspace.view_at_hand();
        let query = RangeQuery {
            count_only: true,
            ..RangeQuery::of(KeyRange::Prefix(RESOURCE_PREFIX.into()))
        };
        let resource_count = view.range(&query).map_or(0, |range| range.count);
        let reads = match self.keyspace.view(Consistency::Linearizable).await {
            Ok(view) => (true, format!("reads are served at revision {}", view.revision())),
            Err(error) => (false, error.to_string()),
        };
        let mut checks = vec![HealthCheck {
            name: "reads".to_owned(),
            ok: reads.0,
            detail: reads.1,
        }];
        checks.extend(self.keyspace.checks().await);
        BackendHealth {
            checks,
            resource_count,
            subscriber_count: self.watches(),
            freshness_ms: self.keyspace.freshness_ms(),
        }
    }

    fn authored_by(&self, author: &ResourceAuthor) -> Option<Arc<dyn StoreBackend>> {
        Some(Arc::new(Self {
            name: self.name,
            capabilities: self.capabilities,
            keyspace: Arc::clone(&self.keyspace),
            default_namespace: self.default_namespace.clone(),
            watches: Arc::clone(&self.watches),
            author: Some(author.clone()),
        }))
    }
}

/// Yields to other tasks of the same thread: a scan of a large store does so between its pages.
async fn give_way() {
    let mut given = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut given, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}
