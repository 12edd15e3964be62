//! A disk with one copy. Each block holds the stamp of the write that set it.

use std::collections::BTreeMap;

use revoada_mirror::{CopyHeader, CopyState, Digest, DiskAnswer, DiskFault, DiskTask, Extent};

use crate::chance::Chance;

pub const BLOCK_BYTES: u64 = 8;
/// The blocks that formatting writes.
const FORMATTED_BLOCKS: usize = 5;

#[derive(Default)]
pub struct Disk {
    pub header: CopyHeader,
    pub durable: Vec<u64>,
    /// Blocks with their stamps, oldest first. Any of them may become durable, or be lost.
    pub unflushed: Vec<(usize, u64)>,
    undo: BTreeMap<usize, u64>,
    /// The image at the moment when it ceased to be whole, to which the undo log has to lead.
    before_join: Vec<u64>,
    pub fails_until_ms: u64,
    pub is_full_until_ms: u64,
}

pub fn encode(stamps: impl Iterator<Item = u64>) -> Vec<u8> {
    stamps.flat_map(u64::to_le_bytes).collect()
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
        newest.map_or(self.durable[index], |(_, stamp)| *stamp)
    }

    fn blocks(&self, extent: Extent) -> impl Iterator<Item = u64> {
        (extent.offset / BLOCK_BYTES..extent.end() / BLOCK_BYTES).map(|index| self.block(index as usize))
    }

    /// Makes a random part of the unflushed blocks durable, and loses the rest.
    pub fn lose_power(&mut self, chance: &mut Chance) {
        self.unflushed.retain(|_| chance.one_in(2));
        self.sync();
    }

    fn sync(&mut self) {
        for (block, stamp) in self.unflushed.drain(..) {
            self.durable[block] = stamp;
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
                self.lose_power(chance);
            }
            let message = "the disk has failed".to_owned();
            return Ok(Err(DiskFault { is_full, message }));
        }
        self.complete(task).map(Ok)
    }

    /// Leaves a random part of the effect of a task.
    pub fn interrupt(&mut self, task: &DiskTask, chance: &mut Chance) -> Result<(), String> {
        let mut earlier = self.unflushed.len();
        if *task != DiskTask::Sync && chance.one_in(2) {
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
                    for (block, bytes) in (first..).zip(write.data.as_chunks().0) {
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
                let hash = self.blocks(*extent).fold(0, |hash, stamp| match hash | stamp {
                    0 => 0,
                    _ => Chance(Chance(hash).draw() ^ stamp).draw(),
                });
                let mut digest = Digest::ZEROS;
                digest.0[..8].copy_from_slice(&hash.to_le_bytes());
                return Ok(DiskAnswer::Digest(digest));
            }
            DiskTask::Reserve(size_bytes) => {
                let blocks = self.durable.len().max((size_bytes / BLOCK_BYTES) as usize);
                self.durable.resize(blocks, 0);
            }
            DiskTask::Format(_) if self.header.state != CopyState::Blank => {
                return Err("a copy with data was formatted".to_owned());
            }
            DiskTask::Format(_) => {
                let stamp = 1 + self.header.image.0 % 1_000;
                self.unflushed.extend((0..FORMATTED_BLOCKS).map(|block| (block, stamp)));
            }
            DiskTask::Undo => {
                self.unflushed
                    .extend(self.undo.iter().map(|(block, stamp)| (*block, *stamp)));
                let is_restored = (0..)
                    .zip(&self.before_join)
                    .all(|(block, stamp)| self.block(block) == *stamp);
                if !is_restored && !self.header.state.is_whole() {
                    return Err("the undo log does not lead to the former state".to_owned());
                }
            }
            DiskTask::DiscardUndo => self.undo.clear(),
        }
        Ok(DiskAnswer::Done)
    }
}
