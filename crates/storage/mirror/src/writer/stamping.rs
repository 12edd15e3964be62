//! The writer's choice of the chunks to stamp, and of the moment.
//!
//! All whole copies are identical at each point of the stream, so any chunks may get a new stamp there. The choice only
//! weighs a short resync against the sync that the next write to a stamped chunk costs.

use std::collections::{BTreeMap, BTreeSet};

use super::Writer;
use super::peer::{Stage, Stream};
use crate::local::LocalCopy;
use crate::local::stamps::runs_of;
use crate::message::{Extent, Message, STAMPS_PER_MESSAGE_MAX, StampRun};
use crate::planted::{Bug, is_planted};

/// Stamps cost too much if more than one in this many writes waits for the clearing of one.
const WRITES_PER_SYNC_MIN: u64 = 8;
/// The factor by which the limit of chunks without a stamp may rise.
const RAISE_MAX: u64 = 64;
/// The writes, for each chunk of a raised limit, after which half of it is tried again.
const WRITES_PER_RAISED_CHUNK: u64 = 64;

/// The number of chunks that may lack a stamp. It rises while writes are scattered over more, each of which would wait for
/// a sync.
#[derive(Debug)]
struct UnstampedLimit {
    least: u64,
    chunks: u64,
    /// The writes since the limit was last reached or changed, and the syncs that stamps have cost them.
    writes: u64,
    syncs: u64,
}

impl UnstampedLimit {
    fn new(least: u64) -> Self {
        Self {
            least,
            chunks: least,
            writes: 0,
            syncs: 0,
        }
    }

    fn note_write(&mut self, costs_sync: bool) {
        self.writes += 1;
        self.syncs += u64::from(costs_sync);
        if self.writes >= WRITES_PER_RAISED_CHUNK * self.chunks {
            (self.chunks, self.writes, self.syncs) = (self.least.max(self.chunks / 2), 0, 0);
        }
    }

    /// Returns true if chunks have to be stamped. It may raise the limit instead.
    fn enforce(&mut self, unstamped: u64) -> bool {
        if unstamped > self.chunks {
            if self.syncs * WRITES_PER_SYNC_MIN > self.writes {
                self.chunks = (2 * self.chunks).min(RAISE_MAX * self.least);
            }
            (self.writes, self.syncs) = (0, 0);
        }
        unstamped > self.chunks
    }
}

/// The recent writes of an epoch with stamps.
#[derive(Debug)]
pub(super) struct Stamping {
    /// The chunks that were written since they were stamped, each with the number of its last write.
    written: BTreeMap<u64, u64>,
    /// The time from which the volume counts as idle.
    idle_at_ms: u64,
    limit: UnstampedLimit,
}

impl Stamping {
    pub fn new(local: &LocalCopy) -> Self {
        Self {
            written: BTreeMap::new(),
            limit: UnstampedLimit::new(local.settings.unstamped_chunks_max),
            idle_at_ms: local.now_ms + local.settings.stamp_idle_ms,
        }
    }

    pub fn note_write(&mut self, local: &LocalCopy, extent: Extent, sequence: u64, costs_sync: bool) {
        self.limit.note_write(costs_sync);
        let chunks = extent.chunks(local.settings.chunk_bytes);
        self.written.extend(chunks.map(|chunk| (chunk, sequence)));
        self.idle_at_ms = local.now_ms + local.settings.stamp_idle_ms;
    }

    /// Returns the time at which everything is stamped, unless a write comes first.
    pub fn due_ms(&self, local: &LocalCopy) -> Option<u64> {
        let is_due = unstamped(local) > 0 && self.idle_at_ms > local.now_ms;
        is_due.then_some(self.idle_at_ms)
    }

    /// Forgets all but this number of chunks, which were written last.
    fn keep_newest(&mut self, count: usize) {
        let by_age: BTreeSet<(u64, u64)> = self.written.iter().map(|(chunk, last)| (*last, *chunk)).collect();
        let newest = by_age.into_iter().rev().take(count);
        self.written = newest.map(|(last, chunk)| (chunk, last)).collect();
    }
}

/// The chunks that can have a stamp. A partial one at the end cannot, because it changes when the volume grows.
fn chunks(local: &LocalCopy) -> u64 {
    local.record.size_bytes / local.settings.chunk_bytes
}

fn unstamped(local: &LocalCopy) -> u64 {
    chunks(local).saturating_sub(local.stamps.count())
}

fn send(local: &mut LocalCopy, stream: &Stream, runs: &[StampRun]) {
    for part in runs.chunks(STAMPS_PER_MESSAGE_MAX) {
        local.send(stream.link, Message::Stamp(part.to_vec()));
    }
}

/// Gives the writer's stamps to a copy that has just been told that it is whole.
pub(super) fn share_stamps(local: &mut LocalCopy, stream: &Stream) {
    let runs = runs_of((0..chunks(local)).map(|chunk| (chunk, local.stamps.get(chunk))));
    send(local, stream, &runs);
}

impl Writer {
    /// Stamps the older chunks when too many lack a stamp, and all when the volume is idle or stops.
    pub(super) fn stamp_due_chunks(&mut self, local: &mut LocalCopy, is_stopping: bool) {
        let Some(stamping) = &mut self.stamping else { return };
        match unstamped(local) {
            0 => return,
            _ if is_stopping || stamping.idle_at_ms <= local.now_ms => *stamping = Stamping::new(local),
            count if stamping.limit.enforce(count) => stamping.keep_newest(stamping.limit.chunks as usize / 2),
            _ => return,
        }
        let stamp = local.stamps.draw();
        let is_due = |chunk: &u64| local.stamps.get(*chunk) == 0 && !stamping.written.contains_key(chunk);
        let runs = runs_of((0..chunks(local)).filter(is_due).map(|chunk| (chunk, stamp)));
        let is_eager = is_planted(Bug::JoiningCopyTakesStamps);
        let stage = if is_eager { Stage::Joining } else { Stage::Finishing };
        for stream in self.peers.values_mut().filter_map(|peer| peer.stream_from(stage)) {
            send(local, stream, &runs);
        }
        local.stamp(runs);
    }

    /// Gives a chunk that differs another stamp on each copy, so that the next resync reads it. Rejected: clearing the
    /// stamps. The writer would stamp the chunk again, and so hide the difference.
    pub(super) fn stamp_apart(&mut self, local: &mut LocalCopy, chunk: u64) {
        if self.stamping.is_none() || chunk >= chunks(local) {
            return;
        }
        let new_run = |local: &mut LocalCopy| runs_of([(chunk, local.stamps.draw())].into_iter());
        let peers = self.peers.values_mut();
        for stream in peers.filter_map(|peer| peer.stream_from(Stage::Finishing)) {
            let runs = new_run(local);
            send(local, stream, &runs);
        }
        let runs = new_run(local);
        local.stamp(runs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_rises_for_scattered_writes_and_falls_again() {
        let mut limit = UnstampedLimit::new(100);
        (0..160).for_each(|write| limit.note_write(write % 16 == 0));
        assert!(!limit.enforce(100) && limit.enforce(101));
        let stamps = [101, 201, 401, 801, 1_601, 3_201, 6_401].map(|unstamped| {
            limit.note_write(true);
            limit.enforce(unstamped)
        });
        assert_eq!(stamps, [false, false, false, false, false, false, true]);
        (0..64 * 6_400).for_each(|_| limit.note_write(false));
        assert!(!limit.enforce(3_200) && limit.enforce(3_201));
    }
}
