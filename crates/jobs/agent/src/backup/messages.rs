//! The orders of the leader for backups and restores, and the answers of a node. Only trusted nodes get a repository.

use std::path::PathBuf;

use revoada_restic::ResticRepository;
use revoada_scheduler::WorkId;
use serde::{Deserialize, Serialize};

/// The volumes that a node has to back up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeBackupOrder {
    /// The repository.
    pub repository: ResticRepository,
    /// The host name in restic's locks, by which the leader knows those of its cluster.
    #[serde(default)]
    pub lock_name: String,
    /// The bound of each pause.
    pub pause_max_ms: u64,
    /// The volumes.
    pub volumes: Vec<OrderedVolume>,
}

/// A volume or a host path of a [`NodeBackupOrder`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OrderedVolume {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The engine's name for it.
    pub engine_name: String,
    /// The allocations that had it mounted at the time of the order.
    pub allocations: Vec<WorkId>,
    /// The tags of its snapshot.
    pub tags: Vec<String>,
    /// Its last snapshot.
    pub parent: Option<String>,
    /// The host path that stands in the place of a volume. The names are then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path: Option<OrderedHostPath>,
}

/// A folder or a file of the node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OrderedHostPath {
    /// Its absolute path.
    pub path: String,
    /// Other nodes write to it, so no pause would help.
    pub has_remote_writers: bool,
}

impl OrderedHostPath {
    /// The tag of a snapshot whose `/data` is a file.
    pub const FILE_TAG: &'static str = "single-file";
}

/// The way in which a volume was copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyMethod {
    /// The copy shows one instant.
    #[default]
    Instant,
    /// A service has written a dump into it, and kept running.
    Dump,
    /// A service kept running.
    Live,
}

impl CopyMethod {
    /// All methods.
    pub const ALL: [Self; 3] = [Self::Instant, Self::Dump, Self::Live];

    /// Returns the tag of a snapshot that was made in this way.
    pub const fn tag(self) -> &'static str {
        match self {
            Self::Instant => "method=instant",
            Self::Dump => "method=dump",
            Self::Live => "method=live",
        }
    }
}

/// The backup of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedVolume {
    /// restic's id of its snapshot.
    pub snapshot: String,
    /// The way in which it was copied.
    pub method: CopyMethod,
    /// The size of its files.
    pub bytes: u64,
    /// The time for which its writers were paused.
    pub paused_ms: u64,
}

/// A line of a node's answer to a [`NodeBackupOrder`]. `volume` is a position in the order.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeBackupEvent {
    /// restic has read a part of a volume.
    Progress {
        /// The volume.
        volume: usize,
        /// The size of that part.
        bytes: u64,
    },
    /// A pass has stored the snapshot with this id. Unless `Saved` names it, it is of no use afterwards.
    Stored(String),
    /// A volume is backed up.
    Saved {
        /// The volume.
        volume: usize,
        /// Its backup.
        saved: SavedVolume,
    },
    /// A host path is one that no backup reads.
    LeftOut {
        /// The host path.
        volume: usize,
        /// The reason.
        reason: String,
    },
    /// A volume is not backed up.
    Failed {
        /// The volume.
        volume: usize,
        /// The problem, with the remedy.
        reason: String,
    },
}

/// The source of a restored volume.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VolumeRestoreOrder {
    /// The repository.
    pub repository: ResticRepository,
    /// restic's id of the snapshot.
    pub snapshot: String,
    /// The snapshot has the volume as the tar archive [`NodeArchiveOrder::FILE`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_archive: bool,
}

/// The volumes that an untrusted node has to send as tar archives. They have no tags and no parents.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeArchiveOrder {
    /// The bound of each pause.
    pub pause_max_ms: u64,
    /// The volumes.
    pub volumes: Vec<OrderedVolume>,
}

impl NodeArchiveOrder {
    /// The name of such an archive in its snapshot.
    pub const FILE: &'static str = "data.tar";
}

/// A line of a node's answer to a [`NodeArchiveOrder`]. It sends one archive after the other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeArchiveEvent {
    /// An archive begins.
    Begin {
        /// The position of its volume in the order.
        volume: usize,
        /// The way in which it is copied.
        method: CopyMethod,
        /// The time for which its writers were paused.
        paused_ms: u64,
    },
    /// So many bytes of it follow this line.
    Data(usize),
    /// It is complete.
    End,
    /// A volume has no archive, or the one that has begun is of no use.
    Failed {
        /// The position of the volume.
        volume: usize,
        /// The problem, with the remedy.
        reason: String,
        /// It is a host path that no backup reads.
        is_left_out: bool,
    },
}

/// A question about host paths. The answer is a list of [`HostPathFacts`] in the same order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostPathQuestion {
    /// The absolute paths.
    pub paths: Vec<String>,
    /// The folder of the repository, if it is one.
    pub repository: Option<PathBuf>,
    /// The longest time for measuring them.
    pub limit_ms: u64,
}

/// The state of a host path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostPathFacts {
    /// It is a single file.
    pub is_file: bool,
    /// Number of its files and links that a backup would hold.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// It has more than could be counted in time.
    pub is_partial: bool,
    /// The reason why a restore cannot replace it.
    pub obstacle: Option<String>,
}

/// The restore of a host path, which replaces all that is there.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostPathRestoreOrder {
    /// The repository.
    pub repository: ResticRepository,
    /// restic's id of the snapshot.
    pub snapshot: String,
    /// The absolute path.
    pub path: String,
    /// The snapshot is that of a single file.
    pub is_file: bool,
}
