//! Volumes: their records, the reports of nodes about them, and their names in a container engine.
//!
//! A volume is in the store of one node's engine. Its record says where, and under which name, so the data can be found
//! after the node has got a new identity. One name may exist on several nodes, as that of a global service does.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Allocation, JobSpec, JobType, NamespacedName, RecordIndexes, TaskGroup, WorkId};

/// The beginning of the engine's name of every volume of every node.
pub const ENGINE_VOLUME_PREFIX: &str = "revoada.";
/// The most characters of a name that stay readable beside its digest.
const READABLE_CHARS_MAX: usize = 40;

/// A volume on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VolumeKey {
    /// Its namespace.
    pub namespace: String,
    /// The name by which jobs mount it.
    pub name: String,
    /// Its node.
    pub node: WorkId,
}

/// The meaning of a volume for the work that names it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeStatus {
    /// That work runs on its node, or waits.
    #[default]
    Active,
    /// A user gave its data up, or a newer copy exists. It is kept, and holds no work on its node.
    Released,
    /// Its node deletes it. The record ends when the node reports that.
    Deleting,
}

/// The record of a volume. No garbage collection deletes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeRecord {
    /// Its namespace, name and node.
    pub key: VolumeKey,
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The node's name.
    pub node_name: String,
    /// `docker`, `podman` or `folder`; empty until a node has reported the volume.
    pub engine: String,
    /// The engine's name for it.
    pub engine_name: String,
    /// Its status.
    pub status: VolumeStatus,
    /// The last report of its node lacks it.
    pub missing: bool,
    /// The job that first mounted it; empty if none is known.
    pub job: String,
    /// The instance of that job whose image declares it; none for a volume that jobs name.
    pub image: Option<ImageVolumeOwner>,
    /// Time at which it was first recorded.
    pub create_ns: u64,
    /// Time of its last backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_ns: Option<u64>,
    /// It was made from a claim in a restored snapshot, so it stays even if its node does not have the volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_from_snapshot: bool,
    /// The size to which the mirrored volume had grown that it has replaced. Its files may need that when it is mirrored again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grown_mirror_bytes: Option<u64>,
}

impl VolumeRecord {
    /// Returns true if its files are in a [`MirroredVolume`](crate::MirroredVolume), whose writer its node has.
    pub fn is_mirrored(&self) -> bool {
        self.engine_name.starts_with(crate::MIRROR_ENGINE_PREFIX)
    }

    /// Returns true if a job's name for a volume means this one. A volume that was found in an engine has only the
    /// engine's form of its name, until a task mounts it.
    pub fn has_name(&self, name: &str) -> bool {
        self.key.name == name || (self.key.name.contains("--") && self.key.name == engine_name_part(name))
    }
}

/// The instance of a Compose service to which a volume of its image belongs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageVolumeOwner {
    /// Its group.
    pub group: String,
    /// Its number in the group.
    pub index: u32,
    /// The folder in the container; empty for a volume that was found in an engine, until a task mounts it.
    pub folder: String,
    /// The job's `CreateIndex` when the volume was recorded.
    pub job_create_index: u64,
}

/// A folder that the image of a task declares as a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageFolder {
    /// The task.
    pub task: String,
    /// The folder, without a slash at its end.
    pub folder: String,
}

impl ImageFolder {
    /// Returns the name of its volume. Each replica has its own, and a job of the same name finds it again.
    pub fn volume_name(&self, of: &Allocation) -> String {
        self.volume_name_in(&of.job.name, &of.group, of.index)
    }

    /// The same for an index, or for the variable that stands for it.
    pub(crate) fn volume_name_in(&self, job: &str, group: &str, index: impl std::fmt::Display) -> String {
        let digest = blake3::hash([job, group, &self.task, &self.folder].join("\0").as_bytes());
        let last = self.folder.rsplit('/').next().unwrap_or_default();
        let last: String = last.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
        format!("{job}_{group}_{last}_{}_{index}", &digest.to_hex()[..8])
    }

    /// Returns the name from which the engine's name of its volume is made, in the job with this `CreateIndex`.
    pub fn name_for_engine(&self, of: &Allocation, job_create_index: u64) -> String {
        let owner = image_volume_owner(&of.job.name, &of.group, &self.task, of.index, job_create_index);
        format!("{owner}:{}", self.folder)
    }
}

pub(crate) fn image_volume_owner(job: &str, group: &str, task: &str, index: u32, job_create_index: u64) -> String {
    format!("{job}_{group}_{task}_{index}_{job_create_index}")
}

