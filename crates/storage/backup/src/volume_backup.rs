//! The leader's orders to the nodes that have volumes and host paths.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use revoada_core::error::ErrorChain;
use revoada_jobs::{JobsLeader, NodeBackupEvent, NodeBackupOrder, OrderedHostPath, OrderedVolume, SavedVolume};
use revoada_restic::Restic;
use revoada_scheduler::{
    HostData, HostPathOrigin, NamespacedName, VolumeRecord, VolumeStatus, WorkId, WorkNode, WorkNodeStatus, WorkState,
    WrittenHostPath,
};

use crate::archive_relay::ArchiveRelay;
use crate::catalog::{BackupCatalog, ClusterTags, PathSnapshot, VolumeOrigin, VolumeSnapshot, volume_label};
use crate::error::to_json;
use crate::host_paths::{describe_path, needed_paths};
use crate::job_backup::{holds_host_data, holds_volume};
use crate::node::ProgressReporter;
use crate::routes::{MESSAGE_BYTES_MAX, request_to};
use crate::{BackedUpHostPath, BackedUpVolume, BackupReport};

/// The most nodes that back up their volumes at a time.
const NODES_AT_ONCE: usize = 8;
/// The reason why a backup lacks data that nodes of 0.8.0 cannot store.
pub(crate) const AWAITS_UPGRADE: &str = "it is backed up once the upgrade is finished: run `revoada upgrade finish`";

/// The backup of all volumes and host paths of a cluster.
pub(crate) struct VolumeBackup<'a> {
    pub leader: &'a JobsLeader,
    pub state: &'a WorkState,
    pub restic: &'a Restic,
    pub catalog: &'a BackupCatalog,
    pub tags: ClusterTags<'a>,
    pub pause_max_ms: u64,
    pub progress: &'a ProgressReporter,
    /// The job whose data alone is backed up.
    pub job: Option<&'a NamespacedName>,
}

/// The snapshots that the nodes have stored.
#[derive(Default)]
pub(crate) struct StoredVolumes {
    pub valid: Vec<VolumeSnapshot>,
    pub paths: Vec<PathSnapshot>,
    /// The host paths that their nodes never read.
    pub unread: Vec<HostPathOrigin>,
    /// The ids of all, also of first passes.
    pub all: Vec<String>,
}

/// The data of one snapshot.
enum BackupSubject {
    Volume(Arc<VolumeRecord>),
    HostPath(WrittenHostPath),
}

impl BackupSubject {
    fn describe(&self) -> String {
        match self {
            Self::Volume(record) => describe(record),
            Self::HostPath(path) => describe_path(&path.origin),
        }
    }
}

/// The result for a subject, with its snapshot or the reason why it has none.
enum SubjectOutcome {
    Saved(SavedVolume),
    LeftOut(String),
    Failed(String),
}

/// The answer of one node.
struct NodeOutcome {
    subjects: Vec<(BackupSubject, SubjectOutcome)>,
    snapshots: Vec<String>,
}

pub(crate) fn describe(record: &VolumeRecord) -> String {
    format!("the volume {} on {}", volume_label(&record.key), record.node_name)
}

/// Returns the reason why no backup can hold a volume.
fn obstacle(state: &WorkState, record: &VolumeRecord) -> Option<&'static str> {
    match state.get::<WorkNode>(&record.key.node).filter(|node| !node.purged) {
        _ if state.is_left_out_of_backups(record) => Some("its services have opted out"),
        None => Some("its node was removed; restore it with `revoada volume restore`, or see `revoada job status`"),
        Some(node) if !node.trusted && state.is_upgrading() => Some(AWAITS_UPGRADE),
        _ if record.missing => Some(
            "its node's engine does not have it; restore it with `revoada volume restore`, or see `revoada job status`",
        ),
        _ => None,
    }
}

/// Returns the reason why no backup can hold a host path.
fn path_obstacle(state: &WorkState, path: &WrittenHostPath) -> Option<&'static str> {
    match state.get::<WorkNode>(&path.origin.node).filter(|node| !node.purged) {
        _ if state.is_upgrading() => Some(AWAITS_UPGRADE),
        None => Some("its node was removed; `revoada job status` shows the remedies"),
        _ if path.is_known => None,
        _ if path.origin.volume.is_some() => Some("its node no longer declares it"),
        _ => Some("its path has a variable that only the task knows; write the path itself, or let the mount opt out"),
    }
}

/// Adds a volume that a backup does not hold to its report. It makes the backup incomplete if it is needed.
pub(crate) fn note_lacking(report: &mut BackupReport, state: &WorkState, record: &VolumeRecord, reason: &str) {
    let lines = match state.is_needed_in_backups(record) {
        true => &mut report.failures,
        false => &mut report.lacks,
    };
    lines.push(format!("{}: {reason}", describe(record)));
}

