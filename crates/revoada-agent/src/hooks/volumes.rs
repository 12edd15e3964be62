//! The hook that gives containers their named volumes, and the volumes of their images.
//!
//! Those are in the engine's store, so deleting the node's folder would leave them there for ever. The agent records the
//! beginning of their names with its own label, so that a copy of its folder deletes none.

use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_net::durable_file::{self, FileReaders};

use super::{AllocationHook, HookError, HookedAllocation};
use crate::containers::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use crate::containers::{blocking, identity, invalid, run_apart};
use crate::driver::{TaskProgress, TaskSetupError, VolumeProvider, WantedVolume};
use crate::task::{AllocationContext, TaskContext};

/// The file in the agent's folder with its label and the beginning of its volumes' names.
const RECORD_FILE: &str = "volume-prefix";

/// The hook of volumes.
pub(crate) struct VolumeHook;

#[async_trait]
impl AllocationHook for VolumeHook {
    fn name(&self) -> &'static str {
        "volumes"
    }

    async fn prepare(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError> {
        allocation.resources.lock().volumes = Some(Arc::new(Self));
        Ok(())
    }

    /// Volumes outlive their allocations.
    async fn release(&self, _: &HookedAllocation<'_>) -> Result<(), HookError> {
        Ok(())
    }
}

#[async_trait]
impl VolumeProvider for VolumeHook {
    async fn provide(
        &self,
        task: &TaskContext,
        volume: &WantedVolume,
        _: TaskProgress<'_>,
    ) -> Result<String, TaskSetupError> {
        let name = match volume {
            WantedVolume::Named(name) => name.clone(),
            WantedVolume::OfImage(folder) => {
                // A job that is purged and submitted again gets new volumes.
                let of = &task.of.allocation;
                let owner = [&of.job.name, &of.group, &task.spec.name].map(String::as_str).join("_");
                let folder = folder.trim_end_matches('/');
                format!("{owner}_{}_{}:{folder}", of.index, of.job_create_index)
            }
        };
        let of = Arc::clone(&task.of);
        blocking(move || {
            record(&of).map_err(|error| invalid(format!("cannot record the volume {name:?}: {error}")))?;
            Ok(identity::volume_name(&of, &name))
        })
        .await
    }
}

/// Records that the node of an allocation has named volumes. It blocks.
fn record(of: &AllocationContext) -> io::Result<()> {
    let (folder, prefix) = (&of.settings.folder, identity::volume_prefix(of));
    if recorded_prefix(folder).as_ref() == Some(&prefix) {
        return Ok(());
    }
    let line = format!("{} {prefix}", identity::agent_label(folder));
    durable_file::write(&folder.join(RECORD_FILE), line.as_bytes(), FileReaders::Owner)
}

/// Returns the beginning of the names of the volumes that the agent with this folder has used.
fn recorded_prefix(folder: &Path) -> Option<String> {
    let line = std::fs::read_to_string(folder.join(RECORD_FILE)).ok()?;
    let (label, prefix) = line.split_once(' ')?;
    (label == identity::agent_label(folder) && prefix.ends_with('.')).then(|| prefix.to_owned())
}

/// Deletes the named volumes of the agent with this folder, without a runtime: for [`crate::delete_volumes`].
pub(crate) fn remove_all(folder: &Path) -> io::Result<()> {
    match EngineClient::recorded(folder).zip(recorded_prefix(folder)) {
        Some((engine, prefix)) => run_apart(Box::pin(async move { remove(&engine, &prefix).await })),
        None => Ok(()),
    }
}

/// Deletes the volumes whose names begin with a prefix. It fails for one that a container uses.
async fn remove(engine: &EngineClient, prefix: &str) -> Result<(), EngineCallError> {
    let listed = engine.ask(&["volume", "ls", "--quiet"]).await?;
    let own: Vec<&str> = listed.lines().filter(|name| name.starts_with(prefix)).collect();
    if own.is_empty() {
        return Ok(());
    }
    let command = engine.command(&[&["volume", "rm"], &own[..]].concat());
    engine.call(&command, CHANGE_TIME).await.map(drop)
}
