//! Finds and deletes what ended allocations have left in the engine: containers, and images.
//!
//! Containers are found by the label of the agent's folder, so the search includes those of a former node in this folder, and
//! never those of a node in another one. Named volumes are not touched.

use std::collections::BTreeSet;

use revoada_scheduler::WorkId;
use revoada_system::task;

use super::engine::EngineCallError;
use super::pulled_images::{self, ImageCollection};
use super::{ContainerDrivers, identity};
use crate::folders;

/// Returns the allocations whose tasks have ended for good, and whose folders may still exist.
pub(crate) type EndedAllocations<'a> = &'a (dyn Fn() -> BTreeSet<WorkId> + Sync);

impl ContainerDrivers {
    /// Returns the allocations that may have containers. Each has its folder before its first container.
    async fn live_allocations(&self, ended: EndedAllocations<'_>) -> BTreeSet<WorkId> {
        let folder = self.settings.folder.clone();
        let present = task::blocking(move || folders::allocation_ids(&folder)).await;
        &BTreeSet::from_iter(present) - &ended()
    }

    /// Stops and deletes the agent's containers whose allocations have ended or are unknown.
    pub async fn sweep_containers(&self, ended: EndedAllocations<'_>) -> Result<(), EngineCallError> {
        let Some(engine) = self.engine.get() else {
            return Ok(());
        };
        let _alone = self.cleaning.lock().await;
        let filter = format!("--filter=label={}", identity::agent_label(&self.settings.folder));
        let listed = engine
            .ask(&["ps", "--all", "--format={{.ID}} {{.Names}}", &filter])
            .await?;
        // After the listing, so that an allocation which starts meanwhile counts.
        let live = self.live_allocations(ended).await;
        // A container of somebody else can have the label from an image that was made of one of the agent's.
        let is_stray = |name: &str| identity::allocation_of(name).is_some_and(|id| !live.contains(&id));
        let containers = listed.lines().filter_map(|line| line.split_once(' '));
        let strays: Vec<&str> = containers
            .filter(|(_, name)| is_stray(name))
            .map(|(id, _)| id)
            .collect();
        if strays.is_empty() {
            return Ok(());
        }
        tracing::info!(count = strays.len(), "deleting stray containers");
        engine.stop(&strays).await;
        engine.remove(&strays).await
    }

    /// Deletes unused images that this node has pulled.
    pub async fn collect_images(&self, ended: EndedAllocations<'_>, which: ImageCollection) {
        if let Some(engine) = self.engine.get() {
            let _alone = self.cleaning.lock().await;
            let live = self.live_allocations(ended).await;
            Box::pin(self.image_uses.collect(engine, &self.settings.folder, live, which)).await;
        }
    }

    /// Returns true if the disk with the engine's images is nearly full.
    pub async fn is_disk_full(&self) -> bool {
        match self.engine.get() {
            Some(engine) => pulled_images::is_disk_full(engine).await,
            None => false,
        }
    }
}
