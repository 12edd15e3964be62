//! Keeps what a Compose service writes into the private copy of a relative mount.
//!
//! A copy that has changed is saved in a volume of its replica: soon after each change, and a last time when the task has
//! exited. Later starts mount that volume in its place, because a running container cannot get another mount. The copy of a
//! folder, which only jobs of version 0.8.0 have, is first saved when a deploy asks for that; so is a file beside a mirrored
//! volume. Binding such a service unasked would end its failovers.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_scheduler::{ImageFolder, SINGLE_FILE, WritableCopyState, kept_copy_folder, writable_copy_target};
use revoada_system::durable_file::{self, FileReaders};
use revoada_system::task;
use rustix::fs::{self, Uid};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::arguments::submitted;
use super::bind_copies::open_local;
use super::engine::EngineClient;
use super::files_program::{self, FilesOrder};
use super::options::ContainerOptions;
use super::volume_files::{CopyToSave, VolumeContent};
use super::volume_folders::{name_kept_files, root_of};
use super::{ContainerDrivers, blocking, mounts, recoverable, subpaths, task_files, unwritable};
use crate::driver::{TaskProgress, TaskSetupError, VolumeProvider, WantedVolume};
use crate::task::TaskContext;
use crate::templates;

/// The shortest and the longest pause between two looks at the copies of a running task.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The pause is this many times as long as the last saving took, because a file may grow and change without end.
const PAUSE_FACTOR: u32 = 20;
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The longest wait for the leader to record a new volume.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(20);

/// The relation of a copy to its volume.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum KeptPhase {
    /// The task uses the copy, and the volume may lack its last changes.
    Following,
    /// The volume has all of the copy, which no task uses.
    Saved,
    /// The task has mounted the volume. The copy is outdated for good.
    Mounted,
}

/// The agent's record of a copy that has a volume.
#[derive(Serialize, Deserialize)]
struct KeptRecord {
    phase: KeptPhase,
    /// The folder of the volume.
    root: PathBuf,
}

/// A private copy that its task may write.
#[derive(Clone)]
struct WritableCopy {
    /// Its name in the task's folder `local`.
    name: String,
    /// The target of its mount, as the job has it.
    target: String,
    /// The files with which it began, as those of its volume.
    content: VolumeContent,
}

/// The occasion for saving copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepOccasion {
    /// The task has exited.
    Exit,
    /// A deploy asks for the single files.
    Files,
    /// A deploy asks for all copies.
    All,
}

/// Returns the copies of a task. It renders their templates, so it blocks.
fn copies_of(task: &TaskContext) -> Vec<WritableCopy> {
    let blocks = |config: ContainerOptions<'_>| -> Vec<Value> {
        let mounts = config.0.get("mount").and_then(Value::as_array);
        mounts.cloned().unwrap_or_default()
    };
    let pairs = blocks(submitted(task))
        .into_iter()
        .zip(blocks(ContainerOptions(&task.spec.config)));
    let copy = |(written, mount): (Value, Value)| {
        let (target, source) = (writable_copy_target(&written)?, written["source"].as_str()?);
        let mut content = match mount["bind_options"][0].as_object() {
            Some(options) => VolumeContent::parse(ContainerOptions(options)).ok()?,
            None => VolumeContent::default(),
        };
        for template in &task.spec.templates {
            if let Ok(path) = Path::new(&task.interpolate(&template.dest_path)).strip_prefix(source) {
                let text = templates::constant_text(task, template)?;
                content.add_file(path, text.into_bytes(), u32::from_str_radix(&template.perms, 8).ok());
            }
        }
        Some(WritableCopy {
            name: Path::new(source).file_name()?.to_str()?.to_owned(),
            target: target.to_owned(),
            content: content.of_copy(),
        })
    };
    pairs.filter_map(copy).collect()
}

async fn copies(task: &TaskContext) -> Vec<WritableCopy> {
    if !has_copies(task) {
        return Vec::new();
    }
    let own = task.clone();
    task::blocking(move || copies_of(&own)).await
}

/// Returns true if a task may write a private copy.
pub(super) fn has_copies(task: &TaskContext) -> bool {
    let mounts = submitted(task).0.get("mount").and_then(Value::as_array);
    let mut mounts = mounts.into_iter().flatten();
    task.of.has_group_names() && mounts.any(|mount| writable_copy_target(mount).is_some())
}

impl WritableCopy {
    fn volume(&self) -> WantedVolume {
        WantedVolume::OfImage(kept_copy_folder(&self.target))
    }

