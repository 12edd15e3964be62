//! Writes and deletions of single resources in an API server.
//!
//! A write is one server-side apply. It is forced: the applied fields get their values, whoever wrote them before; all
//! other fields stay with their owners. The response has the object's new version, and the write returns when the
//! mirror has reached it. Rejected: reading the object back. The watch delivers it anyway.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper::Method;
use revoada_core::keyspace::{EventKind, KeyRange, KeyspaceView};
use revoada_core::resource::{KindSelector, Resource, ResourceRef, key, stored};
use revoada_store::{
    AlreadyExists, ApplyAction, ApplyResult, Capabilities, Capability, HealthCheck, Keyspace as _, KindFilter,
    MirrorKeyspace, RevisionConflict, StoreError, StoredResource,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::DropGuard;

use super::applied::{applied, patch_for_edits};
use super::backend::{DeletionPropagation, KubeApiServerBackend};
use super::call::KubeCall;
use super::document::{FIELD_MANAGER, ObjectIdentity, outgoing, seen, stated_version, version_of};
use super::follow::FollowedKind;
use super::kinds::KubeKind;
use super::mirroring::KubeMirror;
use super::refusal::{KubeCallError, KubeRefusalReason};
use crate::limits::{KUBE_DELETE_MAX, KUBE_ESTABLISH_MAX, KUBE_GRACE_MAX, KUBE_WATCH_DELAY_MAX, RETRY_PAUSE};
use crate::{BridgePeer, BridgeWriteOptions};

/// Media types for an object's metadata only, or for the complete object from a server that does not support that.
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

/// Peer for one API server.
pub struct KubePeer {
    mirroring: Arc<KubeMirror>,
    deletion: DeletionPropagation,
    /// Stops all tasks with the backend.
    _ended: DropGuard,
}

impl KubePeer {
    pub(super) fn new(mirroring: Arc<KubeMirror>, deletion: DeletionPropagation, ended: DropGuard) -> Self {
        Self {
            mirroring,
            deletion,
            _ended: ended,
        }
    }

    /// Returns the kind of a resource, which the bridge already follows.
    fn followed(&self, reference: &ResourceRef) -> Result<Arc<FollowedKind>, StoreError> {
        let followed = self.mirroring.followed(&reference.group, &reference.kind);
        followed.ok_or_else(|| StoreError::unavailable(format_args!("{} is no longer watched", reference.kind)))
    }

    /// Returns a kind with the versions that the server has now: it is asked again if a document uses an unknown one.
    async fn served(&self, followed: &FollowedKind, stated: Option<&str>) -> Result<KubeKind, StoreError> {
        let kind = followed.kind();
        let known = || self.mirroring.as_known(&kind).unwrap_or_else(|| KubeKind::clone(&kind));
        let served = known();
        if stated.is_none_or(|stated| served.versions().iter().any(|version| version == stated)) {
            return Ok(served);
        }
        self.mirroring.refresh().await?;
        Ok(known())
    }

    /// Waits until the mirror has `version` of the resource, and returns the revision.
    async fn told(&self, followed: &FollowedKind, reference: &ResourceRef, version: u64) -> Result<u64, StoreError> {
        let told = timeout(KUBE_WATCH_DELAY_MAX, followed.until(version)).await;
        told.map_err(|_| {
            StoreError::outcome_unknown(format_args!(
                "{reference} was written as version {version}, but the watch did not report it within {} s",
                KUBE_WATCH_DELAY_MAX.as_secs()
            ))
        })?;
        // If the object was deleted since, its revision follows from the server's version.
        let there = revision_with(&self.mirroring.mirror.view_at_hand(), reference, version);
        Ok(there.unwrap_or_else(|| self.mirroring.revisions.of(version)))
    }

    /// Returns the error for a caller that expected `there` after the server has reported a conflict.
    async fn conflict(&self, reference: &ResourceRef, there: Option<&StoredResource>) -> Option<StoreError> {
        let key = key(reference);
        let expected = there.map(|there| there.revision);
        let moved = self.mirroring.mirror.until(|view| {
            let actual = view.get(&key).map(|version| version.mod_revision);
            (actual != expected).then_some(actual)
        });
        let reference = reference.clone();
        match (expected, timeout(KUBE_WATCH_DELAY_MAX, moved).await) {
            (None, Ok(Some(revision))) => Some(AlreadyExists { reference, revision }.into()),
            (Some(expected), Ok(actual)) => Some(
                RevisionConflict {
                    reference,
                    expected,
                    actual,
                }
                .into(),
            ),
            // The server has reported another kind of conflict.
            (_, Err(_)) | (None, Ok(None)) => None,
        }
    }

    async fn refused(
        &self,
        error: KubeCallError,
        followed: &FollowedKind,
        reference: &ResourceRef,
        expected: Option<Option<&StoredResource>>,
    ) -> StoreError {
        if let Some(there) = expected
            && error.is(KubeRefusalReason::Conflict)
            && let Some(conflict) = self.conflict(reference, there).await
        {
            return conflict;
        }
        error.of_write(reference, &followed.kind().plural)
    }

    /// Returns the action that a dry run reports, from the object in its response.
    fn would(
        &self,
        followed: &FollowedKind,
        there: Option<&StoredResource>,
        created: bool,
        object: Value,
    ) -> ApplyAction {
        let Some(there) = there.filter(|_| !created) else {
            return ApplyAction::Created;
        };
        let but_version = |mut object: Value| {
            if let Some(metadata) = object["metadata"].as_object_mut() {
                metadata.shift_remove("resourceVersion");
            }
            object
        };
        let would_be = seen(&followed.kind(), object).map(|seen| but_version(seen.content));
        match would_be.is_ok_and(|would_be| would_be == but_version(there.resource.content.clone())) {
            true => ApplyAction::Unchanged,
            false => ApplyAction::Updated,
        }
    }

    /// Gives the manual edits in a resource of a snapshot their owner, if it has any, and returns the object's metadata.
    async fn restore_owner_of_edits(
        &self,
        resource: &Resource,
        path: String,
        object: Value,
    ) -> Result<Value, StoreError> {
        let Some(patch) = patch_for_edits(resource, &object) else {
            return Ok(object);
        };
        let call = KubeCall::sending(Method::PATCH, path, "application/json-patch+json", patch).accepting(METADATA);
        let answer = self.mirroring.server.call(&call).await.map_err(|error| {
            let what = format_args!(
                "{} was written, but the update of its field managers failed",
                resource.reference
            );
            StoreError::outcome_unknown_because(what, error)
        })?;
        Ok(serde_json::from_slice(&answer.body).unwrap_or(object))
    }

    /// Waits until the kind of a CustomResourceDefinition can be used: its resources usually follow at once.
    async fn established(&self, definition: &Value) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let kind = KindFilter::of(
            text(&definition["spec"]["group"]),
            text(&definition["spec"]["names"]["kind"]),
        );
        let deadline = Instant::now() + KUBE_ESTABLISH_MAX;
        while Instant::now() < deadline {
            let known = self.mirroring.refresh().await.is_ok() && self.mirroring.has(&kind);
            if known {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the revision at which the mirror first had this version of the server, or the next one that it received.
fn revision_with(view: &KeyspaceView, reference: &ResourceRef, version: u64) -> Option<u64> {
    let key = key(reference);
    let mut found = None;
    let mut at = view.get(&key);
    let mut next = u64::MAX;
    while let Some(there) = at {
        let document = stored::document(&there.value).ok()?.document;
        let has = ObjectIdentity::of(&document).version();
        // An older entry with a higher version is from before the server was restored.
        if has < version || has > next {
            break;
        }
        next = has;
        found = Some(there.mod_revision);
        at = view.get_at(&key, there.mod_revision - 1).ok().flatten();
    }
    found
}

/// Returns the time limit for a deletion, which includes the object's grace period.
fn patience(answer: &Value) -> Duration {
    let grace = answer["metadata"]["deletionGracePeriodSeconds"].as_u64();
    let grace = grace.map_or(Duration::ZERO, Duration::from_secs);
    grace.min(KUBE_GRACE_MAX) + KUBE_DELETE_MAX
}

/// Returns the revision at which the mirror recorded the deletion of a resource that it had at `revision`.
fn gone_at(view: &KeyspaceView, reference: &ResourceRef, revision: u64) -> u64 {
    // Objects that existed before the mirror may have revisions below its history.
    let after = revision.max(view.oldest_position());
    let events = view.events_in(&KeyRange::One(key(reference)), after, usize::MAX);
    let mut events = events.into_iter().flat_map(|events| events.events);
    let gone = events.find(|event| matches!(event.kind, EventKind::Delete { .. }));
    gone.map_or_else(|| view.revision(), |event| event.revision)
}

#[async_trait]
impl BridgePeer for KubePeer {
    fn name(&self) -> &'static str {
        KubeApiServerBackend::NAME
    }

    fn capabilities(&self) -> Capabilities {
        use Capability::{CompareAndSet, Durable, ReadAtRevision, Restore, Snapshot, Watch, WatchResume};
        const {
            Capabilities::of(&[
                CompareAndSet,
                ReadAtRevision,
                Watch,
                WatchResume,
                Snapshot,
                Restore,
                Durable,
            ])
        }
    }

    async fn follow(&self, kind: &KindFilter, stale: bool) -> Result<(), StoreError> {
        self.mirroring.follow(kind, stale).await
    }

    async fn kinds(&self) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.mirroring.kinds().await
    }

    fn hidden(&self) -> Vec<KindFilter> {
        let denied = self.mirroring.denied();
        let kinds = denied.iter().map(|followed| followed.kind());
        kinds.map(|kind| KindFilter::of(&*kind.group, &*kind.kind)).collect()
    }

    fn place(&self, given: &ResourceRef) -> Option<ResourceRef> {
        let followed = self.mirroring.followed(&given.group, &given.kind)?;
        let namespace = match (followed.kind().namespaced, given.namespace.is_empty()) {
            (true, true) => self.mirroring.server.namespace.clone(),
            (false, false) => String::new(),
            (true, false) | (false, true) => return None,
        };
        Some(ResourceRef {
            namespace,
            ..given.clone()
        })
    }

    fn default_namespace(&self) -> Option<&str> {
        Some(&self.mirroring.server.namespace)
    }

    fn rank(&self, reference: &ResourceRef) -> u8 {
        match (&*reference.group, &*reference.kind) {
            ("", "Namespace") => 0,
            ("apiextensions.k8s.io", "CustomResourceDefinition") => 1,
            _ => 2,
        }
    }

    fn is_container(&self, reference: &ResourceRef) -> bool {
        self.rank(reference) < 2
    }

    fn check(&self, _: &Resource) -> Result<(), StoreError> {
        // The server validates the document itself, before it writes.
        Ok(())
    }

    async fn apply(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
        how: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        let reference = &resource.reference;
        let followed = self.followed(reference)?;
        let kind = self.served(&followed, stated_version(resource)).await?;
        let expected = how.exact.then_some(there);
        let sent = outgoing(&kind, resource, expected)?;
        let address = kind.object(&sent.version, &reference.namespace, &reference.name);
        let mut path = format!("{address}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict");
        if how.dry_run {
            path.push_str("&dryRun=All");
        }
        let known = followed.up_to();
        let mut call = KubeCall::sending(Method::PATCH, path, "application/apply-patch+yaml", sent.body);
        if !how.dry_run {
            call = call.accepting(METADATA);
        }
        let answer = match self.mirroring.server.call(&call).await {
            Ok(answer) => answer,
            Err(error) => return Err(self.refused(error, &followed, reference, expected).await),
        };
        let object: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        if how.dry_run {
            let action = self.would(&followed, there, answer.created, object);
            let unchanged = there
                .filter(|_| action == ApplyAction::Unchanged)
                .map(|there| there.revision);
            return Ok(ApplyResult {
                reference: reference.clone(),
                action,
                revision: unchanged.unwrap_or_else(|| self.mirroring.mirror.revision()),
            });
        }
        let object = self.restore_owner_of_edits(resource, address, object).await?;
        let version = version_of(&object).ok_or_else(|| {
            StoreError::outcome_unknown(format_args!(
                "{reference} was sent, but the response has no resourceVersion"
            ))
        })?;
        let revision = self.told(&followed, reference, version).await?;
        if answer.created && self.rank(reference) == 1 {
            self.established(&resource.content).await;
        }
        Ok(ApplyResult {
            reference: reference.clone(),
            action: match answer.created {
                true => ApplyAction::Created,
                // The object was in this state before the request.
                false if version <= known => ApplyAction::Unchanged,
                false => ApplyAction::Updated,
            },
            revision,
        })
    }

    async fn delete(&self, there: &StoredResource, exact: bool) -> Result<u64, StoreError> {
        let reference = &there.resource.reference;
        let followed = self.followed(reference)?;
        let kind = self.served(&followed, None).await?;
        let metadata = &there.resource.content["metadata"];
        let mut options = json!({
            "apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": self.deletion.policy(),
        });
        if exact {
            options["preconditions"] = json!({
                "uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"],
            });
        }
        let path = kind.object(kind.version(), &reference.namespace, &reference.name);
        let call = KubeCall::sending(
            Method::DELETE,
            path,
            "application/json",
            options.to_string().into_bytes(),
        );
        let answer = match self.mirroring.server.call(&call).await {
            Ok(answer) => answer,
            Err(error) => {
                return Err(self
                    .refused(error, &followed, reference, exact.then_some(Some(there)))
                    .await);
            }
        };
        // The response is a status with the object's UID if it is gone, and the object itself otherwise.
        let answer: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let named = [&answer["details"]["uid"], &answer["metadata"]["uid"], &metadata["uid"]];
        let uids: Vec<&str> = named.into_iter().filter_map(Value::as_str).collect();

        let key = key(reference);
        let mut last = ObjectIdentity::default();
        let mut looked_at = 0;
        let gone = self.mirroring.mirror.until(|view| {
            let Some(version) = view.get(&key) else {
                return Some(gone_at(view, reference, there.revision));
            };
            if version.mod_revision != looked_at {
                looked_at = version.mod_revision;
                last = stored::document(&version.value).map_or_else(
                    |_| ObjectIdentity::default(),
                    |found| ObjectIdentity::of(&found.document),
                );
            }
            let is_another = !uids.contains(&&*last.uid);
            is_another.then(|| gone_at(view, reference, there.revision))
        });
        let patience = patience(&answer);
        match timeout(patience, gone).await {
            Ok(revision) => Ok(revision),
            Err(_) if last.deletion_timestamp.is_some() => Err(StoreError::outcome_unknown(format_args!(
                "{reference} is marked for deletion, and is still waiting for: {}",
                match last.finalizers.is_empty() {
                    true if reference.kind == "Namespace" => "the resources in it".to_owned(),
                    true => "the node that it runs on".to_owned(),
                    false => last.finalizers.join(", "),
                }
            ))),
            Err(_) => Err(StoreError::outcome_unknown(format_args!(
                "{reference} was deleted, but the watch did not report it within {} s",
                patience.as_secs()
            ))),
        }
    }

    fn as_applied(&self, there: &Resource) -> Option<Resource> {
        applied(there)
    }

    async fn restored(&self, mirror: &MirrorKeyspace, above: u64) -> Result<u64, StoreError> {
        self.mirroring.raise(above.max(mirror.revision()) + 1).await;
        Ok(mirror.reset(above)?)
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let mirroring = &self.mirroring;
        let mut checks = Vec::new();
        if let Some(known) = mirroring.known() {
            let kinds = known.kinds.len();
            let followed = mirroring.followed_count();
            checks.push(HealthCheck {
                name: "kinds".to_owned(),
                ok: true,
                detail: format!(
                    "Kubernetes {} at {} has {kinds} kinds, and this node watches {followed} of them",
                    known.version, mirroring.server.url
                ),
            });
        }
        let denied = mirroring.not_listed().join(", ");
        if !denied.is_empty() {
            checks.push(HealthCheck {
                name: "rights".to_owned(),
                ok: true,
                detail: format!("this account is not allowed to list these kinds, so snapshots omit them: {denied}"),
            });
        }
        let trouble = mirroring.in_trouble().await;
        if !trouble.is_empty() {
            checks.push(HealthCheck {
                name: "trouble".to_owned(),
                ok: false,
                detail: trouble.join("; "),
            });
        }
        let unreadable = mirroring.unreadable.lock();
        if let Some((reference, why)) = unreadable.first_key_value() {
            checks.push(HealthCheck {
                name: "objects".to_owned(),
                ok: false,
                detail: format!("{} cannot be mirrored, such as {reference}: {why}", unreadable.len()),
            });
        }
        checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_is_given_the_time_that_its_object_has_to_end() {
        let patience = |grace: Value| patience(&json!({"metadata": {"deletionGracePeriodSeconds": grace}}));
        assert_eq!(patience(Value::Null), KUBE_DELETE_MAX);
        assert_eq!(patience(json!(30)), KUBE_DELETE_MAX + Duration::from_secs(30));
        assert_eq!(patience(json!(86_400)), KUBE_DELETE_MAX + KUBE_GRACE_MAX);
    }
}
