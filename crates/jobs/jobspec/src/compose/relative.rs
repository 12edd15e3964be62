//! The relative mounts that services write: their options in a job, and what a deploy has to know about them.
//!
//! The files of a small folder travel in the job, and each start merges them into its volume. A folder that does not fit, or
//! that holds a database, is *streamed*: the deploy imports it once, before it submits the job. Merging single files of a
//! database would corrupt it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use revoada_scheduler::limits::MIRROR_BYTES_MIN;
use revoada_scheduler::{
    DEPLOYED_OPTION, GroupFields, MetaEntry, MetaFields as _, MirrorOptions, SINGLE_FILE, deployed_volume,
    writable_copy_target,
};
use serde_json::{Value, json};

use super::copies::ShippedEntry;
use super::files::ComposeEntry;
use super::folders::volume_of_path;
use super::mirrors::ProjectMirrors;
use super::modes::{is_private, readable_by_all};
use super::paths::items as items_mut;
use super::{ComposeCluster, literal};
use crate::admission::items;

/// The largest size that a folder beside a mirrored volume takes from that, because each copy reserves it.
const MIRRORED_FOLDER_BYTES_MAX: u64 = 1 << 30;
/// Files that only a database has: PostgreSQL, MySQL, MariaDB, MongoDB, Redis, LevelDB and RocksDB, Badger and LMDB.
const DATABASE_NAMES: [&str; 8] = [
    "PG_VERSION",
    "ibdata1",
    "aria_log_control",
    "WiredTiger",
    "appendonly.aof",
    "MANIFEST-0",
    "KEYREGISTRY",
    "data.mdb",
];
/// The bytes at an offset by which the files of SQLite, Redis, H2, DuckDB and bbolt are recognized.
const DATABASE_MARKS: [(usize, &[u8]); 5] = [
    (0, b"SQLite format 3\0"),
    (0, b"REDIS00"),
    (0, b"H:2,"),
    (8, b"DUCK"),
    (16, b"\xed\xda\x0c\xed"),
];

/// The relative mounts of a project that are volumes, or may become some.
#[derive(Debug, Clone, Default)]
pub struct RelativeMounts {
    /// The project's folder.
    pub project: PathBuf,
    /// The folders, by the names of their volumes.
    pub folders: BTreeMap<String, RelativeFolder>,
    /// The single files that services may write.
    pub files: Vec<RelativeFile>,
}

/// A relative folder that is a volume.
#[derive(Debug, Clone, Default)]
pub struct RelativeFolder {
    /// Its path from the project's folder.
    pub source: String,
    /// Its path on this machine.
    pub path: PathBuf,
    /// A service may write it.
    pub is_written: bool,
    /// It is neither missing nor empty.
    pub has_content: bool,
    /// The job has none of its files.
    pub is_streamed: bool,
}

/// A relative file that a service may write.
#[derive(Debug, Clone, Default)]
pub struct RelativeFile {
    /// Its path from the project's folder.
    pub source: String,
    /// Its path on this machine.
    pub path: PathBuf,
    /// The task of the service.
    pub task: String,
    /// The target of its mount, as the job has it.
    pub target: String,
    /// Its bytes.
    pub content: Vec<u8>,
    /// Its permissions.
    pub mode: u32,
}

/// A `mount` block in the JSON of a job.
#[derive(Clone, Copy)]
pub struct JobMount<'a> {
    /// Its group.
    pub group: &'a Value,
    /// The name of its task.
    pub task: &'a str,
    /// The block.
    pub block: &'a Value,
}

impl<'a> JobMount<'a> {
    /// Returns those of a job.
    pub fn all(job: &'a Value) -> Vec<Self> {
        let mut all = Vec::new();
        for group in items(&job["TaskGroups"]) {
            for task in items(&group["Tasks"]) {
                let (blocks, task) = (
                    items(&task["Config"]["mount"]),
                    task["Name"].as_str().unwrap_or_default(),
                );
                all.extend(blocks.iter().map(|block| Self { group, task, block }));
            }
        }
        all
    }

