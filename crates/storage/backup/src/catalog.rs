//! The backups in a repository, as the tags of restic's snapshots describe them.
//!
//! | snapshot | files | tags beside `revoada` and `cluster=DIGEST` |
//! |---|---|---|
//! | a volume | `/data` | `backup=ID`, `volume=NAMESPACE/NAME`, `method=…`, `origin=JSON` |
//! | a host path | `/data` | `backup=ID`, `path=PATH`, `method=…`, `path-origin=JSON`, and `single-file` if it is one |
//! | the images and files | `/content.tar` | `content=DIGEST`; backups with the same content share it |
//! | the head of a backup | `/cluster.snap`, `/backup.json`, `/certificates.json` | `backup=ID`, `head=JSON`, and `holds=SNAPSHOT` for each part |
//! | the head of a job's backup | `/backup.json` | the same with `job-head=JSON`, so that 0.8.0 never takes it for a cluster's |
//!
//! A volume or a host path of an untrusted node is the archive `/data.tar`. A snapshot that no head holds belongs to no backup.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use revoada_content::ContentItem;
use revoada_core::timestamp::Timestamp;
use revoada_jobs::{CopyMethod, OrderedHostPath};
use revoada_restic::{Restic, ResticSnapshot};
use revoada_scheduler::{
    DEFAULT_NAMESPACE, HostPathOrigin, NamespacedName, VolumeKey, VolumeOwner, VolumeRecord, WrittenHostPath,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::to_json;
use crate::{BackupChoice, BackupCondition, BackupFailure, BackupReport};

/// The tag of all snapshots of all clusters.
const COMMON_TAG: &str = "revoada";
/// The bytes that are escaped in the value of a tag.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.').remove(b'/');
/// The file of a head with the cluster's snapshot.
pub(crate) const SNAPSHOT_FILE: &str = "cluster.snap";
/// The file of a head with its [`BackupManifest`].
pub(crate) const MANIFEST_FILE: &str = "backup.json";
/// The file of a cluster's head with the records of its certificates.
pub(crate) const CERTIFICATES_FILE: &str = "certificates.json";
/// The format of the manifests that this version writes.
pub(crate) const MANIFEST_FORMAT: u32 = 1;

/// Everything that a restore has to know about a backup.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupManifest {
    pub format: u32,
    pub report: BackupReport,
    /// Its snapshot has jobs or volumes.
    pub has_jobs: bool,
    /// Its head has a [`CERTIFICATES_FILE`] that is not empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_certificates: bool,
    /// The records of volumes in its snapshot, also of those that it lacks.
    pub records: Vec<VolumeRecord>,
    /// The host paths that its jobs need, also those that it lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_paths: Vec<WrittenHostPath>,
    /// The items of its `content.tar`, in their order.
    pub content: Vec<ContentItem>,
}

/// The facts about a backup that a list shows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupHead {
    pub id: String,
    /// The time at which it had all its data.
    pub time_ms: u64,
    pub cluster_name: String,
    pub is_complete: bool,
    pub bytes: u64,
    /// The job whose data it holds; none for a backup of the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<NamespacedName>,
}

/// A volume, as its snapshot describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VolumeOrigin {
    pub key: VolumeKey,
    pub node_name: String,
    pub owner: VolumeOwner,
    /// Its node was untrusted, so its snapshot has a tar archive.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_archive: bool,
}

/// The snapshot of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VolumeSnapshot {
    pub id: String,
    pub origin: VolumeOrigin,
    pub method: CopyMethod,
}

/// The snapshot of a host path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PathSnapshot {
    pub id: String,
    pub origin: HostPathOrigin,
    pub method: CopyMethod,
    /// It is that of a single file. Only the repository's tags tell.
    pub is_file: bool,
}

/// The snapshot of the images and files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ContentSnapshot {
    pub id: String,
    /// The digest of the list of its blobs.
    pub digest: String,
}

/// A backup in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredBackup {
    pub head: BackupHead,
    /// The id of its head's snapshot.
    pub snapshot: String,
    /// The digest of its cluster.
    pub cluster: String,
    /// This cluster has made it.
    pub is_own: bool,
    pub volumes: Vec<VolumeSnapshot>,
    pub paths: Vec<PathSnapshot>,
    pub content: Option<ContentSnapshot>,
    /// Some of its snapshots were deleted.
    pub is_expired: bool,
}

