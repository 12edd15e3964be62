//! The invariants of the disks. Every member of the committed `in_sync` durably holds every write that an acknowledged
//! flush covers. Two chunks at the same offset with the same stamp are identical, also after any power loss.
//!
//! A tag has the epoch of its write in its upper half and a counter in its lower, so later writes have higher tags.

use std::collections::BTreeMap;

use revoada_mirror::{CopyId, MirrorRecord};

use crate::disk::{BLOCK_BYTES, CHUNK_BLOCKS, Disk};

/// The most blocks to which a volume grows.
pub const BLOCKS_MAX: usize = 96;

pub fn tag(epoch: u64, counter: u64) -> u64 {
    epoch << 32 | counter
}

pub struct Oracle {
    /// For each block, its last flushed tag, or the one that it had at the last mount.
    flushed: [u64; BLOCKS_MAX],
    /// The epoch of that mount. An unflushed write of an earlier epoch must never come back.
    opened_epoch: u64,
    /// An operator has given up the writes of the epochs before this one.
    first_epoch: u64,
    is_loss_accepted: bool,
    /// The blocks that a program has discarded, which may be zero from then on.
    pub discarded: [bool; BLOCKS_MAX],
    /// The blocks that each stamp of each chunk stands for.
    stamped: BTreeMap<(usize, u64), [u64; CHUNK_BLOCKS]>,
}

impl Oracle {
    pub fn new() -> Self {
        Self {
            flushed: [0; BLOCKS_MAX],
            opened_epoch: 0,
            first_epoch: 0,
            is_loss_accepted: false,
            discarded: [false; BLOCKS_MAX],
            stamped: BTreeMap::new(),
        }
    }

    /// Notes the writes that an acknowledged flush covers.
    pub fn acknowledge(&mut self, writes: &[(usize, u64)]) {
        for (block, tag) in writes.iter().filter(|(_, tag)| tag >> 32 >= self.first_epoch) {
            self.flushed[*block] = self.flushed[*block].max(*tag);
        }
    }

    /// Notes a commit. At a mount, the image of a member becomes the state that all members have to keep.
    pub fn commit(&mut self, record: &MirrorRecord, disks: &[&Disk]) -> Result<(), String> {
        self.is_loss_accepted |= record.loss_accepted;
        let has_opened = self.is_loss_accepted || record.opened_epoch > self.opened_epoch;
        let member = disks.iter().find(|disk| is_member(record, disk));
        if let Some(disk) = member.filter(|_| has_opened && !record.loss_accepted && !record.recovering) {
            if std::mem::take(&mut self.is_loss_accepted) {
                self.first_epoch = record.opened_epoch;
            } else if self.opened_epoch > 0 {
                self.check_copy(record, disk)?;
            }
            self.flushed = std::array::from_fn(|block| disk.durable.get(block).copied().unwrap_or(0));
            self.opened_epoch = record.opened_epoch;
        }
        self.check(record, disks)
    }

    pub fn check(&self, record: &MirrorRecord, disks: &[&Disk]) -> Result<(), String> {
        if record.recovering || self.is_loss_accepted || !record.formatted {
            return Ok(());
        }
        // An emptied disk is beyond any protocol, but a writer outside `in_sync` is not.
        let is_unlisted = |copy: CopyId| record.writer == Some(copy) && !record.in_sync.contains_key(&copy);
        let mut trusted = disks
            .iter()
            .filter(|disk| is_member(record, disk) || is_unlisted(disk.header.copy));
        trusted.try_for_each(|disk| self.check_copy(record, disk))
    }

    /// Checks every stamp that a power loss could leave on a disk against all blocks that it could leave.
    pub fn check_stamps(&mut self, disk: &Disk) -> Result<(), String> {
        let durable = disk.stamps.iter().copied().enumerate();
        let possible = durable.chain(disk.unflushed_stamps.iter().copied());
        for (chunk, stamp) in possible.filter(|(_, stamp)| *stamp != 0) {
            let blocks = disk.durable.as_chunks().0[chunk];
            let may_change =
                |(block, tag): &(usize, u64)| block / CHUNK_BLOCKS == chunk && disk.durable[*block] != *tag;
            if *self.stamped.entry((chunk, stamp)).or_insert(blocks) != blocks || disk.unflushed.iter().any(may_change)
            {
                let copy = disk.header.copy;
                return Err(format!(
                    "the stamp {stamp:x} of chunk {chunk} stands for other blocks on {copy:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_copy(&self, record: &MirrorRecord, disk: &Disk) -> Result<(), String> {
        let copy = disk.header.copy;
        if !disk.header.state.is_whole() || (disk.durable.len() as u64) < record.size_bytes / BLOCK_BYTES {
            return Err(format!("the member {copy:?} is not whole: {:?}", disk.header));
        }
        let mut blocks = disk
            .durable
            .iter()
            .copied()
            .enumerate()
            .chain(disk.unflushed.iter().copied());
        let is_valid = |block: usize, tag: u64| {
            tag == self.flushed[block]
                || (tag == 0 && self.discarded[block])
                || (tag > self.flushed[block] && tag >> 32 >= self.opened_epoch)
        };
        match blocks.find(|(block, tag)| !is_valid(*block, *tag)) {
            Some((block, tag)) => {
                let flushed = self.flushed[block];
                Err(format!(
                    "the member {copy:?} has {tag:x} in block {block}, whose flushed tag is {flushed:x}"
                ))
            }
            None => Ok(()),
        }
    }
}

pub fn is_member(record: &MirrorRecord, disk: &Disk) -> bool {
    record.in_sync.get(&disk.header.copy) == Some(&disk.header.image)
}
