//! `backup list` and `backup inspect`.

use revoada_restic::ResticRepository;

use crate::catalog::{BackupCatalog, StoredBackup, volume_label};
use crate::node::BackupNode;
use crate::records::BackupRecords;
use crate::{BackupChoice, BackupFailure, BackupList, BackupReport, BackupSelection, ListedBackup};

fn listed(backup: &StoredBackup) -> ListedBackup {
    ListedBackup {
        id: backup.head.id.clone(),
        time: backup.time(),
        cluster: backup.head.cluster_name.clone(),
        job: backup.head.job.clone(),
        own: backup.is_own,
        status: backup.condition(),
        volumes: backup
            .volumes
            .iter()
            .map(|volume| volume_label(&volume.origin.key))
            .collect(),
        bytes: backup.head.bytes,
        snapshot: backup.snapshot.clone(),
    }
}

impl BackupNode {
    pub async fn list(&self, selection: BackupSelection) -> Result<BackupList, BackupFailure> {
        let records = BackupRecords::read(&*self.keyspace).await?;
        let restic = self.restic_for(selection.repository, &records)?;
        let catalog = BackupCatalog::read(&restic, &self.cluster).await?;
        let is_own = |own: &ResticRepository| own.location == restic.repository().location;
        let schedule = records
            .repository
            .as_ref()
            .is_some_and(is_own)
            .then_some(records.schedule);
        let now_ms = self.now_ms();
        let chosen = |backups: &[StoredBackup]| -> Vec<ListedBackup> {
            let fitting = backups.iter().filter(|backup| backup.fits(&selection.at, now_ms));
            fitting.map(listed).collect()
        };
        Ok(BackupList {
            repository: restic.repository().shown(),
            items: chosen(&catalog.backups),
            job_items: chosen(&catalog.job_backups),
            running: schedule
                .as_ref()
                .is_some_and(|schedule| schedule.running_since_ms.is_some()),
            check: records.check.filter(|_| schedule.is_some()),
            policy: schedule.as_ref().map(|schedule| schedule.policy.clone()),
            last: schedule.and_then(|schedule| schedule.last),
        })
    }

    pub async fn inspect(&self, selection: BackupSelection) -> Result<BackupReport, BackupFailure> {
        let records = BackupRecords::read(&*self.keyspace).await?;
        let restic = self.restic_for(selection.repository, &records)?;
        let (catalog, now_ms) = (BackupCatalog::read(&restic, &self.cluster).await?, self.now_ms());
        let catalog = match selection.at {
            BackupChoice::Id(_) => catalog.with_job_backups(),
            _ => catalog,
        };
        let backup = catalog
            .backups
            .iter()
            .rfind(|backup| backup.fits(&selection.at, now_ms));
        let backup = backup.ok_or_else(|| catalog.none_fits("backup", &selection.at))?;
        let mut report = backup.manifest(&restic).await?.report;
        report
            .volumes
            .retain(|volume| backup.parts().any(|part| part == volume.snapshot));
        report
            .host_paths
            .retain(|path| backup.parts().any(|part| part == path.snapshot));
        let expired = "it has expired, and stays only for these volumes";
        report.warnings.extend(backup.is_expired.then(|| expired.to_owned()));
        Ok(report)
    }
}
