//! The handle that callers hold.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use revoada_core::limits::{LOG_ENTRY_BYTES_MAX, LOG_METADATA_BYTES_MAX};
use revoada_store::locked_file::LockedFile;

use super::disk::LogFolder;
use super::driven::DrivenLog;
use super::error::{LogFailed, LogOpenError, LogRequestRefused};
use super::format::record_bytes;
use super::index::PayloadCache;
use super::lock::lock_folder;
use super::preparer::SegmentPreparer;
use super::read::{self, LogReadExecutor};
use super::state::{LogChange, LogChangeCallback, LogCounters, LogEngineState, SharedLogState, WriterWakeup};
use super::writer::{ActiveSegment, LogWriter, LogWriterParts};
use super::{LogBounds, LogEntry, LogStats, RaftLogOptions, RecoveredLog, recovery};
use crate::files::NodeFileSystem;

/// A log that was just opened.
#[derive(Debug)]
pub struct OpenedRaftLog {
    /// Reads and writes the log.
    pub engine: LogEngine,
    /// The content that was found in the folder.
    pub recovered: RecoveredLog,
}

/// An open log. Clones share it, and dropping the last one closes it.
///
/// **Order.** Changes take effect, and become durable, in the order of the calls. `done` callbacks run in that order
/// too, on the engine's own thread, so they must be short and must not call [`LogEngine::close`]. For a refused change
/// ([`LogRequestRefused`]) `done` runs before the call returns, on the caller's thread.
///
/// **Visibility.** Accepted changes can be read at once, also while their sync is running or after it failed.
///
/// **Durability.** `done(Ok)` means that the change and all before it survive a power loss. After `done(Err)` with a
/// [`LogFailed`] inside the outcome of that change is unknown, every later change gets the same error, and the node has
/// to stop: no sync is ever retried. Every callback is called, unless another callback panicked.
#[derive(Clone)]
pub struct LogEngine {
    shared: Arc<SharedLogState>,
    owner: Arc<LogEngineOwner>,
}

impl std::fmt::Debug for LogEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogEngine")
            .field("folder", &self.shared.folder)
            .field("bounds", &self.bounds())
            .finish()
    }
}

/// Closes the log when the last handle is dropped.
struct LogEngineOwner {
    identity: u64,
    shared: Arc<SharedLogState>,
    reader: LogReadExecutor,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Set if a [`super::LogDriver`] writes instead of a thread.
    driven: Option<DrivenLog>,
    /// The writer holds it too; the folder is unlocked when both have released it.
    lock: Mutex<Option<Arc<LockedFile>>>,
}

