//! Users, roles, bindings and tokens as resources.
//!
//! Earlier versions stored documents of these kinds in the backend, like any other. They grant nothing, and stay readable
//! until an object takes their address.

use revoada_core::access::{AccessKind, AccessObject, GROUP};
use revoada_core::resource::{Resource, ResourceRef};

use super::{GuardedBackend, after};
use crate::access::caller::CallerStanding;
use crate::access::change::{AccessWrite, PlannedAccessChange};
use crate::access::state::AccessState;
use crate::access::users::AuthorizedKey;
use crate::backend::{ApplyRequest, DeleteResult, ListRequest, ReadOptions, ResourcePage};
use crate::error::{AlreadyExists, NotFound, RevisionConflict, StoreError};
use crate::resources::{ApplyResult, KindFilter, StoredResource};

/// Returns true if the filter names a kind of objects, with their group.
pub(super) fn are_named_by(filter: &KindFilter) -> bool {
    filter.group.as_deref() == Some(GROUP) && filter.kind.as_deref().and_then(AccessKind::parse).is_some()
}

fn check_revision(state: &AccessState, reference: &ResourceRef, expected: Option<u64>) -> Result<(), StoreError> {
    expect_revision(
        reference,
        expected,
        state.objects().get(reference).map(|there| there.revision),
    )
}

/// Returns an error if a revision is expected, and the resource has another one.
pub(super) fn expect_revision(
    reference: &ResourceRef,
    expected: Option<u64>,
    actual: Option<u64>,
) -> Result<(), StoreError> {
    let reference = reference.clone();
    match (expected, actual) {
        (Some(0), Some(revision)) => Err(AlreadyExists { reference, revision }.into()),
        (Some(expected), actual) if actual.unwrap_or(0) != expected => Err(RevisionConflict {
            reference,
            expected,
            actual,
        }
        .into()),
        _ => Ok(()),
    }
}

/// Refuses a user's new SSH key with which nobody could log in: it would count as an administrator's credential. A key
/// that is stored already may stay.
fn check_new_keys(state: &AccessState, resource: &Resource) -> Result<(), StoreError> {
    let Ok(AccessObject::User(user)) = AccessObject::parse(&resource.reference, &resource.content) else {
        return Ok(());
    };
    let stored = match state.policy().documents().get(&resource.reference) {
        Some(AccessObject::User(stored)) => stored.ssh_keys.as_slice(),
        _ => &[],
    };
    let mut new = user
        .ssh_keys
        .iter()
        .enumerate()
        .filter(|(_, line)| !stored.contains(line));
    new.try_for_each(|(index, line)| {
        let invalid =
            |error| StoreError::invalid(format_args!("{}: spec.sshKeys[{index}]: {error}", resource.reference));
        AuthorizedKey::parse(line).map(drop).map_err(invalid)
    })
}

impl GuardedBackend {
    async fn state(&self, read: ReadOptions) -> Result<std::sync::Arc<AccessState>, StoreError> {
        Ok(if read.stale {
            self.access.at_hand()
        } else {
            self.access.newest().await?
        })
    }

    pub(super) async fn read_object(
        &self,
        reference: &ResourceRef,
        read: ReadOptions,
    ) -> Result<StoredResource, StoreError> {
        match self.state(read).await?.objects().get(reference) {
            Some(there) if read.revision.is_none_or(|revision| revision >= there.revision) => Ok(there.clone()),
            Some(_) => Err(StoreError::invalid(format_args!(
                "{reference} has no earlier revisions to read"
            ))),
            None => self.inner.get(reference, read).await.map_err(|_| {
                let reference = reference.clone();
                NotFound { reference }.into()
            }),
        }
    }

