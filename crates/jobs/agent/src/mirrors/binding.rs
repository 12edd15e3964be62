//! The volume of the container engine through which containers get a mirrored volume.
//!
//! It binds a folder inside the mounted file system. So the engine fills an empty volume from the image, as it does for any
//! other, and a container cannot start while nothing is mounted, because that folder does not exist then. Rejected: a mount
//! over the folder of an ordinary volume, beneath which an empty one would wait.

use std::io;
use std::path::Path;
use std::sync::Arc;

use revoada_scheduler::{CopyId, mirror_engine_name};
use revoada_system::task;

use super::{NodeMirrors, folders};
use crate::containers::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use crate::containers::volume_folders::is_bound;
use crate::containers::{recoverable, run_apart};
use crate::driver::TaskSetupError;
use crate::settings::AgentRole;

/// Deletes the engine's volume, and none of the files. It fails while a running container uses the volume.
async fn unbind(engine: &EngineClient, id: CopyId) -> Result<(), EngineCallError> {
    let name = mirror_engine_name(id);
    let remove = async || match engine
        .call(&engine.command(&["volume", "rm", &name]), CHANGE_TIME)
        .await
    {
        Err(error) if !error.mentions(&["no such volume"]) => Err(error),
        _ => Ok(()),
    };
    let Err(error) = remove().await else {
        return Ok(());
    };
    // The containers of the time before a power loss still name it.
    let filter = format!("--filter=volume={name}");
    let ended = [
        "ps",
        "--all",
        "--quiet",
        &filter,
        "--filter=status=exited",
        "--filter=status=created",
    ];
    let ended = engine.ask(&ended).await?;
    if ended.is_empty() {
        return Err(error);
    }
    engine.remove(&Vec::from_iter(ended.lines())).await?;
    remove().await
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
    /// Creates the engine's volume for a copy that is mounted, unless it exists, and returns its name.
    pub(super) async fn bind(&self, id: CopyId) -> Result<String, TaskSetupError> {
        let (engine, name) = (self.containers.engine().await?, mirror_engine_name(id));
        let failed = |error: EngineCallError| error.during("prepare a mirrored volume");
        let (files, _turn) = (
            folders::engine_of(&self.settings, id).data_folder(),
            self.binding.lock().await,
        );
        if is_bound(&engine, &name, &files).await {
            return Ok(name);
        }
        unbind(&engine, id).await.map_err(failed)?;
        let listed = files.clone();
        let has_files = task::blocking(move || listed.read_dir().map(|mut entries| entries.next().is_some())).await;
        let has_files = has_files.map_err(|error| recoverable(format!("Cannot read the mirrored volume: {error}")))?;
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

    /// Deletes the engine's volume for a copy, which would keep a former mount for the next container.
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
        let _turn = self.binding.lock().await;
        unbind(&engine, id).await
    }
}