/// Returns a warning if a pause has taken more than three quarters of its bound.
fn long_pause(subject: &str, paused_ms: u64, pause_max_ms: u64) -> Option<String> {
    (paused_ms > pause_max_ms / 4 * 3).then(|| {
        format!(
            "the pause for {subject} took {paused_ms} ms of at most {pause_max_ms} ms, and it grows with the repository; raise \
             the bound with `revoada backup setup --max-pause`"
        )
    })
}

fn describe_host_data(data: &HostData) -> String {
    let HostData {
        namespace,
        job,
        group,
        place,
        ..
    } = data;
    let what = match place.as_str() {
        name if data.is_share => format!("the network share {name}"),
        HostData::STICKY_DISK => "the sticky disk".to_owned(),
        path if path.starts_with(['/', '$']) => format!("the host path {path}"),
        name => format!("the host volume {name}"),
    };
    format!("{what} of {job}/{group} in the namespace {namespace}")
}

impl VolumeBackup<'_> {
    /// Returns the subjects of each node. Adds the data that no node is asked for to the report.
    fn subjects(&self, report: &mut BackupReport) -> BTreeMap<WorkId, Vec<BackupSubject>> {
        let mut by_node: BTreeMap<WorkId, Vec<BackupSubject>> = BTreeMap::new();
        for record in self.state.all::<VolumeRecord>() {
            match obstacle(self.state, record) {
                _ if record.status == VolumeStatus::Deleting
                    || record.is_replaced()
                    || !holds_volume(self.job, self.state, record) => {}
                Some(reason) => note_lacking(report, self.state, record, reason),
                None => by_node
                    .entry(record.key.node)
                    .or_default()
                    .push(BackupSubject::Volume(Arc::clone(record))),
            }
        }
        for path in needed_paths(self.state, self.job) {
            match path_obstacle(self.state, &path) {
                Some(reason) => report
                    .failures
                    .push(format!("{}: {reason}", describe_path(&path.origin))),
                None => by_node
                    .entry(path.origin.node)
                    .or_default()
                    .push(BackupSubject::HostPath(path)),
            }
        }
        for data in self.state.host_data() {
            if data.is_left_out && holds_host_data(self.job, &data) {
                report
                    .lacks
                    .push(format!("{}: it counts as opted out", describe_host_data(&data)));
            }
        }
        by_node
    }

    /// Backs up the volumes and host paths, and adds each to the report.
    pub async fn run(&self, report: &mut BackupReport) -> StoredVolumes {
        let (by_node, id) = (self.subjects(report), report.id.clone());
        let orders: Vec<_> = by_node
            .into_iter()
            .map(|(node, subjects)| self.on_node(&id, node, subjects))
            .collect();
        let outcomes: Vec<NodeOutcome> = stream::iter(orders).buffered(NODES_AT_ONCE).collect().await;
        let mut stored = StoredVolumes::default();
        for outcome in outcomes {
            stored.all.extend(outcome.snapshots);
            for (subject, result) in outcome.subjects {
                let described = subject.describe();
                match (subject, result) {
                    (subject, SubjectOutcome::Saved(saved)) => {
                        report
                            .warnings
                            .extend(long_pause(&described, saved.paused_ms, self.pause_max_ms));
                        self.add_saved(subject, saved, &mut stored, report);
                    }
                    (BackupSubject::HostPath(path), SubjectOutcome::LeftOut(reason)) => {
                        report.lacks.push(format!("{described}: {reason}"));
                        stored.unread.push(path.origin);
                    }
                    // A user has given it up, and its node may be gone for good.
                    (BackupSubject::Volume(record), SubjectOutcome::Failed(reason))
                        if record.status == VolumeStatus::Released =>
                    {
                        note_lacking(report, self.state, &record, &reason);
                    }
                    (_, SubjectOutcome::LeftOut(reason) | SubjectOutcome::Failed(reason)) => {
                        report.failures.push(format!("{described}: {reason}"));
                    }
                }
            }
        }
        stored
    }

    fn add_saved(
        &self,
        subject: BackupSubject,
        saved: SavedVolume,
        stored: &mut StoredVolumes,
        report: &mut BackupReport,
    ) {
        let SavedVolume {
            snapshot,
            method,
            bytes,
            paused_ms,
        } = saved;
        let id = snapshot.clone();
        report.bytes = report.bytes.saturating_add(bytes);
        match subject {
            BackupSubject::Volume(record) => {
                let origin = self.origin_of(&record);
                stored.valid.push(VolumeSnapshot { id, origin, method });
                report.volumes.push(BackedUpVolume {
                    namespace: record.key.namespace.clone(),
                    name: record.key.name.clone(),
                    node: record.node_name.clone(),
                    snapshot,
                    method,
                    bytes,
                    paused_ms,
                });
            }
            BackupSubject::HostPath(WrittenHostPath { origin, .. }) => {
                report.host_paths.push(BackedUpHostPath {
                    path: origin.path.clone(),
                    node: origin.node_name.clone(),
                    snapshot,
                    method,
                    bytes,
                    paused_ms,
                });
                stored.paths.push(PathSnapshot {
                    id,
                    origin,
                    method,
                    is_file: false,
                });
            }
        }
    }

    fn origin_of(&self, record: &VolumeRecord) -> VolumeOrigin {
        VolumeOrigin {
            is_archive: self
                .state
                .get::<WorkNode>(&record.key.node)
                .is_some_and(|node| !node.trusted),
            ..VolumeOrigin::of(record)
        }
    }

    fn ordered(&self, backup: &str, subject: &BackupSubject) -> OrderedVolume {
        let earlier = self.catalog.own_with_job_backups();
        match subject {
            BackupSubject::Volume(record) => OrderedVolume {
                namespace: record.key.namespace.clone(),
                name: record.key.name.clone(),
                engine_name: record.engine_name.clone(),
                allocations: self.state.allocations_using(record).iter().map(|one| one.id).collect(),
                tags: self.tags.of_volume(backup, &self.origin_of(record)),
                parent: earlier
                    .flat_map(|backup| &backup.volumes)
                    .find(|one| one.origin.key == record.key)
                    .map(|one| one.id.clone()),
                host_path: None,
            },
            BackupSubject::HostPath(path) => OrderedVolume {
                allocations: path.allocations.iter().copied().collect(),
                tags: self.tags.of_path(backup, &path.origin),
                parent: earlier
                    .flat_map(|backup| &backup.paths)
                    .find(|one| one.origin.is_same_place(&path.origin))
                    .map(|one| one.id.clone()),
                host_path: Some(OrderedHostPath {
                    path: path.origin.path.clone(),
                    has_remote_writers: path.has_remote_writers,
                }),
                ..OrderedVolume::default()
            },
        }
    }

    async fn on_node(&self, backup: &str, node: WorkId, subjects: Vec<BackupSubject>) -> NodeOutcome {
        let order = NodeBackupOrder {
            repository: self.restic.repository().clone(),
            lock_name: self.restic.lock_name().to_owned(),
            pause_max_ms: self.pause_max_ms,
            volumes: subjects.iter().map(|subject| self.ordered(backup, subject)).collect(),
        };
        let (mut results, mut snapshots) = (BTreeMap::new(), Vec::new());
        let mut take = |event: NodeBackupEvent| match event {
            NodeBackupEvent::Progress { volume, bytes } => {
                if let Some(subject) = subjects.get(volume) {
                    self.progress.read(format!("backing up {}", subject.describe()), bytes);
                }
            }
            NodeBackupEvent::Stored(snapshot) => snapshots.push(snapshot),
            NodeBackupEvent::Saved { volume, saved } => drop(results.insert(volume, SubjectOutcome::Saved(saved))),
            NodeBackupEvent::LeftOut { volume, reason } => {
                drop(results.insert(volume, SubjectOutcome::LeftOut(reason)))
            }
            NodeBackupEvent::Failed { volume, reason } => drop(results.insert(volume, SubjectOutcome::Failed(reason))),
        };
        let unanswered = match self
            .state
            .get::<WorkNode>(&node)
            .filter(|node| node.status != WorkNodeStatus::Down)
        {
            None => "its node is down".to_owned(),
            Some(node) => match self.ask(node, &order, &mut take).await {
                Ok(()) => "its node has stopped".to_owned(),
                Err(error) => format!("its node does not answer: {}", ErrorChain(&error)),
            },
        };
        let with_result = |(position, subject)| {
            let result = results.remove(&position);
            (
                subject,
                result.unwrap_or_else(|| SubjectOutcome::Failed(unanswered.clone())),
            )
        };
        NodeOutcome {
            subjects: subjects.into_iter().enumerate().map(with_result).collect(),
            snapshots,
        }
    }

    async fn ask(
        &self,
        node: &WorkNode,
        order: &NodeBackupOrder,
        take: &mut (dyn FnMut(NodeBackupEvent) + Send),
    ) -> io::Result<()> {
        if !node.trusted {
            let (leader, restic) = (self.leader, self.restic);
            let relay = ArchiveRelay {
                leader,
                restic,
                node,
                order,
            };
            return Box::pin(relay.run(take)).await;
        }
        let request = request_to("/v1/client/volume-backup", to_json(order)).map_err(io::Error::other)?;
        let answer = self.leader.cluster().ask_agent(node.id, request).await?;
        if !answer.status().is_success() {
            return Err(io::Error::other(answer.status().to_string()));
        }
        let (mut chunks, mut unread) = (answer.into_body().into_data_stream(), Vec::new());
        while let Some(chunk) = chunks.next().await {
            unread.extend_from_slice(&chunk.map_err(io::Error::other)?);
            while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                take(serde_json::from_slice(&unread[..end])?);
                unread.drain(..=end);
            }
            if unread.len() > MESSAGE_BYTES_MAX {
                return Err(io::Error::other("a line of its answer is too long"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_near_its_bound_gets_a_warning() {
        let is_long = |paused_ms| long_pause("the volume db", paused_ms, 8_000).is_some();
        assert_eq!([0, 6_000, 6_001].map(is_long), [false, false, true]);
    }
}
