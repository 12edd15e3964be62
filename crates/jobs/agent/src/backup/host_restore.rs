//! The state of host paths, and their restore.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use revoada_net::random::random_bytes;
use revoada_system::mount_table::MountTable;
use revoada_system::task;
use revoada_volume_archive::ArchiveSummary;

use super::host_path::{HostPath, HostPathKind};
use super::messages::{HostPathFacts, HostPathQuestion, HostPathRestoreOrder};
use super::put_back::{ABANDON, NEW, PREPARE, REPLACE};
use super::store::{ROOT, StoredVolume, VolumeAccess, VolumeStore};
use super::{VolumeBackupError, restic_of};
use crate::allocation::AgentShared;
use crate::volume_program::MEASURE;

/// The most paths that are measured at a time.
const PATHS_AT_ONCE: usize = 16;

/// Returns the reason why the entries of a host path cannot all be replaced.
async fn obstacle(found: &HostPath) -> Result<Option<&'static str>, VolumeBackupError> {
    let table = task::blocking(MountTable::read).await?;
    let is_below = |point: &Path| point != found.path && point.starts_with(&found.path);
    Ok(if !found.skipped.is_empty() {
        Some("it holds a system path, the engine's files, the node's folder or the repository")
    } else if table.newest_first().any(is_below) {
        Some("another file system is mounted below it")
    } else {
        None
    })
}

async fn facts_of(store: &VolumeStore<'_>, path: &str, limit: Duration) -> Result<HostPathFacts, VolumeBackupError> {
    let found = store.locate(path).await?;
    let mut facts = HostPathFacts {
        is_file: found.kind == HostPathKind::File,
        obstacle: obstacle(&found).await?.map(str::to_owned),
        ..HostPathFacts::default()
    };
    if found.kind != HostPathKind::Missing {
        let measured = StoredVolume {
            folder: found.path,
            skipped: found.skipped,
            ..StoredVolume::default()
        };
        let limit_ns = u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX);
        let summary = store.survey(MEASURE, &measured, limit_ns).await?;
        (facts.files, facts.bytes, facts.is_partial) = (summary.files, summary.bytes, summary.left_out > 0);
    }
    Ok(facts)
}

async fn facts_or_obstacle(store: &VolumeStore<'_>, path: &str, limit: Duration) -> HostPathFacts {
    facts_of(store, path, limit)
        .await
        .unwrap_or_else(|error| HostPathFacts {
            obstacle: Some(error.to_string()),
            ..HostPathFacts::default()
        })
}

/// Measures host paths.
pub(crate) async fn examine(
    agent: &AgentShared,
    question: HostPathQuestion,
) -> Result<Vec<HostPathFacts>, VolumeBackupError> {
    let store = VolumeStore::open(agent, question.repository.as_deref(), false).await?;
    let rounds = u32::try_from(question.paths.len().div_ceil(PATHS_AT_ONCE)).unwrap_or(u32::MAX);
    let limit = Duration::from_millis(question.limit_ms) / rounds.max(1);
    let facts: Vec<_> = question
        .paths
        .iter()
        .map(|path| facts_or_obstacle(&store, path, limit))
        .collect();
    Ok(stream::iter(facts).buffered(PATHS_AT_ONCE).collect().await)
}

/// Replaces a host path by a snapshot, and returns when its files are on the disk. It stays as it is unless restic succeeds.
pub(crate) async fn restore(
    agent: &AgentShared,
    order: HostPathRestoreOrder,
) -> Result<ArchiveSummary, VolumeBackupError> {
    let store = VolumeStore::open(agent, order.repository.folder(), false).await?;
    let (restic, found) = (restic_of(agent, order.repository)?, store.locate(&order.path).await?);
    if let Some(reason) = obstacle(&found).await? {
        return Err(VolumeBackupError::LeftOut(reason));
    }
    let name = format!(".revoada-restore-{}", hex::encode(random_bytes::<4>()?));
    let work = match order.is_file {
        true => found.path.with_file_name(&name),
        false => found.path.join(&name),
    };
    let (work_text, path_text) = (work.to_string_lossy(), found.path.to_string_lossy());
    let step = |step: &str| store.task(&["put-back", step, &work_text, &path_text]);
    let volume = StoredVolume {
        folder: work.join(NEW),
        place: store.place(&["restores", &name], false).await?,
        ..StoredVolume::default()
    };
    VolumeStore::summary_of(step(PREPARE)).await?;
    let launcher = store.launcher(&volume, VolumeAccess::Write);
    let restored = restic
        .restore(&launcher, &order.snapshot, &volume.place.join(ROOT))
        .await;
    drop(tokio::fs::remove_dir_all(&volume.place).await);
    if let Err(error) = restored {
        drop(VolumeStore::summary_of(step(ABANDON)).await);
        return Err(error.into());
    }
    VolumeStore::summary_of(step(REPLACE)).await
}