impl LogEngine {
    /// Opens the log in `folder` and creates the folder if it is missing. Blocks until all of the log is read.
    pub fn open(folder: &Path, options: RaftLogOptions) -> Result<OpenedRaftLog, LogOpenError> {
        make_folder(&*options.files, folder)?;
        let lock = match options.files.is_shared() {
            true => Some(Arc::new(lock_folder(folder)?)),
            false => None,
        };
        let disk = Arc::new(LogFolder::new(folder, options.files.clone(), options.faults.clone()));
        let segment_bytes = u64::from(options.segment_bytes);
        let log = recovery::replay(&disk, options.identity, segment_bytes)?;
        let recovered = RecoveredLog {
            first_index: log.extent.first,
            last: log.extent.last(),
            metadata: log.metadata.clone(),
            torn_tail: log.torn_tail,
        };
        let active = ActiveSegment {
            number: log.active,
            segment: Arc::clone(&log.segments[&log.active]),
            tail: log.tail,
            is_empty: false,
        };
        let mut state = LogEngineState {
            extent: log.extent,
            metadata: log.metadata,
            cache: PayloadCache::default(),
            sequence_next: log.sequence + 1,
            queue: VecDeque::new(),
            queued_urgent: 0,
            pending_bytes: 0,
            waiters: Vec::new(),
            positions: log.positions,
            segments: log.segments,
            sequence_written: log.sequence,
            failed: None,
            closing: false,
        };
        let unneeded = state.take_unneeded();
        let shared = Arc::new(SharedLogState {
            folder: folder.to_owned(),
            state: Mutex::new(state),
            wakeup: WriterWakeup::new(options.driver.is_some()),
            counters: LogCounters::default(),
            cache_bytes: options.cache_bytes,
            pending_bytes_max: options.pending_bytes_max,
        });
        let failed = |source| LogOpenError::of("start the threads of", folder, source);
        let preparer = match &options.driver {
            None => SegmentPreparer::start(Arc::clone(&disk), segment_bytes, log.active + 1).map_err(failed)?,
            Some(_) => SegmentPreparer::inline(Arc::clone(&disk), segment_bytes),
        };
        preparer.remove(unneeded);
        let writer = LogWriter::new(LogWriterParts {
            shared: Arc::clone(&shared),
            disk,
            preparer,
            identity: options.identity,
            segment_bytes,
            active,
            synced: log.sequence,
        });
        let (mut thread, mut driven) = (None, None);
        if let Some(driver) = &options.driver {
            let log = DrivenLog::new(Arc::clone(&shared), writer);
            driver.drive(log.clone());
            driven = Some(log);
        } else {
            let held = lock.clone();
            let run = move || {
                writer.run();
                drop(held);
            };
            let builder = std::thread::Builder::new().name("revoada-log".to_owned());
            thread = Some(builder.spawn(run).map_err(failed)?);
        }
        let owner = LogEngineOwner {
            identity: options.identity,
            shared: Arc::clone(&shared),
            reader: match &options.driver {
                None => LogReadExecutor::start(options.identity).map_err(failed)?,
                Some(_) => LogReadExecutor::inline(options.identity),
            },
            thread: Mutex::new(thread),
            driven,
            lock: Mutex::new(lock),
        };
        let engine = Self {
            shared,
            owner: Arc::new(owner),
        };
        Ok(OpenedRaftLog { engine, recovered })
    }

    /// Appends entries. Returns at once; the entries can be read at once.
    ///
    /// Refused: [`LogRequestRefused::Gap`] unless each index follows the one before (a log that never had an entry begins
    /// anywhere), [`LogRequestRefused::TooLarge`], and [`Refused::Busy`] if [`RaftLogOptions::pending_bytes_max`] bytes wait already:
    /// a caller that must not be refused calls [`LogEngine::when_writable`] first.
    pub fn append(&self, entries: Vec<LogEntry>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        self.gather(entries, done);
        self.write();
    }

    /// As [`Self::append`], but does not wake the writer. A caller with more urgent work calls [`Self::write`] after
    /// that.
    pub fn gather(&self, entries: Vec<LogEntry>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.shared.state.lock();
        if let Err(error) = self.check_append(&state, &entries) {
            drop(state);
            return done(Err(error));
        }
        let bytes = entries.iter().map(|entry| record_bytes(entry.payload.len())).sum();
        for (sequence, entry) in (state.sequence_next..).zip(&entries) {
            state.extent.append(entry.index);
            state.cache.push(entry.index, entry.payload.clone(), sequence);
        }
        let records = entries.len() as u64;
        state.enqueue(LogChange::Append(entries), records, bytes, true, Some(Box::new(done)));
    }

    /// Wakes the writer for the entries of [`Self::gather`].
    pub fn write(&self) {
        self.shared.wakeup.ring();
    }

    fn check_append(&self, state: &LogEngineState, entries: &[LogEntry]) -> io::Result<()> {
        state.check_open()?;
        let pending_bytes = state.pending_bytes;
        if pending_bytes >= self.shared.pending_bytes_max {
            return Err(LogRequestRefused::Busy { pending_bytes }.into_io());
        }
        let mut extent = state.extent;
        for entry in entries {
            if !extent.accepts(entry.index) {
                return Err(LogRequestRefused::Gap {
                    expected: extent.next,
                    found: entry.index,
                }
                .into_io());
            }
            check_size(entry.payload.len(), LOG_ENTRY_BYTES_MAX)?;
            extent.append(entry.index);
        }
        Ok(())
    }