/// The backups of all clusters in a repository.
#[derive(Debug, Default)]
pub(crate) struct BackupCatalog {
    /// The backups of whole clusters, the oldest first.
    pub backups: Vec<StoredBackup>,
    /// The backups of single jobs, the oldest first.
    pub job_backups: Vec<StoredBackup>,
    /// The ids of all snapshots of this cluster, also of those that belong to no backup.
    pub own_snapshots: Vec<String>,
}

/// Returns the name of a volume for a message.
pub(crate) fn volume_label(key: &VolumeKey) -> String {
    match key.namespace.as_str() {
        DEFAULT_NAMESPACE => key.name.clone(),
        namespace => format!("{namespace}/{}", key.name),
    }
}

fn tag(name: &str, value: &str) -> String {
    format!("{name}={}", utf8_percent_encode(value, ESCAPED))
}

fn json_tag(name: &str, value: &impl Serialize) -> String {
    tag(name, &String::from_utf8_lossy(&to_json(value)))
}

fn values<'a>(snapshot: &'a ResticSnapshot, name: &'a str) -> impl Iterator<Item = &'a str> {
    let tags = snapshot.tags.iter();
    tags.filter_map(move |tag| tag.strip_prefix(name)?.strip_prefix('='))
}

fn json_value<T: DeserializeOwned>(snapshot: &ResticSnapshot, name: &str) -> Option<T> {
    serde_json::from_slice(&Vec::from_iter(percent_decode_str(values(snapshot, name).next()?))).ok()
}

/// Makes the tags of the snapshots of a cluster with this digest.
pub(crate) struct ClusterTags<'a>(pub &'a str);

impl ClusterTags<'_> {
    fn with(&self, more: impl IntoIterator<Item = String>) -> Vec<String> {
        [COMMON_TAG.to_owned(), tag("cluster", self.0)]
            .into_iter()
            .chain(more)
            .collect()
    }

    pub fn of_volume(&self, backup: &str, origin: &VolumeOrigin) -> Vec<String> {
        let name = format!("{}/{}", origin.key.namespace, origin.key.name);
        self.with([tag("backup", backup), tag("volume", &name), json_tag("origin", origin)])
    }

    pub fn of_path(&self, backup: &str, origin: &HostPathOrigin) -> Vec<String> {
        self.with([
            tag("backup", backup),
            tag("path", &origin.path),
            json_tag("path-origin", origin),
        ])
    }

    pub fn of_content(&self, digest: &str) -> Vec<String> {
        self.with([tag("content", digest)])
    }

    pub fn of_head(&self, backup: &StoredBackup) -> Vec<String> {
        let name = if backup.head.job.is_some() { "job-head" } else { "head" };
        let own = [tag("backup", &backup.head.id), json_tag(name, &backup.head)];
        self.with(own.into_iter().chain(backup.parts().map(|part| tag("holds", part))))
    }
}

impl VolumeOrigin {
    pub fn of(record: &VolumeRecord) -> Self {
        Self {
            key: record.key.clone(),
            node_name: record.node_name.clone(),
            owner: VolumeOwner {
                job: record.job.clone(),
                image: record.image.clone(),
            },
            is_archive: false,
        }
    }

    /// Returns true if it has the same namespace and name, on any node.
    pub fn is_named_as(&self, key: &VolumeKey) -> bool {
        (&self.key.namespace, &self.key.name) == (&key.namespace, &key.name)
    }
}

impl StoredBackup {
    /// Returns the ids of its snapshots, without its head.
    pub fn parts(&self) -> impl Iterator<Item = &str> {
        let volumes = self.volumes.iter().map(|volume| volume.id.as_str());
        let paths = self.paths.iter().map(|path| path.id.as_str());
        volumes
            .chain(paths)
            .chain(self.content.iter().map(|content| content.id.as_str()))
    }

    pub fn time(&self) -> String {
        Timestamp::from_ms(self.head.time_ms).rfc3339_seconds()
    }

    pub const fn condition(&self) -> BackupCondition {
        match (self.is_expired, self.head.is_complete) {
            (true, _) => BackupCondition::Expired,
            (false, true) => BackupCondition::Complete,
            (false, false) => BackupCondition::Incomplete,
        }
    }

    /// Returns true unless a choice rules it out. Lists show whole seconds, so times are compared in those.
    pub fn fits(&self, choice: &BackupChoice, now_ms: u64) -> bool {
        match choice {
            BackupChoice::Newest => true,
            BackupChoice::AgeMs(age_ms) => self.head.time_ms <= now_ms.saturating_sub(*age_ms),
            BackupChoice::TimeMs(time_ms) => self.head.time_ms / 1_000 <= time_ms / 1_000,
            BackupChoice::Id(id) => self.head.id == *id,
        }
    }

