//! The writer, which owns the files: it takes all pending changes, writes once, syncs once, and completes them.
//!
//! While one batch is written the next one accumulates, so batches grow with the load and no caller waits for a timer.
//! Rejected: a delay to gather more. It helps the throughput of a disk that is not busy, and costs a lone writer its
//! latency.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use revoada_core::limits::LOG_BATCH_BYTES_MAX;

use super::disk::{LogFolder, SegmentFile};
use super::error::LogFailed;
use super::format::{ChecksumSalt, LogExtent, RecordFields, RecordKind, SegmentHeader, encode_record, record_bytes};
use super::index::RecordPosition;
use super::preparer::SegmentPreparer;
use super::state::{LogChange, LogChangeCallback, PendingLogChange, SharedLogState};
use crate::failpoints::{self, Failpoint};

/// Idle time after which the writer marks everything so far as durable.
pub(super) const IDLE_BEFORE_MARK: Duration = Duration::from_millis(50);
/// Capacity of its buffer that the writer keeps between batches, in bytes.
const BUFFER_BYTES_KEPT: usize = 1024 * 1024;
const EFFECTS_KEPT: usize = 4096;

/// The segment that is written to, and its end.
pub(super) struct ActiveSegment {
    pub number: u64,
    pub segment: Arc<SegmentFile>,
    pub tail: u64,
    /// The segment has no records yet.
    pub is_empty: bool,
}

pub(super) struct LogWriter {
    shared: Arc<SharedLogState>,
    disk: Arc<LogFolder>,
    preparer: SegmentPreparer,
    identity: u64,
    segment_bytes: u64,
    active: ActiveSegment,
    /// The log's state after the last record in `buffer`, for the header of the next segment.
    extent: LogExtent,
    metadata: std::collections::BTreeMap<u8, Bytes>,
    /// Sequence number of the newest durable record.
    synced: u64,
    /// Sequence number of the newest record in `buffer`.
    encoded: u64,
    marked: bool,
    /// Encoded records, to be written at `active.tail`.
    buffer: Vec<u8>,
    effects: Vec<IndexUpdate>,
    entered: Vec<(u64, Arc<SegmentFile>)>,
}

/// A change that a written record makes visible to readers.
enum IndexUpdate {
    Entry(u64, RecordPosition),
    TruncateFrom(u64),
    PurgeTo(u64),
}

/// The arguments of [`LogWriter::new`].
pub(super) struct LogWriterParts {
    pub shared: Arc<SharedLogState>,
    pub disk: Arc<LogFolder>,
    pub preparer: SegmentPreparer,
    pub identity: u64,
    pub segment_bytes: u64,
    pub active: ActiveSegment,
    pub synced: u64,
}

impl LogWriter {
    pub fn new(start: LogWriterParts) -> Self {
        let (extent, metadata) = {
            let state = start.shared.state.lock();
            (state.extent, state.metadata.clone())
        };
        Self {
            shared: start.shared,
            disk: start.disk,
            preparer: start.preparer,
            identity: start.identity,
            segment_bytes: start.segment_bytes,
            active: start.active,
            extent,
            metadata,
            synced: start.synced,
            encoded: start.synced,
            marked: false,
            buffer: Vec::new(),
            effects: Vec::new(),
            entered: Vec::new(),
        }
    }

    /// Runs until the engine is closed or fails.
    pub fn run(mut self) {
        while let Some(batch) = self.next_batch() {
            if !self.complete(batch) {
                return;
            }
        }
    }

    /// Makes a batch durable and calls its callbacks. Returns false if the engine failed.
    pub fn complete(&mut self, batch: Vec<PendingLogChange>) -> bool {
        let shared = Arc::clone(&self.shared);
        // If a caller's `done` panics, the other callers must still get an answer.
        let guard = StopGuard { shared: &shared };
        let (dones, bytes) = match self.write(batch) {
            Ok(written) => written,
            Err((failed, dones)) => {
                guard.fail(failed, dones);
                return false;
            }
        };
        self.publish(bytes);
        for done in dones {
            done(Ok(()));
        }
        failpoints::hit(Failpoint::AfterDurable);
        true
    }

    /// Waits for the next batch; `None` means that the engine is closing and everything is written.
    fn next_batch(&mut self) -> Option<Vec<PendingLogChange>> {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        loop {
            if state.has_work() {
                return Some(state.take_batch());
            }
            if state.closing {
                drop(state);
                self.mark();
                return None;
            }
            if self.marked {
                shared.wakeup.wait(&mut state);
            } else if !shared.wakeup.wait_for(&mut state, IDLE_BEFORE_MARK) && !state.has_work() {
                drop(state);
                self.mark();
                state = shared.state.lock();
            }
        }
    }

