//! The state that callers and the writer share, behind one lock that is never held across a system call.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use revoada_core::limits::{LOG_BATCH_BYTES_MAX, LOG_LAZY_METADATA_MAX};
use revoada_store::SyncTimes;
use tokio::sync::Notify;

use super::disk::SegmentFile;
use super::error::{LogFailed, LogRequestRefused};
use super::format::LogExtent;
use super::index::{PayloadCache, RecordPositions};
use super::{LogEntry, LogStats};

/// Called once with the result of an operation.
pub(super) type LogChangeCallback = Box<dyn FnOnce(io::Result<()>) + Send>;
/// Called once when the log accepts appends again.
pub(super) type WritableCallback = Box<dyn FnOnce() + Send>;

/// A change to write to the log.
pub(super) enum LogChange {
    Append(Vec<LogEntry>),
    Metadata(u8, Bytes),
    TruncateFrom(u64),
    PurgeTo(u64),
    /// No record; completes when every change before it is durable.
    Nothing,
}

/// A change that waits for the writer.
pub(super) struct PendingLogChange {
    pub change: LogChange,
    /// The sequence number of its first record.
    pub sequence: u64,
    pub bytes: usize,
    /// A caller waits for this change, so it is written without delay.
    pub urgent: bool,
    pub done: Option<LogChangeCallback>,
}

pub(super) struct LogEngineState {
    /// The accepted entries.
    pub extent: LogExtent,
    pub metadata: BTreeMap<u8, Bytes>,
    pub cache: PayloadCache,
    pub sequence_next: u64,
    pub queue: VecDeque<PendingLogChange>,
    pub queued_urgent: usize,
    /// Bytes that were accepted and are not durable yet, in the queue or at the writer.
    pub pending_bytes: usize,
    pub waiters: Vec<WritableCallback>,
    /// Positions of the written entries.
    pub positions: RecordPositions,
    pub segments: BTreeMap<u64, Arc<SegmentFile>>,
    pub sequence_written: u64,
    pub failed: Option<LogFailed>,
    pub closing: bool,
}

pub(super) struct SharedLogState {
    pub folder: PathBuf,
    pub state: Mutex<LogEngineState>,
    pub wakeup: WriterWakeup,
    pub counters: LogCounters,
    pub cache_bytes: usize,
    pub pending_bytes_max: usize,
}

/// Wakes the writer, be it a thread or a task.
pub(super) struct WriterWakeup {
    thread: Condvar,
    /// Set if a task writes instead of a thread.
    pub task: Option<Notify>,
}

impl WriterWakeup {
    pub fn new(driven: bool) -> Self {
        Self {
            thread: Condvar::new(),
            task: driven.then(Notify::new),
        }
    }

    pub fn ring(&self) {
        match &self.task {
            Some(task) => task.notify_one(),
            None => drop(self.thread.notify_one()),
        }
    }

    pub fn wait(&self, state: &mut MutexGuard<'_, LogEngineState>) {
        self.thread.wait(state);
    }

    /// Returns false on a timeout.
    pub fn wait_for(&self, state: &mut MutexGuard<'_, LogEngineState>, limit: Duration) -> bool {
        !self.thread.wait_for(state, limit).timed_out()
    }
}

#[derive(Default)]
pub(super) struct LogCounters {
    pub syncs: AtomicU64,
    pub bytes: AtomicU64,
    pub batches: AtomicU64,
    pub entries: AtomicU64,
    pub segments_created: AtomicU64,
    pub segments_removed: AtomicU64,
    /// Number of writes by [`SyncTimes::class`].
    pub sync_classes: [AtomicU64; SyncTimes::CLASSES],
    pub sync_nanos: AtomicU64,
}

impl LogCounters {
    /// Counts a write that took this long until it was durable.
    pub fn synced(&self, took: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_classes[SyncTimes::class(took)].fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.sync_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    pub fn read(&self) -> LogStats {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogStats {
            syncs: of(&self.syncs),
            bytes_written: of(&self.bytes),
            batches: of(&self.batches),
            entries: of(&self.entries),
            segments_created: of(&self.segments_created),
            segments_removed: of(&self.segments_removed),
            sync_times: SyncTimes {
                counts: self.sync_classes.each_ref().map(of),
                total: Duration::from_nanos(of(&self.sync_nanos)),
            },
        }
    }
}

impl LogEngineState {
    /// Returns an error if the log has failed or is closed.
    pub fn check_open(&self) -> io::Result<()> {
        if let Some(failed) = &self.failed {
            return Err(failed.to_io());
        }
        if self.closing {
            Err(LogRequestRefused::Closed.into_io())
        } else {
            Ok(())
        }
    }

    /// Queues a change that was already checked.
    pub fn enqueue(
        &mut self,
        change: LogChange,
        records: u64,
        bytes: usize,
        urgent: bool,
        done: Option<LogChangeCallback>,
    ) {
        let sequence = self.sequence_next;
        self.sequence_next += records;
        self.pending_bytes += bytes;
        self.queued_urgent += usize::from(urgent);
        self.queue.push_back(PendingLogChange {
            change,
            sequence,
            bytes,
            urgent,
            done,
        });
    }

    pub fn has_work(&self) -> bool {
        self.queued_urgent > 0 || self.queue.len() > LOG_LAZY_METADATA_MAX || (self.closing && !self.queue.is_empty())
    }

    /// Takes the next batch for the writer: in order, about as many bytes as one sync should carry, and at least one
    /// change.
    pub fn take_batch(&mut self) -> Vec<PendingLogChange> {
        let mut bytes = 0;
        let mut count = 0;
        for pending in &self.queue {
            if count > 0 && bytes + pending.bytes > LOG_BATCH_BYTES_MAX {
                break;
            }
            bytes += pending.bytes;
            count += 1;
        }
        let batch: Vec<_> = self.queue.drain(..count).collect();
        self.queued_urgent -= batch.iter().filter(|pending| pending.urgent).count();
        batch
    }

    /// Takes the callers that wait for room, if there is room now or never will be.
    pub fn take_waiters(&mut self, pending_bytes_max: usize) -> Vec<WritableCallback> {
        let go_on = self.pending_bytes < pending_bytes_max || self.failed.is_some() || self.closing;
        if go_on {
            std::mem::take(&mut self.waiters)
        } else {
            Vec::new()
        }
    }

    /// Takes the segments that no entry needs, oldest first. The last segment always stays.
    pub fn take_unneeded(&mut self) -> Vec<u64> {
        let newest = self.segments.last_key_value().map_or(0, |(number, _)| *number);
        let needed = self.positions.first().map_or(newest, |position| position.segment);
        let kept = self.segments.split_off(&needed);
        std::mem::replace(&mut self.segments, kept).into_keys().collect()
    }
}