    pub async fn manifest(&self, restic: &Restic) -> Result<BackupManifest, BackupFailure> {
        let text = restic
            .dump(&self.snapshot, &format!("/{MANIFEST_FILE}"))?
            .text()
            .await?;
        let manifest = serde_json::from_str::<BackupManifest>(&text).ok();
        let unknown = || {
            BackupFailure::invalid(format!(
                "a newer version of revoada has made the backup {}",
                self.head.id
            ))
        };
        manifest
            .filter(|manifest| manifest.format == MANIFEST_FORMAT)
            .ok_or_else(unknown)
    }
}

impl BackupCatalog {
    /// Reads a repository for the cluster with this digest.
    pub async fn read(restic: &Restic, cluster: &str) -> Result<Self, BackupFailure> {
        Ok(Self::of(&restic.snapshots(COMMON_TAG).await?, cluster))
    }

    fn of(snapshots: &[ResticSnapshot], cluster: &str) -> Self {
        let by_id: BTreeMap<&str, &ResticSnapshot> = snapshots.iter().map(|one| (one.short_id.as_str(), one)).collect();
        let mut catalog = Self::default();
        for snapshot in snapshots {
            let is_own = values(snapshot, "cluster").next() == Some(cluster);
            catalog.own_snapshots.extend(is_own.then(|| snapshot.short_id.clone()));
            let Some(head) = json_value(snapshot, "head").or_else(|| json_value(snapshot, "job-head")) else {
                continue;
            };
            let mut backup = StoredBackup {
                head,
                snapshot: snapshot.short_id.clone(),
                cluster: values(snapshot, "cluster").take(1).collect(),
                is_own,
                ..StoredBackup::default()
            };
            for held in values(snapshot, "holds") {
                let Some(part) = by_id.get(held) else {
                    backup.is_expired = true;
                    continue;
                };
                let id = held.to_owned();
                let has_tag = |wanted: &str| part.tags.iter().any(|tag| tag == wanted);
                let method = CopyMethod::ALL.into_iter().find(|method| has_tag(method.tag()));
                let method = method.unwrap_or(CopyMethod::Live);
                if let Some(origin) = json_value(part, "origin") {
                    backup.volumes.push(VolumeSnapshot { id, origin, method });
                } else if let Some(origin) = json_value(part, "path-origin") {
                    let is_file = has_tag(OrderedHostPath::FILE_TAG);
                    backup.paths.push(PathSnapshot {
                        id,
                        origin,
                        method,
                        is_file,
                    });
                } else if let Some(digest) = values(part, "content").next().map(str::to_owned) {
                    backup.content = Some(ContentSnapshot { id, digest });
                }
            }
            catalog.add(backup);
        }
        catalog.backups.sort_by_key(|backup| backup.head.time_ms);
        catalog.job_backups.sort_by_key(|backup| backup.head.time_ms);
        catalog
    }

    /// Adds a backup as the newest of its kind.
    pub fn add(&mut self, backup: StoredBackup) {
        match backup.head.job {
            None => self.backups.push(backup),
            Some(_) => self.job_backups.push(backup),
        }
    }

    /// Counts the backups of jobs among the others, for an operation that needs no cluster's snapshot.
    pub fn with_job_backups(mut self) -> Self {
        self.backups.append(&mut self.job_backups);
        self.backups.sort_by_key(|backup| backup.head.time_ms);
        self
    }

    /// Returns the backups of this cluster and then those of its jobs, each the newest first.
    pub fn own_with_job_backups(&self) -> impl Iterator<Item = &StoredBackup> {
        let of_jobs = self.job_backups.iter().rev().filter(|backup| backup.is_own);
        self.own().chain(of_jobs)
    }

    /// Returns the backups of this cluster, the newest first.
    pub fn own(&self) -> impl Iterator<Item = &StoredBackup> {
        self.backups.iter().rev().filter(|backup| backup.is_own)
    }

