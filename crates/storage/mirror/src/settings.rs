//! The sizes, times and rates of the protocol. The simulation shrinks them.

/// The sizes, times and rates of a copy. Only the writer's matter, so the copies of a volume need not agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorSettings {
    /// The unit of a full comparison, and the largest repair.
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
        }
    }
}
