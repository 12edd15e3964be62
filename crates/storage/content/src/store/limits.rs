//! The bounds of the store.

use std::time::Duration;

/// A chunk has 2^8 KiB. This is a part of the formats on the disk and on the wire.
pub const CHUNK_KIB_LOG: u8 = 8;

/// The greatest blob. The two maps of its chunks take 16 MiB while it is incomplete.
pub const BLOB_BYTES_MAX: u64 = 16 << 40;

/// The bytes that a writer gathers for one job of a blocking thread.
pub const WRITE_BATCH_BYTES: usize = 1 << 20;

/// The pieces that a writer gathers for one job. Each may keep a larger buffer alive.
pub const WRITE_BATCH_PIECES_MAX: usize = 256;

/// The chunks that a node reads or writes at once. Each takes a thread, for which the allocator keeps megabytes of its own, and
/// the writes to one file wait for each other anyway.
pub const CHUNK_JOBS_MAX: usize = 4;

/// The bytes of a blob after which a sync begins. A sync of the Raft log may have to wait for twice as many.
pub const WRITE_BACK_BYTES: u64 = 16 << 20;

/// Blobs leave this fraction of the disk free for the Raft log and its checkpoints, or [`RESERVE_BYTES_MAX`] if that is less.
pub const RESERVE_DIVISOR: u64 = 20;

/// The most space that blobs leave free.
pub const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// The chunks that one job verifies of an incomplete copy.
pub const VERIFY_BATCH_CHUNKS: usize = 32;

/// A read updates the time of a blob's file at most this often.
pub const STAMP_PERIOD: Duration = Duration::from_secs(60);
