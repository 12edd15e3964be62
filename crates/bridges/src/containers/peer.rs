//! Writing Pods, ConfigMaps and Secrets.
//!
//! A write stores the manifest; the Pod's keeper does the rest. So an applied Pod is started in the end, whichever
//! process dies meanwhile, and what is not possible yet is reported in the Pod's status, as in Kubernetes. Rejected: an
//! apply that returns when the containers run. Pulling an image takes minutes.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::error::ErrorChain;
use revoada_core::limits::VALUE_BYTES_MAX;
use revoada_core::resource::{Resource, ResourceRef, stored};
use revoada_store::{
    ApplyAction, ApplyResult, Capabilities, Capability, HealthCheck, KeyspaceBackend, MirrorKeyspace, NotFound,
    ObservedResource, ReadOptions, RevisionConflict, StoreBackend as _, StoreError, StoredResource,
};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::keeper::shown;
use super::shared::{KeeperProgress, PodBackendState};
use super::translate::{PodSources, SourceKind, data_of, pod_name, translate};
use crate::limits::{CONTAINERS_ANSWER_LASTS, CONTAINERS_ANSWER_MAX, CONTAINERS_LOST_MAX};
use crate::{BridgePeer, BridgeWriteOptions};

/// Name of the backend.
pub(super) const NAME: &str = "supervised-systemd";

const CAPABILITIES: Capabilities = Capabilities::of(&Capability::ALL)
    .without(Capability::Verbatim)
    .without(Capability::Transactions)
    .without(Capability::Leases)
    .without(Capability::Replicated)
    .without(Capability::AnyKind);

/// Namespace of resources that name none, as in Kubernetes.
const DEFAULT_NAMESPACE: &str = "default";

/// Client of this machine's systemd and container engine.
pub struct ContainersPeer {
    pub(super) shared: Arc<PodBackendState>,
    pub(super) following: AbortHandle,
    /// Last result of the engine's health check, and its time.
    pub(super) engine_said: Mutex<Option<(Instant, HealthCheck)>>,
}

impl Drop for ContainersPeer {
    fn drop(&mut self) {
        self.following.abort();
        self.shared.end();
    }
}

