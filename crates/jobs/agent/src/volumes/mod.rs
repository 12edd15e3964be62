//! The hook that gives containers their named volumes, and the volumes of their images.
//!
//! The leader keeps a record of each volume, and sends a node those of its own. The agent mounts what a record names, and
//! waits if the engine does not have it: the engine would create an empty one. It reports the engine's volumes, from which
//! the leader makes the records.
//!
//! Volumes are in the engine's store, so deleting the node's folder would leave them there for ever. The agent records the
//! beginning of their names with its own label, so that a copy of its folder deletes none.

mod existing;
mod for_pods;
mod sizes;
mod store;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use revoada_core::text::shell_word;
use revoada_scheduler::{
    CopyDuty, CopyOrder, ImageFolder, MountedVolume, VolumeRecord, VolumeSource, VolumeStatus, engine_volume_name,
    engine_volume_prefix, kept_copy_target, uncovered_image_volumes,
};
use revoada_system::durable_file::{self, FileReaders};

pub(crate) use self::existing::ExistingVolumes;
pub(crate) use self::store::NodeVolumes;
use crate::containers::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use crate::containers::volume_folders::has_deployed_files;
use crate::containers::{blocking, identity, run_apart, unwritable};
use crate::driver::{MirroredPlace, TaskProgress, TaskSetupError, VolumeProvider, WantedVolume};
use crate::hooks::{AllocationHook, HookError, HookedAllocation};
use crate::settings::AgentSettings;
use crate::task::TaskContext;

/// The file in the agent's folder with its label and the beginning of its volumes' names.
const RECORD_FILE: &str = "volume-prefix";
/// The interval at which a task that waits for a volume asks the engine again.
const WAIT_INTERVAL: Duration = Duration::from_secs(3);

/// Without this option, podman changes the owner and the mode of a new volume's root at its first mount.
pub(crate) const KEEP_ROOT: &[&str] = &["--opt=o=uid=0"];

/// The hook of volumes.
#[derive(Clone)]
pub(crate) struct VolumeHook(pub Arc<NodeVolumes>);

