//! Common part of all bridges: a backend that writes to another system, and reads from a mirror of it.
//!
//! A bridge has three parts. Its *peer* writes and deletes single resources in the other system; its *follower*, a task
//! of the peer, observes that system and updates the mirror; and this module implements the store's operations on both.
//! So conditions, dry runs, lists, pages, watches, snapshots and restores have one implementation. Rejected: an
//! implementation of the whole port for each system, which lets them disagree, as about the result of a dry run.
//!
//! A bridge shows everything in the other system. But a snapshot contains, and a restore deletes, only what was applied
//! through revoada ([`BridgePeer::as_applied`]): the rest belongs to others.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyspaceView, ObservedKey};
use revoada_core::resource::{KindSelector, Resource, ResourceRef, key, parse_key, stored};
use revoada_core::snapshot::SnapshotContent;
use revoada_store::{
    AlreadyExists, ApplyRequest, ApplyResult, BackendHealth, Capabilities, DeleteResult, HealthCheck, KeyspaceBackend,
    KindFilter, ListRequest, MirrorKeyspace, NotFound, PartlyApplied, ReadOptions, ResourcePage, RestoreResult,
    RevisionConflict, SnapshotExtras, SnapshotResult, StoreBackend, StoreError, StoredResource, WatchRequest,
    WatchStream, describe_contents, read_snapshot, write_snapshot,
};

use crate::limits::RESTORE_DELETES_MAX;

/// Writes and deletions of single resources in another system.
///
/// To ensure correctness:
/// - After an `Ok`, the change is in the mirror, or will be before any later write.
/// - A write without an answer is `OutcomeUnknown`; one that was never sent is `Unavailable`.
/// - With `exact`, the other system compares the versions, or the only process that writes to it does: the mirror may
///   be behind.
#[async_trait]
pub trait BridgePeer: Send + Sync + 'static {
    /// Returns the name of the backend in declarations and outputs.
    fn name(&self) -> &'static str;

    /// Returns the capabilities of the backend. Reads at a revision, watches and snapshots come from the mirror.
    fn capabilities(&self) -> Capabilities;

    /// Starts to mirror these kinds, if that is not done from the start. Returns when they can be read; with `stale`,
    /// their last known state is enough.
    async fn follow(&self, kind: &KindFilter, stale: bool) -> Result<(), StoreError> {
        let _ = (kind, stale);
        Ok(())
    }

    /// Returns the kinds that the system has a catalog of, if they are not all mirrored from the start.
    async fn kinds(&self) -> Result<BTreeSet<KindSelector>, StoreError> {
        Ok(BTreeSet::new())
    }

    /// Returns the kinds that are mirrored but missing in a list of everything, because they may not be read any more.
    fn hidden(&self) -> Vec<KindFilter> {
        Vec::new()
    }

    /// Returns the address that the system uses for this one, if they differ: with the default namespace, or without
    /// any. Called only for kinds that are followed.
    fn place(&self, given: &ResourceRef) -> Option<ResourceRef> {
        let _ = given;
        None
    }

    /// Returns the namespace of resources that name none, if the system has namespaces: [`Self::place`] adds it, and
    /// lists and watches without a namespace include it.
    fn default_namespace(&self) -> Option<&str> {
        None
    }

    /// Returns the order of a resource in a restore. Lower ranks are written first and deleted last, because other
    /// resources are contained in them or defined by them.
    fn rank(&self, reference: &ResourceRef) -> u8 {
        let _ = reference;
        0
    }

    /// Returns true if its deletion also deletes resources of other clients. A restore never deletes it.
    fn is_container(&self, reference: &ResourceRef) -> bool {
        let _ = reference;
        false
    }

    /// Refuses a resource that this system can never store, before anything is sent.
    fn check(&self, resource: &Resource) -> Result<(), StoreError>;

    /// Writes `resource`, or with `dry_run` returns the expected result. `there` is the mirrored resource; with
    /// `exact`, a different present state is a `Conflict` or `AlreadyExists`.
    async fn apply(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
        how: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError>;

    /// Writes several resources in order, up to the first failure; returns the results and the error. For a system in
    /// which that costs less than single writes; if it returns none, each resource is written by [`Self::apply`].
    async fn apply_all(&self, resources: &[Resource]) -> Option<(Vec<ApplyResult>, Option<StoreError>)> {
        let _ = resources;
        None
    }

    /// Deletes a resource; with `exact`, only if it is still in the state `there`. Returns the revision of the
    /// deletion.
    async fn delete(&self, there: &StoredResource, exact: bool) -> Result<u64, StoreError>;

    /// Returns the resource as it was applied through revoada, without additions of the other system; none if it was
    /// not. Its address is the applied one, too, for which [`Self::place`] returns the system's.
    fn as_applied(&self, there: &Resource) -> Option<Resource>;

    /// Completes a restore: ends all watches, and moves the revision above `above` and all issued ones. Returns the new
    /// revision. If several nodes mirror the system at the same revisions, all of them have to be notified.
    async fn restored(&self, mirror: &MirrorKeyspace, above: u64) -> Result<u64, StoreError> {
        Ok(mirror.reset(above)?)
    }

    /// Returns health checks in addition to the mirror's.
    async fn checks(&self) -> Vec<HealthCheck> {
        Vec::new()
    }
}