impl ContainersPeer {
    /// Returns the resource that the mirror has now.
    async fn there(&self, reference: &ResourceRef) -> Result<Option<StoredResource>, StoreError> {
        let mirror = KeyspaceBackend::on(NAME, CAPABILITIES, Arc::clone(&self.shared.mirror));
        match mirror.get(reference, ReadOptions::STALE).await {
            Ok(got) => Ok(Some(got)),
            Err(StoreError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the status of a Pod until its keeper has looked at it: the previous one, or `Pending`.
    fn status_until_seen(there: Option<&StoredResource>) -> Value {
        let before = there.and_then(|got| got.resource.content.get("status"));
        before.cloned().unwrap_or_else(|| json!({"phase": "Pending"}))
    }

    /// Waits until a Pod of that name that is being stopped is gone.
    async fn gone(&self, reference: &ResourceRef) -> Result<Option<u64>, StoreError> {
        let Some(kept) = self.shared.kept_as(&pod_name(reference)) else {
            return Ok(None);
        };
        let mut seen = kept.seen.subscribe();
        if !matches!(*seen.borrow(), KeeperProgress::Leaving | KeeperProgress::Gone(_)) {
            return Ok(None);
        }
        let mut manager = self.shared.manager.subscribe();
        let lost = async {
            loop {
                if manager.wait_for(Option::is_none).await.is_err() {
                    return;
                }
                let back = manager.wait_for(Option::is_some);
                if timeout(CONTAINERS_LOST_MAX, back).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            gone = seen.wait_for(|seen| matches!(seen, KeeperProgress::Gone(_))) => match gone.as_deref() {
                Ok(KeeperProgress::Gone(revision)) => Ok(Some(*revision)),
                _ => Err(StoreError::outcome_unknown("the backend was closed while the Pod was being stopped")),
            },
            () = lost => Err(StoreError::outcome_unknown(
                "the connection to systemd was lost while the Pod was being stopped; \
                 revoada resumes after reconnecting",
            )),
        }
    }
}

/// Runs `work` to its end, even if the caller is cancelled.
async fn whole<T: Send + 'static>(
    work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Result<T, StoreError> {
    match tokio::spawn(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(StoreError::outcome_unknown(
                "revoada stopped before the operation was complete",
            )),
        },
    }
}

/// Stores a manifest, updates the mirror, and has the Pod started. Everything that can fail is checked before anything
/// is written.
async fn put(shared: &Arc<PodBackendState>, resource: &Resource, status: Value) -> Result<u64, StoreError> {
    let reference = &resource.reference;
    let is_pod = reference.kind == "Pod";
    if is_pod {
        // The UID is known only after the write, and has the length of this one.
        let trial = shown(resource, "00000000-0000-8000-8000-000000000000", status.clone())?;
        if stored::encode(&trial).len() > VALUE_BYTES_MAX {
            let what = format_args!("{reference} is too large together with its status");
            return Err(StoreError::exhausted(what));
        }
    }
    shared.reach_next()?;
    shared.store.put(resource).await?;
    let shown = match shared.store.get(reference) {
        Some(kept) if is_pod => shown(resource, &kept.uid(), status),
        _ => Ok(resource.clone()),
    };
    let told = shown.and_then(|shown| shared.tell(&[ObservedResource::There(shown)]));
    if is_pod {
        shared.keep(reference);
    } else {
        shared.changed(reference);
    }
    told.map_err(|error| {
        let what = format_args!("{reference} was stored, but reads do not return it yet");
        StoreError::outcome_unknown_because(what, error)
    })
}

/// Deletes a manifest. Returns the revision of the deletion, or none for a Pod, whose containers have to stop first.
async fn delete_manifest(shared: &Arc<PodBackendState>, reference: &ResourceRef) -> Result<Option<u64>, StoreError> {
    shared.reach_next()?;
    shared.store.delete(reference).await?;
    if reference.kind == "Pod" {
        shared.keep(reference).seen.send_replace(KeeperProgress::Leaving);
        return Ok(None);
    }
    let told = shared.tell(&[ObservedResource::Gone(reference.clone())]);
    shared.changed(reference);
    told.map(Some).map_err(|error| {
        let what = format_args!("{reference} was deleted, but reads still return it");
        StoreError::outcome_unknown_because(what, error)
    })
}

/// Returns the error for a resource that was changed meanwhile.
fn conflict(reference: &ResourceRef, expected: u64, actual: Option<u64>) -> StoreError {
    RevisionConflict {
        reference: reference.clone(),
        expected,
        actual,
    }
    .into()
}

#[async_trait]
impl BridgePeer for ContainersPeer {
    fn name(&self) -> &'static str {
        NAME
    }

    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    /// Resources without a namespace are in `default`, as everywhere in Kubernetes.
    fn place(&self, given: &ResourceRef) -> Option<ResourceRef> {
        given.namespace.is_empty().then(|| ResourceRef {
            namespace: DEFAULT_NAMESPACE.to_owned(),
            ..given.clone()
        })
    }

    fn default_namespace(&self) -> Option<&str> {
        Some(DEFAULT_NAMESPACE)
    }

    fn rank(&self, reference: &ResourceRef) -> u8 {
        u8::from(reference.kind == "Pod")
    }

    fn check(&self, resource: &Resource) -> Result<(), StoreError> {
        let reference = &resource.reference;
        let refused = |why: String| Err(StoreError::invalid(format_args!("{reference}: {why}")));
        if !reference.group.is_empty() || (reference.kind != "Pod" && SourceKind::of(&reference.kind).is_none()) {
            return refused(
                "this backend supports only Pods, ConfigMaps and Secrets; others need a Kubernetes cluster".to_owned(),
            );
        }
        if let Some(kind) = SourceKind::of(&reference.kind) {
            return data_of(kind, &resource.content).map(drop).or_else(refused);
        }
        let placed = Resource {
            reference: self.place(reference).unwrap_or_else(|| reference.clone()),
            ..resource.clone()
        };
        // Missing ConfigMaps and Secrets may be applied later.
        let findings = translate(&placed, "", &PodSources::default(), &self.shared.engine.setting).findings;
        if findings.refused.is_empty() {
            return Ok(());
        }
        refused(findings.refused.join("; "))
    }

    async fn apply(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
        how: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        let reference = &resource.reference;
        let is_pod = reference.kind == "Pod";
        let order = loop {
            if is_pod && !how.dry_run {
                self.gone(reference).await?;
            }
            let order = Arc::clone(&self.shared.order).lock_owned().await;
            // A Pod whose deletion began while this waited for the lock is waited for, too.
            if how.dry_run || !self.shared.is_leaving(reference) {
                break order;
            }
        };
        let now = self.there(reference).await?;
        let revision = now.as_ref().map(|got| got.revision);
        if how.exact && revision != there.map(|got| got.revision) {
            return Err(conflict(reference, there.map_or(0, |got| got.revision), revision));
        }
        let before = self.shared.store.get(reference);
        let answer = |action, revision| ApplyResult {
            reference: reference.clone(),
            action,
            revision,
        };
        let action = match (&before, revision) {
            (Some(before), Some(revision)) if before.resource.same_content(resource) => {
                return Ok(answer(ApplyAction::Unchanged, revision));
            }
            (Some(_), _) => ApplyAction::Updated,
            (None, _) => ApplyAction::Created,
        };
        if how.dry_run {
            return Ok(answer(action, self.shared.mirror.revision()));
        }
        let status = Self::status_until_seen(now.as_ref());
        let (shared, resource) = (Arc::clone(&self.shared), resource.clone());
        let put = whole(async move {
            let _order = order;
            put(&shared, &resource, status).await
        });
        Ok(answer(action, put.await?))
    }

    async fn delete(&self, there: &StoredResource, exact: bool) -> Result<u64, StoreError> {
        let reference = &there.resource.reference;
        let order = Arc::clone(&self.shared.order).lock_owned().await;
        let now = self.there(reference).await?.map(|got| got.revision);
        if exact && now != Some(there.revision) {
            return Err(conflict(reference, there.revision, now));
        }
        if now.is_none() {
            return Err(NotFound {
                reference: reference.clone(),
            }
            .into());
        }
        let (shared, leaving) = (Arc::clone(&self.shared), reference.clone());
        let taken = whole(async move {
            let _order = order;
            delete_manifest(&shared, &leaving).await
        });
        if let Some(revision) = taken.await? {
            return Ok(revision);
        }
        let gone = self.gone(reference).await?;
        gone.ok_or_else(|| {
            StoreError::outcome_unknown("another Pod of that name was applied while this one was being stopped")
        })
    }

    fn as_applied(&self, there: &Resource) -> Option<Resource> {
        self.shared.store.get(&there.reference).map(|kept| kept.resource)
    }

    async fn restored(&self, mirror: &MirrorKeyspace, above: u64) -> Result<u64, StoreError> {
        let _order = self.shared.order.lock().await;
        self.shared.reach(above.max(mirror.revision()).saturating_add(1))?;
        Ok(mirror.reset(above)?)
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let mut said = self.engine_said.lock().await;
        if let Some((at, check)) = &*said
            && at.elapsed() < CONTAINERS_ANSWER_LASTS
        {
            return vec![check.clone()];
        }
        let engine = &self.shared.engine.setting.engine;
        let version = engine.command(["version", "--format", "{{.Client.Version}}"]);
        let asked = self.shared.engine.run(&version, None, CONTAINERS_ANSWER_MAX).await;
        let (ok, detail) = match asked {
            Ok(output) if output.status.success() => {
                let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
                (
                    true,
                    format!("{} {version} runs the containers", engine.program.display()),
                )
            }
            Ok(output) => (
                false,
                super::engine::last_words(&String::from_utf8_lossy(&output.stderr)),
            ),
            Err(error) => (false, ErrorChain(&error).to_string()),
        };
        let check = HealthCheck {
            name: "engine".to_owned(),
            ok,
            detail,
        };
        *said = Some((Instant::now(), check.clone()));
        vec![check]
    }
}
