//! Remembers where the chunks of each segment come from.
//!
//! A download asks a holder only for the first chunk of a segment, and follows that answer for the others. All takers of a
//! segment then form one chain, so no link changes its partner with every chunk. Rejected: keeping a relay until it fails, by
//! which two nodes can come to wait for each other.

use std::collections::BTreeMap;
use std::ops::Range;

use revoada_attest::NodeId;

use super::limits::SEGMENT_CHUNKS;

/// The source of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentRoute {
    /// This download is first in the chain.
    Holders,
    Relay(NodeId),
    /// The referral did not come in time, or its relay did not deliver. Each other chunk gets a referral of its own.
    EachChunk,
}

/// The routes of one download, by the first chunks of their segments.
#[derive(Default)]
pub(super) struct SegmentRoutes(BTreeMap<u32, SegmentRoute>);

/// Returns the chunks of the segment that a chunk is in.
pub(super) fn segment_of(chunk: u32) -> Range<u32> {
    let head = chunk - chunk % SEGMENT_CHUNKS;
    head..head.saturating_add(SEGMENT_CHUNKS)
}

/// Returns a number that grows by one with each chunk of a segment, and from one segment's first chunk to the next one's.
///
/// Holders take turns by it. So each download asks each holder for referrals, and all notice a hanging one in the same second.
pub(super) fn turn_of(chunk: u32) -> u32 {
    chunk / SEGMENT_CHUNKS + chunk % SEGMENT_CHUNKS
}

impl SegmentRoute {
    pub fn relay(self) -> Option<NodeId> {
        match self {
            Self::Holders | Self::EachChunk => None,
            Self::Relay(node) => Some(node),
        }
    }
}

impl SegmentRoutes {
    /// Returns the route of a chunk's segment.
    pub fn of(&self, chunk: u32) -> Option<SegmentRoute> {
        self.0.get(&segment_of(chunk).start).copied()
    }

    /// Takes the source of a chunk as the route of its segment, if it is the first chunk and the first source.
    pub fn learn(&mut self, chunk: u32, route: SegmentRoute) {
        if chunk == segment_of(chunk).start {
            self.0.entry(chunk).or_insert(route);
        }
    }

    /// Gives up the route of a segment, if this is its first chunk.
    pub fn abandon(&mut self, chunk: u32) {
        if chunk == segment_of(chunk).start {
            self.0.insert(chunk, SegmentRoute::EachChunk);
        }
    }

    /// Forgets the routes of the segments that are no longer needed.
    pub fn retain(&mut self, is_needed: impl Fn(Range<u32>) -> bool) {
        self.0.retain(|head, _| is_needed(segment_of(*head)));
    }
}
