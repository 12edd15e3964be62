//! The requests and answers of `POST /v1/backup/OPERATION`.
//!
//! | operation | request | result |
//! |---|---|---|
//! | `setup` | [`SetupRequest`] | [`SetupResult`] |
//! | `disable` | none | the address of the repository, if there was one |
//! | `password` | none | the password |
//! | `passwords` | none | a list of [`RepositoryPassword`] |
//! | `now` | none | [`BackupReport`] |
//! | `now-job` | the [`NamespacedName`] of a job | [`BackupReport`] |
//! | `check` | none | [`RepositoryCheck`] |
//! | `list` | [`BackupSelection`] | [`BackupList`] |
//! | `inspect` | [`BackupSelection`] | [`BackupReport`] |
//! | `host-paths` | none | a list of [`HostPathSize`]: those that backups hold |
//! | `new-host-paths` | [`NewHostPaths`] | a list of [`HostPathSize`]: those that they would gain |
//! | `restore` | [`ClusterRestoreRequest`] | [`ClusterRestoreOutcome`] |
//! | `restore-volume` | [`VolumeRestoreRequest`] | [`RestoreOutcome`] |
//! | `restore-job` | [`JobRestoreRequest`] | [`RestoreOutcome`] |

use std::collections::BTreeSet;

use revoada_jobs::CopyMethod;
use revoada_restic::ResticRepository;
use revoada_scheduler::NamespacedName;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::BackupFailure;

/// A line of the answer to an operation. The last one is `Done` or `Failed`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupEvent {
    /// The operation goes on.
    Progress(BackupProgress),
    /// Its result.
    Done(Value),
    /// Its failure.
    Failed(BackupFailure),
}

/// The present step of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The step, such as `backing up the volume shop_db`.
    pub step: String,
    /// The bytes that it has read; 0 if they are not counted.
    pub bytes: u64,
}

/// The backups that are kept. A backup stays if any rule keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRetention {
    /// Number of the newest backups.
    pub last: u32,
    /// Number of days whose last backups are kept.
    pub daily: u32,
    /// Number of weeks whose last backups are kept.
    pub weekly: u32,
    /// Number of months whose last backups are kept.
    pub monthly: u32,
}

impl Default for BackupRetention {
    fn default() -> Self {
        Self {
            last: 20,
            daily: 7,
            weekly: 4,
            monthly: 0,
        }
    }
}

/// The settings of backups, without credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    /// The interval between two backups; 0 if the cluster makes none by itself.
    pub every_ms: u64,
    /// The backups that are kept.
    pub keep: BackupRetention,
    /// The bound of the pause of a volume's writers.
    pub pause_max_ms: u64,
}

impl Default for BackupPolicy {
    fn default() -> Self {
        Self {
            every_ms: 6 * 3_600_000,
            keep: BackupRetention::default(),
            pause_max_ms: 8_000,
        }
    }
}

/// A change of the settings. Whatever it lacks stays as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SetupRequest {
    /// The repository. Its address and its password may be empty.
    pub repository: ResticRepository,
    /// See [`BackupPolicy::every_ms`].
    pub every_ms: Option<u64>,
    /// See [`BackupRetention::last`].
    pub keep_last: Option<u32>,
    /// See [`BackupRetention::daily`].
    pub keep_daily: Option<u32>,
    /// See [`BackupRetention::weekly`].
    pub keep_weekly: Option<u32>,
    /// See [`BackupRetention::monthly`].
    pub keep_monthly: Option<u32>,
    /// See [`BackupPolicy::pause_max_ms`].
    pub pause_max_ms: Option<u64>,
}

/// The settings after a setup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SetupResult {
    /// The repository's address, without credentials.
    pub repository: String,
    /// The setup has created the repository.
    pub created: bool,
    /// The password, if the cluster has generated it and no setup has returned it yet.
    pub password: Option<String>,
    /// The nodes that reach the repository.
    pub nodes: Vec<String>,
    /// The other settings.
    pub policy: BackupPolicy,
}

/// The password of a repository that the cluster uses, or has used.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepositoryPassword {
    /// The repository's address, without credentials.
    pub repository: String,
    /// The password.
    pub password: String,
    /// Backups go there now.
    pub current: bool,
}