    fn volume_name(&self, task: &TaskContext) -> String {
        let folder = ImageFolder {
            task: task.spec.name.clone(),
            folder: kept_copy_folder(&self.target),
        };
        folder.volume_name(&task.of.allocation)
    }

    fn is_kept_unasked(&self, task: &TaskContext) -> bool {
        self.content.is_single_file() && task.of.group.meta.mirrors.is_none()
    }

    fn to_save(&self, task: &TaskContext) -> CopyToSave {
        CopyToSave {
            allocation: task.of.folder.clone(),
            task: task.spec.name.clone(),
            name: self.name.clone(),
            is_single_file: self.content.is_single_file(),
            written: self.content.digests(),
        }
    }

    async fn is_changed(&self, task: &TaskContext) -> bool {
        let copy = self.to_save(task);
        task::blocking(move || copy.is_changed()).await
    }

    fn record_file(&self, task: &TaskContext) -> PathBuf {
        task_files(task).join(format!("kept-{}", self.name))
    }

    async fn record(&self, task: &TaskContext) -> Option<KeptRecord> {
        serde_json::from_slice(&tokio::fs::read(self.record_file(task)).await.ok()?).ok()
    }

    async fn write_record(&self, task: &TaskContext, phase: KeptPhase, root: &Path) -> Result<(), TaskSetupError> {
        let (file, root) = (self.record_file(task), root.to_owned());
        let write = move || -> io::Result<()> {
            let json = serde_json::to_vec(&KeptRecord { phase, root })?;
            durable_file::write(&file, &json, FileReaders::Owner)
        };
        blocking(move || write().map_err(unwritable)).await
    }

    /// Returns the time and the size of a file, which change with its content.
    async fn stamp(&self, task: &TaskContext) -> Option<String> {
        let (task, name) = (task.clone(), self.name.clone());
        let stat = task::blocking(move || open_local(&task)?.place(name.as_ref())?.stat()).await;
        let stat = stat.ok()?;
        Some(format!("{} {} {}", stat.st_size, stat.st_ctime, stat.st_ctime_nsec))
    }
}

/// The means to save the copies of one task.
pub(crate) struct CopyKeeper<'a> {
    pub containers: &'a ContainerDrivers,
    pub volumes: &'a dyn VolumeProvider,
    pub task: &'a TaskContext,
}

impl CopyKeeper<'_> {
    /// Saves the copies that have changed.
    pub async fn keep(&self, occasion: KeepOccasion) -> Result<(), TaskSetupError> {
        for copy in copies(self.task).await {
            if occasion != KeepOccasion::Files || copy.content.is_single_file() {
                self.keep_one(&copy, occasion).await?;
            }
        }
        Ok(())
    }

    async fn keep_one(&self, copy: &WritableCopy, occasion: KeepOccasion) -> Result<(), TaskSetupError> {
        let task = self.task;
        let record = copy.record(task).await;
        let is_due = match &record {
            Some(record) => record.phase == KeptPhase::Following,
            None => (occasion != KeepOccasion::Exit || copy.is_kept_unasked(task)) && copy.is_changed(task).await,
        };
        if !is_due {
            return Ok(());
        }
        let engine = self.containers.engine().await?;
        let root = match record {
            Some(record) => record.root,
            None => {
                let (volume, quiet) = (copy.volume(), |_: String| ());
                let provided = timeout(RECORD_WAIT_MAX, self.volumes.provide(task, &volume, &quiet)).await;
                let late = |_| recoverable("the leader has not recorded its volume".to_owned());
                let root = root_of(&engine, &provided.map_err(late)??).await?;
                copy.write_record(task, KeptPhase::Following, &root).await?;
                root
            }
        };
        files_program::run(&engine, task, &root, FilesOrder::Save(copy.to_save(task))).await?;
        if occasion == KeepOccasion::Exit {
            copy.write_record(task, KeptPhase::Saved, &root).await?;
        }
        Ok(())
    }

    /// Saves the files of a running task whenever they have changed. It never returns.
    pub async fn follow(&self, progress: TaskProgress<'_>) {
        let mut copies = copies(self.task).await;
        copies.retain(|copy| copy.is_kept_unasked(self.task));
        if copies.is_empty() {
            return pending().await;
        }
        let (mut seen, mut pause) = (vec![None; copies.len()], PAUSE_MIN);
        loop {
            sleep(pause).await;
            let (began, mut shortest) = (Instant::now(), PAUSE_MIN);
            for (at, copy) in copies.iter().enumerate() {
                let stamp = copy.stamp(self.task).await;
                if stamp == seen[at] {
                    continue;
                }
                match self.keep_one(copy, KeepOccasion::Files).await {
                    Ok(()) => seen[at] = stamp,
                    Err(error) => {
                        progress(format!("Cannot keep the changes to {}: {error}", copy.target));
                        shortest = RETRY_PAUSE;
                    }
                }
            }
            pause = (began.elapsed() * PAUSE_FACTOR).clamp(shortest, PAUSE_MAX);
        }
    }
}

