//! Comparing a copy with the writer's, and sending what differs, while writes continue (rule 6).
//!
//! The question for a hash enters the writer's own disk queue and the copy's stream between the same two writes. So both
//! hash the same moment, and later writes keep equal chunks equal. A repair is read first and sent later. Writes to its
//! range wait in between, because the repair would otherwise undo them on the copy.
//!
//! Stamps need no such moment. A joining copy takes none, and a write since its answer has changed the writer's stamp.
//!
//! A thin volume is mostly holes. Its copies first probe a whole run of chunks, and split it unless both have a hole.

use std::collections::VecDeque;
use std::ops::Range;

use super::changes::RangeSet;
use crate::disk::{DiskTask, Then, WriterStep};
use crate::local::LocalCopy;
use crate::message::{Digest, Extent, LinkId};
use crate::report::ResyncProgress;

/// The most chunks that are being hashed or read for one copy.
const CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// The number of parts into which a run of chunks is split.
const PARTS_PER_RUN: u64 = 4;
/// The time for which an unused rate can be saved up. It evens out late timers.
const BURST_US: u64 = 20_000;

/// The rate limit that all resyncs of a writer share.
#[derive(Debug, Default)]
pub(super) struct Pace {
    next_at_us: u64,
}

impl Pace {
    pub fn charge(&mut self, now_ms: u64, bytes: u64, bytes_per_s: u64) {
        let earliest = (now_ms * 1_000).saturating_sub(BURST_US);
        self.next_at_us = self.next_at_us.max(earliest) + bytes * 1_000_000 / bytes_per_s;
    }

    pub fn next_at_ms(&self) -> u64 {
        self.next_at_us.div_ceil(1_000)
    }
}

#[derive(Debug)]
enum Plan {
    /// Compares every chunk from this offset on.
    Compare { offset: u64 },
    /// Asks for the copy's stamps part by part, and compares the chunks whose stamps are not the writer's.
    CompareByStamps {
        /// The chunks of the last question; empty once it is answered.
        asked: Range<u64>,
        /// The bytes that no question has covered yet.
        unasked_bytes: u64,
        doubtful: RangeSet,
    },
    /// Sends these ranges without a comparison.
    Send(RangeSet),
}

/// The next piece of a resync.
pub(super) enum Piece {
    ListStamps(Range<u64>),
    Compare(Extent),
    Send(Extent),
}

#[derive(Debug)]
pub(super) struct Resync {
    plan: Plan,
    /// False for the periodic comparison, which only counts: two copies cannot tell which one is right.
    pub repairs: bool,
    /// The number of chunks of which a digest is missing.
    comparing: usize,
    /// The parts of runs that are still to be compared, the first one last.
    parts: Vec<Extent>,
    own: VecDeque<(Extent, Digest)>,
    theirs: VecDeque<Digest>,
    /// The ranges that are being read for a repair.
    reading: VecDeque<Extent>,
    pub progress: ResyncProgress,
    pub differing_bytes: u64,
}

impl Resync {
    fn new(plan: Plan, repairs: bool, total_bytes: u64) -> Self {
        Self {
            plan,
            repairs,
            comparing: 0,
            parts: Vec::new(),
            own: VecDeque::new(),
            theirs: VecDeque::new(),
            reading: VecDeque::new(),
            progress: ResyncProgress {
                total_bytes,
                ..ResyncProgress::default()
            },
            differing_bytes: 0,
        }
    }

    pub fn comparison(size_bytes: u64, repairs: bool) -> Self {
        Self::new(Plan::Compare { offset: 0 }, repairs, size_bytes)
    }

    pub fn by_stamps(size_bytes: u64) -> Self {
        let plan = Plan::CompareByStamps {
            asked: 0..0,
            unasked_bytes: size_bytes,
            doubtful: RangeSet::default(),
        };
        Self::new(plan, true, size_bytes)
    }

    pub fn of_ranges(ranges: RangeSet, range_bytes: u64) -> Self {
        let total_bytes = ranges.len() * range_bytes;
        Self::new(Plan::Send(ranges), true, total_bytes)
    }

    /// Returns true if it reads the whole volume.
    pub fn is_comparison(&self) -> bool {
        matches!(self.plan, Plan::Compare { .. })
    }

    fn awaits_stamps(&self) -> bool {
        matches!(&self.plan, Plan::CompareByStamps { asked, .. } if !asked.is_empty())
    }

    fn has_pieces(&self) -> bool {
        match &self.plan {
            _ if !self.parts.is_empty() => true,
            Plan::Compare { offset } => *offset < self.progress.total_bytes,
            Plan::CompareByStamps {
                unasked_bytes,
                doubtful,
                ..
            } => !self.awaits_stamps() && (*unasked_bytes > 0 || !doubtful.is_empty()),
            Plan::Send(ranges) => !ranges.is_empty(),
        }
    }

