//! Stamps: one number for each chunk of an image, so that a resync skips what is known to be equal (ADR 0022).
//!
//! **Invariant S: two chunks at the same offset with the same stamp are identical, also after any power loss.**
//!
//! Each copy keeps it alone, by the order of its disk's queue. A stamp is cleared durably before its chunk changes, and
//! stored only after the image is synced. Zero means unknown.

use std::ops::Range;

use super::LocalCopy;
use crate::disk::{DiskTask, Then};
use crate::message::{ImageWrite, StampRun};
use crate::planted::{Bug, is_planted};

/// The stamps of a copy as they will be when the disk's queue is empty.
#[derive(Debug)]
pub(crate) struct Stamps {
    /// The chunks beyond its end have none.
    of_chunks: Vec<u64>,
    /// The number of chunks that have one.
    count: u64,
    /// The disk has failed, and may still hold stamps that are forgotten here.
    is_doubted: bool,
    /// The last stamp that this process has drawn. It begins at a random number.
    drawn: u64,
}

impl Stamps {
    pub fn new(of_chunks: Vec<u64>, random: u64) -> Self {
        Self {
            count: of_chunks.iter().filter(|stamp| **stamp != 0).count() as u64,
            of_chunks,
            is_doubted: false,
            drawn: random,
        }
    }

    pub fn get(&self, chunk: u64) -> u64 {
        self.of_chunks.get(chunk as usize).copied().unwrap_or(0)
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns a stamp that no copy has had.
    pub fn draw(&mut self) -> u64 {
        self.drawn = self.drawn.wrapping_add(1).max(1);
        self.drawn
    }

    /// Forgets all stamps, after a failure that has emptied the disk's queue.
    pub fn doubt(&mut self) {
        (self.of_chunks, self.count) = (Vec::new(), 0);
        self.is_doubted = !is_planted(Bug::KeepsStampsAfterError);
    }

    /// Returns true if that is a change.
    fn set(&mut self, chunks: Range<u64>, stamp: u64) -> bool {
        if stamp != 0 && self.of_chunks.len() < chunks.end as usize {
            self.of_chunks.resize(chunks.end as usize, 0);
        }
        let mut has_changed = false;
        let known = self.of_chunks.iter_mut().take(chunks.end as usize);
        for own in known.skip(chunks.start as usize) {
            self.count = self.count + u64::from(stamp != 0) - u64::from(*own != 0);
            has_changed |= std::mem::replace(own, stamp) != stamp;
        }
        has_changed
    }
}

/// Joins ascending chunks with their stamps to runs, and leaves out those without a stamp.
pub(crate) fn runs_of(stamped: impl Iterator<Item = (u64, u64)>) -> Vec<StampRun> {
    let mut runs: Vec<StampRun> = Vec::new();
    for (chunk, stamp) in stamped.filter(|(_, stamp)| *stamp != 0) {
        match runs.last_mut() {
            Some(run) if (run.chunks.end, run.stamp) == (chunk, stamp) => run.chunks.end += 1,
            _ => runs.push(StampRun {
                chunks: chunk..chunk + 1,
                stamp,
            }),
        }
    }
    runs
}

impl LocalCopy {
    /// Queues a write to the image, after the clearing of its stamps. Returns true if that costs a sync.
    pub fn write(&mut self, write: ImageWrite, keeps_undo: bool, then: Then) -> bool {
        let (extent, chunk_bytes) = (write.extent(), self.settings.chunk_bytes);
        let mut chunks = extent.chunks(chunk_bytes);
        let (stamps, last) = (&self.stamps, chunks.end.saturating_sub(1));
        let enters_chunk = extent.offset <= last * chunk_bytes && stamps.get(last) != 0;
        if enters_chunk && last > 0 && stamps.get(last - 1) == 0 {
            chunks.end += self.settings.chunks_cleared_ahead;
        }
        let is_exempt = write.is_hole() && is_planted(Bug::DiscardKeepsStamps);
        let must_clear = !is_exempt && self.stamps.set(chunks.clone(), 0);
        if must_clear && is_planted(Bug::WritesBeforeClearing) {
            self.disk.push_write(write, keeps_undo, then);
            return self.disk.push_clear(chunks);
        }
        let costs_sync = must_clear && self.disk.push_clear(chunks);
        self.disk.push_write(write, keeps_undo, then);
        costs_sync
    }

    /// Stamps chunks as they are after all writes so far.
    pub fn stamp(&mut self, mut runs: Vec<StampRun>) {
        runs.retain(|run| self.stamps.set(run.chunks.clone(), run.stamp));
        if runs.is_empty() {
            return;
        }
        if !is_planted(Bug::StampsBeforeSync) {
            self.disk.push(DiskTask::Sync, Then::Nothing);
        }
        self.disk.push(DiskTask::Stamp(runs), Then::Nothing);
    }

    /// Clears all stamps on the disk if it has failed. Every role begins with this.
    pub fn clear_doubted_stamps(&mut self) {
        if std::mem::take(&mut self.stamps.is_doubted) {
            self.disk.push_clear(0..u64::MAX);
        }
    }
}
