//! The restore of a volume. It is a transfer, as an import is: a new volume of the engine is filled, and then replaces the old one.

use std::sync::Arc;

use revoada_core::error::ErrorKind;
use revoada_core::text::enumerated;
use revoada_jobs::{CopyMethod, VolumeRestoreOrder};
use revoada_restic::Restic;
use revoada_scheduler::{
    JobNamespace, TransferCommand, TransferPhase, VolumeKey, VolumeOwner, VolumeRecord, VolumeStatus, VolumeTransfer,
    WorkCommand, WorkId, WorkNode, WorkNodeStatus, WorkState, is_plain_volume_name,
};

use crate::catalog::{BackupCatalog, StoredBackup, VolumeSnapshot, volume_label};
use crate::node::{BackupNode, ProgressReporter};
use crate::records::BackupRecords;
use crate::{BackupFailure, RestoreOutcome, RestoreReport, RestoredFiles, VolumeRestoreRequest};

/// The restore of one snapshot.
pub(crate) struct PlannedVolume<'a> {
    pub source: &'a VolumeSnapshot,
    /// The record that it replaces, or else the one that it creates.
    pub volume: VolumeKey,
    pub to: WorkId,
    pub owner: VolumeOwner,
    /// It is part of the restore of a cluster.
    pub precedes_snapshot: bool,
}

impl PlannedVolume<'_> {
    /// Returns the command that begins it.
    pub fn command(&self, may_replace: bool) -> WorkCommand {
        WorkCommand::Transfer(TransferCommand::Restore {
            volume: self.volume.clone(),
            to: self.to,
            owner: self.owner.clone(),
            precedes_snapshot: self.precedes_snapshot,
            may_replace,
        })
    }
}

/// Returns the nodes that can get a restored volume, by name. An untrusted node never gets the repository's credentials.
pub(crate) fn possible_nodes(state: &WorkState) -> Vec<&WorkNode> {
    let has_engine = |node: &WorkNode| {
        let drivers = &node.fingerprint.drivers;
        // Only a node beside Kubernetes has no driver at all. Its volumes are plain folders.
        drivers.is_empty() || drivers.get("docker").is_some_and(|engine| engine.healthy)
    };
    let nodes = state.all::<WorkNode>().map(Arc::as_ref);
    let mut nodes: Vec<_> = nodes
        .filter(|node| node.trusted && !node.purged && node.status == WorkNodeStatus::Ready && has_engine(node))
        .collect();
    nodes.sort_by_key(|node| (node.witness, node.cordoned || node.ineligible, &node.name));
    nodes
}

pub(crate) fn no_node() -> BackupFailure {
    BackupFailure::unavailable("no trusted node with a container engine is ready; see `revoada status`")
}

/// Returns the warnings about a restored volume.
pub(crate) fn warnings_of(source: &VolumeSnapshot, transfer: &VolumeTransfer) -> Vec<String> {
    let name = volume_label(&transfer.key_on(transfer.target.node));
    let of_method = match source.method {
        CopyMethod::Instant => None,
        CopyMethod::Live => Some("was copied while its services ran, so its files may not fit together"),
        CopyMethod::Dump => {
            Some("was copied while its services ran: rely on the dump in it, and not on the other files")
        }
    };
    let of_devices = (transfer.filled.left_out > 0).then_some("had device files, which were left out");
    let of_node = source
        .origin
        .is_archive
        .then_some("was on an untrusted node; `revoada volume move` takes it to one again");
    let warnings = of_method.into_iter().chain(of_devices).chain(of_node);
    warnings.map(|warning| format!("the volume {name} {warning}")).collect()
}

pub(crate) fn files_of(transfer: &VolumeTransfer) -> RestoredFiles {
    RestoredFiles {
        namespace: transfer.volume.namespace.clone(),
        name: transfer.volume.name.clone(),
        node: transfer.target.node_name.clone(),
        files: transfer.filled.files,
        bytes: transfer.filled.bytes,
    }
}

fn is_named(node: WorkId, name: &str, asked: &str) -> bool {
    name == asked || node.short() == asked || asked.parse() == Ok(node)
}

