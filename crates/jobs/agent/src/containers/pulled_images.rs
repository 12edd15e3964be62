//! The images that a node has pulled, and their deletion once nothing uses them.
//!
//! An image is the node's own if its pull brought an id that the engine did not have. The node records it in a file with the
//! names that it gave it. Each task records the image that it runs, so the allocations that have not ended show which images
//! are needed. Rejected: the engine's `image prune --all`, which also deletes the images of other programs and people.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_scheduler::WorkId;
use revoada_system::task;
use tokio::time::Instant;

use super::engine::{CHANGE_TIME, EngineClient};
use super::images::{ImageName, PresentImage, inspect};
use super::private_images::MARK_PREFIX;
use super::{CONTAINERS_FOLDER, blocking, task_files, unwritable, write_private};
use crate::driver::TaskSetupError;
use crate::folders;
use crate::task::TaskContext;

/// The folder of the records, in that of the agent. Each is named after an id, and has a name of the image on each line.
const RECORDS_FOLDER: &str = "pulled-images";
/// The file with the id of a task's image, among the agent's files about the task.
const IMAGE_FILE: &str = "image";
/// Time without use after which an image is deleted.
const UNUSED_TIME: Duration = Duration::from_secs(3_600);
/// The same while the disk is full.
const UNUSED_TIME_ON_FULL_DISK: Duration = Duration::from_secs(20);
/// The use of the engine's disk from which it counts as full, and the use down to which images are deleted then. They are
/// the kubelet's defaults.
const DISK_FULL_PERCENT: u64 = 85;
const DISK_GOAL_PERCENT: u64 = 80;

/// The images that a round deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImageCollection {
    /// Those that nothing has used for [`UNUSED_TIME`].
    Old,
    /// The least recently used ones, until the disk has room.
    ForSpace,
    /// All that nothing uses now.
    All,
}

/// Returns an id without the prefix that only some answers of the engines have.
fn bare(id: &str) -> &str {
    id.trim_start_matches("sha256:")
}

/// The ids of all images that an engine had before a pull.
pub(super) struct EarlierImages(Option<BTreeSet<String>>);

impl EarlierImages {
    pub async fn list(engine: &EngineClient) -> Self {
        let listed = engine.ask(&["images", "--all", "--quiet", "--no-trunc"]).await.ok();
        Self(listed.map(|ids| ids.lines().map(|id| bare(id).to_owned()).collect()))
    }

    /// Records the result of the pull with its names, unless the image came from somebody else, or that is unknown.
    pub async fn record(self, agent: &Path, image: &PresentImage, names: [&ImageName; 2]) {
        let is_new = self.0.is_some_and(|earlier| !earlier.contains(bare(&image.id)));
        let (folder, id) = (agent.join(RECORDS_FOLDER), bare(&image.id).to_owned());
        let names = BTreeSet::from(names.map(ImageName::complete));
        let write = move || {
            let known = fs::read_to_string(folder.join(&id));
            if !(is_new || known.is_ok()) || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
                return Ok(());
            }
            let known = known.unwrap_or_default();
            let added = names.into_iter().filter(|name| !known.lines().any(|line| line == name));
            let lines: String = added.map(|name| name + "\n").collect();
            folders::create_private(&folder)?;
            let mut file = OpenOptions::new().append(true).create(true).open(folder.join(&id))?;
            file.write_all(lines.as_bytes())
        };
        if let Err(error) = task::blocking(write).await {
            tracing::warn!(image = image.id, %error, "cannot record a pulled image, so it will not be deleted");
        }
    }
}

/// Returns true if a task has got an image in this allocation.
pub(super) async fn has_begun(task: &TaskContext) -> bool {
    tokio::fs::metadata(task_files(task).join(IMAGE_FILE)).await.is_ok()
}

/// Returns the image of a task's last start in this allocation, if the engine still has it.
pub(super) async fn of_last_start(
    engine: &EngineClient,
    task: &TaskContext,
) -> Result<Option<PresentImage>, TaskSetupError> {
    match tokio::fs::read_to_string(task_files(task).join(IMAGE_FILE)).await {
        Ok(id) if !id.is_empty() => inspect(engine, &id).await,
        _ => Ok(None),
    }
}

/// Returns true if the disk with the engine's images is so full that unused ones have to go.
pub(super) async fn is_disk_full(engine: &EngineClient) -> bool {
    disk_use_percent(engine).await >= DISK_FULL_PERCENT
}

async fn disk_use_percent(engine: &EngineClient) -> u64 {
    let store = engine.store.clone();
    let disk = task::blocking(move || rustix::fs::statvfs(&store).ok()).await;
    let free = disk.and_then(|disk| disk.f_bavail.saturating_mul(100).checked_div(disk.f_blocks));
    100_u64.saturating_sub(free.unwrap_or(100))
}

