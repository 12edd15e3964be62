//! Records the changes of a backend outside the cluster's keyspace.
//!
//! It reads a resource before the write, and reports both to the cluster afterwards. Neither step can fail the write or
//! hold it up for long: such a backend also works while the cluster has no majority. A change that is not recorded has no
//! author. Rejected: writing with the revision that was read, which would turn a plain apply into a conflict.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use revoada_core::resource::{KindSelector, ResourceRef, stored};
use revoada_core::versions::{ReplacedVersion, ReportedChange, VersionAction, VersionMark, fingerprint, is_secret};
use tokio::time::timeout;

use super::{ResourceAuthor, ResourceHome};
use crate::backend::{
    ApplyRequest, DeleteResult, ListRequest, ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend,
};
use crate::capability::{Capabilities, Capability};
use crate::error::StoreError;
use crate::health::BackendHealth;
use crate::lazy_resource::LazyResource;
use crate::limits::{VERSION_REPORT_DURATION_MAX, VERSION_REPORTS_AT_ONCE};
use crate::resources::{ApplyAction, ApplyResult, StoredResource};
use crate::watch::{WatchRequest, WatchStream};

pub(super) struct ReportingBackend {
    pub inner: Arc<dyn StoreBackend>,
    pub home: ResourceHome,
    pub author: ResourceAuthor,
}

/// A resource before a write.
struct ResourceBefore {
    /// Its address, as the backend completed it.
    reference: ResourceRef,
    version: ReplacedVersion,
}

impl ReportingBackend {
    /// Returns true if the backend may change a resource by itself.
    fn rewrites(&self) -> bool {
        !self.inner.capabilities().has(Capability::Verbatim)
    }

    async fn read_before(&self, reference: &ResourceRef) -> Option<ResourceBefore> {
        let there = self.inner.get(reference, ReadOptions::LINEARIZABLE).await.ok()?;
        let resource = there.resource;
        let version = ReplacedVersion {
            mark: VersionMark {
                revision: there.revision,
                fingerprint: if self.rewrites() { fingerprint(&resource) } else { 0 },
                action: VersionAction::of_write(there.version),
            },
            content: (!is_secret(&resource.reference)).then(|| stored::encode(&resource)),
        };
        let reference = resource.reference;
        Some(ResourceBefore { reference, version })
    }

    /// Reads the resources of a request, in its order, until the backend is too slow.
    async fn read_all_before(&self, request: &ApplyRequest) -> Vec<Option<ResourceBefore>> {
        let mut before = Vec::new();
        for some in request.resources.chunks(VERSION_REPORTS_AT_ONCE) {
            let reads: Vec<_> = some.iter().map(|one| self.read_before(&one.reference)).collect();
            match timeout(VERSION_REPORT_DURATION_MAX, join_all(reads)).await {
                Ok(read) => before.extend(read),
                Err(_) => break,
            }
        }
        before
    }

    async fn report(&self, reference: &ResourceRef, mark: VersionMark, before: Option<ResourceBefore>) {
        let Some(key) = self.home.key(reference) else {
            return;
        };
        let is_replaced =
            |before: &ResourceBefore| mark.action != VersionAction::Created && before.reference == *reference;
        let change = ReportedChange {
            key,
            mark,
            by: self.author.now(),
            replaced: before.filter(is_replaced).map(|before| before.version),
        };
        if let Err(error) = self.author.log.report(change).await {
            tracing::debug!(resource = %reference, %error, "the author of a change is not recorded");
        }
    }

    async fn report_applied(&self, applied: &ApplyResult, before: Option<ResourceBefore>) {
        let action = match applied.action {
            ApplyAction::Created => VersionAction::Created,
            ApplyAction::Updated => VersionAction::Updated,
            ApplyAction::Unchanged => return,
        };
        let mut mark = VersionMark::at(applied.revision, action);
        if self.rewrites()
            && let Ok(after) = self.inner.get(&applied.reference, ReadOptions::STALE).await
        {
            // A controller writes the status within milliseconds.
            let has_new_status = after.revision > applied.revision && after.resource.content.get("status").is_some();
            if after.revision == applied.revision || has_new_status {
                mark.fingerprint = fingerprint(&after.resource);
            }
        }
        self.report(&applied.reference, mark, before).await;
    }

    /// Reports the results of a request, until the cluster is too slow.
    async fn report_all(&self, applied: &[ApplyResult], before: Vec<Option<ResourceBefore>>) {
        let mut before = before.into_iter();
        for some in applied.chunks(VERSION_REPORTS_AT_ONCE) {
            let reports: Vec<_> = some
                .iter()
                .map(|one| self.report_applied(one, before.next().flatten()))
                .collect();
            if timeout(VERSION_REPORT_DURATION_MAX, join_all(reports)).await.is_err() {
                tracing::debug!("the authors of changes are not recorded in time");
                return;
            }
        }
    }
}

#[async_trait]
impl StoreBackend for ReportingBackend {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        if request.dry_run {
            return self.inner.apply(request).await;
        }
        let before = self.read_all_before(&request).await;
        let result = self.inner.apply(request).await;
        match &result {
            Ok(applied) => self.report_all(applied, before).await,
            Err(StoreError::PartlyApplied(partly)) => self.report_all(&partly.applied, before).await,
            Err(_) => {}
        }
        result
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.inner.get(reference, options).await
    }

    async fn get_lazily(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        self.inner.get_lazily(reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.inner.list(request).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.inner.kinds(read).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        let before = timeout(VERSION_REPORT_DURATION_MAX, self.read_before(reference)).await;
        let before = before.ok().flatten();
        let deleted = self.inner.delete(reference, if_revision).await?;
        let reference = before.as_ref().map_or(reference, |before| &before.reference).clone();
        let mark = VersionMark::at(deleted.revision, VersionAction::Deleted);
        let report = self.report(&reference, mark, before);
        if timeout(VERSION_REPORT_DURATION_MAX, report).await.is_err() {
            tracing::debug!(resource = %reference, "the author of a deletion is not recorded in time");
        }
        Ok(deleted)
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.inner.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        self.inner.snapshot(sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.inner.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        self.inner.health().await
    }
}