    /// Makes a batch durable and returns its callbacks and its number of pending bytes.
    fn write(
        &mut self,
        batch: Vec<PendingLogChange>,
    ) -> Result<(Vec<LogChangeCallback>, usize), (LogFailed, Vec<LogChangeCallback>)> {
        let mut dones = Vec::with_capacity(batch.len());
        let mut bytes = 0;
        let mut failure = None;
        for pending in batch {
            bytes += pending.bytes;
            if failure.is_none() {
                failure = self.encode(pending.change, pending.sequence).err();
            }
            dones.extend(pending.done);
        }
        match failure.map_or_else(|| self.flush(), Err) {
            Ok(()) => {
                self.shared.counters.batches.fetch_add(1, Ordering::Relaxed);
                Ok((dones, bytes))
            }
            Err(failed) => Err((failed, dones)),
        }
    }

    fn encode(&mut self, change: LogChange, sequence: u64) -> Result<(), LogFailed> {
        match change {
            LogChange::Append(entries) => {
                for (sequence, entry) in (sequence..).zip(entries) {
                    let record = (RecordKind::Entry, 0, sequence, entry.index);
                    let offset = self.push(record, &entry.payload)?;
                    let length = u32::try_from(entry.payload.len()).expect("bounded by LOG_ENTRY_BYTES_MAX");
                    let position = RecordPosition {
                        segment: self.active.number,
                        offset,
                        length,
                    };
                    self.extent.append(entry.index);
                    self.effects.push(IndexUpdate::Entry(entry.index, position));
                }
            }
            LogChange::Metadata(slot, value) => {
                self.push((RecordKind::Metadata, slot, sequence, 0), &value)?;
                self.metadata.insert(slot, value);
            }
            LogChange::TruncateFrom(index) => {
                self.push((RecordKind::TruncateFrom, 0, sequence, index), &[])?;
                self.extent.truncate_from(index);
                self.effects.push(IndexUpdate::TruncateFrom(index));
            }
            LogChange::PurgeTo(index) => {
                self.push((RecordKind::PurgeTo, 0, sequence, index), &[])?;
                self.extent.purge_to(index);
                self.effects.push(IndexUpdate::PurgeTo(index));
            }
            LogChange::Nothing => {}
        }
        Ok(())
    }

    /// Appends a record to the buffer and returns its offset in the segment. Writes a full segment or a full buffer
    /// first.
    fn push(
        &mut self,
        (kind, slot, sequence, index): (RecordKind, u8, u64, u64),
        payload: &[u8],
    ) -> Result<u32, LogFailed> {
        let end = self.active.tail + (self.buffer.len() + record_bytes(payload.len())) as u64;
        // A record that is too long for a segment gets one of its own, of the length that it needs.
        if end > self.segment_bytes && !self.active.is_empty {
            self.flush()?;
            self.rotate(sequence)?;
        } else if self.buffer.len() >= LOG_BATCH_BYTES_MAX {
            self.flush()?;
        }
        let offset = self.active.tail + self.buffer.len() as u64;
        let fields = RecordFields {
            kind,
            slot,
            sequence,
            synced: self.synced,
            index,
        };
        encode_record(
            &mut self.buffer,
            ChecksumSalt::of(self.identity, self.active.number),
            fields,
            payload,
        );
        self.encoded = sequence;
        self.active.is_empty = false;
        Ok(u32::try_from(offset).expect("records begin within LogOptions::segment_bytes"))
    }

    /// Switches to the next segment. Its header is written with its first records.
    fn rotate(&mut self, first_sequence: u64) -> Result<(), LogFailed> {
        failpoints::hit(Failpoint::BeforeSegment);
        let number = self.active.number + 1;
        let segment = self.preparer.take(number).map_err(|source| LogFailed {
            action: "create",
            path: self.disk.segment_path(number),
            source: Arc::new(source),
        })?;
        let header = SegmentHeader {
            identity: self.identity,
            number,
            first_sequence,
            extent: self.extent,
            metadata: self.metadata.clone(),
        };
        self.buffer.extend_from_slice(&header.encode());
        self.active = ActiveSegment {
            number,
            segment: Arc::new(segment),
            tail: 0,
            is_empty: true,
        };
        self.entered.push((number, Arc::clone(&self.active.segment)));
        self.shared.counters.segments_created.fetch_add(1, Ordering::Relaxed);
        failpoints::hit(Failpoint::AfterSegment);
        Ok(())
    }

