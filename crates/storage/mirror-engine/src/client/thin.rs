//! The node's task for a thin volume whose writer it has: it renews the limit of the free space, and starts trims.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use revoada_system::task;
use tokio::task::JoinHandle;

use super::CopyEngine;
use crate::control::EngineOrders;
use crate::error::EngineError;
use crate::thin_mount;

const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// A smaller change of the space that an image takes beyond its files counts as none.
const UNCHANGED_BYTES: u64 = 4 << 20;

/// The task, if it has been started.
#[derive(Debug, Default)]
pub(super) struct SpaceKeeper {
    task: Option<JoinHandle<()>>,
    lacks_a_copy: Arc<AtomicBool>,
}

impl CopyEngine {
    /// Starts or ends the task as the orders say.
    pub(super) fn keep_space(&self, orders: &EngineOrders) {
        let (mut keeper, record) = (self.space_keeper.lock(), &orders.record);
        let lacks_a_copy = keeper.lacks_a_copy.clone();
        lacks_a_copy.store(record.in_sync.len() < record.copies.len(), Ordering::Relaxed);
        if !record.is_thin || record.writer != Some(orders.copy) {
            keeper.task.take().inspect(JoinHandle::abort);
        } else if keeper.task.as_ref().is_none_or(JoinHandle::is_finished) {
            let this = Self::new(&self.program, &self.folder);
            keeper.task = Some(tokio::spawn(async move { this.limit_and_trim(&lacks_a_copy).await }));
        }
    }

    /// Runs until the engine exits.
    async fn limit_and_trim(&self, lacks_a_copy: &AtomicBool) {
        let (mut trimmed_at, mut least_excess, mut written_before) = (Instant::now(), 0, None);
        // The trim that runs, and the excess before it.
        let mut trim: Option<(JoinHandle<bool>, i64)> = None;
        loop {
            tokio::time::sleep(LIMIT_INTERVAL).await;
            let status = match self.status().await {
                Err(EngineError::Unreachable(error)) if error.kind() != std::io::ErrorKind::TimedOut => return,
                answer => answer.unwrap_or_default(),
            };
            let Some(space) = status.space.filter(|_| status.is_mounted) else {
                continue;
            };
            let folder = self.folder.clone();
            let limit = move || thin_mount::limit(&folder, space.room_bytes, written_before);
            let Ok(written_bytes) = task::blocking(limit).await else {
                continue;
            };
            written_before = Some(written_bytes);
            // The space that the image takes beyond the volume's files grows when files are deleted.
            let excess = space.used_bytes.cast_signed() - written_bytes.cast_signed();
            least_excess = least_excess.min(excess);
            let (deleted_bytes, lacks_a_copy) = (excess - least_excess, lacks_a_copy.load(Ordering::Relaxed));
            if let Some((ended, before)) = trim.take_if(|(trim, _)| trim.is_finished()) {
                trimmed_at = Instant::now();
                // Only a trim that has changed nothing shows the excess without deleted files: others may have missed some.
                if ended.await.unwrap_or(false) && before.abs_diff(excess) < UNCHANGED_BYTES {
                    least_excess = excess;
                }
            } else if trim.is_none()
                && status.report.resyncs.is_empty()
                && thin_mount::is_trim_due(trimmed_at.elapsed(), deleted_bytes, space.room_bytes, lacks_a_copy)
            {
                let this = self.clone();
                trim = Some((tokio::spawn(async move { this.helper("trim").await.is_ok() }), excess));
            }
        }
    }
}