    /// Sets a metadata slot, durably.
    ///
    /// Refused: [`LogRequestRefused::TooLarge`] beyond `LOG_METADATA_BYTES_MAX`.
    pub fn put_metadata(&self, slot: u8, value: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        match self.check_metadata(&value) {
            Ok(mut state) => {
                state.metadata.insert(slot, value.clone());
                let bytes = record_bytes(value.len());
                self.enqueue(state, LogChange::Metadata(slot, value), 1, bytes, Box::new(done));
            }
            Err(error) => done(Err(error)),
        }
    }

    /// Sets a metadata slot that becomes durable with the next synced change, or at [`LogEngine::close`]. For values
    /// whose loss does no harm, such as the committed position.
    pub fn put_metadata_lazily(&self, slot: u8, value: Bytes) -> io::Result<()> {
        let mut state = self.check_metadata(&value)?;
        state.metadata.insert(slot, value.clone());
        let bytes = record_bytes(value.len());
        state.enqueue(LogChange::Metadata(slot, value), 1, bytes, false, None);
        if state.has_work() {
            self.shared.wakeup.ring();
        }
        Ok(())
    }

    fn check_metadata(&self, value: &Bytes) -> io::Result<MutexGuard<'_, LogEngineState>> {
        let state = self.shared.state.lock();
        state.check_open()?;
        check_size(value.len(), LOG_METADATA_BYTES_MAX)?;
        Ok(state)
    }

    /// Removes the entries from `index` on, durably. Missing entries are no error.
    pub fn truncate_from(&self, index: u64, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.shared.state.lock();
        if let Err(error) = state.check_open() {
            drop(state);
            return done(Err(error));
        }
        let before = state.extent;
        state.extent.truncate_from(index);
        state.cache.truncate_from(index);
        if state.extent == before {
            self.enqueue(state, LogChange::Nothing, 0, 0, Box::new(done));
        } else {
            self.enqueue(
                state,
                LogChange::TruncateFrom(index),
                1,
                record_bytes(0),
                Box::new(done),
            );
        }
    }

    /// Removes the entries up to and including `index`, durably, and later the segments that held nothing else. An
    /// `index` beyond the log empties the log, which then continues behind `index`.
    pub fn purge_to(&self, index: u64, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.shared.state.lock();
        if let Err(error) = state.check_open() {
            drop(state);
            return done(Err(error));
        }
        let before = state.extent;
        state.extent.purge_to(index);
        state.cache.purge_to(index);
        if state.extent == before {
            self.enqueue(state, LogChange::Nothing, 0, 0, Box::new(done));
        } else {
            self.enqueue(state, LogChange::PurgeTo(index), 1, record_bytes(0), Box::new(done));
        }
    }

    fn enqueue(
        &self,
        mut state: MutexGuard<'_, LogEngineState>,
        change: LogChange,
        records: u64,
        bytes: usize,
        done: LogChangeCallback,
    ) {
        state.enqueue(change, records, bytes, true, Some(done));
        drop(state);
        self.write();
    }

    /// Calls `then` once an append is accepted, or never will be (the append then returns the error): at once on the
    /// caller's thread, or later on the engine's.
    pub fn when_writable(&self, then: impl FnOnce() + Send + 'static) {
        let mut state = self.shared.state.lock();
        state.waiters.push(Box::new(then));
        let waiters = state.take_waiters(self.shared.pending_bytes_max);
        drop(state);
        for waiter in waiters {
            waiter();
        }
    }

    /// Reads the entries of `range` that the log has, in order: as many as fit in `payload_bytes_max`, and at least
    /// one. Blocks on the disk for entries that are not in memory.
    ///
    /// An error with a [`super::Rot`] inside names the file and the offset. The engine continues to work.
    pub fn read(&self, range: Range<u64>, payload_bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let plan = read::plan(&self.shared.state.lock(), range, payload_bytes_max);
        plan.execute(self.owner.identity)
    }

    /// As [`LogEngine::read`], for callers that must not block. `then` receives the entries: before the call returns if
    /// all of them are in memory, otherwise on the reader thread. The call fixes the set of entries; later changes do
    /// not affect it. Reads run in the order of the calls.
    pub fn read_then(
        &self,
        range: Range<u64>,
        payload_bytes_max: usize,
        then: impl FnOnce(io::Result<Vec<LogEntry>>) + Send + 'static,
    ) {
        let plan = read::plan(&self.shared.state.lock(), range, payload_bytes_max);
        if plan.is_in_memory() {
            then(plan.execute(self.owner.identity));
        } else {
            self.owner.reader.read(plan, Box::new(then));
        }
    }

    /// Returns the range of entries in the log.
    pub fn bounds(&self) -> LogBounds {
        let extent = self.shared.state.lock().extent;
        LogBounds {
            first_index: extent.first,
            last_index: extent.last(),
        }
    }

    /// Returns the newest value of a metadata slot, which may not be durable yet.
    pub fn metadata(&self, slot: u8) -> Option<Bytes> {
        self.shared.state.lock().metadata.get(&slot).cloned()
    }

    /// Returns the number of accepted bytes that are not durable yet.
    pub fn pending_bytes(&self) -> usize {
        self.shared.state.lock().pending_bytes
    }

    /// Returns [`RaftLogOptions::pending_bytes_max`].
    pub fn pending_bytes_max(&self) -> usize {
        self.shared.pending_bytes_max
    }

    /// Returns the disk space of the segments in use, in bytes, without the prepared one.
    pub fn size_bytes(&self) -> io::Result<u64> {
        let segments: Vec<_> = self.shared.state.lock().segments.values().cloned().collect();
        segments.iter().map(|segment| segment.file.len()).sum()
    }

    /// Returns the counters since the log was opened.
    pub fn stats(&self) -> LogStats {
        self.shared.counters.read()
    }

    /// Returns the failure that stopped the engine, if there was one.
    pub fn failure(&self) -> Option<LogFailed> {
        self.shared.state.lock().failed.clone()
    }

    /// Writes all pending changes, stops the threads and unlocks the folder. Later changes are refused; reads still
    /// work. Blocks.
    ///
    /// Returns the failure that had stopped the engine before, if there was one.
    pub fn close(&self) -> io::Result<()> {
        self.owner.close();
        self.failure().map_or(Ok(()), |failed| Err(failed.to_io()))
    }
}

