//! The volumes of one-off containers, which use a service's data and never create any.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_scheduler::{CopyOrder, VolumeSource, VolumeStatus, engine_volume_name, mirror_engine_name};

use super::{NodeVolumes, is_in};
use crate::containers::recoverable;
use crate::driver::{MirroredPlace, TaskProgress, TaskSetupError, VolumeProvider, WantedVolume};
use crate::task::TaskContext;

/// Provides the named volumes that have their current data on this node.
pub(crate) struct ExistingVolumes(pub Arc<NodeVolumes>);

#[async_trait]
impl VolumeProvider for ExistingVolumes {
    async fn provide(
        &self,
        task: &TaskContext,
        volume: &WantedVolume,
        _: TaskProgress<'_>,
    ) -> Result<String, TaskSetupError> {
        let (WantedVolume::Named(name) | WantedVolume::OfImage(name)) = volume;
        if self.0.mirrors.is_mirrored(task, name) {
            return self.0.mirrors.provide_mounted(task, name).await;
        }
        let (of, source) = (&task.of.allocation, VolumeSource::Named(name.clone()));
        let engine = self.0.containers.engine().await?;
        let present = self.0.refresh(&engine).await;
        let present = present.map_err(|error| error.during("find a volume"))?;
        let assignment = Arc::clone(&self.0.assignment.borrow());
        let records = assignment.volumes.iter().filter(|one| source.is_recorded_as(of, one));
        let engine_name = match records.min_by_key(|record| record.status != VolumeStatus::Active) {
            Some(record) => {
                (record.status == VolumeStatus::Active && is_in(record, &engine)).then(|| record.engine_name.clone())
            }
            None => Some(engine_volume_name(task.of.settings.node, &of.job.namespace, name)),
        };
        engine_name.filter(|found| present.contains(found)).ok_or_else(|| {
            recoverable(format!(
                "the node {} does not have the current data of the volume {name}; `revoada volume list` shows where it is",
                task.of.settings.name
            ))
        })
    }

    async fn mirrored(&self, task: &TaskContext, engine_name: &str) -> Option<MirroredPlace> {
        self.0.mirrors.place_of(task, engine_name).await
    }

    async fn guard(
        &self,
        task: &TaskContext,
        mirrored: &[&String],
        progress: TaskProgress<'_>,
    ) -> Result<Vec<String>, TaskSetupError> {
        if mirrored.is_empty() {
            return Ok(Vec::new());
        }
        let is_used = |order: &CopyOrder| mirrored.contains(&&mirror_engine_name(order.copy));
        self.0.mirrors.guard_container(task, &is_used, progress).await
    }

    async fn is_still_provided(&self, engine_name: &str) -> bool {
        self.0.mirrors.may_have_users(engine_name).await
    }
}
