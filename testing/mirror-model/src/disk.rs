//! A disk with one copy. Each block holds the tag of the write that set it.

use std::collections::BTreeMap;
use std::ops::Range;

use revoada_mirror::{CopyHeader, CopyState, Digest, DiskAnswer, DiskFault, DiskTask, Extent};

use crate::chance::Chance;
use crate::oracle::BLOCKS_MAX;

pub const BLOCK_BYTES: u64 = 8;
pub const CHUNK_BLOCKS: usize = 8;
const CHUNKS_MAX: usize = BLOCKS_MAX / CHUNK_BLOCKS;
/// The blocks that formatting writes.
const FORMATTED_BLOCKS: usize = 5;

#[derive(Default)]
pub struct Disk {
    pub header: CopyHeader,
    pub durable: Vec<u64>,
    /// Blocks with their tags, oldest first. Any of them may become durable, or be lost.
    pub unflushed: Vec<(usize, u64)>,
    /// The durable stamp of each chunk.
    pub stamps: [u64; CHUNKS_MAX],
    /// Chunks with the stamps that an interrupted task has written without a sync, oldest first.
    pub unflushed_stamps: Vec<(usize, u64)>,
    undo: BTreeMap<usize, u64>,
    /// The image at the moment when it ceased to be whole, to which the undo log has to lead.
    before_join: Vec<u64>,
    pub fails_until_ms: u64,
    pub is_full_until_ms: u64,
}

pub fn encode(tags: impl Iterator<Item = u64>) -> Vec<u8> {
    tags.flat_map(u64::to_le_bytes).collect()
}

/// Returns the chunks and stamps that a task writes; none if it is not about stamps.
fn stamps_of(task: &DiskTask) -> Option<Vec<(usize, u64)>> {
    let each = |chunks: &Range<u64>, stamp| {
        (chunks.start..chunks.end.min(CHUNKS_MAX as u64)).map(move |chunk| (chunk as usize, stamp))
    };
    match task {
        DiskTask::ClearStamps(all) => Some(all.iter().flat_map(|chunks| each(chunks, 0)).collect()),
        DiskTask::Stamp(runs) => Some(runs.iter().flat_map(|run| each(&run.chunks, run.stamp)).collect()),
        _ => None,
    }
}

impl Disk {
    pub fn blank(header: CopyHeader) -> Self {
        Self {
            durable: vec![0; (header.size_bytes / BLOCK_BYTES) as usize],
            header,
            ..Self::default()
        }
    }

    fn block(&self, index: usize) -> u64 {
        let newest = self.unflushed.iter().rev().find(|(block, _)| *block == index);
        newest.map_or(self.durable[index], |(_, tag)| *tag)
    }

    fn blocks(&self, extent: Extent) -> impl Iterator<Item = u64> {
        (extent.offset / BLOCK_BYTES..extent.end() / BLOCK_BYTES).map(|index| self.block(index as usize))
    }

    /// Makes a random part of the unflushed blocks durable, and loses the rest.
    pub fn lose_power(&mut self, chance: &mut Chance) {
        self.fail_sync(chance);
        self.unflushed_stamps.retain(|_| chance.one_in(2));
        self.sync_stamps();
    }

    fn fail_sync(&mut self, chance: &mut Chance) {
        self.unflushed.retain(|_| chance.one_in(2));
        self.sync();
    }

    /// Returns the stamps as a new process reads them.
    pub fn read_stamps(&self) -> [u64; CHUNKS_MAX] {
        let mut stamps = self.stamps;
        for (chunk, stamp) in &self.unflushed_stamps {
            stamps[*chunk] = *stamp;
        }
        stamps
    }

    fn sync_stamps(&mut self) {
        self.stamps = self.read_stamps();
        self.unflushed_stamps.clear();
    }

    fn sync(&mut self) {
        for (block, tag) in self.unflushed.drain(..) {
            self.durable[block] = tag;
        }
    }