impl LogEngineOwner {
    fn close(&self) {
        self.shared.state.lock().closing = true;
        self.shared.wakeup.ring();
        if let Some(driven) = &self.driven {
            driven.finish();
            return;
        }
        let mut thread = self.thread.lock();
        let on_writer = thread
            .as_ref()
            .is_some_and(|thread| thread.thread().id() == std::thread::current().id());
        if let Some(thread) = thread.take()
            && !on_writer
            && thread.join().is_err()
        {
            tracing::error!("the thread that writes the log panicked");
        }
        self.lock.lock().take();
    }
}

impl Drop for LogEngineOwner {
    fn drop(&mut self) {
        self.close();
    }
}

fn check_size(bytes: usize, bytes_max: usize) -> io::Result<()> {
    if bytes > bytes_max {
        Err(LogRequestRefused::TooLarge { bytes, bytes_max }.into_io())
    } else {
        Ok(())
    }
}

/// Creates the folder durably if it is missing.
pub(super) fn make_folder(files: &dyn NodeFileSystem, folder: &Path) -> Result<(), LogOpenError> {
    if files.names(folder).is_ok() {
        return Ok(());
    }
    let failed = |source| LogOpenError::of("create", folder, source);
    files.make_folder(folder).map_err(failed)?;
    for above in folder.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()) {
        files.sync_folder(above).map_err(failed)?;
    }
    Ok(())
}