/// The last uses of a node's images. They are not stored, so each start of the node counts as a use of all.
#[derive(Default)]
pub(super) struct ImageUses(Mutex<BTreeMap<String, Instant>>);

impl ImageUses {
    pub fn touch(&self, id: &str) {
        self.0.lock().insert(bare(id).to_owned(), Instant::now());
    }

    /// Records the image with which a task is about to start.
    pub async fn note(&self, task: &TaskContext, image: &PresentImage) -> Result<(), TaskSetupError> {
        self.touch(&image.id);
        let (file, id) = (task_files(task).join(IMAGE_FILE), image.id.clone());
        blocking(move || write_private(&file, &id).map_err(unwritable)).await
    }

    /// Deletes pulled images that no container uses, and none of the allocations `live`.
    pub async fn collect(&self, engine: &EngineClient, agent: &Path, live: BTreeSet<WorkId>, which: ImageCollection) {
        let folder = agent.to_owned();
        let (records, needed) = task::blocking(move || (records(&folder), images_of(&folder, &live))).await;
        needed.iter().for_each(|id| self.touch(id));
        let unused_time = match which {
            ImageCollection::Old => UNUSED_TIME,
            ImageCollection::ForSpace => UNUSED_TIME_ON_FULL_DISK,
            ImageCollection::All => Duration::ZERO,
        };
        let mut unused: Vec<(Instant, &String, &PathBuf)> = {
            let mut uses = self.0.lock();
            uses.retain(|id, _| records.contains_key(id));
            let others = records.iter().filter(|(id, _)| !needed.contains(*id));
            let mut last_use = |id: &String| *uses.entry(id.clone()).or_insert_with(Instant::now);
            others.map(|(id, record)| (last_use(id), id, record)).collect()
        };
        unused.retain(|(last_use, ..)| last_use.elapsed() >= unused_time);
        unused.sort();
        for (last_use, id, record) in unused {
            if which == ImageCollection::ForSpace && disk_use_percent(engine).await < DISK_GOAL_PERCENT {
                break;
            }
            // A task may have started while the round deleted other images.
            if self.0.lock().get(id) != Some(&last_use) {
                continue;
            }
            match delete(engine, id, record).await {
                Ok(true) => drop(tokio::fs::remove_file(record).await),
                Ok(false) => self.touch(id),
                Err(error) => {
                    tracing::warn!(image = id, %error, "cannot delete an unused image");
                    self.touch(id);
                }
            }
        }
    }
}

/// Returns the files of the records by their ids. It blocks.
fn records(agent: &Path) -> BTreeMap<String, PathBuf> {
    let entries = fs::read_dir(agent.join(RECORDS_FOLDER)).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
        .collect()
}

/// Returns the ids of the images that the tasks of these allocations have started with. It blocks.
fn images_of(agent: &Path, allocations: &BTreeSet<WorkId>) -> BTreeSet<String> {
    let tasks_of = |id: &WorkId| fs::read_dir(folders::of_runtime(agent, *id).join(CONTAINERS_FOLDER));
    let tasks = allocations.iter().flat_map(tasks_of).flatten().flatten();
    let ids = tasks.flat_map(|task| fs::read_to_string(task.path().join(IMAGE_FILE)));
    ids.map(|id| bare(&id).to_owned()).collect()
}

/// Deletes an image. Returns false if a container uses it, and true if its record is of no more use.
async fn delete(engine: &EngineClient, id: &str, record: &Path) -> io::Result<bool> {
    let Some(image) = inspect(engine, id).await.map_err(io::Error::other)? else {
        return Ok(true);
    };
    let own = tokio::fs::read_to_string(record).await?;
    let is_own = |name: &String| {
        let is_recorded = |name: ImageName| own.lines().any(|line| line == name.complete());
        name.starts_with(MARK_PREFIX) || name.contains('@') || ImageName::parse(name).is_ok_and(is_recorded)
    };
    if !image.tags.iter().all(is_own) {
        // Somebody has given it another name, and so has taken it over.
        return Ok(true);
    }
    let users = ["ps", "--all", "--quiet", &format!("--filter=ancestor={id}")];
    if !engine.ask(&users).await.map_err(io::Error::other)?.is_empty() {
        return Ok(false);
    }
    // An engine refuses the id of an image with several names. The marks of a private image go last.
    let mut names: Vec<&str> = image.tags.iter().map(String::as_str).collect();
    names.sort_by_key(|name| (name.starts_with(MARK_PREFIX), !name.contains('@')));
    let command = engine.command(&[&["rmi", "--no-prune"], &names[..], &[id]].concat());
    // The image goes with its last name, so the command fails for the arguments after that.
    match engine.call(&command, CHANGE_TIME).await {
        Err(error) if !matches!(inspect(engine, id).await, Ok(None)) => Err(io::Error::other(error)),
        _ => {
            tracing::info!(image = id, ?names, "deleted an unused image");
            Ok(true)
        }
    }
}
