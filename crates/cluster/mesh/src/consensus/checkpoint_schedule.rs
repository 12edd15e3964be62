//! The time at which a checkpoint is written.
//!
//! A checkpoint costs as much as the state is large, so it is due when the log has grown by as much. Rejected: openraft's
//! own policy, which counts entries only.
//!
//! It is due after `snapshotInterval` entries, once the log has grown by 16 MiB and by the size of the state; in any
//! case when it has grown by the size of the state and 128 MiB. So a restart applies a bounded log.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_core::machine::ReplicatedState;

use super::checkpoint::CheckpointFolder;
use super::log_store::LogStore;
use super::machine::SharedAppliedState;
use super::types::{LogId, Raft};
use crate::runtime::Runtime;

/// The conditions for a checkpoint besides the number of entries, and the part of the log that stays behind it.
#[derive(Debug, Clone, Copy)]
pub struct CheckpointRule {
    /// A checkpoint is never due before the log has grown by this many bytes.
    pub log_bytes_min: u64,
    /// A checkpoint is always due once the log has grown by the size of the state and this many bytes.
    pub log_bytes_max: u64,
    /// Number of entries that stay in the log behind a checkpoint, so that a node that was down briefly needs no
    /// checkpoint.
    pub entries_kept: u64,
}

impl Default for CheckpointRule {
    fn default() -> Self {
        Self {
            log_bytes_min: limits::CHECKPOINT_LOG_BYTES_MIN,
            log_bytes_max: limits::CHECKPOINT_LOG_BYTES_MAX,
            entries_kept: limits::ENTRIES_KEPT_BEHIND_CHECKPOINT,
        }
    }
}

/// The growth of the log since the last checkpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogGrowth {
    pub entries: u64,
    pub bytes: u64,
}

impl CheckpointRule {
    /// Returns true if a checkpoint of `state` is due. `interval` is the declared number of entries.
    pub(super) fn is_due(&self, interval: u64, grown: LogGrowth, state: &ReplicatedState) -> bool {
        let state_bytes = state.checkpoint_bytes();
        (grown.entries >= interval && grown.bytes >= self.log_bytes_min.max(state_bytes))
            || grown.bytes >= state_bytes.saturating_add(self.log_bytes_max)
    }
}

/// The task that requests checkpoints, and frees applied entries. It holds no [`super::Consensus`], because dropping the last one stops it.
pub(super) struct CheckpointKeeper<R: Runtime> {
    pub raft: Raft<R>,
    pub shared: Arc<SharedAppliedState<R>>,
    pub log: LogStore<R>,
    pub checkpoints: Arc<CheckpointFolder>,
}

impl<R: Runtime> CheckpointKeeper<R> {
    /// Frees the memory of the entries that this node has applied and, if it leads, that every follower has.
    fn release_entries(&self, applied: u64) {
        let metrics = self.raft.metrics();
        let matched = |log: &Option<LogId>| log.map_or(0, |log| log.index);
        let replicated =
            (metrics.borrow_watched().replication.as_ref()).and_then(|all| all.values().map(matched).min());
        self.log
            .release_to(replicated.map_or(applied, |index| index.min(applied)));
    }

    /// Requests a checkpoint after the declared number of entries, but not before the log has outgrown the state, so
    /// that a large state is not written again after every few entries.
    pub(super) async fn run(self, interval: u64, rule: CheckpointRule) {
        let mut applied = self.shared.applied();
        let mut asked_at = self
            .checkpoints
            .current()
            .map_or(0, |stored| stored.meta.last_log_id.map_or(0, |id| id.index));
        let mut bytes_at = self.log.engine().stats().bytes_written;
        // Includes the log of earlier processes, or a node that restarts often would never write a checkpoint.
        let mut found = self.log.engine().size_bytes().unwrap_or(0);
        while applied.changed().await.is_ok() {
            let index = applied.borrow_and_update().index;
            self.release_entries(index);
            let grown = LogGrowth {
                entries: index.saturating_sub(asked_at),
                bytes: found + self.log.engine().stats().bytes_written.saturating_sub(bytes_at),
            };
            if self.shared.read(|state| rule.is_due(interval, grown, state)) {
                asked_at = index;
                found = 0;
                bytes_at = self.log.engine().stats().bytes_written;
                if let Err(error) = self.raft.trigger().snapshot().await {
                    tracing::debug!(error = %ErrorChain(&error), "cannot request a checkpoint");
                }
            }
        }
    }
}
