//! The resources as one caller may use them, for every transport of the native API.
//!
//! A request is checked before the backend sees it, and each resource that the backend returns is checked again: a list may
//! span kinds, and another system may resolve a kind or a namespace in its own way. Users, roles, bindings and tokens are
//! served from the cluster's own keyspace, whatever the backend is.

mod objects;
mod watch;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::access::{ANY, AccessKind, AccessRequest, AccessVerb, GROUP, cluster_resource, resource_of_kind};
use revoada_core::declaration::BackendKind;
use revoada_core::resource::{KindSelector, ResourceRef};

use super::caller::{AuthenticatedCaller, CallerStanding};
use super::control::AccessControl;
use super::page_token;
use crate::audit::AuditTrail;
use crate::backend::{
    ApplyRequest, DeleteResult, ListRequest, ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend,
};
use crate::capability::Capabilities;
use crate::error::{NotFound, PartlyApplied, StoreError};
use crate::health::BackendHealth;
use crate::lazy_resource::LazyResource;
use crate::resources::{ApplyAction, ApplyResult, KindFilter, StoredResource};
use crate::versions::ResourceVersions;
use crate::watch::{WatchRequest, WatchStream};

/// Makes the backend of each caller.
#[derive(Clone)]
pub struct CallerBackends {
    /// The declared backend, with the authors and versions of its resources.
    pub versions: Arc<dyn ResourceVersions>,
    /// The users and their permissions.
    pub access: AccessControl,
    /// The node's audit log.
    pub audit: AuditTrail,
}

impl CallerBackends {
    /// Returns the resources as `caller` may use them.
    pub fn of(&self, caller: &AuthenticatedCaller) -> CallerBackend {
        let guarded = Arc::new(GuardedBackend {
            inner: self.versions.backend_of(caller.user(), caller.subject()),
            access: self.access.clone(),
            caller: caller.clone(),
        });
        CallerBackend {
            audited: self.audit.backend(Arc::clone(&guarded) as _, caller, &self.access),
            guarded,
            versions: Arc::clone(&self.versions),
        }
    }
}

/// The resources as one caller may use them.
#[derive(Clone)]
pub struct CallerBackend {
    audited: Arc<dyn StoreBackend>,
    guarded: Arc<GuardedBackend>,
    versions: Arc<dyn ResourceVersions>,
}

impl CallerBackend {
    /// Returns the backend, which checks and records every operation.
    pub fn store(&self) -> &Arc<dyn StoreBackend> {
        &self.audited
    }

    /// Returns the authors and versions of all resources, without a check.
    pub fn versions(&self) -> &Arc<dyn ResourceVersions> {
        &self.versions
    }

    /// Returns the caller.
    pub fn caller(&self) -> &AuthenticatedCaller {
        &self.guarded.caller
    }

    /// Finds the group of a resource whose address has none, among those in which the caller may use `verb` on it: the core
    /// group if that has it, or else the only other one. If there is none, it returns the address for the refusal.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if several groups have it.
    pub async fn resolve(
        &self,
        mut reference: ResourceRef,
        verb: AccessVerb,
        read: ReadOptions,
    ) -> Result<ResourceRef, StoreError> {
        let resource = resource_of_kind(&reference.kind);
        let anywhere = AccessRequest {
            group: ANY,
            ..about(verb, &reference, &resource)
        };
        let standing = self.caller().check(|standing| match standing.allows_some(&anywhere) {
            true => Ok(standing.clone()),
            false => Err(standing.refusal(&anywhere)),
        });
        let standing = match standing.await {
            Err(StoreError::Denied(_)) => return Ok(reference),
            other => other?,
        };
        let (guarded, mut absent) = (&self.guarded, None);
        if may(&standing, verb, &reference) {
            match guarded.inner.get(&reference, read).await {
                Ok(_) => return Ok(reference),
                // Systems with a fixed set of kinds report that the core group has no such kind.
                Err(error @ (StoreError::NotFound(_) | StoreError::Invalid(_))) => absent = Some(error),
                Err(error) => return Err(error),
            }
        }
        let mut groups = guarded.groups_with(&reference, read).await?;
        groups.extend(AccessKind::parse(&reference.kind).map(|_| GROUP.to_owned()));
        let mut found: Option<ResourceRef> = None;
        for group in groups {
            reference.group = group;
            if !may(&standing, verb, &reference) {
                continue;
            }
            match (guarded.read(&reference, read).await, &found) {
                (Ok(one), None) => found = Some(one.reference().clone()),
                (Ok(one), Some(other)) => {
                    let one = one.reference();
                    return Err(StoreError::invalid(format_args!(
                        "both {other} and {one} match; specify the group"
                    )));
                }
                (Err(StoreError::NotFound(_)), _) => {}
                (Err(error), _) => return Err(error),
            }
        }
        reference.group.clear();
        found.ok_or_else(|| absent.unwrap_or_else(|| NotFound { reference }.into()))
    }
}