/// Returns true if the tasks of a group keep the volumes of their images, as services do in Docker Compose. Other tasks get
/// empty ones at each start, as in Nomad and Kubernetes.
pub fn keeps_image_volumes(job: &JobSpec, group: &TaskGroup) -> bool {
    job.is_from_compose()
        && matches!(job.kind, JobType::Service | JobType::System)
        && !group.meta.discards_image_volumes
}

/// Returns the beginning of the engine's names of the volumes that a node creates.
pub fn engine_volume_prefix(node: WorkId) -> String {
    format!("{ENGINE_VOLUME_PREFIX}{}.", node.short())
}

/// Returns the engine's name for a volume that a node creates.
pub fn engine_volume_name(node: WorkId, namespace: &str, name: &str) -> String {
    let (namespace, name) = (engine_name_part(namespace), engine_name_part(name));
    format!("{}{namespace}.{name}", engine_volume_prefix(node))
}

pub(crate) const fn fits_engine_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_')
}

/// Returns a part of a name that the engines accept. Different names give different parts: only a digest has `--` before it.
pub fn engine_name_part(name: &str) -> String {
    if name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.len() <= 80
        && name.chars().all(fits_engine_name)
        && !name.contains("--")
    {
        return name.to_owned();
    }
    format!(
        "{}--{}",
        readable_part(name),
        &blake3::hash(name.as_bytes()).to_hex()[..16]
    )
}

/// Returns the beginning of an [`engine_name_part`] that has a digest.
pub(crate) fn readable_part(name: &str) -> String {
    let readable = name.chars().filter(|letter| fits_engine_name(*letter));
    std::iter::once('x').chain(readable.take(READABLE_CHARS_MAX)).collect()
}

/// The volumes of a node's engine. A node sends it whole whenever it changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeReport {
    /// `docker`, `podman` or `folder`.
    pub engine: String,
    /// The engine's names that begin with [`ENGINE_VOLUME_PREFIX`], also those of other nodes and of former identities.
    pub present: BTreeSet<String>,
    /// The engine has more of them than a report may have, so an absent name proves nothing.
    pub is_cut: bool,
    /// The volumes that its allocations have mounted.
    pub mounted: BTreeSet<MountedVolume>,
    /// The volumes that Kubernetes' Pods have mounted there, or wait for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub wishes: Vec<crate::VolumeWish>,
}

/// A volume that an allocation mounts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MountedVolume {
    /// The allocation.
    pub allocation: WorkId,
    /// The volume.
    pub source: VolumeSource,
    /// The engine's name for it.
    pub engine_name: String,
}

/// The reason why a task mounts a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeSource {
    /// Its job has this name for it.
    Named(String),
    /// Its image declares it.
    Image(ImageFolder),
}

impl VolumeSource {
    /// Returns the name of the volume for an allocation.
    pub fn volume_name(&self, of: &Allocation) -> String {
        match self {
            Self::Named(name) => name.clone(),
            Self::Image(folder) => folder.volume_name(of),
        }
    }

    /// Returns true if a record of an allocation's node is that of the volume.
    pub fn is_recorded_as(&self, of: &Allocation, record: &VolumeRecord) -> bool {
        record.key.namespace == of.job.namespace
            && match (self, &record.image) {
                (Self::Named(name), _) => record.has_name(name),
                (Self::Image(folder), Some(owner)) if !owner.folder.is_empty() => {
                    record.key.name == folder.volume_name(of)
                }
                (Self::Image(folder), owner) => {
                    let created = owner
                        .as_ref()
                        .map_or(of.job_create_index, |owner| owner.job_create_index);
                    record.has_name(&folder.name_for_engine(of, created))
                }
            }
    }
}

/// The space that volumes take on a node's disk, in bytes, by the engine's names. Those that were not measured are absent.
pub type VolumeSizes = BTreeMap<String, u64>;

/// A change of the records of volumes.
#[derive(Debug, Clone)]
pub enum VolumeCommand {
    /// Migrates a state without records of volumes: it records those that jobs have claimed, as many as fit into a commit. A
    /// leader sends it before anything else, until [`WorkState::records_volumes`](crate::WorkState::records_volumes) is true.
    Enable,
    /// Compares the records of a node with its engine.
    Report {
        /// The node.
        node: WorkId,
        /// Its report.
        report: VolumeReport,
    },
    /// Has a volume deleted that no job needs.
    Delete(VolumeKey),
    /// Keeps the volumes that were being deleted. After a restore, their names may stand for newer data.
    CancelDeletions,
    /// Makes a volume of a node's engine the data of a name.
    Adopt(VolumeAdoption),
    /// Records that a backup holds volumes.
    BackedUp {
        /// The volumes.
        volumes: Vec<VolumeKey>,
        /// The time of the backup.
        time_ns: u64,
    },
    /// Points the records of a snapshot that was just restored at the volumes that were restored with it.
    Restored(Vec<crate::RestoredVolume>),
    /// Points the claims of such a snapshot at the nodes that have got their host paths.
    RestoredClaims(Vec<crate::RestoredClaim>),
    /// Changes a mirrored volume.
    Mirror(crate::MirrorCommand),
    /// Changes the volume of a PersistentVolume.
    Binding(crate::BindingCommand),
}