    /// Writes and syncs the buffer.
    fn flush(&mut self) -> Result<(), LogFailed> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        failpoints::hit(Failpoint::BeforeSync);
        let segment = &self.active.segment;
        // For metrics only: no decision depends on it.
        let began = Instant::now();
        self.disk
            .append(&*segment.file, &self.buffer, self.active.tail)
            .map_err(|source| LogFailed {
                action: "append to",
                path: segment.path.clone(),
                source: Arc::new(source),
            })?;
        failpoints::hit(Failpoint::AfterSync);
        let counters = &self.shared.counters;
        counters.synced(began.elapsed());
        counters.bytes.fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
        self.active.tail += self.buffer.len() as u64;
        self.synced = self.encoded;
        self.marked = false;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        Ok(())
    }

    /// Makes the written records visible to readers, and releases unneeded segments and cached payloads.
    fn publish(&mut self, bytes: usize) {
        let may_free = !self.entered.is_empty()
            || self
                .effects
                .iter()
                .any(|effect| !matches!(effect, IndexUpdate::Entry(..)));
        let (unneeded, waiters) = {
            let mut guard = self.shared.state.lock();
            let state = &mut *guard;
            state.segments.extend(self.entered.drain(..));
            for effect in self.effects.drain(..) {
                match effect {
                    IndexUpdate::Entry(index, position) => {
                        state.positions.push(index, position);
                        self.shared.counters.entries.fetch_add(1, Ordering::Relaxed);
                    }
                    IndexUpdate::TruncateFrom(index) => state.positions.truncate_from(index),
                    IndexUpdate::PurgeTo(index) => state.positions.purge_to(index),
                }
            }
            state.sequence_written = self.synced;
            state.pending_bytes -= bytes;
            state.cache.shrink(self.shared.cache_bytes, self.synced);
            let unneeded = if may_free { state.take_unneeded() } else { Vec::new() };
            (unneeded, state.take_waiters(self.shared.pending_bytes_max))
        };
        self.effects.shrink_to(EFFECTS_KEPT);
        if !unneeded.is_empty() {
            self.shared
                .counters
                .segments_removed
                .fetch_add(unneeded.len() as u64, Ordering::Relaxed);
            self.preparer.remove(unneeded);
        }
        for waiter in waiters {
            waiter();
        }
    }

    /// Writes a mark behind the last record: everything before it was durable. With it recovery can tell corruption in
    /// the last write from a torn write. The next write overwrites the mark. It needs no sync of its own, because the
    /// log is valid without it. In a full segment it extends the file.
    pub fn mark(&mut self) {
        if self.marked {
            return;
        }
        self.marked = true;
        let mut bytes = Vec::with_capacity(record_bytes(0));
        let fields = RecordFields {
            kind: RecordKind::Mark,
            slot: 0,
            sequence: self.synced,
            synced: self.synced,
            index: 0,
        };
        encode_record(
            &mut bytes,
            ChecksumSalt::of(self.identity, self.active.number),
            fields,
            &[],
        );
        let segment = &self.active.segment;
        if let Err(error) = segment.file.write_at(&bytes, self.active.tail) {
            tracing::warn!(file = %segment.path.display(), %error, "cannot mark the log as idle");
        }
    }
}

/// Stops the engine for good when a write fails or the writer panics.
struct StopGuard<'a> {
    shared: &'a SharedLogState,
}

impl StopGuard<'_> {
    /// Refuses all further changes and answers all pending ones with the error.
    fn fail(&self, failed: LogFailed, batch: Vec<LogChangeCallback>) {
        tracing::error!(error = %failed, source = %failed.source, "the log has stopped");
        let (queue, waiters) = {
            let mut state = self.shared.state.lock();
            state.failed = Some(failed.clone());
            state.queued_urgent = 0;
            state.pending_bytes = 0;
            (
                std::mem::take(&mut state.queue),
                state.take_waiters(self.shared.pending_bytes_max),
            )
        };
        for done in batch
            .into_iter()
            .chain(queue.into_iter().filter_map(|pending| pending.done))
        {
            done(Err(failed.to_io()));
        }
        for waiter in waiters {
            waiter();
        }
    }
}

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let source = Arc::new(io::Error::other("the thread that writes the log panicked"));
            self.fail(
                LogFailed {
                    action: "write",
                    path: self.shared.folder.clone(),
                    source,
                },
                Vec::new(),
            );
        }
    }
}
