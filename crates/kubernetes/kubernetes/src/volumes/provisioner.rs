//! The leader's loop for volumes: it follows the objects, plans, and executes the steps.
//!
//! Steps run side by side, because a new volume may wait for its node while a failover needs its labels.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper::StatusCode;
use revoada_core::limits;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::claims::NewVolume;
use super::plan::{self, PERSISTENT_VOLUMES, SELECTED_NODE, StorageState, StorageStep};
use super::{classes, deserted, labels, name_of, text};
use crate::api::{KubernetesClient, KubernetesClientError};
use crate::events::{EventRecorder, EventType};
use crate::volume_store::{VolumeHandle, VolumeStore, VolumeStoreError};
use crate::watched::WatchedObjects;
use crate::{KubernetesHost, in_full};

/// Interval of the plans.
const PLAN_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a step is repeated after a failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(3);
/// The longest time for one step.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);
/// The most steps of one kind that run at once.
const STEPS_MAX: usize = 32;

/// A step has failed, and is planned again.
#[derive(Debug, thiserror::Error)]
enum StorageStepError {
    #[error(transparent)]
    Api(#[from] KubernetesClientError),
    #[error(transparent)]
    Store(#[from] VolumeStoreError),
}

/// Runs until it is dropped. Returns at once in a cluster that does not use volumes.
pub(super) async fn run(host: &KubernetesHost, store: &dyn VolumeStore, api: Arc<KubernetesClient>) {
    let Ok(volumes) = store.list().await else { return };
    if !host.has_volumes() && volumes.iter().all(|volume| volume.binding.is_none()) {
        return;
    }
    let claims = "/api/v1/persistentvolumeclaims";
    let paths = [
        classes::DRIVERS,
        classes::CLASSES,
        claims,
        PERSISTENT_VOLUMES,
        "/api/v1/nodes",
    ];
    let mut watched = paths.map(|path| WatchedObjects::start(api.clone(), path));
    let executor = StepExecutor {
        events: EventRecorder::new(api.clone()),
        api: &api,
        store,
    };
    let (mut running, mut subjects) = (FuturesUnordered::new(), BTreeSet::new());
    let mut ticks = tokio::time::interval(PLAN_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        // The steps go on while the volumes are listed, because they may hold what that waits for.
        let observed = async {
            ticks.tick().await;
            observe(host, store, &mut watched).await
        };
        let mut observed = std::pin::pin!(observed);
        let state = loop {
            tokio::select! {
                Some(subject) = running.next() => drop(subjects.remove(&subject)),
                state = &mut observed => break state,
            }
        };
        for step in state.iter().flat_map(plan::plan) {
            let subject = subject_of(&step);
            let of_kind = subjects
                .iter()
                .filter(|other: &&StepSubject| other.kind == subject.kind);
            // A warning that was recorded before ends at once, and must not take the place of a new one.
            let has_room = matches!(step, StorageStep::Warn { .. }) || of_kind.count() < STEPS_MAX;
            if has_room && subjects.insert(subject.clone()) {
                running.push(executor.attempt(step, subject));
            }
        }
    }
}

/// Returns the state; none until all of it is known.
async fn observe(
    host: &KubernetesHost,
    store: &dyn VolumeStore,
    watched: &mut [WatchedObjects; 5],
) -> Option<StorageState> {
    // The volumes are read last, so an object or a label is never newer than the record that it was written for.
    let [drivers, classes, claims, persistent_volumes, nodes] = watched.each_mut().map(WatchedObjects::current);
    Some(StorageState {
        is_enabled: host.has_volumes(),
        drivers: drivers?,
        classes: classes?,
        claims: claims?,
        persistent_volumes: persistent_volumes?,
        nodes: nodes?,
        volumes: store.list().await.ok()?,
    })
}

/// Steps with the same subject run one after the other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct StepSubject {
    kind: &'static str,
    name: String,
}

fn subject_of(step: &StorageStep) -> StepSubject {
    let (kind, name) = match step {
        StorageStep::Create { object, .. } => ("create", name_of(object).to_owned()),
        StorageStep::Patch { path, .. } => ("patch", path.clone()),
        StorageStep::Warn { object, .. } => ("warn", text(&object["metadata"]["uid"]).to_owned()),
        StorageStep::Provision { volume, .. } => ("provision", volume.handle.to_string()),
        StorageStep::Bind { handle, .. } | StorageStep::Release { handle, .. } => ("bind", handle.to_string()),
        StorageStep::Desert { node, .. } => ("desert", node.clone()),
        StorageStep::Reclaim { persistent_volume, .. } => ("reclaim", name_of(persistent_volume).to_owned()),
    };
    StepSubject { kind, name }
}

struct StepExecutor<'a> {
    api: &'a KubernetesClient,
    store: &'a dyn VolumeStore,
    events: EventRecorder,
}

