//! One backup: the volumes, the images and files, the head, and then the deletion of old backups.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use revoada_core::error::ErrorKind;
use revoada_net::random::random_bytes;
use revoada_node::leadership::LeaderTerm;
use revoada_restic::{BackupRun, DESTINATION_FULL, Restic, ResticFault, ResticLauncher};
use revoada_scheduler::{JobRecord, NamespacedName, VolumeCommand, VolumeKey, VolumeRecord, VolumeStatus, WorkCommand};
use revoada_store::verify_snapshot;
use revoada_system::task;
use tokio::runtime::Handle;

use crate::catalog::{
    BackupCatalog, BackupHead, BackupManifest, CERTIFICATES_FILE, ClusterTags, ContentSnapshot, MANIFEST_FILE,
    MANIFEST_FORMAT, SNAPSHOT_FILE, StoredBackup,
};
use crate::error::to_json;
use crate::health::NOT_DELETED;
use crate::host_paths::{describe_path, needed_paths, newest_snapshots};
use crate::job_backup::holds_volume;
use crate::locks::RENEWAL_MS_MAX;
use crate::node::{BackupNode, ProgressReporter};
use crate::records::{BackupRecords, BackupSchedule};
use crate::volume_backup::{AWAITS_UPGRADE, VolumeBackup, note_lacking};
use crate::{BackupFailure, BackupReport, LastAttempt, content, retention};

/// The shortest time between two prunes, which rewrite parts of the repository.
const PRUNE_INTERVAL_MS: u64 = 24 * 3_600_000;

/// A private folder for the files of a head, which have secrets. Dropping it deletes it.
pub(crate) struct HeadFolder(pub PathBuf);

impl HeadFolder {
    pub async fn create(parent: &Path) -> io::Result<Self> {
        let folder = parent.join("head");
        task::blocking(move || {
            drop(fs::remove_dir_all(&folder));
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            Ok(Self(folder))
        })
        .await
    }
}

impl Drop for HeadFolder {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// One attempt to make a backup.
struct BackupAttempt<'a> {
    node: &'a BackupNode,
    restic: Restic,
    schedule: &'a mut BackupSchedule,
    progress: &'a ProgressReporter,
    /// The repository, with the snapshots that this attempt has added.
    catalog: BackupCatalog,
    /// The job whose data alone it holds.
    job: Option<&'a NamespacedName>,
}

impl BackupNode {
    /// Makes a backup of one job, or else of the cluster, and records how it went. The caller has the turn.
    pub async fn back_up(
        &self,
        term: &LeaderTerm,
        job: Option<&NamespacedName>,
        progress: &ProgressReporter,
    ) -> Result<BackupReport, BackupFailure> {
        let writer = BackupRecords::writer(term).await?;
        let records = BackupRecords::read(&*self.keyspace).await?;
        let (repository, mut schedule, began_ms) = (records.own_repository()?, records.schedule, self.now_ms());
        schedule.running_since_ms = Some(began_ms);
        schedule.write(&writer).await?;
        let outcome = async {
            let restic = self.restic(repository)?;
            let attempt = BackupAttempt {
                node: self,
                catalog: BackupCatalog::read(&restic, &self.cluster).await?,
                restic,
                schedule: &mut schedule,
                progress,
                job,
            };
            attempt.run().await
        };
        let outcome = outcome.await;
        if job.is_some() {
            // The next backup of the cluster and its health do not depend on it.
            schedule.running_since_ms = None;
            schedule.write(&writer).await?;
            return outcome;
        }
        let report = outcome.clone().unwrap_or_else(|failure| BackupReport {
            failures: vec![failure.message],
            ..BackupReport::default()
        });
        match report.failures.first() {
            None => tracing::info!(id = report.id, volumes = report.volumes.len(), "a backup was made"),
            Some(reason) => tracing::warn!(reason, "the backup failed"),
        }
        // Another attempt would not help, and an operator waits for `health` between the nodes of an upgrade.
        let (awaited, failures): (Vec<String>, Vec<String>) = report
            .failures
            .into_iter()
            .partition(|failure| failure.ends_with(AWAITS_UPGRADE));
        schedule.end(LastAttempt {
            began_ms,
            ended_ms: self.now_ms(),
            lacks: report.lacks,
            failures,
            warnings: [report.warnings, awaited].concat(),
        });
        schedule.write(&writer).await?;
        outcome
    }
}

