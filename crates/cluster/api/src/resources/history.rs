//! The last versions of a resource, and the undo of its last change.
//!
//! The caller's own backend reads the present resource first and makes the write, so it checks and audits both as it does
//! for `get` and `apply`.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_client::versions::{ChangedBy, ListedVersion, ListedVersions, UndoChange, UndoneChange};
use revoada_core::access::{AccessKind, AccessVerb};
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceRef;
use revoada_core::versions::Authorship;
use revoada_store::access::CallerStanding;
use revoada_store::versions::{ResourceHistory, time_of};
use revoada_store::{ApplyRequest, Capability, NotFound, ReadOptions, StoreError, StoredResource};

use super::{ResourceOperations, exact, offload_if, to_its_end};
use crate::Failure;
use crate::message::{AppliedResource, Target};

/// Converts an authorship for an answer.
pub(super) fn changed_by(by: &Authorship) -> ChangedBy {
    ChangedBy {
        author: by.author.to_string(),
        time: time_of(by),
    }
}

impl ResourceOperations {
    /// Reads the last versions of a resource, which may be deleted. A `stale` read needs no quorum.
    pub(crate) async fn versions(&self, target: Target, stale: bool) -> Result<ListedVersions, Failure> {
        let history = self.history(target, ReadOptions { revision: None, stale }).await?;
        offload_if(true, move || {
            let items = history.versions.iter().enumerate().map(|(index, version)| {
                let (author, time) = version
                    .by
                    .as_ref()
                    .map(|by| (by.author.to_string(), time_of(by)))
                    .unzip();
                ListedVersion {
                    revision: version.revision,
                    action: version.action,
                    author,
                    time,
                    differences: history.differences(index),
                }
            });
            Ok(ListedVersions {
                items: items.collect(),
                resource: history.reference,
            })
        })
        .await
    }

    /// Returns a resource to its version before.
    pub(crate) async fn undo(&self, request: UndoChange) -> Result<UndoneChange, Failure> {
        let (if_revision, dry_run) = (request.if_revision, request.dry_run);
        let history = self.history(request.target, ReadOptions::LINEARIZABLE).await?;
        let resource = history.reference.clone();
        let plan = offload_if(true, move || Ok(history.plan_undo(if_revision)?)).await?;
        let apply = ApplyRequest {
            resources: vec![plan.resource],
            if_revision: Some(plan.if_revision),
            dry_run,
        };
        let backend = Arc::clone(self.backend());
        let applied = to_its_end(async move { backend.apply(apply).await }).await?;
        Ok(UndoneChange {
            resource,
            undone_revision: plan.undone.revision,
            changed: plan.undone.by.as_ref().map(changed_by),
            restored_revision: plan.restored_revision,
            differences: plan.differences,
            applied: applied.first().filter(|_| !dry_run).map(AppliedResource::from),
        })
    }

    async fn history(&self, target: Target, read: ReadOptions) -> Result<ResourceHistory, Failure> {
        let versions = self.resources.versions();
        if !read.stale {
            versions.confirm().await?;
        }
        let (reference, present) = match target.group {
            Some(_) => self.present(exact(target), read).await?,
            None => Box::pin(self.present_in_any_group(target, read)).await?,
        };
        if AccessKind::of(&reference).is_some() {
            return Err(Failure::invalid(format!(
                "{reference} has no versions and no undo, like all users, roles, bindings and tokens; `revoada audit` \
                 shows who changed them"
            )));
        }
        let recorded = versions.versions_of(&reference);
        if present.is_none() && recorded.is_empty() {
            return Err(StoreError::from(NotFound { reference }).into());
        }
        let capabilities = self.backend().capabilities();
        offload_if(true, move || {
            Ok(ResourceHistory::new(reference, present, recorded, capabilities))
        })
        .await
    }

    /// Returns the address as the backend completes it, and the resource if it exists. The caller may get it.
    async fn present(
        &self,
        reference: ResourceRef,
        read: ReadOptions,
    ) -> Result<(ResourceRef, Option<StoredResource>), Failure> {
        match self.backend().get(&reference, read).await {
            Ok(there) => Ok((there.resource.reference.clone(), Some(there))),
            Err(StoreError::NotFound(NotFound { reference })) => Ok((reference, None)),
            Err(error) => Err(error.into()),
        }
    }

    /// As [`Self::present`], for an address without a group: that of the core group if it has versions, else the one that
    /// `get` finds, else the only deleted one. Resources that the caller may not get do not count.
    async fn present_in_any_group(
        &self,
        target: Target,
        read: ReadOptions,
    ) -> Result<(ResourceRef, Option<StoredResource>), Failure> {
        let mut recorded = self.resources.versions().in_any_group(&exact(target.clone()));
        let standing = |standing: &CallerStanding| Ok(standing.clone());
        let standing = self.resources.caller().check(standing).await?;
        recorded.retain(|one| standing.require_on(AccessVerb::Get, one).is_ok());
        if let Some(core) = recorded.iter().find(|one| one.group.is_empty()) {
            return self.present(core.clone(), read).await;
        }
        let in_core = exact(target.clone());
        let absent = match self.find(target, read).await {
            Ok(there) => return Ok((there.reference().clone(), Some(there.parse()?))),
            Err(absent) if matches!(absent.kind, ErrorKind::NotFound | ErrorKind::Invalid) => absent,
            Err(error) => return Err(error),
        };
        match recorded.as_slice() {
            [] => self
                .deleted_in_default_namespace(in_core, &standing, read)
                .await
                .map(|deleted| (deleted, None))
                .ok_or(absent),
            [one] => match self.present(one.clone(), read).await? {
                // It is one of several that exist.
                (_, Some(_)) if absent.kind == ErrorKind::Invalid => Err(absent),
                found => Ok(found),
            },
            [one, other, ..] => Err(Failure::invalid(format!(
                "both {one} and {other} match; specify the group"
            ))),
        }
    }

    /// Finds a deleted resource of any group for an address without a namespace, which another system completes.
    async fn deleted_in_default_namespace(
        &self,
        given: ResourceRef,
        standing: &CallerStanding,
        read: ReadOptions,
    ) -> Option<ResourceRef> {
        if !given.namespace.is_empty() || self.backend().capabilities().has(Capability::Verbatim) {
            return None;
        }
        let kinds = self.backend().kinds(read).await.unwrap_or_default();
        let groups = kinds
            .into_iter()
            .filter(|one| one.kind == given.kind)
            .map(|one| one.group);
        for group in groups.chain([String::new()]).collect::<BTreeSet<_>>() {
            let reference = ResourceRef { group, ..given.clone() };
            if standing.require_on(AccessVerb::Get, &reference).is_ok()
                && let Ok((completed, None)) = self.present(reference, read).await
                && !self.resources.versions().versions_of(&completed).is_empty()
            {
                return Some(completed);
            }
        }
        None
    }
}