    /// Returns the error for a choice that no backup fits.
    pub fn none_fits(&self, what: &str, choice: &BackupChoice) -> BackupFailure {
        if let BackupChoice::Id(id) = choice
            && self.job_backups.iter().any(|backup| backup.head.id == *id)
        {
            let message =
                format!("the backup {id} holds only the data of one job; `revoada job restore` restores that");
            return BackupFailure::invalid(message);
        }
        let when = match choice {
            BackupChoice::Newest => String::new(),
            BackupChoice::Id(id) => format!(" with the id {id:?}"),
            BackupChoice::AgeMs(_) | BackupChoice::TimeMs(_) => " that is so old".to_owned(),
        };
        let hint = if self.backups.is_empty() {
            ""
        } else {
            "; `revoada backup list` shows all"
        };
        let message = format!("the repository has no {what}{when}{hint}");
        BackupFailure::new(revoada_core::error::ErrorKind::NotFound, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_of_a_job_is_none_of_the_cluster() {
        let snapshot = |(time_ms, job): (u64, Option<&str>)| {
            let mut backup = StoredBackup::default();
            (backup.head.id, backup.head.time_ms) = (time_ms.to_string(), time_ms);
            backup.head.job = job.map(|name| NamespacedName::new("default", name));
            ResticSnapshot {
                short_id: format!("h{time_ms}"),
                tags: ClusterTags("c1").of_head(&backup),
            }
        };
        let snapshots = [(3, Some("shop")), (2, None), (1, Some("shop"))].map(snapshot);
        // Version 0.8.0 takes every snapshot with this tag for the head of a cluster's backup.
        assert_eq!(values(&snapshots[0], "head").count(), 0);
        let catalog = BackupCatalog::of(&snapshots, "c1");
        assert_eq!(Vec::from_iter(catalog.own().map(|one| one.head.time_ms)), [2]);
        let refusal = catalog.none_fits("backup", &BackupChoice::Id("3".to_owned()));
        assert!(refusal.message.contains("revoada job restore"), "{refusal}");
        let all = catalog.with_job_backups();
        assert_eq!(Vec::from_iter(all.own().map(|one| one.head.time_ms)), [3, 2, 1]);
    }

    #[test]
    fn tags_give_back_a_host_path_which_is_no_volume() {
        let (tags, mut backup) = (ClusterTags("c1"), StoredBackup::default());
        let mut path = PathSnapshot {
            id: "p".to_owned(),
            is_file: true,
            ..PathSnapshot::default()
        };
        path.origin.path = "/srv/a, b.db".to_owned();
        let mut of_path = tags.of_path("b1", &path.origin);
        of_path.extend([CopyMethod::Instant.tag(), OrderedHostPath::FILE_TAG].map(str::to_owned));
        backup.paths.push(path);
        let snapshots = [("p", of_path), ("h", tags.of_head(&backup))].map(|(id, tags)| ResticSnapshot {
            short_id: id.to_owned(),
            tags,
        });
        let read = BackupCatalog::of(&snapshots, "c1").backups.remove(0);
        assert_eq!((read.paths, read.volumes.len()), (backup.paths, 0));
    }

    #[test]
    fn tags_give_back_the_backup_and_a_snapshot_that_no_head_holds_is_in_none() {
        let (tags, mut origin) = (ClusterTags("c1"), VolumeOrigin::default());
        origin.key.name = "a, b=%".to_owned();
        let backup = StoredBackup {
            snapshot: "h".to_owned(),
            cluster: "c1".to_owned(),
            is_own: true,
            volumes: vec![VolumeSnapshot {
                id: "v2".to_owned(),
                origin: origin.clone(),
                method: CopyMethod::Dump,
            }],
            content: Some(ContentSnapshot {
                id: "c".to_owned(),
                digest: "d".to_owned(),
            }),
            ..StoredBackup::default()
        };
        let of_volume = [tags.of_volume("b1", &origin), vec![CopyMethod::Dump.tag().to_owned()]].concat();
        assert!(of_volume.iter().all(|tag| !tag.contains([',', ' '])), "{of_volume:?}");
        let all = [
            ("v1", of_volume.clone()),
            ("h", tags.of_head(&backup)),
            ("c", tags.of_content("d")),
            ("v2", of_volume),
        ];
        let snapshots = all.map(|(id, tags)| ResticSnapshot {
            short_id: id.to_owned(),
            tags,
        });
        let catalog = BackupCatalog::of(&snapshots, "c1");
        assert_eq!((catalog.backups, catalog.own_snapshots.len()), (vec![backup], 4));
        let of_other = BackupCatalog::of(&snapshots[..3], "c2");
        assert_eq!(of_other.backups[0].condition(), BackupCondition::Expired);
        assert!(of_other.own_snapshots.is_empty() && of_other.own().next().is_none());
    }
}
