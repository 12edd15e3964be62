//! Keeps `volume prune` from deleting a volume of which a task mounts only a folder or a file.
//!
//! The engine sees such a mount as a path of the machine. So a second container names the volumes, and is never started. It has
//! the labels of its allocation, and is deleted with that. Rejected: mounting the whole volume in the task's own container, which
//! would show it the other folders.

use std::collections::{BTreeMap, BTreeSet};

use super::engine::EngineClient;
use super::{create, identity, invalid, mounts};
use crate::driver::{MirroredPlace, TaskSetupError, WantedVolume};
use crate::task::TaskContext;

/// Returns the engine's names of the volumes that a task mounts in part. The engine does not store the files of mirrored ones.
pub(super) fn mounted_in_part(
    task: &TaskContext,
    volumes: &BTreeMap<WantedVolume, String>,
    mirrored: &BTreeMap<String, MirroredPlace>,
) -> Result<BTreeSet<String>, TaskSetupError> {
    let prepared = mounts::prepared_volumes(task).map_err(invalid)?.into_iter();
    let partial = prepared.filter(|mount| mount.content.has_subpath());
    let names = partial.filter_map(|mount| volumes.get(&WantedVolume::Named(mount.name)));
    Ok(names.filter(|name| !mirrored.contains_key(*name)).cloned().collect())
}

/// Creates the container that names these volumes, if there are any. It replaces that of an earlier start.
pub(super) async fn hold(
    engine: &EngineClient,
    task: &TaskContext,
    image_id: &str,
    volumes: &BTreeSet<String>,
) -> Result<(), TaskSetupError> {
    if volumes.is_empty() {
        return Ok(());
    }
    let name = identity::container_name(&task.of, &format!("{} volumes", task.spec.name));
    let mut flags = identity::common_flags(&task.of, engine, &name);
    flags.set("network", "none");
    flags.set("entrypoint", "/never-started");
    if engine.is_podman {
        flags.set("image-volume", "ignore");
    }
    for (index, volume) in volumes.iter().enumerate() {
        flags.set("volume", &format!("{volume}:/volumes/{index}:ro,nocopy"));
    }
    let mut command = engine.command(&["create", "--no-healthcheck"]);
    command.arguments.extend(flags.0);
    command.arguments.push(image_id.to_owned());
    create(engine, &command, &name, &[], "protect the volumes from a prune")
        .await
        .map(drop)
}