/// A way to name a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChoice {
    /// The newest one.
    #[default]
    Newest,
    /// The newest one that is at least so old.
    AgeMs(u64),
    /// The newest one that had ended at this time, in milliseconds since 1970.
    TimeMs(u64),
    /// The one with this id.
    Id(String),
}

/// A backup in a repository.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSelection {
    /// The repository; the cluster's own if its address is empty.
    pub repository: ResticRepository,
    /// The backup.
    pub at: BackupChoice,
}

/// A volume in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackedUpVolume {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// restic's id of its snapshot, in which its files are below `/data`.
    pub snapshot: String,
    /// The way in which it was copied.
    pub method: CopyMethod,
    /// The size of its files.
    pub bytes: u64,
    /// The time for which its writers were paused.
    pub paused_ms: u64,
}

/// A host path in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackedUpHostPath {
    /// The path.
    pub path: String,
    /// The name of its node.
    pub node: String,
    /// restic's id of its snapshot, in which it is `/data`.
    pub snapshot: String,
    /// The way in which it was copied.
    pub method: CopyMethod,
    /// The size of its files.
    pub bytes: u64,
    /// The time for which its writers were paused.
    pub paused_ms: u64,
}

/// The host paths of a job that is about to be submitted.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NewHostPaths {
    /// The job.
    pub job: NamespacedName,
    /// The paths and the names of the host volumes to which it writes, unless they opt out.
    pub places: BTreeSet<String>,
}

/// The size of a host path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostPathSize {
    /// The path.
    pub path: String,
    /// The name of its node.
    pub node: String,
    /// The size of its files; none if the node has not answered.
    pub bytes: Option<u64>,
    /// It has more files than could be counted in time.
    pub partial: bool,
}

impl HostPathSize {
    /// The size above which a user is asked before backups gain a path.
    pub const LARGE_BYTES: u64 = 10 << 30;

    /// Returns true if it is above [`Self::LARGE_BYTES`], or may be.
    pub fn is_large(&self) -> bool {
        self.partial || self.bytes.is_some_and(|bytes| bytes > Self::LARGE_BYTES)
    }
}

/// The contents of one backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    /// Its id.
    pub id: String,
    /// The time at which it had all its data, in RFC 3339.
    pub time: String,
    /// The name of its cluster.
    pub cluster: String,
    /// The job whose data it holds; none for a backup of the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<NamespacedName>,
    /// Its volumes.
    pub volumes: Vec<BackedUpVolume>,
    /// Its host paths and host volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_paths: Vec<BackedUpHostPath>,
    /// Number of its tags of images.
    pub images: u64,
    /// Number of its pinned files.
    pub files: u64,
    /// The size of all its data, before compression and deduplication.
    pub bytes: u64,
    /// The data that it leaves out, because that has opted out or no job needs it, each with the reason.
    pub lacks: Vec<String>,
    /// The data that it should hold and does not, each with the reason.
    pub failures: Vec<String>,
    /// Problems that concern no data of it, such as old backups that could not be deleted.
    pub warnings: Vec<String>,
}

/// The state of a backup in a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupCondition {
    /// It holds all data of the stored jobs that has not opted out.
    Complete,
    /// It lacks some of that data, an image or a file.
    Incomplete,
    /// It has expired, and stays only with the volumes of which it is the newest backup.
    Expired,
}

/// A line of the list of backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedBackup {
    /// Its id.
    pub id: String,
    /// The time at which it had all its data, in RFC 3339.
    pub time: String,
    /// The name of its cluster.
    pub cluster: String,
    /// The job whose data it holds; none for a backup of the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<NamespacedName>,
    /// This cluster has made it.
    pub own: bool,
    /// Its state.
    pub status: BackupCondition,
    /// The names of its volumes, with `NAMESPACE/` before those of other namespaces than `default`.
    pub volumes: Vec<String>,
    /// The size of all its data, before compression and deduplication.
    pub bytes: u64,
    /// restic's id of the snapshot with `cluster.snap` and `backup.json`.
    pub snapshot: String,
}