    /// Returns those of a job that mount a volume.
    pub fn of_volume(job: &'a Value, volume: &str) -> Vec<Self> {
        let mut all = Self::all(job);
        all.retain(|mount| mount.block["type"] == "volume" && mount.block["source"] == volume);
        all
    }

    /// Returns the mount of a task at a target.
    pub fn at(job: &'a Value, task: &str, target: &str) -> Option<Self> {
        let is_it = |mount: &Self| mount.task == task && Path::new(mount.target()) == Path::new(target);
        Self::all(job).into_iter().find(is_it)
    }

    /// Returns the name of its group.
    pub fn group_name(&self) -> &'a str {
        self.group["Name"].as_str().unwrap_or_default()
    }

    /// Returns its target.
    pub fn target(&self) -> &'a str {
        self.block["target"].as_str().unwrap_or_default()
    }

    /// Returns the folder or the file of its volume that it mounts; empty for all of that.
    pub fn subpath(&self) -> &'a str {
        self.block["volume_options"][0]["subpath"].as_str().unwrap_or_default()
    }

    /// Returns true if it is the private copy of a single file.
    pub fn is_copy_of_file(&self) -> bool {
        let tasks = items(&self.group["Tasks"])
            .iter()
            .filter(|task| task["Name"] == self.task);
        let mut templates = tasks.flat_map(|task| items(&task["Templates"]));
        let first = &self.block["bind_options"][0]["files"][0];
        templates.any(|template| template["DestPath"] == self.block["source"])
            || (first["path"] == "" && first["folder"] != true)
    }

    /// Returns the files and folders that it writes into its volume.
    pub fn files(&self) -> &'a [Value] {
        items(&self.block["volume_options"][0]["files"])
    }
}

/// The paths that a job writes into a volume.
pub struct DeployedPaths {
    /// The mounted folders that have files.
    folders: Vec<PathBuf>,
    /// Those files.
    pub files: BTreeSet<String>,
}

impl DeployedPaths {
    /// Reads them from the JSON of a job.
    pub fn of(job: &Value, volume: &str) -> Self {
        let (mut folders, mut files) = (Vec::new(), BTreeSet::new());
        let plain = |text: &str| text.replace(&literal("${"), "${");
        for mount in JobMount::of_volume(job, volume) {
            let folder = PathBuf::from(plain(mount.subpath()));
            for file in mount.files().iter().filter(|file| file["folder"] != true) {
                let path = folder.join(plain(file["path"].as_str().unwrap_or_default()));
                files.insert(path.to_string_lossy().into_owned());
            }
            folders.extend((!mount.files().is_empty()).then_some(folder));
        }
        Self { folders, files }
    }

    /// Returns true if the job deletes a file that another version has written, unless somebody has changed it.
    pub fn lacks(&self, path: &str) -> bool {
        !self.files.contains(path) && self.folders.iter().any(|folder| Path::new(path).starts_with(folder))
    }
}

/// Calls `edit` with the name of the task, the target and the options of each mount of a relative folder's volume.
fn edit_options(job: &mut Value, volume: &str, edit: &mut dyn FnMut(&str, &str, &mut Value)) {
    for group in items_mut(job.get_mut("TaskGroups")) {
        for task in items_mut(group.get_mut("Tasks")) {
            let name = task["Name"].as_str().unwrap_or_default().to_owned();
            for block in items_mut(task.pointer_mut("/Config/mount")) {
                if deployed_volume(block) == Some(volume) {
                    let target = block["target"].as_str().unwrap_or_default().to_owned();
                    edit(&name, &target, &mut block["volume_options"][0]);
                }
            }
        }
    }
}