/// Options of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BridgeWriteOptions {
    /// Write only if the resource is still in the mirrored state.
    pub exact: bool,
    /// Return the expected result without writing.
    pub dry_run: bool,
}

/// Backend for another system.
pub struct Bridge<P> {
    peer: Arc<P>,
    operations: BridgeOperations,
}

impl<P: BridgePeer> Bridge<P> {
    /// Returns the backend for `peer`, whose follower writes into `mirror`.
    pub fn new(peer: P, mirror: Arc<MirrorKeyspace>) -> Self {
        let mirror = KeyspaceBackend::on(peer.name(), peer.capabilities(), mirror);
        let mirror = mirror.with_default_namespace(peer.default_namespace().map(str::to_owned));
        let peer = Arc::new(peer);
        let operations = BridgeOperations {
            peer: Arc::<P>::clone(&peer),
            mirror,
        };
        Self { peer, operations }
    }

    /// Returns the peer.
    pub fn peer(&self) -> &P {
        &self.peer
    }

    /// Returns the mirror, for callers that wait for a change in it.
    pub fn mirror(&self) -> &MirrorKeyspace {
        self.operations.mirror.keyspace()
    }
}

#[async_trait]
impl<P: BridgePeer> StoreBackend for Bridge<P> {
    fn name(&self) -> &str {
        self.peer.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.peer.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        self.operations.apply(request).await
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.operations.get(reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.operations.list(request).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.operations.kinds(read).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.operations.delete(reference, if_revision).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.operations.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        self.operations.snapshot(sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.operations.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        self.operations.health().await
    }
}

/// The implementation of a [`Bridge`]. It is not generic, so that it is compiled once for all peers.
struct BridgeOperations {
    peer: Arc<dyn BridgePeer>,
    mirror: KeyspaceBackend<MirrorKeyspace>,
}

impl BridgeOperations {
    /// Starts to mirror the kind of a resource, and returns the address that the other system uses.
    async fn placed<'a>(&self, given: &'a ResourceRef, stale: bool) -> Result<Cow<'a, ResourceRef>, StoreError> {
        let kind = KindFilter::of(&*given.group, &*given.kind);
        self.peer.follow(&kind, stale).await?;
        Ok(self.peer.place(given).map_or(Cow::Borrowed(given), Cow::Owned))
    }

