//! The options of jobs for the backups of their volumes, and the records of restored volumes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    DataClaimKey, EngineCopy, ImageVolumeOwner, JobSpec, NamespacedName, TaskGroup, TaskSpec, VolumeKey, WorkId,
};

/// The treatment of a task while its volumes are backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupMethod {
    /// It is paused for a moment, so that the backup shows one instant.
    Pause,
    /// It keeps running.
    Live,
    /// This shell command runs in it first, and it keeps running.
    Dump(String),
    /// It keeps running, and the volumes that only such tasks use are left out.
    Skip,
}

impl BackupMethod {
    /// Returns the method of a task: its own, or else that of its group or its job.
    pub fn of(job: &JobSpec, group: &TaskGroup, task: &TaskSpec) -> Self {
        let stated = [&task.meta.backup, &group.meta.backup, &job.meta.backup];
        stated.into_iter().find_map(Option::clone).unwrap_or(Self::Pause)
    }
}

/// The owner of a volume at the time of its backup. A restore that creates the volume records it, so that its job finds it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOwner {
    /// The job that first mounted it; empty if none is known.
    pub job: String,
    /// The instance whose image declares it.
    pub image: Option<ImageVolumeOwner>,
}

/// The place to which a volume of a snapshot was restored, before that snapshot itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoredVolume {
    /// Its record in the snapshot.
    pub former: VolumeKey,
    /// `docker` or `podman`.
    pub engine: String,
    /// The volume of an engine that has its files now.
    pub copy: EngineCopy,
    /// The ordinary volume on another node that it has replaced, which the snapshot may not know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<EngineCopy>,
}

/// The node to which the host paths of a snapshot's claim were restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredClaim {
    /// The claim.
    pub key: DataClaimKey,
    /// The node.
    pub node: WorkId,
    /// Its name.
    pub node_name: String,
}

/// A host path or a host volume on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostPathOrigin {
    /// The node.
    pub node: WorkId,
    /// Its name.
    pub node_name: String,
    /// The path there.
    pub path: String,
    /// Its name, if it is a host volume.
    pub volume: Option<String>,
    /// Other nodes see the same files.
    pub is_shared: bool,
    /// The node is untrusted.
    pub is_untrusted: bool,
}

impl HostPathOrigin {
    /// Returns true if both stand for the same files.
    pub fn is_same_place(&self, other: &Self) -> bool {
        let is_same_path = self.path == other.path || (self.volume.is_some() && self.volume == other.volume);
        is_same_path && (self.node == other.node || (self.is_shared && other.is_shared))
    }
}

/// A host path in which stored jobs have data. A backup records its place, its jobs and its claims.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WrittenHostPath {
    /// Its place.
    pub origin: HostPathOrigin,
    /// The jobs.
    pub jobs: BTreeSet<NamespacedName>,
    /// The claims that it is a part of.
    pub claims: BTreeSet<DataClaimKey>,
    /// The path is known. Otherwise it still has variables, or is the name of a host volume that the node lacks.
    #[serde(skip)]
    pub is_known: bool,
    /// The allocations of its node that may write to it.
    #[serde(skip)]
    pub allocations: BTreeSet<WorkId>,
    /// It is shared, and allocations of other nodes may write to it.
    #[serde(skip)]
    pub has_remote_writers: bool,
}

/// Data of a group that is in no volume of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostData {
    /// The job's namespace.
    pub namespace: String,
    /// The job.
    pub job: String,
    /// The group.
    pub group: String,
    /// A path of the node, the name of a host volume or a network share, or `ephemeral disk`.
    pub place: String,
    /// It has opted out of backups, as a sticky disk and a network share always have.
    pub is_left_out: bool,
    /// It is a network share.
    pub is_share: bool,
}

impl HostData {
    /// The place of a sticky disk.
    pub const STICKY_DISK: &'static str = "ephemeral disk";
}