/// Returns the snapshot that a request means. Backups of this cluster come before those of any other.
fn find_source<'a>(
    catalog: &'a BackupCatalog,
    request: &VolumeRestoreRequest,
    now_ms: u64,
) -> Result<(&'a StoredBackup, &'a VolumeSnapshot), BackupFailure> {
    let copies_in = |backup: &'a StoredBackup| -> Vec<&'a VolumeSnapshot> {
        let copies = backup.volumes.iter().filter(|VolumeSnapshot { origin, .. }| {
            (&origin.key.namespace, &origin.key.name) == (&request.namespace, &request.name)
                && request
                    .node
                    .as_ref()
                    .is_none_or(|node| is_named(origin.key.node, &origin.node_name, node))
        });
        copies.collect()
    };
    let fitting = catalog
        .backups
        .iter()
        .filter(|backup| backup.fits(&request.backup.at, now_ms));
    let backup = fitting
        .filter(|backup| !copies_in(backup).is_empty())
        .max_by_key(|backup| backup.is_own);
    let what = format!(
        "backup of the volume {:?} in the namespace {:?}",
        request.name, request.namespace
    );
    let backup = backup.ok_or_else(|| catalog.none_fits(&what, &request.backup.at))?;
    match copies_in(backup)[..] {
        [only] => Ok((backup, only)),
        ref several => Err(BackupFailure::invalid(format!(
            "the backup has the volume {:?} of {}: choose one with --node",
            request.name,
            enumerated(&Vec::from_iter(
                several.iter().map(|copy| copy.origin.node_name.clone())
            ))
        ))),
    }
}

fn plan<'a>(
    state: &WorkState,
    request: &VolumeRestoreRequest,
    source: &'a VolumeSnapshot,
) -> Result<PlannedVolume<'a>, BackupFailure> {
    let (namespace, name) = (&request.namespace, request.new_name.as_ref().unwrap_or(&request.name));
    if state.get::<JobNamespace>(namespace).is_none() {
        return Err(BackupFailure::new(
            ErrorKind::NotFound,
            format!("there is no namespace {namespace:?}"),
        ));
    }
    let mut records: Vec<&VolumeRecord> = state.volumes_named(namespace, name).map(Arc::as_ref).collect();
    if records.iter().any(|record| record.status == VolumeStatus::Active) {
        records.retain(|record| record.status == VolumeStatus::Active);
    }
    let home = request.to.as_ref().unwrap_or(&source.origin.node_name);
    let replaced = match records[..] {
        [only] if request.node.is_none() || request.new_name.is_some() => Some(only),
        _ => records
            .iter()
            .copied()
            .find(|record| is_named(record.key.node, &record.node_name, home)),
    };
    if replaced.is_none() && request.to.is_none() && !records.is_empty() {
        return Err(BackupFailure::invalid(format!(
            "other nodes have a volume {name:?}: choose the node that gets the restored one with --to"
        )));
    }
    let nodes = possible_nodes(state);
    let named = |name: &str| nodes.iter().find(|node| is_named(node.id, &node.name, name));
    let to = match &request.to {
        Some(to) => named(to).ok_or_else(|| {
            BackupFailure::invalid(format!(
                "{to:?} is no trusted node that is ready and has a container engine"
            ))
        })?,
        None => {
            let present = replaced.and_then(|record| nodes.iter().find(|node| node.id == record.key.node));
            present.or_else(|| named(home)).or(nodes.first()).ok_or_else(no_node)?
        }
    };
    let created = VolumeKey {
        namespace: namespace.clone(),
        name: name.clone(),
        node: to.id,
    };
    Ok(PlannedVolume {
        source,
        volume: replaced.map_or(created, |record| record.key.clone()),
        to: to.id,
        owner: if *name == request.name {
            source.origin.owner.clone()
        } else {
            VolumeOwner::default()
        },
        precedes_snapshot: false,
    })
}

