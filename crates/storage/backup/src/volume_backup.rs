//! The leader's orders to the nodes that have volumes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use revoada_core::error::ErrorChain;
use revoada_jobs::{JobsLeader, NodeBackupEvent, NodeBackupOrder, OrderedVolume, SavedVolume};
use revoada_restic::Restic;
use revoada_scheduler::{
    HostData, NamespacedName, VolumeRecord, VolumeStatus, WorkId, WorkNode, WorkNodeStatus, WorkState,
};

use crate::catalog::{BackupCatalog, ClusterTags, VolumeOrigin, VolumeSnapshot, volume_label};
use crate::error::to_json;
use crate::job_backup::{holds_host_data, holds_volume};
use crate::node::ProgressReporter;
use crate::routes::{MESSAGE_BYTES_MAX, request_to};
use crate::{BackedUpVolume, BackupReport};

/// The most nodes that back up their volumes at a time.
const NODES_AT_ONCE: usize = 8;
/// The reason why a backup lacks data that nodes of 0.8.0 cannot store.
pub(crate) const AWAITS_UPGRADE: &str = "it is backed up once the upgrade is finished: run `revoada upgrade finish`";

/// The backup of all volumes of a cluster.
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
    /// The ids of all, also of first passes.
    pub all: Vec<String>,
}

/// The answer of one node.
struct NodeOutcome {
    /// Its volumes, each with its backup or the reason why it has none.
    volumes: Vec<(Arc<VolumeRecord>, Result<SavedVolume, String>)>,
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
        Some(node) if !node.trusted => Some("its node is untrusted, and never gets the repository's credentials"),
        _ if record.missing => Some(
            "its node's engine does not have it; restore it with `revoada volume restore`, or see `revoada job status`",
        ),
        _ => None,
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
        HostData::STICKY_DISK => "the sticky disk".to_owned(),
        path if path.starts_with(['/', '$']) => format!("the host path {path}"),
        name => format!("the host volume {name}"),
    };
    format!("{what} of {job}/{group} in the namespace {namespace}")
}

impl VolumeBackup<'_> {
    /// Backs up the volumes, and adds each to the report.
    pub async fn run(&self, report: &mut BackupReport) -> StoredVolumes {
        let mut by_node: BTreeMap<WorkId, Vec<Arc<VolumeRecord>>> = BTreeMap::new();
        for record in self.state.all::<VolumeRecord>() {
            match obstacle(self.state, record) {
                _ if record.status == VolumeStatus::Deleting
                    || record.is_replaced()
                    || !holds_volume(self.job, self.state, record) => {}
                Some(reason) => note_lacking(report, self.state, record, reason),
                None => by_node.entry(record.key.node).or_default().push(Arc::clone(record)),
            }
        }
        let mut host_data = self.state.host_data();
        host_data.retain(|data| holds_host_data(self.job, data));
        for data in &host_data {
            let (lines, reason) = match (data.is_left_out, self.state.is_upgrading()) {
                (true, _) => (&mut report.lacks, "it counts as opted out"),
                (false, true) => (&mut report.failures, AWAITS_UPGRADE),
                (false, false) => (&mut report.failures, "only volumes are backed up"),
            };
            lines.push(format!("{}: {reason}", describe_host_data(data)));
        }
        let id = report.id.clone();
        let orders: Vec<_> = by_node
            .into_iter()
            .map(|(node, records)| self.on_node(&id, node, records))
            .collect();
        let outcomes: Vec<NodeOutcome> = stream::iter(orders).buffered(NODES_AT_ONCE).collect().await;
        let mut stored = StoredVolumes::default();
        for outcome in outcomes {
            stored.all.extend(outcome.snapshots);
            for (record, result) in outcome.volumes {
                let saved = match result {
                    Ok(saved) => saved,
                    // A user has given it up, and its node may be gone for good.
                    Err(reason) if record.status == VolumeStatus::Released => {
                        note_lacking(report, self.state, &record, &reason);
                        continue;
                    }
                    Err(reason) => {
                        report.failures.push(format!("{}: {reason}", describe(&record)));
                        continue;
                    }
                };
                stored.valid.push(VolumeSnapshot {
                    id: saved.snapshot.clone(),
                    origin: VolumeOrigin::of(&record),
                    method: saved.method,
                });
                report.bytes += saved.bytes;
                report
                    .warnings
                    .extend(long_pause(&describe(&record), saved.paused_ms, self.pause_max_ms));
                report.volumes.push(BackedUpVolume {
                    namespace: record.key.namespace.clone(),
                    name: record.key.name.clone(),
                    node: record.node_name.clone(),
                    snapshot: saved.snapshot,
                    method: saved.method,
                    bytes: saved.bytes,
                    paused_ms: saved.paused_ms,
                });
            }
        }
        stored
    }

    fn ordered(&self, backup: &str, record: &VolumeRecord) -> OrderedVolume {
        let mut earlier = self.catalog.own_with_job_backups().flat_map(|backup| &backup.volumes);
        OrderedVolume {
            namespace: record.key.namespace.clone(),
            name: record.key.name.clone(),
            engine_name: record.engine_name.clone(),
            allocations: self.state.allocations_using(record).iter().map(|one| one.id).collect(),
            tags: self.tags.of_volume(backup, &VolumeOrigin::of(record)),
            parent: earlier
                .find(|one| one.origin.key == record.key)
                .map(|one| one.id.clone()),
        }
    }

    async fn on_node(&self, backup: &str, node: WorkId, records: Vec<Arc<VolumeRecord>>) -> NodeOutcome {
        let order = NodeBackupOrder {
            repository: self.restic.repository().clone(),
            lock_name: self.restic.lock_name().to_owned(),
            pause_max_ms: self.pause_max_ms,
            volumes: records.iter().map(|record| self.ordered(backup, record)).collect(),
        };
        let (mut results, mut snapshots) = (BTreeMap::new(), Vec::new());
        let mut take = |event: NodeBackupEvent| match event {
            NodeBackupEvent::Progress { volume, bytes } => {
                if let Some(record) = records.get(volume) {
                    self.progress.read(format!("backing up {}", describe(record)), bytes);
                }
            }
            NodeBackupEvent::Stored(snapshot) => snapshots.push(snapshot),
            NodeBackupEvent::Saved { volume, saved } => drop(results.insert(volume, Ok(saved))),
            NodeBackupEvent::Failed { volume, reason } => drop(results.insert(volume, Err(reason))),
        };
        let is_down = self
            .state
            .get::<WorkNode>(&node)
            .is_none_or(|node| node.status == WorkNodeStatus::Down);
        let unanswered = match is_down {
            true => "its node is down".to_owned(),
            false => match self.ask(node, &order, &mut take).await {
                Ok(()) => "its node has stopped".to_owned(),
                Err(error) => format!("its node does not answer: {}", ErrorChain(&error)),
            },
        };
        let with_result = |(position, record)| {
            (
                record,
                results.remove(&position).unwrap_or_else(|| Err(unanswered.clone())),
            )
        };
        NodeOutcome {
            volumes: records.into_iter().enumerate().map(with_result).collect(),
            snapshots,
        }
    }

    async fn ask(
        &self,
        node: WorkId,
        order: &NodeBackupOrder,
        take: &mut (dyn FnMut(NodeBackupEvent) + Send),
    ) -> io::Result<()> {
        let request = request_to("/v1/client/volume-backup", to_json(order)).map_err(io::Error::other)?;
        let answer = self.leader.cluster().ask_agent(node, request).await?;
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
