//! Connects Kubernetes' PersistentVolumes to the volumes of the jobs' machinery.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use revoada_core::error::ErrorChain;
use revoada_core::timestamp::milliseconds;
use revoada_jobs::{JobsService, PodVolumeUse, PublishError, WorkFailure};
use revoada_kubernetes::volume_store::{
    GuardedPods, ListedVolume, MirrorRequest, MountingPod, PodPause, PublishRequest, VolumeBinding, VolumeHandle,
    VolumeStore, VolumeStoreError,
};
use revoada_scheduler::limits::MIRROR_BYTES_MIN;
use revoada_scheduler::{
    BindingCommand, BoundVolume, MirrorOptions, NamespacedName, PersistentVolumeNames, VolumeCommand, VolumeRecord,
    VolumeStatus, WorkCommand, WorkRefused, WorkState,
};

/// The longest wait for a node to create a folder.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(5);

/// The volumes of a node's jobs.
pub(crate) struct PodVolumes(pub JobsService);

fn name_of(handle: &VolumeHandle) -> NamespacedName {
    NamespacedName::new(&handle.namespace, &handle.name)
}

fn owner_of(binding: &VolumeBinding) -> PersistentVolumeNames {
    PersistentVolumeNames {
        name: binding.persistent_volume.clone(),
        claim: binding.claim.clone(),
    }
}

fn listed(state: &WorkState, record: &VolumeRecord) -> ListedVolume {
    let bound = state.binding_of(record);
    let mirror = state.mirror_named(&record.key.namespace, &record.key.name);
    let size_bytes = mirror.map(|mirror| mirror.record.size_bytes);
    ListedVolume {
        handle: VolumeHandle {
            namespace: record.key.namespace.clone(),
            name: record.key.name.clone(),
        },
        binding: bound.map(|bound| VolumeBinding {
            persistent_volume: bound.owner.name.clone(),
            claim: bound.owner.claim.clone(),
        }),
        mirrored_bytes: size_bytes.or_else(|| Some(bound?.mirror?.size_bytes)),
        nodes: state.nodes_for_pods(record),
        guarded: match state.guards_pods(record) {
            false => GuardedPods::None,
            true if bound.is_some_and(|bound| bound.holder.is_some() && !bound.is_guarded) => GuardedPods::Next,
            true => GuardedPods::All,
        },
        deserted: state.deserted_by_pods(record),
    }
}

fn publish_failure(error: PublishError) -> VolumeStoreError {
    let message = ErrorChain(&error).to_string();
    match error {
        PublishError::Waiting { .. } => VolumeStoreError::Waiting(message),
        PublishError::Mount { .. } => VolumeStoreError::Refused(message),
    }
}

impl PodVolumes {
    async fn execute(&self, command: BindingCommand) -> Result<(), VolumeStoreError> {
        let leader = self.0.leading().ok_or(VolumeStoreError::NotLeading)?;
        let command = WorkCommand::Volume(VolumeCommand::Binding(command));
        let outcome = leader.cluster().execute(command).await;
        outcome.map(drop).map_err(|failure| match failure {
            WorkFailure::Unavailable(_) | WorkFailure::OutcomeUnknown => VolumeStoreError::NotLeading,
            WorkFailure::Refused(WorkRefused::Conflict(_)) | WorkFailure::NotStored(_) => {
                VolumeStoreError::Waiting(failure.to_string())
            }
            WorkFailure::Refused(refusal) => VolumeStoreError::Refused(refusal.to_string()),
        })
    }
}

#[async_trait]
impl VolumeStore for PodVolumes {
    async fn list(&self) -> Result<Vec<ListedVolume>, VolumeStoreError> {
        let leader = self.0.leading().ok_or(VolumeStoreError::NotLeading)?;
        let state = leader.cluster().states().borrow().clone();
        let is_listed = |record: &&Arc<VolumeRecord>| {
            let current = state.current_volume(&NamespacedName::new(&record.key.namespace, &record.key.name));
            record.status != VolumeStatus::Deleting && current.is_none_or(|current| current.key == record.key)
        };
        let records = state.all::<VolumeRecord>().filter(is_listed);
        Ok(records.map(|record| listed(&state, record)).collect())
    }

    async fn create(
        &self,
        handle: &VolumeHandle,
        binding: &VolumeBinding,
        node: &str,
        mirror: Option<MirrorRequest>,
    ) -> Result<(), VolumeStoreError> {
        let options = |asked: MirrorRequest| {
            let size_bytes = asked.size_bytes.max(MIRROR_BYTES_MIN);
            let options = MirrorOptions::validate(Some(size_bytes), asked.copies, asked.min_copies);
            options.map_err(|error| VolumeStoreError::Refused(error.to_string()))
        };
        let volume = name_of(handle);
        let command = BindingCommand::Create {
            volume: volume.clone(),
            owner: owner_of(binding),
            node: node.to_owned(),
            mirror: mirror.map(options).transpose()?,
        };
        self.execute(command).await?;
        let mut states = self.0.leading().ok_or(VolumeStoreError::NotLeading)?.cluster().states();
        let exists =
            |state: &Arc<WorkState>| (state.get::<BoundVolume>(&volume)).is_some_and(|one| one.creating_on.is_none());
        let created = async { states.wait_for(exists).await.is_ok() };
        match tokio::time::timeout(CREATION_WAIT_MAX, created).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(VolumeStoreError::NotLeading),
            Err(_) => Err(VolumeStoreError::Waiting(format!(
                "{node} has not created the volume's folder yet; its log says why"
            ))),
        }
    }

    async fn bind(&self, handle: &VolumeHandle, binding: &VolumeBinding) -> Result<(), VolumeStoreError> {
        let (volume, owner) = (name_of(handle), owner_of(binding));
        self.execute(BindingCommand::Bind { volume, owner }).await
    }

    async fn release(&self, handle: &VolumeHandle) -> Result<(), VolumeStoreError> {
        self.execute(BindingCommand::Release(name_of(handle))).await
    }

    async fn delete(&self, handle: &VolumeHandle) -> Result<(), VolumeStoreError> {
        self.execute(BindingCommand::Delete(name_of(handle))).await
    }

    async fn publish(&self, request: PublishRequest, patience: Duration) -> Result<(), VolumeStoreError> {
        let of = PodVolumeUse {
            volume: name_of(&request.handle),
            pod: NamespacedName::new(request.pod.namespace, request.pod.name),
            uid: request.pod.uid,
            is_read_only: request.is_read_only,
            is_never_paused: request.pause == PodPause::Never,
            tolerated_pause_ms: match request.pause {
                PodPause::Within(tolerated) => tolerated.map(milliseconds),
                PodPause::Never => None,
            },
        };
        let agent = self.0.agent();
        (agent.publish(of, &request.target, patience).await).map_err(publish_failure)
    }

    async fn unpublish(&self, target: &Path) -> Result<(), VolumeStoreError> {
        self.0.agent().unpublish(target).await.map_err(publish_failure)
    }

    fn displaced_pods(&self) -> Vec<(MountingPod, String)> {
        let pod = |of: PodVolumeUse| MountingPod {
            namespace: of.pod.namespace,
            name: of.pod.name,
            uid: of.uid,
        };
        let displaced = self.0.agent().displaced_pods().into_iter();
        displaced.map(|(of, reason)| (pod(of), reason)).collect()
    }
}
