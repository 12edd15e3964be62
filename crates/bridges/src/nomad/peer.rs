//! Writes of jobs to a Nomad: parse, plan, and register if nothing has changed since the plan.
//!
//! Registering an unchanged job creates a new evaluation, which may move its allocations. So Nomad is asked for a plan
//! first, and unchanged jobs are not registered. The registration requires the index of the plan; if another client has
//! changed the job, the plan is repeated.
//!
//! Nomad does not compare indexes for a deletion, and before 2.0.1 not reliably for simultaneous registrations. So all
//! writes of one job by this process are serialized.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::limits::RESTORE_REVISION_MAX;
use revoada_core::resource::{Resource, ResourceRef};
use revoada_store::{
    AlreadyExists, ApplyAction, ApplyResult, Capabilities, Capability, HealthCheck, MirrorKeyspace, NotFound,
    RevisionConflict, StoreError, StoredResource,
};
use serde_json::Value;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::AbortHandle;

use super::follow::FollowedNomad;
use super::job::{self, ResourceJobSpec, job_modify_index};
use crate::bridge::{BridgePeer, BridgeWriteOptions};
use crate::limits::NOMAD_PLANS_MAX;

/// Capabilities of every Nomad behind a mirror.
const CAPABILITIES: Capabilities = Capabilities::of(&[
    Capability::CompareAndSet,
    Capability::ReadAtRevision,
    Capability::Watch,
    Capability::WatchResume,
    Capability::Snapshot,
    Capability::Restore,
    Capability::Durable,
]);

/// Peer for one Nomad cluster.
pub struct NomadPeer {
    pub(super) followed: Arc<FollowedNomad>,
    pub(super) following: AbortHandle,
    /// Locks for writes; the hash of a job's address selects one.
    pub(super) writing: Vec<Mutex<()>>,
}

impl Drop for NomadPeer {
    fn drop(&mut self) {
        self.following.abort();
    }
}

impl NomadPeer {
    /// Waits for exclusive access to this job.
    async fn alone(&self, reference: &ResourceRef) -> MutexGuard<'_, ()> {
        let mut hasher = DefaultHasher::new();
        reference.hash(&mut hasher);
        let place = hasher.finish() % self.writing.len() as u64;
        self.writing[place as usize].lock().await
    }

    /// Returns the job to register for a resource; `there` is the present one.
    async fn job(
        &self,
        resource: &Resource,
        spec: &ResourceJobSpec<'_>,
        there: Option<&Resource>,
    ) -> Result<Value, StoreError> {
        let reference = &resource.reference;
        let job = match spec {
            ResourceJobSpec::Object(object) => (*object).clone(),
            ResourceJobSpec::Hcl(text) => {
                let parsed = self.followed.nomad.parse(&reference.namespace, text).await;
                match parsed.map_err(|error| error.of_read(&format!("the spec of {reference}")))? {
                    Value::Object(job) => job,
                    other => {
                        return Err(StoreError::unavailable(format_args!(
                            "Nomad read the spec of {reference} as {other}"
                        )));
                    }
                }
            }
        };
        job::job(resource, job, there)
    }

    /// Returns true if the spec of the mirrored resource gives the same `job` as that of `resource`.
    async fn is_same_job(&self, resource: &Resource, job: &Value, there: &Resource) -> bool {
        if resource.content["spec"] == there.content["spec"] {
            return true;
        }
        let Ok(spec) = job::spec(there, &self.followed.namespace) else {
            return false;
        };
        self.job(resource, &spec, Some(there))
            .await
            .is_ok_and(|present| present == *job)
    }

    /// Reads a written job into the mirror, and returns its revision.
    async fn mirrored(&self, reference: &ResourceRef) -> Result<u64, StoreError> {
        let read = self.followed.read(reference).await;
        read.map_err(|error| {
            StoreError::outcome_unknown_because(
                format_args!("Nomad accepted {reference}, but could not be read afterwards"),
                error,
            )
        })
    }
}