/// The last attempt of a cluster to make a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastAttempt {
    /// The time of its start, in milliseconds since 1970.
    pub began_ms: u64,
    /// The time of its end.
    pub ended_ms: u64,
    /// See [`BackupReport::lacks`].
    pub lacks: Vec<String>,
    /// The reasons why it has failed; none if it has succeeded.
    pub failures: Vec<String>,
    /// See [`BackupReport::warnings`].
    pub warnings: Vec<String>,
}

/// The last check of a cluster's repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepositoryCheck {
    /// The time of its end, in milliseconds since 1970.
    pub ended_ms: u64,
    /// The reason why it has failed; none if it has succeeded.
    pub failure: Option<String>,
    /// Number of failed checks in a row.
    pub failures: u32,
    /// Number of checks that have succeeded, which chooses the next part of the data.
    pub passed: u64,
}

/// The backups in a repository.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupList {
    /// The repository's address, without credentials.
    pub repository: String,
    /// The backups of whole clusters, the oldest first.
    pub items: Vec<ListedBackup>,
    /// The backups of single jobs, the oldest first.
    #[serde(default)]
    pub job_items: Vec<ListedBackup>,
    /// The settings, if it is the cluster's own repository.
    pub policy: Option<BackupPolicy>,
    /// The cluster's last attempt, if it is its own repository.
    pub last: Option<LastAttempt>,
    /// The last check, if it is the cluster's own repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<RepositoryCheck>,
    /// The cluster is making a backup.
    pub running: bool,
}

/// The restore of a whole cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterRestoreRequest {
    /// The backup.
    pub backup: BackupSelection,
    /// The backup's users replace those of a cluster that has some.
    pub with_users: bool,
    /// Existing data may be replaced.
    pub may_replace: bool,
    /// The treatment of host paths that are not empty; none to be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_paths: Option<HostPathChoice>,
}

/// The treatment of host paths that have files at the time of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostPathChoice {
    /// They get the files of the backup, and lose all others.
    Replace,
    /// They stay as they are.
    Keep,
}

/// The end of a cluster's restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterRestoreOutcome {
    /// Nothing was changed, because host paths are not empty and the request has no [`HostPathChoice`].
    HostPathsInUse {
        /// The id of the backup.
        backup: String,
        /// The paths, as a sentence.
        situation: String,
    },
    /// As for any other restore.
    #[serde(untagged)]
    Other(RestoreOutcome),
}

/// The restore of one volume.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeRestoreRequest {
    /// The backup. Only those that hold the volume count.
    pub backup: BackupSelection,
    /// The volume's namespace.
    pub namespace: String,
    /// Its name in the backup.
    pub name: String,
    /// The name or id of its node, if several have a volume of this name.
    pub node: Option<String>,
    /// The name of the restored volume, if that is another.
    pub new_name: Option<String>,
    /// The name of the node that gets it; by default the one that has it.
    pub to: Option<String>,
    /// An existing volume may be replaced.
    pub may_replace: bool,
}

/// The restore of all volumes of a job.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRestoreRequest {
    /// The backup. Only those that hold all volumes that the job had at their time count.
    pub backup: BackupSelection,
    /// The job.
    pub job: NamespacedName,
    /// The new, stopped job that gets the volumes. The job itself is then left alone.
    pub copy: Option<NamespacedName>,
    /// The job may be stopped, and its volumes replaced.
    pub may_replace: bool,
}

/// The end of a restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreOutcome {
    /// Nothing was changed, because data would be replaced.
    Unconfirmed {
        /// The id of the backup.
        backup: String,
        /// The effect, as a sentence for the user to confirm.
        question: String,
    },
    /// The data is back.
    Restored(RestoreReport),
}

/// The data that a restore has brought back.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreReport {
    /// The id of the backup.
    pub backup: String,
    /// Its time, in RFC 3339.
    pub time: String,
    /// The volumes.
    pub volumes: Vec<RestoredFiles>,
    /// The host paths. Each has its path as its name, and no namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_paths: Vec<RestoredFiles>,
    /// Number of tags of images.
    pub images: u64,
    /// Number of pinned files.
    pub files: u64,
    /// Number of users, if they were restored.
    pub users: Option<u64>,
    /// The things that need the user's attention.
    pub warnings: Vec<String>,
}

/// A restored volume or host path.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoredFiles {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// Number of its files, folders and links.
    pub files: u64,
    /// The size of their data.
    pub bytes: u64,
}