#[async_trait]
impl AllocationHook for VolumeHook {
    fn name(&self) -> &'static str {
        "volumes"
    }

    async fn prepare(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError> {
        allocation.resources.lock().volumes = Some(Arc::new(self.clone()));
        Ok(())
    }

    /// The volumes themselves outlive the allocation.
    async fn release(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError> {
        self.0.forget_mounts(allocation.allocation().id);
        let own = allocation.allocation().id.to_string();
        self.0.mirrors.guard.release(|id| id == own).await;
        Ok(())
    }
}

#[async_trait]
impl VolumeProvider for VolumeHook {
    async fn provide(
        &self,
        task: &TaskContext,
        volume: &WantedVolume,
        progress: TaskProgress<'_>,
    ) -> Result<String, TaskSetupError> {
        let of = &task.of.allocation;
        let (source, name) = match volume {
            WantedVolume::Named(name) if self.0.mirrors.is_mirrored(task, name) => {
                return self.0.mirrors.provide(task, name, progress).await;
            }
            WantedVolume::OfImage(folder)
                if let name = image_folder(task, folder).volume_name(of)
                    && self.0.mirrors.is_mirrored(task, &name) =>
            {
                return self.0.mirrors.provide(task, &name, progress).await;
            }
            WantedVolume::OfImage(folder)
                if task.of.group.meta.mirrors.is_some() && kept_copy_target(folder).is_none() =>
            {
                return Err(TaskSetupError {
                    message: uncovered_image_volumes(&of.group, std::slice::from_ref(folder)),
                    is_recoverable: false,
                });
            }
            WantedVolume::Named(name) => (VolumeSource::Named(name.clone()), name.clone()),
            WantedVolume::OfImage(folder) => {
                let image = image_folder(task, folder);
                let name = image.name_for_engine(of, of.job_create_index);
                (VolumeSource::Image(image), name)
            }
        };
        let usual_name = engine_volume_name(task.of.settings.node, &of.job.namespace, &name);
        let engine = self.0.containers.engine().await?;
        let failed = |error: EngineCallError| error.during("prepare a volume");
        let mut assignment = self.0.assignment.clone();
        let engine_name = loop {
            let records = Arc::clone(&assignment.borrow_and_update());
            if matches!(volume, WantedVolume::Named(_)) && self.0.mirrors.is_mirrored(task, &name) {
                return self.0.mirrors.provide(task, &name, progress).await;
            }
            let found = records
                .volumes
                .iter()
                .filter(|record| source.is_recorded_as(of, record));
            let record = found.min_by_key(|record| record.status != VolumeStatus::Active);
            let present = self.0.refresh(&engine).await.map_err(failed)?;
            let Some(record) = record else { break usual_name };
            let is_present = present.contains(&record.engine_name) && is_in(record, &engine);
            let obstacle = match record.status {
                VolumeStatus::Deleting => "it is being deleted".to_owned(),
                _ if record.is_mirrored() => "it has become a mirrored volume".to_owned(),
                _ if is_present => match foreign_user(&engine, &task.of.settings, record).await.map_err(failed)? {
                    Some(container) => format!("the container {container} of another node still uses it"),
                    None => break record.engine_name.clone(),
                },
                VolumeStatus::Active if !record.engine.is_empty() => missing(task, record, &engine),
                _ => break usual_name,
            };
            progress(format!("Waiting for the volume {}: {obstacle}", record.key.name));
            drop(tokio::time::timeout(WAIT_INTERVAL, assignment.changed()).await);
        };
        let keeps_root = engine.is_podman && has_deployed_files(task, &name);
        self.0
            .create(&engine_name, if keeps_root { KEEP_ROOT } else { &[] })
            .await?;
        let mounted = MountedVolume {
            allocation: of.id,
            source,
            engine_name: engine_name.clone(),
        };
        self.0.note_mount(mounted.clone());
        self.0.until_recorded(&mounted).await;
        Ok(engine_name)
    }

    fn has_record(&self, task: &TaskContext, volume: &WantedVolume) -> bool {
        let source = match volume {
            WantedVolume::Named(name) => VolumeSource::Named(name.clone()),
            WantedVolume::OfImage(folder) => VolumeSource::Image(image_folder(task, folder)),
        };
        let assignment = Arc::clone(&self.0.assignment.borrow());
        let mut records = assignment.volumes.iter();
        records.any(|one| one.status != VolumeStatus::Deleting && source.is_recorded_as(&task.of.allocation, one))
    }

    async fn mirrored(&self, task: &TaskContext, engine_name: &str) -> Option<MirroredPlace> {
        self.0.mirrors.place_of(task, engine_name).await
    }

    /// A task without a volume waits for those of the others.
    async fn guard(
        &self,
        task: &TaskContext,
        _: &[&String],
        progress: TaskProgress<'_>,
    ) -> Result<Vec<String>, TaskSetupError> {
        let is_used = |order: &CopyOrder| order.duty == CopyDuty::Serve && order.users.contains(&task.of.allocation.id);
        self.0.mirrors.guard_container(task, &is_used, progress).await
    }

    async fn is_still_provided(&self, engine_name: &str) -> bool {
        self.0.mirrors.may_have_users(engine_name).await
    }
}

fn image_folder(task: &TaskContext, folder: &str) -> ImageFolder {
    ImageFolder {
        task: task.spec.name.clone(),
        folder: folder.trim_end_matches('/').to_owned(),
    }
}

/// Returns true unless a record names another engine.
fn is_in(record: &VolumeRecord, engine: &EngineClient) -> bool {
    record.engine.is_empty() || record.engine == engine.kind()
}

/// Returns the sentence about a volume that the engine does not have, with the remedies.
fn missing(task: &TaskContext, record: &VolumeRecord, engine: &EngineClient) -> String {
    let (job, node) = (&task.of.allocation.job, shell_word(&task.of.settings.name));
    let scope = format!("-n {}", shell_word(&job.namespace));
    format!(
        "it was in {} as {}, and {} does not have it. If another volume has the data, stop the job and run `revoada volume \
         adopt {} {scope} --to {node}`; to start without it, run `revoada job release-data {} {scope} --node {node}`",
        record.engine,
        record.engine_name,
        engine.kind(),
        shell_word(&record.key.name),
        shell_word(&job.name),
    )
}

/// Returns a running container of another node that mounts an adopted volume. The tasks of a node's former identity outlive
/// its folder for a while.
async fn foreign_user(
    engine: &EngineClient,
    settings: &AgentSettings,
    record: &VolumeRecord,
) -> Result<Option<String>, EngineCallError> {
    if record.engine_name.starts_with(&engine_volume_prefix(settings.node)) {
        return Ok(None);
    }
    let filter = format!("--filter=volume={}", record.engine_name);
    let names = engine
        .ask(&["ps", "--format={{.Names}}", &filter, "--filter=label=dev.revoada.agent"])
        .await?;
    let own = format!("-{}", settings.node.short());
    Ok(names.lines().find(|name| !name.ends_with(&own)).map(str::to_owned))
}

/// Records that the agent has named volumes, and in which engine.
async fn record_use(settings: &Arc<AgentSettings>, engine: &Arc<EngineClient>) -> Result<(), TaskSetupError> {
    let (settings, engine) = (Arc::clone(settings), Arc::clone(engine));
    let record = move || {
        let (folder, prefix) = (&settings.folder, engine_volume_prefix(settings.node));
        engine.record(folder)?;
        if recorded_prefix(folder).as_ref() == Some(&prefix) {
            return Ok(());
        }
        let line = format!("{} {prefix}", identity::agent_label(folder));
        durable_file::write(&folder.join(RECORD_FILE), line.as_bytes(), FileReaders::Owner)
    };
    blocking(move || record().map_err(unwritable)).await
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

/// Returns the name of the empty volume that marks another one as adopted.
fn adoption_mark(engine_name: &str) -> String {
    format!("adopted.{engine_name}")
}

/// Returns the listed volumes whose names begin with a prefix, and that no other node has adopted.
fn own_volumes<'a>(listed: &'a str, prefix: &str) -> Vec<&'a str> {
    let all: BTreeSet<&str> = listed.lines().collect();
    let is_own = |name: &&str| name.starts_with(prefix) && !all.contains(&*adoption_mark(name));
    listed.lines().filter(is_own).collect()
}

/// Deletes the volumes of the node with this prefix. It fails for one that a container uses.
async fn remove(engine: &EngineClient, prefix: &str) -> Result<(), EngineCallError> {
    let listed = engine.ask(&["volume", "ls", "--quiet"]).await?;
    let own = own_volumes(&listed, prefix);
    if own.is_empty() {
        return Ok(());
    }
    let command = engine.command(&[&["volume", "rm"], &own[..]].concat());
    engine.call(&command, CHANGE_TIME).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_spares_the_volumes_that_another_node_has_adopted() {
        let listed = "revoada.a.default.db\nrevoada.a.default.web\nadopted.revoada.a.default.db\nrevoada.b.default.db";
        assert_eq!(own_volumes(listed, "revoada.a."), ["revoada.a.default.web"]);
    }
}