#[async_trait]
impl BridgePeer for NomadPeer {
    fn name(&self) -> &'static str {
        super::NomadHttpBackend::NAME
    }

    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn place(&self, given: &ResourceRef) -> Option<ResourceRef> {
        job::place(given, job::unstated(&self.followed.namespace))
    }

    fn default_namespace(&self) -> Option<&str> {
        Some(job::unstated(&self.followed.namespace))
    }

    fn check(&self, resource: &Resource) -> Result<(), StoreError> {
        let prefix = &self.followed.prefix;
        if !resource.reference.name.starts_with(prefix) {
            return Err(StoreError::invalid(format_args!(
                "{} cannot be stored in Nomad: this backend serves only jobs whose names begin with {prefix}",
                resource.reference
            )));
        }
        job::spec(resource, &self.followed.namespace).map(drop)
    }

    async fn apply(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
        how: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        let reference = &resource.reference;
        let (namespace, id) = (&*reference.namespace, &*reference.name);
        let spec = job::spec(resource, &self.followed.namespace)?;
        let job = self.job(resource, &spec, there.map(|there| &there.resource)).await?;
        let _alone = self.alone(reference).await;
        let applied = |action, revision| ApplyResult {
            reference: reference.clone(),
            action,
            revision,
        };
        let what = reference.to_string();
        let nomad = &self.followed.nomad;
        for _ in 0..NOMAD_PLANS_MAX {
            let plan = nomad
                .plan(namespace, id, &job)
                .await
                .map_err(|error| error.of_read(&what))?;
            let mirrored = there.map_or(0, |there| job_modify_index(&there.resource));
            if how.exact && plan.job_modify_index != mirrored {
                return Err(self.conflict(reference, there, plan.job_modify_index).await);
            }
            // A plan overlooks some blocks, such as `spread`, `migrate` and `lifecycle` (nomad/structs/diff.go).
            if plan.is_unchanged()
                && let Some(there) = there.filter(|_| plan.job_modify_index == mirrored)
                && self.is_same_job(resource, &job, &there.resource).await
            {
                return Ok(applied(ApplyAction::Unchanged, there.revision));
            }
            let action = match plan.job_modify_index {
                0 => ApplyAction::Created,
                _ => ApplyAction::Updated,
            };
            if how.dry_run {
                return Ok(applied(action, self.followed.mirror.revision()));
            }
            let submission = job::submission(&spec);
            match nomad
                .register(namespace, &job, &submission, plan.job_modify_index)
                .await
            {
                // A registration compares the whole job, and keeps the index of one that is the same.
                Ok(index) if index == plan.job_modify_index => {
                    return Ok(applied(ApplyAction::Unchanged, self.mirrored(reference).await?));
                }
                Ok(_) => return Ok(applied(action, self.mirrored(reference).await?)),
                // Another client has changed the job: plan again.
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error.of_write(&what)),
            }
        }
        Err(StoreError::unavailable(format_args!(
            "{reference} was not written: another client changed it {NOMAD_PLANS_MAX} times during the write"
        )))
    }

    async fn delete(&self, there: &StoredResource, exact: bool) -> Result<u64, StoreError> {
        let reference = &there.resource.reference;
        let what = reference.to_string();
        let _alone = self.alone(reference).await;
        let nomad = &self.followed.nomad;
        let response = nomad.job(&reference.namespace, &reference.name).await;
        let response = response.map_err(|error| error.of_read(&what))?;
        let Some(job) = response.job else {
            return Err(NotFound {
                reference: reference.clone(),
            }
            .into());
        };
        let actual = job["JobModifyIndex"].as_u64().unwrap_or(0);
        if exact && actual != job_modify_index(&there.resource) {
            return Err(self.conflict(reference, Some(there), actual).await);
        }
        let missing = || NotFound {
            reference: reference.clone(),
        };
        match nomad.purge(&reference.namespace, &reference.name).await {
            // Another client has deleted the job.
            Ok(0) => Err(missing().into()),
            Err(error) if error.is_missing() => Err(missing().into()),
            Ok(index) => Ok(self.followed.purged(reference, index)),
            Err(error) => Err(error.of_write(&what)),
        }
    }

    fn as_applied(&self, there: &Resource) -> Option<Resource> {
        job::as_applied(there, job::unstated(&self.followed.namespace))
    }

    async fn restored(&self, mirror: &MirrorKeyspace, above: u64) -> Result<u64, StoreError> {
        if above >= RESTORE_REVISION_MAX / 2 {
            return Err(StoreError::invalid(format_args!(
                "the revision {above} of the snapshot is too high: no revisions are left for later changes"
            )));
        }
        self.followed.raise(above).await;
        Ok(mirror.revision())
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let denied: Vec<String> = self.followed.denied().into_iter().collect();
        let check = HealthCheck {
            name: "rights".to_owned(),
            ok: true,
            detail: format!(
                "this token is not allowed to read the jobs in these namespaces, so lists and snapshots omit them: {}",
                denied.join(", ")
            ),
        };
        Vec::from_iter((!denied.is_empty()).then_some(check))
    }
}

impl NomadPeer {
    /// Returns the error for a job that is not in the state `there` any more, but at Nomad's index `actual`, or 0 if it
    /// is gone.
    async fn conflict(&self, reference: &ResourceRef, there: Option<&StoredResource>, actual: u64) -> StoreError {
        // The caller may read at the revision in the error at once.
        let read = match self.mirrored(reference).await {
            Ok(revision) => revision,
            Err(error) => return StoreError::unavailable_because(format_args!("{reference} has changed"), error),
        };
        let (reference, actual) = (reference.clone(), (actual > 0).then_some(read));
        match (there, actual) {
            (None, Some(revision)) => AlreadyExists { reference, revision }.into(),
            (there, actual) => RevisionConflict {
                reference,
                expected: there.map_or(0, |there| there.revision),
                actual,
            }
            .into(),
        }
    }
}