fn about<'a>(verb: AccessVerb, reference: &'a ResourceRef, resource: &'a str) -> AccessRequest<'a> {
    AccessRequest {
        verb,
        group: &reference.group,
        resource,
        namespace: &reference.namespace,
        name: if verb == AccessVerb::Create {
            ""
        } else {
            &reference.name
        },
    }
}

fn may(standing: &CallerStanding, verb: AccessVerb, reference: &ResourceRef) -> bool {
    standing.restricted().is_none() || standing.allows(&about(verb, reference, &resource_of_kind(&reference.kind)))
}

impl CallerStanding {
    /// Returns an error unless the caller may use `verb` on this resource.
    pub fn require_on(&self, verb: AccessVerb, reference: &ResourceRef) -> Result<(), StoreError> {
        match may(self, verb, reference) {
            true => Ok(()),
            false => Err(self.refusal(&about(verb, reference, &resource_of_kind(&reference.kind)))),
        }
    }
}

/// The resources that a list or a watch asks for.
#[derive(Clone)]
struct ResourceRange {
    verb: AccessVerb,
    group: Option<String>,
    resource: Option<String>,
    namespace: String,
    name: String,
}

impl ResourceRange {
    fn of(verb: AccessVerb, kind: &KindFilter, namespace: Option<&String>, name: Option<&String>) -> Self {
        Self {
            verb,
            group: kind.group.clone(),
            resource: kind.kind.as_deref().map(resource_of_kind),
            namespace: namespace.cloned().unwrap_or_default(),
            name: name.cloned().unwrap_or_default(),
        }
    }

    /// Refuses the range unless the caller may read all of it or, where it leaves the group or the kind open, some of it.
    fn check(&self, standing: &CallerStanding) -> Result<(), StoreError> {
        let request = AccessRequest {
            verb: self.verb,
            group: self.group.as_deref().unwrap_or(ANY),
            resource: self.resource.as_deref().unwrap_or(ANY),
            namespace: &self.namespace,
            name: &self.name,
        };
        let is_open = self.group.is_none() || self.resource.is_none();
        match standing.allows(&request) || is_open && standing.allows_some(&request) {
            true => Ok(()),
            // People leave the group out, and do not mean all groups by that.
            false => Err(standing.refusal(&AccessRequest {
                group: self
                    .group
                    .as_deref()
                    .unwrap_or(if self.resource.is_some() { "" } else { ANY }),
                ..request
            })),
        }
    }

    /// Returns true if a resource of the answer may be shown: by the permission for the range, not by one for its name alone.
    fn shows(&self, standing: &CallerStanding, reference: &ResourceRef) -> bool {
        standing.restricted().is_none() || {
            let resource = resource_of_kind(&reference.kind);
            let actual = about(self.verb, reference, &resource);
            let asked = AccessRequest {
                namespace: &self.namespace,
                name: &self.name,
                ..actual
            };
            standing.allows(&actual) && standing.allows(&asked)
        }
    }
}

struct GuardedBackend {
    inner: Arc<dyn StoreBackend>,
    access: AccessControl,
    caller: AuthenticatedCaller,
}

impl GuardedBackend {
    /// Returns true if the backend is another system, which may ignore the namespace of a kind that has none.
    fn may_resolve_addresses(&self) -> bool {
        let is_ours = |kind: &BackendKind| !kind.is_foreign() && kind.name() == self.inner.name();
        !BackendKind::ALL.iter().any(is_ours)
    }

    /// Reads a resource without a check.
    async fn read(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        match AccessKind::of(reference) {
            // Boxed, because it would enlarge the future of every read.
            Some(_) => Box::pin(self.read_object(reference, options))
                .await
                .map(LazyResource::from),
            None => self.inner.get_lazily(reference, options).await,
        }
    }