/// Takes the files of a folder out of a job. If several services write it, its owners stay as they are on this machine.
pub fn stream_folder(job: &mut Value, volume: &str) {
    let mut writers = JobMount::of_volume(job, volume);
    writers.retain(|mount| mount.block["readonly"] != true);
    let is_shared = writers.iter().any(|mount| mount.task != writers[0].task);
    edit_options(job, volume, &mut |_, _, options| {
        if let Some(options) = options.as_object_mut() {
            options.shift_remove("files");
            if is_shared {
                options.shift_remove("chown");
            }
        }
    });
}

/// Gives the mounts of a folder that is missing or empty the options that they have in the stored job, so that nothing restarts.
pub fn keep_stored_files(job: &mut Value, stored: &Value, volume: &str) {
    edit_options(job, volume, &mut |task, target, options| {
        let former = JobMount::at(stored, task, target).filter(|mount| deployed_volume(mount.block) == Some(volume));
        if let Some(former) = former.map(|mount| &mount.block["volume_options"][0])
            && former["subpath"] == options["subpath"]
        {
            *options = former.clone();
        }
    });
}

fn mirrors_of(group: &Value) -> BTreeMap<String, MirrorOptions> {
    let mirrors = GroupFields::of_json(group).mirrors;
    mirrors.and_then(Result::ok).unwrap_or_default()
}

/// Returns the size with which a job asks for a volume to be mirrored.
pub fn mirror_size(job: &Value, volume: &str) -> Option<u64> {
    let mut groups = items(&job["TaskGroups"]).iter();
    groups.find_map(|group| {
        mirrors_of(group)
            .get(volume)
            .filter(|options| !options.is_thin())
            .map(|options| options.size_bytes)
    })
}

/// Changes that size.
pub fn set_mirror_size(job: &mut Value, volume: &str, size_bytes: u64) {
    for group in items_mut(job.get_mut("TaskGroups")) {
        let mut mirrors = mirrors_of(group);
        if let Some(options) = mirrors.get_mut(volume) {
            options.size_bytes = size_bytes;
            MetaEntry::Mirrors(&mirrors).write_to(group);
        }
    }
}

/// The volume option `files` of a mounted folder, as it is being collected.
#[derive(PartialEq)]
pub(super) struct FolderFiles<'a> {
    /// The project's folder.
    project: &'a Path,
    /// Services with different users may share the volume, so its files are opened to all.
    is_shared: bool,
    /// The mount is all of the volume.
    is_whole: bool,
    pub files: Vec<Value>,
    /// A file whose mode is changed.
    pub opened: Option<String>,
    pub has_database: bool,
}

impl<'a> FolderFiles<'a> {
    pub const fn new(project: &'a Path, is_shared: bool, is_whole: bool) -> Self {
        Self {
            project,
            is_shared,
            is_whole,
            files: Vec::new(),
            opened: None,
            has_database: false,
        }
    }

    /// Adds a file or a folder. It names its owner only if that differs from its folder's, so that it follows a change of that.
    pub fn add(&mut self, entry: ShippedEntry<'_>) {
        let (below, path) = (entry.below.trim_start_matches('/'), self.project.join(entry.source));
        let metadata = std::fs::metadata(&path).ok();
        let mut file = match entry.found {
            ComposeEntry::Missing => return,
            ComposeEntry::File { bytes, mode } => {
                self.has_database |= is_database(below, bytes);
                if self.is_shared && is_private(*mode) {
                    self.opened.get_or_insert_with(|| entry.source.to_owned());
                }
                let mode = if self.is_shared { readable_by_all(*mode) } else { *mode };
                json!({"path": literal(below), "base64": BASE64.encode(bytes), "mode": mode})
            }
            ComposeEntry::Folder { .. } if self.is_shared => json!({"path": literal(below), "folder": true}),
            ComposeEntry::Folder { mode, .. } => {
                let mode = metadata.as_ref().map_or(*mode, |found| found.mode() & 0o3777);
                json!({"path": literal(below), "folder": true, "mode": mode})
            }
        };
        let owner_of = |found: std::fs::Metadata| format!("{}:{}", found.uid(), found.gid());
        let above = path.parent().filter(|_| !(below.is_empty() && self.is_whole));
        let inherited = above.and_then(|above| std::fs::metadata(above).ok()).map(owner_of);
        if let Some(owner) = metadata.map(owner_of).filter(|owner| Some(owner) != inherited.as_ref()) {
            file["owner"] = owner.into();
        }
        self.files.push(file);
    }
}