impl StepExecutor<'_> {
    /// Executes a step, and returns its subject once that may have the next one.
    async fn attempt(&self, step: StorageStep, subject: StepSubject) -> StepSubject {
        match timeout(STEP_TIME_MAX, self.execute(step)).await {
            // The watches report the result meanwhile.
            Ok(Ok(())) => sleep(limits::COMPONENTS_POLL).await,
            Ok(Err(error)) => {
                tracing::debug!(?subject, error = in_full(&error), "a step for a volume has failed");
                sleep(FAILURE_PAUSE).await;
            }
            Err(_) => tracing::debug!(?subject, "a step for a volume has timed out"),
        }
        subject
    }

    async fn execute(&self, step: StorageStep) -> Result<(), StorageStepError> {
        match step {
            StorageStep::Create { collection, object } => self.create(collection, &object).await?,
            StorageStep::Patch { path, change } => drop(self.api.patch(&path, &change).await?),
            StorageStep::Warn {
                object,
                reason,
                message,
            } => {
                self.events.record(&object, EventType::Warning, reason, &message).await;
            }
            StorageStep::Provision { claim, node, volume } => {
                let provisioned = self.provision(&claim, &node, &volume).await;
                self.warn_of(&provisioned, &claim, "ProvisioningFailed").await;
                if let Err(StorageStepError::Store(VolumeStoreError::Refused(_))) = provisioned {
                    // The scheduler then chooses again, perhaps another node.
                    let change = json!({"metadata": {"annotations": {SELECTED_NODE: null}}});
                    self.api.patch(&plan::claim_path(&claim["metadata"]), &change).await?;
                }
                provisioned?;
            }
            StorageStep::Desert { node, claims } => {
                deserted::delete_pods(self.api, &self.events, &node, &claims).await?
            }
            StorageStep::Bind { handle, binding } => self.store.bind(&handle, &binding).await?,
            StorageStep::Release {
                handle,
                persistent_volume,
            } => {
                // The watch may not have reported a new one yet.
                let found = self.find(&format!("{PERSISTENT_VOLUMES}/{persistent_volume}")).await?;
                if found.is_none_or(|found| found["spec"]["csi"]["volumeHandle"] != handle.to_string()) {
                    self.store.release(&handle).await?;
                }
            }
            StorageStep::Reclaim {
                persistent_volume,
                data,
            } => {
                let reclaimed = self.reclaim(&persistent_volume, data.as_ref()).await;
                self.warn_of(&reclaimed, &persistent_volume, "VolumeFailedDelete").await;
                reclaimed?;
            }
        }
        Ok(())
    }

    async fn provision(&self, claim: &Value, node: &str, volume: &NewVolume) -> Result<(), StorageStepError> {
        // The watch may be behind, and a volume whose claim is gone would stay for ever.
        let path = plan::claim_path(&claim["metadata"]);
        let is_current = |now: Value| now["metadata"]["resourceVersion"] == claim["metadata"]["resourceVersion"];
        if !self.find(&path).await?.is_some_and(is_current) {
            return Ok(());
        }
        self.store
            .create(&volume.handle, &volume.binding, node, volume.mirror)
            .await?;
        let volumes = self.store.list().await?;
        let created = volumes.iter().find(|listed| listed.handle == volume.handle);
        if let Some(change) = created.and_then(|created| plan::fence_patch(claim, created)) {
            // Another attempt repeats this, unless the claim is gone: then its PersistentVolume is still needed, to
            // delete the volume.
            match self.api.patch(&path, &change).await {
                Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
                patched => drop(patched?),
            }
        }
        // The scheduler gives the node up if it sees the PersistentVolume before the label.
        let path = format!("/api/v1/nodes/{node}");
        if let Some(object) = self.find(&path).await?
            && let Some(change) = labels::change(&object, &volumes)
        {
            self.api.patch(&path, &change).await?;
        }
        Ok(self.create(PERSISTENT_VOLUMES, &volume.persistent_volume).await?)
    }

    /// Deletes a PersistentVolume after its data. The watches may be old, so the API server has to confirm first that the
    /// object is unchanged, and that its claim is gone.
    async fn reclaim(&self, planned: &Value, data: Option<&VolumeHandle>) -> Result<(), StorageStepError> {
        let (path, uid) = (
            format!("{PERSISTENT_VOLUMES}/{}", name_of(planned)),
            &planned["metadata"]["uid"],
        );
        let is_unchanged = |now: &Value| now["metadata"]["uid"] == *uid && plan::is_reclaimable(now);
        let Some(object) = self.find(&path).await?.filter(is_unchanged) else {
            return Ok(());
        };
        let claimed = &object["spec"]["claimRef"];
        let is_claimant = |claim: Value| claim["spec"]["volumeName"] == name_of(planned);
        if claimed.is_null() || self.find(&plan::claim_path(claimed)).await?.is_some_and(is_claimant) {
            return Ok(());
        }
        if let Some(handle) = data {
            tracing::info!(volume = %handle, "deleting a volume, because its claim was deleted");
            self.store.delete(handle).await?;
        }
        Ok(self.api.delete_exactly(&path, text(uid)).await?)
    }

    /// Tells users of a failure that does not just come from a change of the leader.
    async fn warn_of(&self, outcome: &Result<(), StorageStepError>, object: &Value, reason: &str) {
        match outcome {
            Ok(())
            | Err(StorageStepError::Store(VolumeStoreError::NotLeading))
            | Err(StorageStepError::Api(KubernetesClientError::Silent(_))) => {}
            Err(error) => {
                self.events
                    .record(object, EventType::Warning, reason, &in_full(error))
                    .await
            }
        }
    }

    async fn create(&self, collection: &str, object: &Value) -> Result<(), KubernetesClientError> {
        match self.api.post(collection, object).await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) => Ok(()),
            created => created.map(drop),
        }
    }

    async fn find(&self, path: &str) -> Result<Option<Value>, KubernetesClientError> {
        match self.api.get(path).await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            found => found.map(Some),
        }
    }
}