    /// Returns the groups that have a resource of this kind and name, in any namespace: only the backend knows, and
    /// only with the group, how it treats a missing namespace, or one for a kind that has none.
    async fn groups_with(&self, reference: &ResourceRef, read: ReadOptions) -> Result<BTreeSet<String>, StoreError> {
        let mut request = ListRequest {
            kind: KindFilter::named(&*reference.kind),
            name: Some(reference.name.clone()),
            read,
            ..ListRequest::default()
        };
        let mut groups = BTreeSet::new();
        loop {
            let page = match self.inner.list(request.clone()).await {
                Err(StoreError::Invalid(_)) if AccessKind::parse(&reference.kind).is_some() => return Ok(groups),
                page => page?,
            };
            groups.extend(page.items.into_iter().map(|got| got.resource.reference.group));
            request.continue_token = page.continue_token;
            if request.continue_token.is_none() {
                return Ok(groups);
            }
        }
    }

    /// Applies one resource for a caller who may not do everything. It needs `create` or `update`, whichever happens.
    async fn apply_restricted(
        &self,
        standing: &CallerStanding,
        mut request: ApplyRequest,
    ) -> Result<Vec<ApplyResult>, StoreError> {
        let Some(asked) = request.resources.first().map(|resource| resource.reference.clone()) else {
            return Ok(Vec::new());
        };
        let has_both = may(standing, AccessVerb::Create, &asked) && may(standing, AccessVerb::Update, &asked);
        // Without a read, which a node that only forwards writes could not do.
        if has_both && !self.may_resolve_addresses() {
            return self.inner.apply(request).await;
        }
        let there = match self.inner.get(&asked, ReadOptions::LINEARIZABLE).await {
            Ok(there) => Some(there),
            Err(StoreError::NotFound(_) | StoreError::Invalid(_)) => None,
            Err(error) => return Err(error),
        };
        let (verb, revision) = there
            .as_ref()
            .map_or((AccessVerb::Create, 0), |there| (AccessVerb::Update, there.revision));
        standing.require_on(verb, there.as_ref().map_or(&asked, |there| &there.resource.reference))?;
        if there.is_none() {
            for planned in self
                .inner
                .apply(ApplyRequest::many(request.resources.clone()).dry_run())
                .await?
            {
                let verb = if planned.action == ApplyAction::Created {
                    verb
                } else {
                    AccessVerb::Update
                };
                standing.require_on(verb, &planned.reference)?;
            }
        }
        if !has_both {
            // With one of the verbs alone, it must not turn into the other meanwhile.
            let actual = there.map(|there| there.revision);
            objects::expect_revision(
                &asked,
                request.if_revision.filter(|given| (*given == 0) != (revision == 0)),
                actual,
            )?;
            request.if_revision = request.if_revision.or(Some(revision));
        }
        self.inner.apply(request).await
    }

    async fn apply_documents(
        &self,
        standing: &CallerStanding,
        request: ApplyRequest,
    ) -> Result<Vec<ApplyResult>, StoreError> {
        let is_plain = standing.restricted().is_none() || request.if_revision.is_some() && request.resources.len() != 1;
        if is_plain {
            return self.inner.apply(request).await;
        }
        let mut applied = Vec::new();
        for resource in request.resources {
            let failed = resource.reference.clone();
            let one = ApplyRequest {
                resources: vec![resource],
                ..request
            };
            match self.apply_restricted(standing, one).await {
                Ok(results) => applied.extend(results),
                Err(error) => return Err(after(applied, failed, error, request.dry_run)),
            }
        }
        Ok(applied)
    }
}

/// Adds the resources that were applied before to an error.
fn after(mut applied: Vec<ApplyResult>, failed: ResourceRef, error: StoreError, dry_run: bool) -> StoreError {
    match error {
        error if applied.is_empty() || dry_run => error,
        StoreError::PartlyApplied(mut partly) => {
            applied.append(&mut partly.applied);
            PartlyApplied { applied, ..partly }.into()
        }
        error => {
            let source = Box::new(error);
            PartlyApplied {
                applied,
                failed,
                source,
            }
            .into()
        }
    }
}