    async fn there(&self, reference: &ResourceRef) -> Result<Option<StoredResource>, StoreError> {
        match self.mirror.get(reference, ReadOptions::LINEARIZABLE).await {
            Ok(got) => Ok(Some(got)),
            Err(StoreError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn apply_one(
        &self,
        resource: &Resource,
        if_revision: Option<u64>,
        dry_run: bool,
    ) -> Result<ApplyResult, StoreError> {
        let resource = match self.placed(&resource.reference, false).await? {
            Cow::Borrowed(_) => Cow::Borrowed(resource),
            Cow::Owned(reference) => Cow::Owned(Resource {
                reference,
                ..resource.clone()
            }),
        };
        let there = self.there(&resource.reference).await?;
        if let Some(expected) = if_revision {
            expect(&resource.reference, expected, there.as_ref())?;
        }
        let exact = if_revision.is_some();
        self.peer
            .apply(&resource, there.as_ref(), BridgeWriteOptions { exact, dry_run })
            .await
    }

    /// Returns a page of the mirrored resources that may be read.
    async fn page(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        let hidden = match &request.kind.kind {
            None => self.peer.hidden(),
            Some(_) => Vec::new(),
        };
        let mut page = self.mirror.list(request).await?;
        let is_hidden = |got: &StoredResource| hidden.iter().any(|kind| kind.matches(&got.resource.reference));
        page.items.retain(|got| !is_hidden(got));
        Ok(page)
    }

    /// Returns everything that was applied through revoada, in its applied form, and the revision of that state.
    async fn ours(&self) -> Result<(u64, BTreeMap<ResourceRef, (Resource, StoredResource)>), StoreError> {
        self.peer.follow(&KindFilter::ANY, false).await?;
        let mut ours = BTreeMap::new();
        let mut request = ListRequest::of(KindFilter::ANY);
        loop {
            let page = self.page(request.clone()).await?;
            for got in page.items {
                if let Some(applied) = self.peer.as_applied(&got.resource) {
                    ours.insert(got.resource.reference.clone(), (applied, got));
                }
            }
            request.continue_token = page.continue_token;
            if request.continue_token.is_none() {
                // All pages have the same revision.
                return Ok((page.revision, ours));
            }
        }
    }
}

/// Checks the revision that a caller expects; 0 means that the resource must not exist.
fn expect(reference: &ResourceRef, expected: u64, there: Option<&StoredResource>) -> Result<(), StoreError> {
    let reference = reference.clone();
    match (expected, there.map(|got| got.revision)) {
        (0, None) => Ok(()),
        (expected, Some(revision)) if revision == expected => Ok(()),
        (0, Some(revision)) => Err(AlreadyExists { reference, revision }.into()),
        (expected, actual) => Err(RevisionConflict {
            reference,
            expected,
            actual,
        }
        .into()),
    }
}

/// The operations of [`StoreBackend`].
impl BridgeOperations {
    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        request.validate_count()?;
        let ApplyRequest {
            resources,
            if_revision,
            dry_run,
        } = request;
        for resource in &resources {
            let address = resource.reference.check();
            address
                .map_err(|refusal| StoreError::invalid_because("the reference is not valid", refusal))
                .and_then(|()| self.peer.check(resource))
                .map_err(|error| error.about(&resource.reference))?;
        }
        let partly = |applied: Vec<ApplyResult>, error: StoreError| match resources.get(applied.len()) {
            Some(failed) if !applied.is_empty() && !dry_run => StoreError::from(PartlyApplied {
                applied,
                failed: failed.reference.clone(),
                source: Box::new(error),
            }),
            Some(failed) => error.about(&failed.reference),
            None => error,
        };
        if resources.len() > 1
            && !dry_run
            && let Some((applied, failed)) = self.peer.apply_all(&resources).await
        {
            return failed.map_or(Ok(applied.clone()), |error| Err(partly(applied, error)));
        }
        let mut applied = Vec::with_capacity(resources.len());
        for resource in &resources {
            match self.apply_one(resource, if_revision, dry_run).await {
                Ok(one) => applied.push(one),
                Err(error) => return Err(partly(applied, error)),
            }
        }
        Ok(applied)
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        let reference = self.placed(reference, options.stale).await?;
        self.mirror.get(&reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.peer.follow(&request.kind, request.read.stale).await?;
        self.page(request).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        let mut kinds = self.peer.kinds().await?;
        kinds.extend(self.mirror.kinds(read).await?);
        Ok(kinds)
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        if if_revision == Some(0) {
            return Err(StoreError::invalid(
                "revision 0 means that the resource does not exist; specify its current revision to delete it",
            ));
        }
        let address = reference.check();
        address.map_err(|refusal| StoreError::invalid_because("the reference is not valid", refusal))?;
        let reference = self.placed(reference, false).await?;
        let there = self.there(&reference).await?.ok_or_else(|| NotFound {
            reference: reference.clone().into_owned(),
        })?;
        if let Some(expected) = if_revision {
            expect(&reference, expected, Some(&there))?;
        }
        let revision = self.peer.delete(&there, if_revision.is_some()).await?;
        Ok(DeleteResult { revision })
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        // A kind that is unreachable now delivers its events later. For all kinds, the followed ones have to be known
        // first.
        let stale = request.kind.kind.is_some();
        self.peer.follow(&request.kind, stale).await?;
        self.mirror.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        let (revision, ours) = self.ours().await?;
        // A temporary keyspace, so that the same code writes the snapshots of all backends.
        let entry = |(applied, _): (Resource, StoredResource)| ObservedKey {
            key: key(&applied.reference),
            value: Some(stored::encode(&applied)),
        };
        let mut view = KeyspaceView::new();
        let observed = view.observe(revision, ours.into_values().map(entry).collect());
        observed.map_err(|refused| {
            StoreError::invalid_because("cannot write the applied resources to a snapshot", refused)
        })?;
        let written = write_snapshot(&view, self.peer.name(), SnapshotExtras::default(), None, sink).await?;
        Ok(SnapshotResult {
            revision,
            entries: written.entries,
        })
    }

    /// Writes the snapshot's resources, then deletes those that were applied through revoada and are not in it. Each is
    /// a write of its own in the other system: after a failure in between, restore again to continue.
    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        let snapshot = read_snapshot(source).await?;
        if !snapshot.contents.contains(&SnapshotContent::Resources) {
            return Err(StoreError::invalid(format_args!(
                "the snapshot contains only {}, but {} stores resources; nothing was changed",
                describe_contents(&snapshot.contents),
                self.peer.name()
            )));
        }
        let mut wanted = Vec::new();
        for (key, value) in &snapshot.restore.entries {
            // The other keys belong to etcd clients; other systems cannot store them.
            let Some(reference) = parse_key(key) else { continue };
            let resource = stored::decode(value, &reference)
                .map_err(|damage| StoreError::invalid_because(format_args!("{reference} cannot be read"), damage))?;
            self.peer.check(&resource)?;
            wanted.push(resource);
        }
        wanted.sort_by_key(|resource| self.peer.rank(&resource.reference));
        let entries = wanted.len() as u64;
        let (_, ours) = self.ours().await?;
        let mut done = 0;
        let is_so = |there: &ResourceRef, resource: &Resource| {
            let applied = ours.get(there).map(|(applied, _)| applied);
            applied.is_some_and(|applied| applied.same_content(resource))
        };
        // If the system supports grouped writes, all changed resources are written together.
        let others = wanted.iter().filter(|resource| !is_so(&resource.reference, resource));
        let others: Vec<Resource> = others.cloned().collect();
        let mut written = BTreeSet::new();
        if let Some((applied, failed)) = self.peer.apply_all(&others).await {
            done += applied.len() as u64;
            if let Some(error) = failed {
                // A failure after the last resource is reported for that one.
                let at = others.get(applied.len()).or(others.last());
                return Err(match at {
                    Some(at) => restored_partly(done, &at.reference, error),
                    None => error,
                });
            }
            written.extend(applied.into_iter().map(|one| one.reference));
        }
        let mut kept = BTreeSet::new();
        for resource in &wanted {
            let placed = self.placed(&resource.reference, false).await;
            let placed = placed.map_err(|error| restored_partly(done, &resource.reference, error))?;
            if !written.contains(&*placed) && !is_so(&placed, resource) {
                let applied = self.apply_one(resource, None, false).await;
                applied.map_err(|error| restored_partly(done, &placed, error))?;
                done += 1;
            }
            kept.insert(placed.into_owned());
        }
        let stays = |reference: &ResourceRef| kept.contains(reference) || self.peer.is_container(reference);
        let mut gone: Vec<_> = ours.iter().filter(|(reference, _)| !stays(reference)).collect();
        gone.sort_by_key(|(reference, _)| Reverse(self.peer.rank(reference)));
        for alike in gone.chunk_by(|(one, _), (next, _)| self.peer.rank(one) == self.peer.rank(next)) {
            // Each resource may take long to stop, so all of one rank are deleted in parallel.
            let delete = |(reference, (_, there)): &(&ResourceRef, &(Resource, StoredResource))| {
                let (reference, there) = ((*reference).clone(), there.clone());
                async move { (reference, self.peer.delete(&there, false).await) }
            };
            let deletes: Vec<_> = alike.iter().map(delete).collect();
            let deleted = stream::iter(deletes).buffer_unordered(RESTORE_DELETES_MAX);
            let deleted: Vec<_> = deleted.collect().await;
            let mut failed = None;
            for (reference, result) in deleted {
                match result {
                    // It was deleted together with its container or owner.
                    Ok(_) | Err(StoreError::NotFound(_)) => done += 1,
                    Err(error) => failed = Some((reference, error)),
                }
            }
            if let Some((reference, error)) = failed {
                return Err(restored_partly(done, &reference, error));
            }
        }
        let revision = self
            .peer
            .restored(self.mirror.keyspace(), snapshot.inspection.revision)
            .await?;
        Ok(RestoreResult { revision, entries })
    }

    async fn health(&self) -> BackendHealth {
        let mut health = self.mirror.health().await;
        health.checks.extend(self.peer.checks().await);
        health
    }
}

/// Returns the error of a restore that has changed `done` resources and then failed at `reference`.
fn restored_partly(done: u64, reference: &ResourceRef, error: StoreError) -> StoreError {
    if done == 0 {
        return error;
    }
    let next = match error.kind() {
        ErrorKind::Invalid | ErrorKind::Denied | ErrorKind::Unauthenticated | ErrorKind::Unsupported => {
            "the backend refuses it: correct the cause, then run the restore again"
        }
        _ => "run the restore again to continue",
    };
    let what = format_args!("{done} resources were restored, but {reference} was not; {next}");
    StoreError::outcome_unknown_because(what, error)
}

#[cfg(test)]
mod tests;
