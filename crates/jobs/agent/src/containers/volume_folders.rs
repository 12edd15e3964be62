//! Volumes that a job fills with files, or of which it mounts one folder.
//!
//! Only recent engines can mount a folder of a volume. A path to it would not do either, because a container with the whole
//! volume can swap it for a link. So the agent opens the folder and mounts it among its own files, where the engine finds it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use revoada_scheduler::KEPT_FILES_EVENT;
use rustix::fs::FileType;

use super::arguments::EngineFlags;
use super::engine::EngineClient;
use super::{blocking, invalid, mounts, recoverable, subpaths};
use crate::driver::{MirroredPlace, TaskProgress, TaskSetupError, WantedVolume};
use crate::task::TaskContext;

/// The most kept files that an event names.
const NAMED_FILES_MAX: usize = 20;

/// Fills the volumes of a task, and adds the flags for folders in them. `volumes` has the engine's names, and
/// `mirrored` the places of those that are not in its store.
pub(super) async fn prepare(
    engine: &EngineClient,
    task: &TaskContext,
    volumes: &BTreeMap<WantedVolume, String>,
    mirrored: &BTreeMap<String, MirroredPlace>,
    flags: &mut EngineFlags,
    progress: TaskProgress<'_>,
) -> Result<(), TaskSetupError> {
    for (index, mount) in mounts::prepared_volumes(task).map_err(invalid)?.into_iter().enumerate() {
        let name = mount.name.clone();
        let engine_name = volumes.get(&WantedVolume::Named(name.clone()));
        let engine_name = engine_name.ok_or_else(|| invalid(format!("no hook has provided the volume {name:?}")))?;
        let root = match mirrored.get(engine_name) {
            Some(place) => place.files.clone(),
            None => root_of(engine, engine_name).await?,
        };
        let task = task.clone();
        let (kept, more) = blocking(move || {
            let subpath = &mount.content.subpath;
            let failed = |error: io::Error| {
                let remedy = match error.kind() {
                    io::ErrorKind::PermissionDenied => "; run the node as root, or use a named volume",
                    io::ErrorKind::NotADirectory => "; a link or a file is in its place: delete that from the volume",
                    _ => "",
                };
                recoverable(format!(
                    "Cannot prepare the folder {:?} of the volume {:?}: {error}{remedy}",
                    PathBuf::from("/").join(subpath),
                    mount.name
                ))
            };
            let mut flags = EngineFlags::default();
            // The `subPath` of a Pod may also be a file that exists.
            if task.spec.config.contains_key("pod")
                && let Ok(opened) = subpaths::open(&root, subpath, false)
                && opened.kind == FileType::RegularFile
            {
                let place = mounts::pin_subpath(&task, &opened, &format!("volume-{index}")).map_err(failed)?;
                mounts::add_own(&place, &mount.target, mount.read_only, &mut flags).map_err(invalid)?;
                return Ok((Vec::new(), flags));
            }
            let filled = mount.content.fill(&root).map_err(failed)?;
            if mount.content.has_subpath() {
                let place = mounts::pin_folder(&task, filled.mounted.descriptor(), &format!("volume-{index}"));
                mounts::add_own(&place.map_err(failed)?, &mount.target, mount.read_only, &mut flags)
                    .map_err(invalid)?;
            }
            Ok((filled.kept, flags))
        })
        .await?;
        flags.0.extend(more.0);
        if !kept.is_empty() {
            let mut names: Vec<String> = kept
                .iter()
                .take(NAMED_FILES_MAX)
                .map(|path| format!("{path:?}"))
                .collect();
            names.extend((kept.len() > NAMED_FILES_MAX).then(|| format!("and {} more", kept.len() - NAMED_FILES_MAX)));
            progress(format!("{KEPT_FILES_EVENT} {name}: {}", names.join(", ")));
        }
    }
    Ok(())
}

/// Returns true if the engine's volume with this name binds the folder `files`.
pub(crate) async fn is_bound(engine: &EngineClient, name: &str, files: &Path) -> bool {
    let question = ["volume", "inspect", "--format={{.Options.device}}", name];
    engine
        .ask(&question)
        .await
        .is_ok_and(|device| Path::new(&device) == files)
}

/// Checks that a container which was just created has its mirrored volumes. The engine creates an empty volume in the place of
/// one that was deleted a moment before, and deletes none that a container names.
pub(super) async fn confirm_mirrored(
    engine: &EngineClient,
    mirrored: &BTreeMap<String, MirroredPlace>,
    container: &str,
) -> Result<(), TaskSetupError> {
    for (name, place) in mirrored {
        if !is_bound(engine, name, &place.files).await {
            drop(engine.remove(&[container]).await);
            return Err(recoverable(
                "A mirrored volume was unmounted while the container was created".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Returns the folder of a volume in the engine's store.
async fn root_of(engine: &EngineClient, volume: &str) -> Result<PathBuf, TaskSetupError> {
    let question = ["volume", "inspect", "--format={{.Mountpoint}}", volume];
    let answer = engine.ask(&question).await;
    let root = PathBuf::from(answer.map_err(|error| error.during("prepare a volume"))?);
    if !root.is_absolute() {
        return Err(recoverable(format!(
            "The engine reports no folder for the volume {volume}"
        )));
    }
    Ok(root)
}