#[async_trait]
impl StoreBackend for GuardedBackend {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        // Nothing is applied if one resource certainly may not be.
        let standing = self.caller.check(|standing| {
            for reference in request.resources.iter().map(|resource| &resource.reference) {
                if !may(standing, AccessVerb::Update, reference) {
                    standing.require_on(AccessVerb::Create, reference)?;
                }
            }
            Ok(standing.clone())
        });
        let standing = standing.await?;
        if request
            .resources
            .iter()
            .any(|resource| AccessKind::of(&resource.reference).is_some())
        {
            // Boxed, because they would enlarge the future of every write.
            return Box::pin(self.apply_with_objects(&standing, request)).await;
        }
        match standing.restricted() {
            Some(_) => Box::pin(self.apply_documents(&standing, request)).await,
            None => self.inner.apply(request).await,
        }
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.get_lazily(reference, options).await?.parse()
    }

    async fn get_lazily(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        let allowed = |standing: &CallerStanding| {
            standing
                .require_on(AccessVerb::Get, reference)
                .map(|()| standing.clone())
        };
        let standing = self.caller.check(allowed).await?;
        let got = self.read(reference, options).await?;
        standing.require_on(AccessVerb::Get, got.reference())?;
        Ok(got)
    }

    async fn list(&self, mut request: ListRequest) -> Result<ResourcePage, StoreError> {
        let range = ResourceRange::of(
            AccessVerb::List,
            &request.kind,
            request.namespace.as_ref(),
            request.name.as_ref(),
        );
        let standing = self
            .caller
            .check(|standing| range.check(standing).map(|()| standing.clone()))
            .await?;
        let secret = standing.restricted().map(|state| &state.secret);
        if let (Some(secret), Some(sealed)) = (secret, &request.continue_token) {
            request.continue_token = Some(page_token::open(secret, sealed)?);
        }
        loop {
            let mut page = self.list_with_objects(&request).await?;
            let Some(secret) = secret else { return Ok(page) };
            page.items
                .retain(|item| range.shows(&standing, &item.resource.reference));
            if page.items.is_empty() && page.continue_token.is_some() {
                request.continue_token = page.continue_token;
                continue;
            }
            page.continue_token = page.continue_token.map(|token| page_token::seal(secret, &token));
            page.remaining = page
                .remaining
                .filter(|_| range.group.is_some() && range.resource.is_some());
            return Ok(page);
        }
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        let standing = self.caller.check(|standing| Ok(standing.clone())).await?;
        let mut kinds = self.inner.kinds(read).await?;
        let state = self.access.at_hand();
        kinds.extend(state.objects().keys().cloned().map(KindSelector::of));
        if let Some(state) = standing.restricted() {
            let grants = state.policy().grants_of(self.caller.user());
            let namespaces: BTreeSet<&str> = grants.iter().map(|grant| grant.binding.namespace.as_str()).collect();
            kinds.retain(|kind| {
                let resource = resource_of_kind(&kind.kind);
                let reads = |(namespace, verb): (&str, AccessVerb)| {
                    standing.allows(&AccessRequest {
                        verb,
                        group: &kind.group,
                        resource: &resource,
                        namespace,
                        name: "",
                    })
                };
                namespaces
                    .iter()
                    .any(|namespace| AccessVerb::ALL.into_iter().any(|verb| reads((namespace, verb))))
            });
        }
        Ok(kinds)
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        let allowed = |standing: &CallerStanding| {
            standing
                .require_on(AccessVerb::Delete, reference)
                .map(|()| standing.clone())
        };
        let standing = self.caller.check(allowed).await?;
        if AccessKind::of(reference).is_some() {
            return Box::pin(self.delete_object(reference, if_revision)).await;
        }
        if standing.restricted().is_some() && self.may_resolve_addresses() {
            let there = self.inner.get(reference, ReadOptions::LINEARIZABLE).await?;
            standing.require_on(AccessVerb::Delete, &there.resource.reference)?;
        }
        self.inner.delete(reference, if_revision).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        let range = ResourceRange::of(
            AccessVerb::Watch,
            &request.kind,
            request.namespace.as_ref(),
            request.name.as_ref(),
        );
        self.caller.check(|standing| range.check(standing)).await?;
        if objects::are_named_by(&request.kind) {
            return Err(StoreError::invalid(
                "users, roles, bindings and tokens cannot be watched; list them instead",
            ));
        }
        let events = self.inner.watch(request).await?;
        Ok(watch::guard(events, self.caller.clone(), range))
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        self.caller
            .require(&AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::SNAPSHOTS))
            .await?;
        self.inner.snapshot(sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.caller.require(&AccessRequest::EVERYTHING).await?;
        self.inner.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        self.inner.health().await
    }
}
