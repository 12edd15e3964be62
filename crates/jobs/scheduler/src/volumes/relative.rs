//! The data that Compose services write into their relative mounts.
//!
//! A writable folder is a named volume with the option `deployed`. A writable file is a private copy in the allocation's
//! folder, so that its service may run anywhere; so is a folder in a job of version 0.8.0. When a task has changed its copy, the
//! node saves it in a *kept copy*: a volume of that replica, which is recorded and followed like one of its image. Rejected: a
//! volume for each such file from the start, which would bind every service that lacks `:ro` behind its configuration.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::data_claims::items;
use crate::{
    Allocation, ImageFolder, ImageVolumeOwner, JobSpec, NamespacedName, TaskGroup, VolumeRecord, WorkRefused,
    WorkState, keeps_image_volumes,
};

/// The key in `volume_options` that marks the volume of a relative mount. Its `files`, if it has any, are all of that mount.
pub const DEPLOYED_OPTION: &str = "deployed";
/// The beginning of the source of a private copy, in the task's folder.
pub const COPY_SOURCE: &str = "local/mount-";
/// The name of a single file in its volume.
pub const SINGLE_FILE: &str = "file";
/// The beginning of the [`ImageFolder::folder`] of a kept copy, before the target of its mount.
const KEPT_COPY: &str = "copy:";

/// Returns the name of the volume in a `mount` block, if that is the volume of a relative mount.
pub fn deployed_volume(mount: &Value) -> Option<&str> {
    let is_deployed = mount["volume_options"][0][DEPLOYED_OPTION] == true;
    mount["source"].as_str().filter(|_| is_deployed)
}

/// Returns the target of a `mount` block of a Compose service, if that is a private copy which the service may write.
pub fn writable_copy_target(mount: &Value) -> Option<&str> {
    let is_copy = mount["type"] == "bind" && mount["source"].as_str()?.starts_with(COPY_SOURCE);
    mount["target"]
        .as_str()
        .filter(|_| is_copy && mount["readonly"] != true)
}

/// Returns the [`ImageFolder::folder`] of the kept copy of a mount.
pub fn kept_copy_folder(target: &str) -> String {
    format!("{KEPT_COPY}{}", target.trim_end_matches('/'))
}

/// Returns the target of the mount if an [`ImageFolder::folder`] is that of a kept copy.
pub fn kept_copy_target(folder: &str) -> Option<&str> {
    folder.strip_prefix(KEPT_COPY)
}

/// Returns the name of the volume in which a replica's copy is kept.
pub fn kept_copy_name(job: &str, group: &str, index: u32, task: &str, target: &str) -> String {
    let replica = Allocation {
        job: NamespacedName::new("", job),
        group: group.to_owned(),
        index,
        ..Allocation::default()
    };
    let (task, folder) = (task.to_owned(), kept_copy_folder(target));
    ImageFolder { task, folder }.volume_name(&replica)
}

/// The files that deploys have put into a volume, as its node finds them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployedFiles {
    /// The listed digests of the files that jobs have written, by their paths in the volume. Those that were deleted are absent.
    pub written: BTreeMap<String, String>,
    /// The digests that they have now, bound to their paths in the same way.
    pub present: BTreeMap<String, String>,
    /// Those that a job without them would delete.
    pub deletable: BTreeSet<String>,
    /// The digest of the paths, sizes and times of the folder that was imported; empty if none was.
    pub sent_stamp: String,
    /// The digest of its contents.
    pub sent_digest: String,
    /// A file was added, changed or deleted by something else than a deploy.
    pub is_touched: bool,
}

/// A private copy that a task may write, as its node finds it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WritableCopyState {
    /// The task.
    pub task: String,
    /// The target of its mount, as the job has it.
    pub target: String,
    /// The name of the volume in which it is kept, or would be.
    pub volume: String,
    /// It differs from the files of the job, or is kept already.
    pub is_changed: bool,
    /// The digest of a changed copy; empty if it is not known.
    pub digest: String,
    /// The time of its last change, in seconds since 1970; 0 if it is not known.
    pub modified_s: i64,
}

fn mounts_of(group: &TaskGroup) -> impl Iterator<Item = &Value> {
    group.tasks.iter().flat_map(|task| items(&task.config, "mount"))
}

impl JobSpec {
    /// Returns the names of the volumes of its relative mounts.
    pub fn deployed_volumes(&self) -> BTreeSet<&str> {
        let mounts = self.task_groups.iter().flat_map(mounts_of);
        mounts.filter_map(deployed_volume).collect()
    }
}

impl ImageVolumeOwner {
    /// Returns true if the volume is a kept copy, and not one of an image.
    pub(crate) fn is_kept_copy(&self) -> bool {
        kept_copy_target(&self.folder).is_some()
    }

    /// Returns true if this version of its group keeps such a volume.
    pub(crate) fn is_kept_by(&self, job: &JobSpec, group: &TaskGroup) -> bool {
        if !self.is_kept_copy() {
            return keeps_image_volumes(job, group);
        }
        let mut targets = mounts_of(group).filter_map(writable_copy_target);
        job.is_from_compose() && targets.any(|target| kept_copy_folder(target) == self.folder)
    }
}

impl WorkState {
    /// Refuses the volumes of relative mounts while a node may ignore their options.
    pub(crate) fn admit_deployed_volumes(&self, job: &JobSpec) -> Result<(), WorkRefused> {
        match job.deployed_volumes().is_empty() {
            true => Ok(()),
            false => self.require_finished_upgrade("a relative folder that is a volume"),
        }
    }

    /// Returns true for a kept copy whose job is stored. If that does not use it, it has gone on with other files.
    pub(crate) fn is_copy_of_stored_job(&self, volume: &VolumeRecord) -> bool {
        let job = NamespacedName::new(&volume.key.namespace, &volume.job);
        volume.image.as_ref().is_some_and(ImageVolumeOwner::is_kept_copy) && self.newest_version(&job).is_some()
    }
}