impl BackupNode {
    pub async fn restore_volume(
        &self,
        request: VolumeRestoreRequest,
        progress: &ProgressReporter,
    ) -> Result<RestoreOutcome, BackupFailure> {
        if let Some(name) = request.new_name.as_ref().filter(|name| !is_plain_volume_name(name)) {
            let message = format!("{name:.200?} is not a name for a volume; use letters, digits, '_', '.' and '-'");
            return Err(BackupFailure::invalid(message));
        }
        let records = BackupRecords::read(&*self.keyspace).await?;
        let restic = self.restic_for(request.backup.repository.clone(), &records)?;
        let catalog = BackupCatalog::read(&restic, &self.cluster).await?.with_job_backups();
        let (backup, source) = find_source(&catalog, &request, self.now_ms())?;
        let (_, state) = self.require_jobs().await?;
        let planned = plan(&state, &request, source)?;
        let foreign =
            (!backup.is_own).then(|| format!("another cluster, {:?}, made this backup", backup.head.cluster_name));
        if let Some(replaced) = state
            .get::<VolumeRecord>(&planned.volume)
            .filter(|_| !request.may_replace)
        {
            let (name, home) = (&replaced.key.name, &replaced.node_name);
            let to = state
                .get::<WorkNode>(&planned.to)
                .filter(|to| to.id != replaced.key.node);
            let effect = match to.map(|to| &to.name) {
                None => format!("will replace all files of the volume {name:?} on {home}"),
                Some(to) => format!(
                    "will become the volume {name:?} on {to}; {home} will keep its copy under another name, \
                     until you delete it"
                ),
            };
            let question = format!(
                "the backup of {}{} {effect}, and the volume's services will restart",
                backup.time(),
                foreign
                    .as_ref()
                    .map(|origin| format!(" ({origin})"))
                    .unwrap_or_default(),
            );
            let backup = backup.head.id.clone();
            return Ok(RestoreOutcome::Unconfirmed { backup, question });
        }
        let transfer = self
            .fill_volume(&restic, &planned, request.may_replace, progress)
            .await?;
        Ok(RestoreOutcome::Restored(RestoreReport {
            backup: backup.head.id.clone(),
            time: backup.time(),
            volumes: vec![files_of(&transfer)],
            warnings: warnings_of(source, &transfer).into_iter().chain(foreign).collect(),
            ..RestoreReport::default()
        }))
    }

    /// Restores a volume, and returns its transfer when that is done.
    pub async fn fill_volume(
        &self,
        restic: &Restic,
        planned: &PlannedVolume<'_>,
        may_replace: bool,
        progress: &ProgressReporter,
    ) -> Result<Arc<VolumeTransfer>, BackupFailure> {
        let subject = format!("the volume {}", volume_label(&planned.volume));
        let unchanged =
            |failure: BackupFailure| failure.about(&format!("{subject} was not restored, and is as it was"));
        progress.step(format!("restoring {subject}"));
        let (leader, state) = self.require_jobs().await?;
        if planned.source.origin.is_archive {
            state.require_finished_upgrade("the restore of an untrusted node's volume")?;
        }
        let begun = leader.cluster().execute(planned.command(may_replace)).await;
        let index = begun
            .map_err(|failure| BackupFailure::from(failure).about(&subject))?
            .index;
        let order = VolumeRestoreOrder {
            repository: restic.repository().clone(),
            snapshot: planned.source.id.clone(),
            is_archive: planned.source.origin.is_archive,
        };
        // Soon after the restore of a snapshot, the same leader begins another term, which needs the order again.
        loop {
            let (leader, state) = self.require_jobs().await?;
            let is_it = |one: &&Arc<VolumeTransfer>| one.indexes.create == index && one.restored.is_some();
            let transfer = state.all::<VolumeTransfer>().find(is_it).cloned();
            let transfer = transfer
                .ok_or_else(|| BackupFailure::unavailable("a snapshot was restored meanwhile").about(&subject))?;
            match transfer.phase {
                TransferPhase::Done => return Ok(transfer),
                TransferPhase::Failed => return Err(unchanged(BackupFailure::unavailable(&transfer.failure))),
                TransferPhase::Stopping | TransferPhase::Copying => {
                    leader.fill_restored_volume(transfer.id, &order).await
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupChoice;

    #[test]
    fn a_time_means_the_newest_backup_that_has_the_volume_also_if_that_is_incomplete() {
        let mut catalog = BackupCatalog::default();
        for (time_ms, name, is_complete) in [(10, "db", true), (20, "db", false), (30, "web", true), (40, "db", true)] {
            let (mut backup, mut volume) = (StoredBackup::default(), VolumeSnapshot::default());
            volume.origin.key.name = name.to_owned();
            (backup.head.time_ms, backup.head.is_complete) = (time_ms, is_complete);
            backup.volumes.push(volume);
            catalog.add(backup);
        }
        let mut request = VolumeRestoreRequest {
            name: "db".to_owned(),
            ..VolumeRestoreRequest::default()
        };
        request.backup.at = BackupChoice::AgeMs(65);
        let found = find_source(&catalog, &request, 100);
        assert_eq!(found.ok().map(|(backup, _)| backup.head.time_ms), Some(20));
    }
}
