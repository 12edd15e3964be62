//! The changes that nodes and the operator ask the log to commit.

use revoada_mirror::{CopyId, MirrorRecord, Proposal};

/// A change of the record. It may be lost, late or repeated.
#[derive(Debug, Clone)]
pub enum Request {
    /// The proposal of a writer.
    Apply(Proposal),
    /// A new writer, whether or not the old one has stopped.
    Promote(CopyId),
    /// A new copy.
    Place(CopyId),
    /// The end of a copy.
    Retire(CopyId),
    /// A larger size in bytes.
    Grow(u64),
    /// Another `min_copies`.
    MinCopies(u32),
    /// The switch to promises, or another duration of them.
    UsePromises(u64),
}

impl Request {
    /// Returns the record after this change; none if the leader refuses it, or nothing changes.
    pub fn applied_to(&self, record: &MirrorRecord) -> Option<MirrorRecord> {
        let mut next = record.clone();
        match self {
            Self::Apply(proposal) => next.apply(proposal).ok()?,
            Self::Promote(copy) => next.promote(*copy).ok()?,
            Self::Place(copy) => next.place(*copy).ok()?,
            Self::Retire(copy) => next.retire(*copy).ok()?,
            Self::MinCopies(count) => next.set_min_copies(*count),
            Self::UsePromises(promise_ms) => next.use_promises(*promise_ms),
            // The record's own method refuses a volume that is this small.
            Self::Grow(size_bytes) => {
                next.wanted_size_bytes = next.size_bytes.max(*size_bytes);
                next.version += 1;
            }
        }
        (next != *record).then_some(next)
    }
}
