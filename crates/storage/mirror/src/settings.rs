//! The sizes, times and rates of the protocol. The simulation shrinks them.

/// The sizes, times and rates of a copy. Only the writer's matter, so the copies of a volume need not agree.
/// The exception is the size of a chunk, which is part of the format of stamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorSettings {
    /// The unit of a comparison and of stamps, and the largest repair.
    pub chunk_bytes: u64,
    /// The unit in which the writer remembers changes for a copy that is absent.
    pub range_bytes: u64,
    /// The writes that may be on their way to one copy. Further writes wait.
    pub window_bytes: u64,
    /// The time without an answer after which the writer gives up on a copy.
    pub patience_ms: u64,
    /// The pause between two attempts to reach a copy.
    pub redial_ms: u64,
    /// The time for which a copy stays out after its disk has failed or was too slow.
    pub rest_ms: u64,
    /// The rate at which comparisons read. Chunks of zeros are free, because they are rarely on the disk.
    pub compare_bytes_per_s: u64,
    /// The rate at which repairs are sent. Raft shares the disk and the network.
    pub repair_bytes_per_s: u64,
    /// The most chunks without a stamp, unless the writes are scattered widely. A resync has to read them, but writes to
    /// them cost no extra sync.
    pub unstamped_chunks_max: u64,
    /// The time without a write after which all chunks are stamped.
    pub stamp_idle_ms: u64,
    /// The chunks whose stamps a sequential write clears before it reaches them.
    pub chunks_cleared_ahead: u64,
    /// The stamps that a resync asks for at once; at most [`crate::STAMPS_PER_MESSAGE_MAX`].
    pub stamps_per_question: u64,
}

impl Default for MirrorSettings {
    fn default() -> Self {
        Self {
            chunk_bytes: 1 << 20,
            range_bytes: 64 << 10,
            window_bytes: 4 << 20,
            patience_ms: 5_000,
            redial_ms: 1_000,
            rest_ms: 5_000,
            compare_bytes_per_s: 400 << 20,
            repair_bytes_per_s: 100 << 20,
            unstamped_chunks_max: 1_024,
            stamp_idle_ms: 10_000,
            chunks_cleared_ahead: 16,
            stamps_per_question: crate::STAMPS_PER_MESSAGE_MAX as u64,
        }
    }
}
