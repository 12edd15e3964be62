//! Volumes that a job fills with files, or of which it mounts one folder.
//!
//! Only recent engines can mount a folder of a volume. A path to it would not do either, because a container with the whole
//! volume can swap it for a link. So the agent opens the folder and mounts it among its own files, where the engine finds it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use revoada_scheduler::KEPT_FILES_EVENT;
use rustix::fs::FileType;

use super::arguments::EngineFlags;
use super::engine::EngineClient;
use super::files_program::{self, FilesOrder};
use super::mounts::{self, PreparedVolume};
use super::{bind_copies, blocking, invalid, kept_copies, recoverable, subpaths};
use crate::driver::{MirroredPlace, TaskProgress, TaskSetupError, VolumeProvider, WantedVolume};
use crate::task::TaskContext;

/// The most kept files that an event names.
const NAMED_FILES_MAX: usize = 20;

/// Fills the volumes of a task, and adds the flags for folders in them. `volumes` has the engine's names, and
/// `mirrored` the places of those that are not in its store. Returns the folders of those that are for the container's user.
pub(super) async fn prepare(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    volumes: &BTreeMap<WantedVolume, String>,
    mirrored: &BTreeMap<String, MirroredPlace>,
    flags: &mut EngineFlags,
    progress: TaskProgress<'_>,
) -> Result<Vec<PathBuf>, TaskSetupError> {
    let mut for_user = Vec::new();
    for (index, mount) in mounts::prepared_volumes(task).map_err(invalid)?.into_iter().enumerate() {
        let name = mount.name.clone();
        let engine_name = volumes.get(&WantedVolume::Named(name.clone()));
        let engine_name = engine_name.ok_or_else(|| invalid(format!("no hook has provided the volume {name:?}")))?;
        let root = match mirrored.get(engine_name) {
            Some(place) => place.files.clone(),
            None => root_of(engine, engine_name).await?,
        };
        if mount.content.has_files() {
            let order = FilesOrder::Fill(mount.content.clone(), task.of.version.submit_ns);
            let kept = files_program::run(engine, task, &root, order).await?;
            name_kept_files(&name, &kept, progress);
        }
        for_user.extend(mount.content.is_for_user.then(|| root.clone()));
        if mount.content.has_subpath() {
            let task = task.clone();
            let more = blocking(move || subpath_flags(&task, &mount, &root, &format!("volume-{index}"))).await?;
            flags.0.extend(more.0);
        }
    }
    Ok(for_user)
}

/// Returns the flags that mount a folder or a file of the volume at `root`. It blocks.
fn subpath_flags(
    task: &TaskContext,
    mount: &PreparedVolume,
    root: &Path,
    pin_name: &str,
) -> Result<EngineFlags, TaskSetupError> {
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
    // The `subPath` of a Pod may also be a file that exists.
    let place = if (mount.content.is_single_file() || task.spec.config.contains_key("pod"))
        && let Ok(opened) = subpaths::open(root, subpath, false)
        && opened.kind == FileType::RegularFile
    {
        mounts::pin_subpath(task, &opened, pin_name)
    } else {
        let mounted = mount.content.open_mounted(root).map_err(failed)?;
        mounts::pin_folder(task, mounted.descriptor(), pin_name)
    };
    let mut flags = EngineFlags::default();
    mounts::add_own(&place.map_err(failed)?, &mount.target, mount.read_only, &mut flags).map_err(invalid)?;
    Ok(flags)
}

/// Adds the event that names the files of the job which were not written into a volume, if there are any.
pub(super) fn name_kept_files(volume: &str, kept: &[PathBuf], progress: TaskProgress<'_>) {
    if kept.is_empty() {
        return;
    }
    let named = kept.iter().take(NAMED_FILES_MAX);
    let mut names: Vec<String> = named.map(|path| format!("{path:?}")).collect();
    names.extend((kept.len() > NAMED_FILES_MAX).then(|| format!("and {} more", kept.len() - NAMED_FILES_MAX)));
    progress(format!("{KEPT_FILES_EVENT} {volume}: {}", names.join(", ")));
}

/// Lets the user of a container that was just created write its relative mounts. `roots` are the folders of their volumes.
pub(super) async fn give_to_user(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    container: &str,
    roots: &[PathBuf],
) -> Result<(), TaskSetupError> {
    if roots.is_empty() && !kept_copies::has_copies(task) {
        return Ok(());
    }
    let Some(user @ 1..) = bind_copies::user_of(engine, container).await? else {
        return Ok(());
    };
    for root in roots {
        files_program::run(engine, task, root, FilesOrder::Give(user)).await?;
    }
    kept_copies::give_to_user(task, user).await;
    Ok(())
}

/// Returns true if a task fills a named volume with files that have their own modes and owners.
pub(crate) fn has_deployed_files(task: &TaskContext, name: &str) -> bool {
    let mut prepared = mounts::prepared_volumes(task).unwrap_or_default().into_iter();
    prepared.any(|mount| mount.name == name && mount.content.is_deployed && mount.content.has_files())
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
    provider: &dyn VolumeProvider,
    mirrored: &BTreeMap<String, MirroredPlace>,
    container: &str,
) -> Result<(), TaskSetupError> {
    for (name, place) in mirrored {
        let is_usable = place.is_direct || is_bound(engine, name, &place.files).await;
        if !is_usable || !provider.is_still_provided(name).await {
            drop(engine.remove(&[container]).await);
            return Err(recoverable(
                "A mirrored volume was unmounted while the container was created".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Returns the folder of a volume in the engine's store.
pub(super) async fn root_of(engine: &EngineClient, volume: &str) -> Result<PathBuf, TaskSetupError> {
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
