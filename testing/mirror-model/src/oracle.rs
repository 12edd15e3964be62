//! The invariant: every member of the committed `in_sync` durably holds every write that an acknowledged flush covers.
//!
//! A stamp has the epoch of its write in its upper half and a counter in its lower, so later writes have higher stamps.

use revoada_mirror::{CopyId, MirrorRecord};

use crate::disk::{BLOCK_BYTES, Disk};

/// The most blocks to which a volume grows.
pub const BLOCKS_MAX: usize = 96;

pub fn stamp(epoch: u64, counter: u64) -> u64 {
    epoch << 32 | counter
}

pub struct Oracle {
    /// For each block, its last flushed stamp, or the one that it had at the last mount.
    flushed: [u64; BLOCKS_MAX],
    /// The epoch of that mount. An unflushed write of an earlier epoch must never come back.
    opened_epoch: u64,
    /// An operator has given up the writes of the epochs before this one.
    first_epoch: u64,
    is_loss_accepted: bool,
}

impl Oracle {
    pub fn new() -> Self {
        Self {
            flushed: [0; BLOCKS_MAX],
            opened_epoch: 0,
            first_epoch: 0,
            is_loss_accepted: false,
        }
    }

    /// Notes the writes that an acknowledged flush covers.
    pub fn acknowledge(&mut self, writes: &[(usize, u64)]) {
        for (block, stamp) in writes.iter().filter(|(_, stamp)| stamp >> 32 >= self.first_epoch) {
            self.flushed[*block] = self.flushed[*block].max(*stamp);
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
        let is_valid = |block: usize, stamp: u64| {
            stamp == self.flushed[block] || (stamp > self.flushed[block] && stamp >> 32 >= self.opened_epoch)
        };
        match blocks.find(|(block, stamp)| !is_valid(*block, *stamp)) {
            Some((block, stamp)) => {
                let flushed = self.flushed[block];
                Err(format!(
                    "the member {copy:?} has {stamp:x} in block {block}, whose flushed stamp is {flushed:x}"
                ))
            }
            None => Ok(()),
        }
    }
}

pub fn is_member(record: &MirrorRecord, disk: &Disk) -> bool {
    record.in_sync.get(&disk.header.copy) == Some(&disk.header.image)
}