/// An administrator's choice of the data of a volume.
#[derive(Debug, Clone, Default)]
pub struct VolumeAdoption {
    /// The volume.
    pub volume: NamespacedName,
    /// The name or id of the node of its record, if it has several.
    pub from: Option<String>,
    /// The name or id of the node whose engine has the data.
    pub to: String,
    /// The engine's name for the data; by default the one of the record, or the only one that fits the volume's name.
    pub engine_name: Option<String>,
}

/// A group of a stored job that uses a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUser {
    /// The job, which is in the volume's namespace.
    pub job: String,
    /// The group.
    pub group: String,
}

/// A volume, as the API and the commands show it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSummary {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// The name of its node.
    pub node: String,
    /// The id of its node.
    pub node_id: WorkId,
    /// The liveness of its node; none if that was removed.
    pub node_status: Option<crate::WorkNodeStatus>,
    /// `docker`, `podman` or `folder`; empty until a node has reported the volume.
    pub engine: String,
    /// The engine's name for it.
    pub engine_name: String,
    /// Its status.
    pub status: VolumeStatus,
    /// Its node's engine does not have it.
    pub missing: bool,
    /// The space that it takes; none if its node has not measured that.
    pub size_bytes: Option<u64>,
    /// The groups of stored jobs that use it, running or not.
    pub users: Vec<VolumeUser>,
    /// The allocations that may have it mounted.
    pub allocations: Vec<WorkId>,
    /// An image declares it.
    pub from_image: bool,
    /// The folder that the image declares, if that is known.
    pub image_folder: Option<String>,
    /// Time at which it was first recorded, in RFC 3339.
    pub recorded: String,
    /// Time of its last backup, in RFC 3339.
    pub last_backup: Option<String>,
    /// Its copies, if it is mirrored. Its node is then that of the writer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<crate::MirrorSummary>,
    /// The name of the PersistentVolume that uses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent_volume: Option<String>,
    /// A Pod of Kubernetes may have it mounted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_published: bool,
}

/// The most important fact about a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeCondition {
    /// An allocation may have it mounted.
    InUse,
    /// No allocation has it mounted.
    Idle,
    /// As [`VolumeStatus::Released`].
    Released,
    /// As [`VolumeStatus::Deleting`].
    Deleting,
    /// Its node's engine does not have it.
    Missing,
    /// Its node is down.
    NodeDown,
    /// Its node was removed from the cluster.
    NodeRemoved,
    /// It is mirrored, and has fewer copies in sync than it should.
    Degraded,
    /// It is mirrored, and has too few copies in sync to be used.
    Unavailable,
    /// It is mirrored, and its writer cannot mount it.
    CannotMount,
}

impl VolumeCondition {
    /// Returns its name in commands and on the web page.
    pub const fn name(self) -> &'static str {
        match self {
            Self::InUse => "in use",
            Self::Idle => "idle",
            Self::Released => "released",
            Self::Deleting => "deleting",
            Self::Missing => "missing",
            Self::NodeDown => "node down",
            Self::NodeRemoved => "node removed",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::CannotMount => "cannot mount",
        }
    }
}

impl VolumeSummary {
    /// Returns the most important fact about it.
    pub fn condition(&self) -> VolumeCondition {
        match (self.status, self.node_status) {
            (VolumeStatus::Deleting, _) => VolumeCondition::Deleting,
            (VolumeStatus::Released, _) if self.mirror.is_some() => VolumeCondition::Released,
            _ if self.mirror.as_ref().is_some_and(|mirror| mirror.cannot_mount) => VolumeCondition::CannotMount,
            _ if let Some(mirror) = self.mirror.as_ref().filter(|mirror| mirror.is_degraded()) => {
                match mirror.usable_copies().count() < mirror.min_copies as usize {
                    true => VolumeCondition::Unavailable,
                    false => VolumeCondition::Degraded,
                }
            }
            (_, None) => VolumeCondition::NodeRemoved,
            (_, Some(crate::WorkNodeStatus::Down)) => VolumeCondition::NodeDown,
            _ if self.missing => VolumeCondition::Missing,
            (VolumeStatus::Released, _) => VolumeCondition::Released,
            _ if self.allocations.is_empty() && !self.is_published => VolumeCondition::Idle,
            _ => VolumeCondition::InUse,
        }
    }
}