    pub fn can_continue(&self) -> bool {
        self.has_pieces() && self.comparing + self.reading.len() < CHUNKS_IN_FLIGHT_MAX
    }

    pub fn is_done(&self) -> bool {
        !self.has_pieces() && !self.awaits_stamps() && self.comparing == 0 && self.reading.is_empty()
    }

    /// Returns true if writes to this range have to wait.
    pub fn holds(&self, extent: Extent) -> bool {
        self.reading.iter().any(|held| held.overlaps(extent))
    }

    pub fn next_piece(&mut self, local: &LocalCopy) -> Option<Piece> {
        let (settings, chunk_bytes) = (&local.settings, local.settings.chunk_bytes);
        let total_bytes = self.progress.total_bytes;
        let run_bytes = if local.record.is_thin { total_bytes } else { chunk_bytes };
        let mut extent = match &mut self.plan {
            _ if !self.parts.is_empty() => self.parts.pop()?,
            Plan::Compare { offset } => Extent {
                offset: std::mem::replace(offset, *offset + run_bytes),
                length: run_bytes,
            },
            Plan::CompareByStamps { doubtful, .. } if !doubtful.is_empty() => {
                doubtful.pop_run(chunk_bytes, run_bytes)?
            }
            Plan::CompareByStamps {
                asked, unasked_bytes, ..
            } => {
                let count = settings.stamps_per_question.min(unasked_bytes.div_ceil(chunk_bytes));
                *unasked_bytes = unasked_bytes.saturating_sub(count * chunk_bytes);
                *asked = asked.end..asked.end + count;
                return Some(Piece::ListStamps(asked.clone()));
            }
            Plan::Send(ranges) => return ranges.pop_run(settings.range_bytes, chunk_bytes).map(Piece::Send),
        };
        extent.length = extent.length.min(total_bytes - extent.offset);
        self.comparing += 1;
        Some(Piece::Compare(extent))
    }

    /// Notes the copy's answer to the last question for stamps.
    pub fn push_stamps(&mut self, local: &LocalCopy, stamps: &[u64]) {
        let Plan::CompareByStamps { asked, doubtful, .. } = &mut self.plan else {
            return;
        };
        for (index, chunk) in asked.enumerate() {
            let own = local.stamps.get(chunk);
            if own != 0 && stamps.get(index) == Some(&own) {
                self.progress.done_bytes += local.settings.chunk_bytes;
            } else {
                doubtful.insert(chunk);
            }
        }
    }

    /// Reads a range for a repair.
    pub fn read(&mut self, local: &mut LocalCopy, link: LinkId, extent: Extent) {
        self.reading.push_back(extent);
        let then = Then::Writer(local.header.epoch, WriterStep::Read(link));
        local.disk.push(DiskTask::Read(extent), then);
    }

    /// Returns the range whose bytes have been read, and lets writes to it continue.
    pub fn finish_read(&mut self) -> Option<Extent> {
        let extent = self.reading.pop_front()?;
        self.progress.done_bytes += extent.length;
        self.progress.sent_bytes += extent.length;
        Some(extent)
    }

    pub fn push_own(&mut self, extent: Extent, digest: Digest) {
        self.own.push_back((extent, digest));
    }

    pub fn push_theirs(&mut self, digest: Digest) {
        self.theirs.push_back(digest);
    }

    fn split(&mut self, run: Extent, chunk_bytes: u64) {
        let part_bytes = run.length.div_ceil(PARTS_PER_RUN * chunk_bytes) * chunk_bytes;
        let part = |index: u64| Extent {
            offset: run.offset + index * part_bytes,
            length: part_bytes.min(run.length - index * part_bytes),
        };
        self.parts.extend((0..run.length.div_ceil(part_bytes)).rev().map(part));
    }

    /// Compares the chunks of which both digests have arrived. Returns those that differ and are not repaired.
    pub fn compare(&mut self, local: &mut LocalCopy, link: LinkId) -> Vec<u64> {
        let mut differing = Vec::new();
        while !self.theirs.is_empty()
            && let Some((extent, own)) = self.own.pop_front()
        {
            self.comparing -= 1;
            let differs = self.theirs.pop_front() != Some(own);
            if extent.length > local.settings.chunk_bytes && (differs || own != Digest::ZEROS) {
                self.split(extent, local.settings.chunk_bytes);
            } else if differs && self.repairs {
                self.read(local, link, extent);
            } else {
                self.progress.done_bytes += extent.length;
                self.differing_bytes += if differs { extent.length } else { 0 };
                differing.extend(differs.then_some(extent.offset / local.settings.chunk_bytes));
            }
        }
        differing
    }
}