fn is_database(path: &str, bytes: &[u8]) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let has_mark = |(offset, mark): &(usize, &[u8])| bytes.get(*offset..).is_some_and(|rest| rest.starts_with(mark));
    DATABASE_NAMES.iter().any(|start| name.starts_with(start)) || DATABASE_MARKS.iter().any(has_mark)
}

impl RelativeMounts {
    /// Returns true if the project has none.
    pub fn is_empty(&self) -> bool {
        self.folders.is_empty() && self.files.is_empty()
    }

    /// Completes a job whose services are translated: it takes streamed folders out, and mirrors what is beside a mirrored volume.
    pub(super) fn finish(&mut self, job: &mut Value, mirrors: &mut ProjectMirrors, cluster: &ComposeCluster) {
        // A config or a secret may have taken the place of a mount.
        (self.folders).retain(|volume, _| !JobMount::of_volume(job, volume).is_empty());
        for (volume, _) in self.folders.iter().filter(|(_, folder)| folder.is_streamed) {
            stream_folder(job, volume);
        }
        let project = job["ID"].as_str().unwrap_or_default().to_owned();
        // A folder that becomes mirrored may be beside further ones in another service.
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for group in items_mut(job.get_mut("TaskGroups")) {
                mirrors.add_to(group);
                let beside = mirrors_of(group).into_values().max_by_key(|options| options.size_bytes);
                for task in items_mut(group.get_mut("Tasks")) {
                    let is_volume = |volume: &str| beside.is_some() || cluster.volumes.contains(volume);
                    self.move_files_into_volumes(&project, task, &is_volume);
                    let volumes = items(&task["Config"]["mount"]).iter().filter_map(deployed_volume);
                    for (volume, beside) in volumes.filter_map(|volume| Some((volume, beside?))) {
                        let size_bytes = match self.folders.contains_key(volume) {
                            true => beside.size_bytes.min(MIRRORED_FOLDER_BYTES_MAX),
                            false => MIRROR_BYTES_MIN,
                        };
                        has_grown |= mirrors.add(volume, MirrorOptions { size_bytes, ..beside });
                    }
                }
            }
        }
    }

    /// Replaces the writable copies of a task by volumes with one file. A copy that is kept later would not fail over.
    fn move_files_into_volumes(&self, project: &str, task: &mut Value, is_volume: &dyn Fn(&str) -> bool) {
        let name = task["Name"].as_str().unwrap_or_default().to_owned();
        let mut sources = Vec::new();
        for block in items_mut(task.pointer_mut("/Config/mount")) {
            let target = writable_copy_target(block);
            let is_it = |file: &&RelativeFile| file.task == name && Some(file.target.as_str()) == target;
            let Some(file) = self.files.iter().find(is_it) else {
                continue;
            };
            let volume = volume_of_path(project, &name, &file.target);
            if is_volume(&volume) {
                sources.push(block["source"].take());
                let files = json!([{"path": "", "base64": BASE64.encode(&file.content), "mode": file.mode}]);
                let options = json!({"subpath": SINGLE_FILE, DEPLOYED_OPTION: true, "chown": true, "files": files});
                *block = json!({
                    "type": "volume", "source": volume, "target": file.target, "readonly": false, "volume_options": [options],
                });
            }
        }
        if let Some(templates) = task.get_mut("Templates").and_then(Value::as_array_mut) {
            templates.retain(|template| !sources.contains(&template["DestPath"]));
        }
    }
}