impl BackupAttempt<'_> {
    async fn run(mut self) -> Result<BackupReport, BackupFailure> {
        let is_locked =
            |outcome: &Result<_, BackupFailure>| outcome.as_ref().is_err_and(|one| one.kind == ErrorKind::Conflict);
        let mut outcome = Box::pin(self.store()).await;
        if is_locked(&outcome) {
            self.node.remove_dead_locks(&self.restic, self.schedule).await?;
            outcome = Box::pin(self.store()).await;
        }
        // Deleting may be what a full repository needs.
        let is_full = match &outcome {
            Ok(report) => report.failures.iter().any(|failure| failure.contains(DESTINATION_FULL)),
            Err(failure) => failure.kind == ErrorKind::Exhausted,
        };
        if outcome.is_ok() || is_full {
            let deleted = Box::pin(self.delete_old(is_full)).await;
            if let (Ok(report), Err(failure)) = (&mut outcome, deleted) {
                report.warnings.push(failure.about(NOT_DELETED).message);
            }
        }
        outcome
    }

    async fn store(&mut self) -> Result<BackupReport, BackupFailure> {
        let (node, id) = (self.node, hex::encode(random_bytes::<4>()?));
        let mut backup = StoredBackup {
            cluster: node.cluster.clone(),
            is_own: true,
            ..StoredBackup::default()
        };
        let mut manifest = BackupManifest {
            format: MANIFEST_FORMAT,
            ..BackupManifest::default()
        };
        (manifest.report.id, manifest.report.cluster) = (id.clone(), node.cluster_name.clone());
        manifest.report.job = self.job.cloned();
        let (jobs, mut unread) = (node.jobs().await?, Vec::new());
        if let Some((leader, state)) = &jobs {
            let volumes = VolumeBackup {
                leader,
                state,
                restic: &self.restic,
                catalog: &self.catalog,
                tags: ClusterTags(&node.cluster),
                pause_max_ms: self.schedule.policy.pause_max_ms,
                progress: self.progress,
                job: self.job,
            };
            let stored = volumes.run(&mut manifest.report).await;
            self.catalog.own_snapshots.extend(stored.all);
            (backup.volumes, backup.paths, unread) = (stored.valid, stored.paths, stored.unread);
        }
        match self.store_content(&mut manifest).await {
            Ok(content) => backup.content = content,
            Err(failure) => manifest
                .report
                .failures
                .push(failure.about("the images and files").message),
        }
        self.progress.step("backing up the cluster's snapshot");
        let folder = HeadFolder::create(&node.parts.folder).await?;
        if let Some(((_, before), (_, state))) = jobs.zip(node.jobs().await?) {
            for record in state.all::<VolumeRecord>().filter(|record| {
                record.status != VolumeStatus::Deleting
                    && !record.is_replaced()
                    && holds_volume(self.job, &state, record)
            }) {
                let has_moved = backup.volumes.iter().any(|held| {
                    held.origin.is_named_as(&record.key) && state.get::<VolumeRecord>(&held.origin.key).is_none()
                });
                if before.get::<VolumeRecord>(&record.key).is_none() && !has_moved {
                    note_lacking(&mut manifest.report, &state, record, "it came there during the backup");
                }
                manifest.records.push(VolumeRecord::clone(record));
            }
            let asked_for = needed_paths(&before, self.job);
            for path in needed_paths(&state, self.job) {
                if !asked_for.iter().any(|one| one.origin.is_same_place(&path.origin)) {
                    let failure = format!("{}: it came there during the backup", describe_path(&path.origin));
                    manifest.report.failures.push(failure);
                }
                if !unread.contains(&path.origin) {
                    manifest.host_paths.push(path);
                }
            }
            manifest.has_jobs = !manifest.records.is_empty() || state.all::<JobRecord>().len() > 0;
        }
        if self.job.is_none() {
            manifest.report.bytes += self.write_snapshot(folder.0.join(SNAPSHOT_FILE)).await?;
            let certificates = node.certificate_records().await?;
            manifest.has_certificates = !certificates.is_empty();
            tokio::fs::write(folder.0.join(CERTIFICATES_FILE), to_json(&certificates)).await?;
        }
        backup.head = BackupHead {
            id,
            time_ms: node.now_ms(),
            cluster_name: node.cluster_name.clone(),
            is_complete: manifest.report.failures.is_empty(),
            bytes: manifest.report.bytes,
            job: self.job.cloned(),
        };
        manifest.report.time = backup.time();
        tokio::fs::write(folder.0.join(MANIFEST_FILE), to_json(&manifest)).await?;
        backup.snapshot = self.store_head(&backup, &folder).await?;
        self.note_in_records(&backup).await;
        self.catalog.own_snapshots.push(backup.snapshot.clone());
        // It is the newest, even if the clock was set back.
        self.catalog.add(backup);
        Ok(manifest.report)
    }

    async fn store_content(&mut self, manifest: &mut BackupManifest) -> Result<Option<ContentSnapshot>, BackupFailure> {
        let (Some(service), None) = (&self.node.parts.content, self.job) else {
            return Ok(None);
        };
        let items = content::available_items(service, &mut manifest.report.failures).await?;
        let blobs = content::blobs_of(&items);
        if blobs.is_empty() {
            return Ok(None);
        }
        let digest = content::digest_of(&blobs);
        let same = self
            .catalog
            .own()
            .filter_map(|backup| backup.content.clone())
            .find(|one| one.digest == digest);
        let id = match same {
            Some(same) => same.id,
            None => {
                let run = BackupRun {
                    host: &self.node.cluster_name,
                    tags: &ClusterTags(&self.node.cluster).of_content(&digest),
                    ..BackupRun::default()
                };
                let id = content::save(service, &self.restic, &blobs, run, self.progress).await?;
                self.catalog.own_snapshots.push(id.clone());
                id
            }
        };
        (manifest.report.images, manifest.report.files) = content::count(&items);
        manifest.report.bytes += blobs.iter().map(|blob| blob.size_bytes).sum::<u64>();
        manifest.content = items;
        Ok(Some(ContentSnapshot { id, digest }))
    }

    /// Writes the cluster's snapshot, checks it as a restore would, and returns its size.
    async fn write_snapshot(&self, path: PathBuf) -> Result<u64, BackupFailure> {
        let backend = self.node.access.in_snapshots_of(self.node.parts.resources.clone());
        let runtime = Handle::current();
        task::blocking(move || {
            let mut sink = BufWriter::new(File::options().write(true).create_new(true).mode(0o600).open(&path)?);
            runtime.block_on(backend.snapshot(&mut sink))?;
            sink.flush()?;
            Ok(verify_snapshot(&mut BufReader::new(File::open(&path)?))?
                .inspection
                .bytes)
        })
        .await
    }

    async fn store_head(&self, backup: &StoredBackup, folder: &HeadFolder) -> Result<String, BackupFailure> {
        let launcher = ResticLauncher {
            folder: Some(folder.0.clone()),
            ..ResticLauncher::default()
        };
        let run = BackupRun {
            host: &self.node.cluster_name,
            tags: &ClusterTags(&self.node.cluster).of_head(backup),
            parent: None,
            rest: match self.job {
                None => &["--force", SNAPSHOT_FILE, MANIFEST_FILE, CERTIFICATES_FILE],
                Some(_) => &["--force", MANIFEST_FILE],
            },
        };
        Ok(self.restic.backup(&launcher, &run)?.saved(&|_| ()).await?.short_id)
    }

    /// Records the time of the backup for `volume list`. The backup is valid without that.
    async fn note_in_records(&self, backup: &StoredBackup) {
        let command = VolumeCommand::BackedUp {
            volumes: backup.volumes.iter().map(|volume| volume.origin.key.clone()).collect(),
            time_ns: backup.head.time_ms.saturating_mul(1_000_000),
        };
        if let Ok(Some((leader, _))) = self.node.jobs().await
            && let Err(error) = leader.cluster().execute(WorkCommand::Volume(command)).await
        {
            tracing::info!(%error, "the records of volumes lack the time of their last backup");
        }
    }

    /// Deletes this cluster's snapshots that have expired or belong to no backup.
    async fn delete_old(&mut self, is_full: bool) -> Result<(), BackupFailure> {
        self.progress.step("deleting old backups");
        let mut volumes: BTreeSet<VolumeKey> = BTreeSet::new();
        if let Some((_, state)) = self.node.jobs().await? {
            volumes.extend(state.all::<VolumeRecord>().map(|record| record.key.clone()));
        }
        let backups: Vec<&StoredBackup> = self.catalog.own_with_job_backups().collect();
        let mut kept = retention::kept_snapshots(&backups, self.schedule.policy.keep, &volumes);
        kept.extend(newest_snapshots(self.catalog.own()));
        let all = self.catalog.own_snapshots.iter().map(String::as_str);
        let deleted: Vec<&str> = all.filter(|id| !kept.contains(id)).collect();
        match self.restic.forget(&deleted).await {
            Err(error) if error.fault == ResticFault::Locked => {
                self.node.remove_dead_locks(&self.restic, self.schedule).await?;
                self.restic.forget(&deleted).await?;
            }
            result => result?,
        }
        self.schedule.needs_prune |= backups.iter().any(|backup| deleted.contains(&backup.snapshot.as_str()));
        let now_ms = self.node.now_ms();
        let is_due = self.schedule.needs_prune && now_ms.abs_diff(self.schedule.pruned_ms) >= PRUNE_INTERVAL_MS;
        // A backup that began just as the locks were removed has lost its own, and a prune would delete its data.
        let is_safe = self
            .schedule
            .unlocked_ms
            .is_none_or(|time_ms| now_ms.abs_diff(time_ms) >= RENEWAL_MS_MAX);
        if (is_full || is_due) && is_safe {
            self.restic.prune().await?;
            (self.schedule.needs_prune, self.schedule.pruned_ms) = (false, now_ms);
        }
        Ok(())
    }
}
