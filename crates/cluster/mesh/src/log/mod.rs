//! The durable log of one node: bytes under contiguous indexes, and a few small values beside them.
//!
//! It is one stream of records in append-only segments, so the order of the calls (a vote, then entries, then a
//! truncation) is the order on the disk, and one sync covers all of them. It knows only indexes and bytes; the
//! consensus module encodes terms, votes and commands.
//!
//! - [`LogEngine`] is a handle to clone; one thread writes (`writer`), a second one prepares and removes segments
//!   (`preparer`), and a third one reads for callers that must not block (`read`).
//! - `format` defines the bytes, `recovery` reads them back, `disk` makes the system calls.
//! - [`FaultHook`] makes the disk fail on purpose.
//!
//! Rejected: a general key-value engine (fjall, redb, raft-engine; `benches/storage` compares them). A
//! log is written once, read from its end and cut at both ends; a general engine costs more than it needs.

mod disk;
mod driven;
mod engine;
mod error;
mod faults;
mod format;
mod index;
mod lock;
mod preparer;
mod probe;
mod read;
mod recovery;
mod state;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::files::{NodeFileSystem, SystemFiles};
use bytes::Bytes;
use revoada_core::limits::{LOG_CACHE_BYTES_DEFAULT, LOG_PENDING_BYTES_MAX, LOG_SEGMENT_BYTES_DEFAULT};
use revoada_store::SyncTimes;

pub use driven::{DrivenLog, LogDriver};
pub use engine::{LogEngine, OpenedRaftLog};
pub use error::{LogCorruption, LogFailed, LogOpenError, LogRequestRefused};
pub use faults::{DiskStep, FaultHook, FaultScriptError, FaultVerdict, ScriptedFaults};
pub use probe::check_disk;
pub use recovery::TornTail;

/// Options of a log.
#[derive(Debug, Clone)]
pub struct RaftLogOptions {
    /// Size of a segment, in bytes. A segment whose first entry is longer is as long as that entry needs.
    pub segment_bytes: u32,
    /// Payload bytes of the newest entries that stay in memory. A payload that is a slice of a larger buffer keeps all
    /// of that buffer alive, so pass payloads that own their buffers.
    pub cache_bytes: usize,
    /// Number of bytes that may wait for the disk; above it appends are refused.
    pub pending_bytes_max: usize,
    /// Identity of the log, for instance a hash of the cluster's and the node's identity. Segments with another one are
    /// refused.
    pub identity: u64,
    /// Injects faults for tests.
    pub faults: Option<Arc<dyn FaultHook>>,
    /// The file system that holds the log; checkpoints use it too.
    pub files: Arc<dyn NodeFileSystem>,
    /// Drives the writer, instead of a thread of the engine.
    pub driver: Option<Arc<dyn LogDriver>>,
}

impl Default for RaftLogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: LOG_SEGMENT_BYTES_DEFAULT,
            cache_bytes: LOG_CACHE_BYTES_DEFAULT,
            pending_bytes_max: LOG_PENDING_BYTES_MAX,
            identity: 0,
            faults: None,
            files: Arc::new(SystemFiles::default()),
            driver: None,
        }
    }
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// Its index in the log: contiguous, and below `u64::MAX`.
    pub index: u64,
    /// At most `LOG_ENTRY_BYTES_MAX` bytes.
    pub payload: Bytes,
}

/// The range of entries in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBounds {
    /// Index of the oldest entry, or of the next one if the log is empty; 0 if it never had any.
    pub first_index: u64,
    /// Index of the newest accepted entry, which may not be durable yet; none if the log is empty.
    pub last_index: Option<u64>,
}

/// The content of the folder when the log was opened. All of it is durable.
#[derive(Debug, Clone)]
pub struct RecoveredLog {
    /// As in [`LogBounds`].
    pub first_index: u64,
    /// As in [`LogBounds`].
    pub last: Option<u64>,
    /// The newest value of each slot that was ever written.
    pub metadata: BTreeMap<u8, Bytes>,
    /// The unfinished write that was cut off, if the log ended in one after a crash. None of it was acknowledged.
    pub torn_tail: Option<TornTail>,
}

/// Counters of an engine since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogStats {
    /// Number of durable writes.
    pub syncs: u64,
    /// Bytes in these writes, with headers and padding.
    pub bytes_written: u64,
    /// Groups of changes that were completed together. A group that needs two segments takes two syncs.
    pub batches: u64,
    /// Entries in these groups.
    pub entries: u64,
    /// Segments that the log has switched to.
    pub segments_created: u64,
    /// Segments that were handed over for removal.
    pub segments_removed: u64,
    /// Durations of the writes, until they were durable.
    pub sync_times: SyncTimes,
}
