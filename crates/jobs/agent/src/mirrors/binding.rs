//! The way in which containers get a mirrored volume.
//!
//! They bind a folder inside the mounted file system, so none can start while nothing is mounted: that folder does not exist
//! then. An empty folder is bound through a volume of the container engine, which fills it from the image as it does any other.
//! That takes four more calls of the engine, so a folder with files is bound directly. Rejected: a mount over the folder of an
//! ordinary volume, beneath which an empty one would wait.

use std::io;
use std::path::Path;
use std::sync::Arc;

use revoada_scheduler::{CopyId, copy_of_engine_name, mirror_engine_name};
use revoada_system::task;

use super::{NodeMirrors, folders};
use crate::containers::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use crate::containers::volume_folders::is_bound;
use crate::containers::{identity, mounts, recoverable, run_apart};
use crate::driver::{MirroredPlace, TaskSetupError};
use crate::settings::AgentRole;
use crate::task::TaskContext;

/// Deletes the containers that pass a filter, and do not run. Returns true if there were any.
async fn remove_idle(engine: &EngineClient, filter: &str) -> Result<bool, EngineCallError> {
    let question = [
        "ps",
        "--all",
        "--quiet",
        filter,
        "--filter=status=exited",
        "--filter=status=created",
    ];
    let idle = engine.ask(&question).await?;
    if !idle.is_empty() {
        engine.remove(&Vec::from_iter(idle.lines())).await?;
    }
    Ok(!idle.is_empty())
}

/// Deletes the engine's volume, and none of the files. It fails while a running container uses the volume.
async fn delete_volume(engine: &EngineClient, name: &str) -> Result<(), EngineCallError> {
    let remove = async || match engine.call(&engine.command(&["volume", "rm", name]), CHANGE_TIME).await {
        Err(error) if !error.mentions(&["no such volume"]) => Err(error),
        _ => Ok(()),
    };
    match remove().await {
        // The containers of the time before a power loss still name it.
        Err(_) if remove_idle(engine, &format!("--filter=volume={name}")).await? => remove().await,
        removed => removed,
    }
}

/// Takes a copy from the containers that have not started or have ended. It fails while a running one uses the volume.
async fn unbind(engine: &EngineClient, id: CopyId) -> Result<(), EngineCallError> {
    let name = mirror_engine_name(id);
    let label = identity::mirror_label(&name);
    let mut users = engine.labelled(&label).await?;
    if !users.is_empty() && remove_idle(engine, &format!("--filter=label={label}")).await? {
        users = engine.labelled(&label).await?;
    }
    match users.lines().next() {
        None => delete_volume(engine, &name).await,
        Some(user) => Err(EngineCallError {
            message: format!("the container {user} uses the volume"),
            is_timeout: false,
        }),
    }
}

async fn has_files(folder: &Path) -> io::Result<bool> {
    Ok(tokio::fs::read_dir(folder).await?.next_entry().await?.is_some())
}

/// Deletes the engine's volumes of the agent with this folder, without a runtime, after its containers.
pub(crate) fn unbind_all(agent: &Path) -> io::Result<()> {
    let ids = folders::copy_ids(agent);
    let Some(engine) = EngineClient::recorded(agent).filter(|_| !ids.is_empty()) else {
        return Ok(());
    };
    run_apart(Box::pin(async move {
        for id in ids {
            unbind(&engine, id).await?;
        }
        Ok(())
    }))
}

impl NodeMirrors {
    /// Returns the place of a mirrored volume for a task, by the engine's name for it; none for an ordinary volume.
    pub async fn place_of(&self, task: &TaskContext, engine_name: &str) -> Option<MirroredPlace> {
        let id = copy_of_engine_name(engine_name)?;
        let files = folders::engine_of(&self.settings, id).data_folder();
        Some(MirroredPlace {
            copy: folders::of_copy(&self.settings.folder, id),
            is_direct: mounts::can_bind(task, &files) && has_files(&files).await.unwrap_or(true),
            files,
        })
    }

    /// Returns false if a copy was taken from the containers, and given to no task since. It waits for a running attempt.
    pub async fn may_have_users(&self, engine_name: &str) -> bool {
        let unbound = self.binding.lock().await;
        copy_of_engine_name(engine_name).is_some_and(|id| !unbound.contains(&id))
    }

    /// Gives a task a copy that is mounted, and returns the engine's name for it. It creates that volume if the task needs it.
    pub(super) async fn bind(&self, task: &TaskContext, id: CopyId) -> Result<String, TaskSetupError> {
        let (engine, name) = (self.containers.engine().await?, mirror_engine_name(id));
        let failed = |error: EngineCallError| error.during("prepare a mirrored volume");
        let (files, mut unbound) = (
            folders::engine_of(&self.settings, id).data_folder(),
            self.binding.lock().await,
        );
        let is_new = unbound.remove(&id);
        let has_files = has_files(&files).await;
        let has_files = has_files.map_err(|error| recoverable(format!("Cannot read the mirrored volume: {error}")))?;
        if (has_files && mounts::can_bind(task, &files)) || (!is_new && is_bound(&engine, &name, &files).await) {
            return Ok(name);
        }
        delete_volume(&engine, &name).await.map_err(failed)?;
        // Without an owner in its options, podman changes the owner and the mode of a volume's root at its first mount.
        let options = match engine.is_podman && has_files {
            true => "--opt=o=bind,uid=0",
            false => "--opt=o=bind",
        };
        let device = format!("--opt=device={}", files.display());
        let command = engine.command(&["volume", "create", "--opt=type=none", options, &device, &name]);
        engine.call(&command, CHANGE_TIME).await.map_err(failed)?;
        Ok(name)
    }

    /// Marks the Pods that have a copy mounted, so that they end. It fails until they have.
    async fn displace_pods(&self, id: CopyId) -> Result<(), EngineCallError> {
        const REASON: &str = "its mirrored volume has to be mounted again";
        let (pods, name) = (Arc::clone(&self.pods), mirror_engine_name(id));
        let user = task::blocking(move || {
            let mounts = pods.review(|mount| (mount.engine_name == name).then(|| REASON.to_owned()));
            mounts.into_values().find(|mount| mount.engine_name == name)
        });
        user.await.map_or(Ok(()), |mount| {
            Err(EngineCallError {
                message: format!("the Pod {} has to end", mount.of.pod.name),
                is_timeout: false,
            })
        })
    }

    /// Takes a copy from the containers, and deletes the engine's volume, which would keep a former mount for the next one.
    ///
    /// # Errors
    /// A container uses it.
    pub(super) async fn unbind(&self, id: CopyId) -> Result<(), EngineCallError> {
        if self.settings.role == AgentRole::Volumes {
            return self.displace_pods(id).await;
        }
        // A resync must not wait for a container engine that is late.
        let Ok(engine) = self.containers.engine().await else {
            return Ok(());
        };
        let mut unbound = self.binding.lock().await;
        if !unbound.contains(&id) {
            unbind(&engine, id).await?;
            unbound.insert(id);
        }
        Ok(())
    }
}