/// Describes the copies of a task.
pub(crate) async fn states(task: &TaskContext) -> Vec<WritableCopyState> {
    let mut states = Vec::new();
    for copy in copies(task).await {
        let phase = copy.record(task).await.map(|record| record.phase);
        let mut state = WritableCopyState {
            task: task.spec.name.clone(),
            target: copy.target.clone(),
            volume: copy.volume_name(task),
            is_changed: phase.is_some() || copy.is_changed(task).await,
            ..WritableCopyState::default()
        };
        if state.is_changed && phase != Some(KeptPhase::Mounted) {
            let own = copy.to_save(task);
            (state.digest, state.modified_s) = task::blocking(move || own.identify()).await.unwrap_or_default();
        }
        states.push(state);
    }
    states
}

/// The volumes that take the place of copies at one start.
#[derive(Default)]
pub(super) struct MountedCopies {
    /// The paths for the engine, by the sources of the mounts.
    pub places: BTreeMap<PathBuf, PathBuf>,
    /// The folders of the volumes.
    pub roots: Vec<PathBuf>,
    /// The engine's names of the volumes.
    pub names: Vec<String>,
}

/// Prepares the volumes in which earlier runs have left their copies, once the copies of this allocation are written.
pub(super) async fn mount(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    volumes: &dyn VolumeProvider,
    progress: TaskProgress<'_>,
) -> Result<MountedCopies, TaskSetupError> {
    let mut mounted = MountedCopies::default();
    for copy in copies(task).await {
        let (volume, record) = (copy.volume(), copy.record(task).await);
        let is_outdated = match &record {
            Some(record) => record.phase != KeptPhase::Following,
            None => volumes.has_record(task, &volume) && !copy.is_changed(task).await,
        };
        if !is_outdated {
            continue;
        }
        let engine_name = volumes.provide(task, &volume, progress).await?;
        let root = root_of(engine, &engine_name).await?;
        mounted.names.push(engine_name);
        copy.write_record(task, KeptPhase::Mounted, &root).await?;
        let order = FilesOrder::Fill(copy.content.clone(), task.of.version.submit_ns);
        let kept = files_program::run(engine, task, &root, order).await?;
        name_kept_files(&copy.volume_name(task), &kept, progress);
        let source = Path::new("local").join(&copy.name);
        let (own_task, own_root) = (task.clone(), root.clone());
        let place = blocking(move || place_of(&own_task, &copy, &own_root)).await?;
        mounted.places.insert(source, place);
        mounted.roots.push(root);
    }
    Ok(mounted)
}

/// Returns the path that the engine gets for a kept copy. It blocks.
fn place_of(task: &TaskContext, copy: &WritableCopy, root: &Path) -> Result<PathBuf, TaskSetupError> {
    let subpath = Path::new(if copy.content.is_single_file() { SINGLE_FILE } else { "" });
    let opened = subpaths::open(root, subpath, false);
    match opened.and_then(|opened| mounts::pin_subpath(task, &opened, &format!("kept-{}", copy.name))) {
        // A node without root may not mount. Filling the volume has checked the path, which the engine follows.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(root.join(subpath)),
        pinned => pinned.map_err(|error| recoverable(format!("Cannot mount the kept {}: {error}", copy.target))),
    }
}

/// Lets the container's user write the copies of single files. A node without root cannot, and leaves them as they are.
pub(super) async fn give_to_user(task: &TaskContext, user: u32) {
    let (copies, task) = (copies(task).await, task.clone());
    let give = move || {
        for copy in copies.iter().filter(|copy| copy.content.is_single_file()) {
            let entry = open_local(&task).and_then(|local| local.place(copy.name.as_ref()));
            if let Some(file) = entry.ok().and_then(|entry| entry.edit()) {
                let _ = fs::fchown(&file, Some(Uid::from_raw(user)), None);
            }
        }
    };
    task::blocking(give).await;
}