    /// Runs a task to its end. The outer error is a violation.
    pub fn perform(
        &mut self,
        task: &DiskTask,
        now_ms: u64,
        chance: &mut Chance,
    ) -> Result<Result<DiskAnswer, DiskFault>, String> {
        let needs_space = matches!(task, DiskTask::Reserve(_) | DiskTask::Write { keeps_undo: true, .. });
        let is_full = needs_space && now_ms < self.is_full_until_ms;
        if is_full || (now_ms < self.fails_until_ms && chance.one_in(4)) {
            self.interrupt(task, chance)?;
            if *task == DiskTask::Sync {
                self.fail_sync(chance);
            }
            let message = "the disk has failed".to_owned();
            return Ok(Err(DiskFault { is_full, message }));
        }
        self.complete(task).map(Ok)
    }

    /// Leaves a random part of the effect of a task.
    pub fn interrupt(&mut self, task: &DiskTask, chance: &mut Chance) -> Result<(), String> {
        let mut earlier = self.unflushed.len();
        if let Some(stamps) = stamps_of(task) {
            self.unflushed_stamps
                .extend(stamps.into_iter().filter(|_| !chance.one_in(4)));
        } else if *task != DiskTask::Sync && chance.one_in(2) {
            self.complete(task)?;
            self.unflushed.retain(|_| {
                let is_earlier = earlier > 0;
                earlier = earlier.saturating_sub(1);
                is_earlier || chance.one_in(2)
            });
        }
        Ok(())
    }

    fn complete(&mut self, task: &DiskTask) -> Result<DiskAnswer, String> {
        match task {
            DiskTask::Write { writes, keeps_undo } => {
                for write in writes {
                    let first = (write.offset / BLOCK_BYTES) as usize;
                    let mut data = write.data.to_vec();
                    data.resize(write.extent().length as usize, 0);
                    for (block, bytes) in (first..).zip(data.as_chunks().0) {
                        if *keeps_undo {
                            let before = self.block(block);
                            self.undo.entry(block).or_insert(before);
                        }
                        self.unflushed.push((block, u64::from_le_bytes(*bytes)));
                    }
                }
            }
            DiskTask::Sync => self.sync(),
            DiskTask::Store(header) => {
                if self.header.state.is_whole() && !header.state.is_whole() {
                    self.before_join.clone_from(&self.durable);
                }
                self.header.clone_from(header);
            }
            DiskTask::Read(extent) => return Ok(DiskAnswer::Data(encode(self.blocks(*extent)).into())),
            DiskTask::Hash(extent) => {
                let hash = self.blocks(*extent).fold(0, |hash, tag| match hash | tag {
                    0 => 0,
                    _ => Chance(Chance(hash).draw() ^ tag).draw(),
                });
                let mut digest = Digest::ZEROS;
                digest.0[..8].copy_from_slice(&hash.to_le_bytes());
                return Ok(DiskAnswer::Digest(digest));
            }
            DiskTask::Probe(extent) => {
                let is_hole = self.blocks(*extent).all(|tag| tag == 0);
                return Ok(DiskAnswer::Digest(if is_hole { Digest::ZEROS } else { Digest::UNREAD }));
            }
            DiskTask::Reserve(size_bytes) => {
                let blocks = self.durable.len().max((size_bytes / BLOCK_BYTES) as usize);
                self.durable.resize(blocks, 0);
            }
            DiskTask::Format(_) if self.header.state != CopyState::Blank => {
                return Err("a copy with data was formatted".to_owned());
            }
            DiskTask::Format(_) => {
                let tag = 1 + self.header.image.0 % 1_000;
                self.unflushed.extend((0..FORMATTED_BLOCKS).map(|block| (block, tag)));
            }
            DiskTask::Undo => {
                self.unflushed
                    .extend(self.undo.iter().map(|(block, tag)| (*block, *tag)));
                let is_restored = (0..)
                    .zip(&self.before_join)
                    .all(|(block, tag)| self.block(block) == *tag);
                if !is_restored && !self.header.state.is_whole() {
                    return Err("the undo log does not lead to the former state".to_owned());
                }
            }
            DiskTask::DiscardUndo => self.undo.clear(),
            DiskTask::Stamp(_) if self.header.promise_ms.is_none() => {
                return Err("a copy has stamps beside a header that 0.8.0 accepts".to_owned());
            }
            DiskTask::ClearStamps(_) | DiskTask::Stamp(_) => {
                self.unflushed_stamps.extend(stamps_of(task).unwrap_or_default());
                self.sync_stamps();
            }
        }
        Ok(DiskAnswer::Done)
    }
}