    /// Lists the backend. The objects are one page, for their group, or for their kind where the backend has none of it:
    /// `Role` without a group means Kubernetes' roles to those who store some.
    pub(super) async fn list_with_objects(&self, request: &ListRequest) -> Result<ResourcePage, StoreError> {
        let is_their_kind = request.kind.kind.as_deref().and_then(AccessKind::parse).is_some();
        if !is_their_kind
            || request.continue_token.is_some()
            || request.kind.group.as_ref().is_some_and(|group| group != GROUP)
        {
            return self.inner.list(request.clone()).await;
        }
        let state = self.state(request.read).await;
        let is_listed = |item: &&StoredResource| {
            let Resource { reference, content, .. } = &item.resource;
            request.kind.matches(reference)
                && request
                    .namespace
                    .as_ref()
                    .is_none_or(|namespace| *namespace == reference.namespace)
                && request.name.as_ref().is_none_or(|name| *name == reference.name)
                && request
                    .selector
                    .as_ref()
                    .is_none_or(|selector| selector.matches_content(content))
        };
        let items: Vec<_> = state
            .iter()
            .flat_map(|state| state.objects().values())
            .filter(is_listed)
            .cloned()
            .collect();
        let is_named = are_named_by(&request.kind);
        if items.is_empty() || !is_named {
            match self.inner.list(request.clone()).await {
                Ok(page) if !page.items.is_empty() => return Ok(page),
                page if items.is_empty() && !is_named => return page,
                _ => {}
            }
        }
        Ok(ResourcePage {
            revision: state?.revision(),
            items,
            continue_token: None,
            remaining: Some(0),
        })
    }

    /// Applies the objects of a request in one step, so that their order does not matter, and then its other resources.
    pub(super) async fn apply_with_objects(
        &self,
        standing: &CallerStanding,
        request: ApplyRequest,
    ) -> Result<Vec<ApplyResult>, StoreError> {
        let ApplyRequest {
            resources,
            if_revision,
            dry_run,
        } = request;
        if if_revision.is_some() && resources.len() != 1 {
            return Err(StoreError::invalid(
                "an expected revision applies to one resource, but the request has more",
            ));
        }
        let is_object = |resource: &Resource| AccessKind::of(&resource.reference).is_some();
        let order: Vec<bool> = resources.iter().map(is_object).collect();
        let (objects, others): (Vec<_>, Vec<_>) = resources.into_iter().partition(is_object);
        let plan = |state: &AccessState| {
            for object in &objects {
                check_revision(state, &object.reference, if_revision)?;
                check_new_keys(state, object)?;
            }
            Ok(PlannedAccessChange {
                writes: objects.iter().cloned().map(AccessWrite::Put).collect(),
                revokes_operator: None,
                dry_run,
            })
        };
        let objects = self.access.change(&self.caller, &plan).await?;
        let Some(first) = others.first().map(|resource| resource.reference.clone()) else {
            return Ok(objects);
        };
        let request = ApplyRequest {
            resources: others,
            if_revision,
            dry_run,
        };
        let others = match self.apply_documents(standing, request).await {
            Ok(others) => others,
            Err(error) => return Err(after(objects, first, error, dry_run)),
        };
        let (mut objects, mut others) = (objects.into_iter(), others.into_iter());
        let next = |is_object| if is_object { objects.next() } else { others.next() };
        Ok(order.into_iter().filter_map(next).collect())
    }

    pub(super) async fn delete_object(
        &self,
        reference: &ResourceRef,
        if_revision: Option<u64>,
    ) -> Result<DeleteResult, StoreError> {
        let absent = || {
            NotFound {
                reference: reference.clone(),
            }
            .into()
        };
        let plan = |state: &AccessState| {
            state.objects().get(reference).ok_or_else(absent)?;
            check_revision(state, reference, if_revision)?;
            Ok::<_, StoreError>(PlannedAccessChange {
                writes: vec![AccessWrite::Delete(reference.clone())],
                ..PlannedAccessChange::default()
            })
        };
        match self.access.change(&self.caller, &plan).await {
            Ok(results) => {
                let revision = results.first().map_or(0, |result| result.revision);
                Ok(DeleteResult { revision })
            }
            Err(StoreError::NotFound(_)) => match self.inner.delete(reference, if_revision).await {
                Err(StoreError::Invalid(_)) => Err(absent()),
                deleted => deleted,
            },
            Err(error) => Err(error),
        }
    }
}
