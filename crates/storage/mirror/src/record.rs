//! The record of a volume in Raft, and every change of it.
//!
//! **Invariant: every member of `in_sync` durably holds every write that an acknowledged flush covers.**
//!
//! The leader changes the record by its methods. A writer changes it by a [`Proposal`], which is a compare-and-set on the
//! version. So a proposal can be repeated, delayed or lost, and needs no answer: any later record is its outcome. A
//! method that returns an error has changed nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{CopyId, ImageId, VolumeId};
use crate::planted::{Bug, is_planted};

/// The size of a volume is a multiple of this.
pub const SIZE_STEP_BYTES: u64 = 1 << 20;
/// The smallest volume. A smaller one has no room beside the journal of ext4.
pub const SIZE_BYTES_MIN: u64 = 16 << 20;
/// The smallest size with which a thin volume is formatted. Its journal has a fixed size.
const THIN_SIZE_BYTES_MIN: u64 = 1 << 30;
/// The largest volume.
pub const SIZE_BYTES_MAX: u64 = 8 << 40;
/// The most copies of a volume, including those that are being replaced.
pub const COPIES_MAX: usize = 8;
/// The duration of a promise at the default heartbeat interval.
pub const PROMISE_MS_DEFAULT: u64 = 1_500;

/// Copies, each with the image that is meant.
pub type Members = BTreeMap<CopyId, ImageId>;

/// The committed state of a mirrored volume. Read its fields, and change them only by its methods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorRecord {
    /// The volume.
    pub id: VolumeId,
    /// Rises with every change.
    pub version: u64,
    /// The size of the block device. Every member has reserved it.
    pub size_bytes: u64,
    /// The size that the volume grows to; equal to `size_bytes` otherwise.
    pub wanted_size_bytes: u64,
    /// Flushes wait while fewer copies than this are in sync.
    pub min_copies: u32,
    /// The copies that the leader has placed. The writer brings those that are not in sync up to date.
    pub copies: BTreeSet<CopyId>,
    /// The copies that hold every acknowledged write. It is empty only before the volume is formatted.
    pub in_sync: Members,
    /// Rises with every new writer and every mount.
    pub epoch: u64,
    /// The last epoch in which the volume was mounted. A member with an older header was restored from a backup.
    pub opened_epoch: u64,
    /// The only copy that may mount the volume.
    pub writer: Option<CopyId>,
    /// The last writer unmounted the volume, and left its members identical.
    pub clean: bool,
    /// The volume has a file system, and is never formatted again.
    pub formatted: bool,
    /// The cluster was recovered or restored, so this record may be older than the copies. Nothing mounts the volume.
    pub recovering: bool,
    /// An operator has chosen the writer, which may return to its state before an unfinished resync.
    pub loss_accepted: bool,
    /// The duration of a promise, from which all other times of the promises derive. It is never unset again.
    ///
    /// A volume without it runs the protocol of 0.8.0: the old wire version and header, without promises and stamps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promise_ms: Option<u64>,
    /// The images are sparse and reserve nothing, and the volume's free space follows that of their disks. It never changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_thin: bool,
}

/// A change that a writer asks the leader to commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The volume.
    pub volume: VolumeId,
    /// The proposer. The leader has to check that the request comes from the node of this copy.
    pub copy: CopyId,
    /// The epoch of the record that it changes.
    pub epoch: u64,
    /// The version of that record.
    pub version: u64,
    /// The change.
    pub change: Change,
}

/// The changes that a writer can propose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// Takes a new epoch for another mount by the same writer.
    NextEpoch,
    /// Begins to write, with the members that are known to be identical.
    Open(Members),
    /// Drops or adds members.
    InSync(Members),
    /// Commits the size that every member has reserved.
    Size(u64),
    /// Records a clean stop.
    Close,
    /// Leaves `in_sync` after a failure of the writer's own disk, so that another member takes over.
    Resign,
}

/// The reason why a record was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record has changed since the proposal was made. That is normal: the proposer needs the new record.
    #[error("the volume's record has changed since the proposal")]
    Outdated,
    /// The proposal breaks a rule of the protocol.
    #[error("the proposal breaks a rule of the protocol")]
    InvalidProposal,
    /// The volume waits for its copies after a recovery of the cluster.
    #[error("the volume waits for its copies after a recovery of the cluster")]
    Recovering,
    /// The copy may lack acknowledged writes.
    #[error("the copy {0} is not in sync")]
    NotInSync(CopyId),
    /// No other copy holds every acknowledged write.
    #[error("the copy {0} is the last one that is in sync")]
    LastCopy(CopyId),
    /// The volume has [`COPIES_MAX`] copies.
    #[error("a volume has at most {COPIES_MAX} copies")]
    TooManyCopies,
    /// The size is outside the limits.
    #[error("the size of a mirrored volume must be between 16 MiB and 8 TiB")]
    InvalidSize,
    /// The size is below the present one.
    #[error("a volume cannot shrink; it has {} MiB", size_bytes >> 20)]
    Shrinks {
        /// The present size.
        size_bytes: u64,
    },
}

/// Returns a size rounded up to [`SIZE_STEP_BYTES`].
///
/// # Errors
/// It is outside the limits.
pub fn valid_size(size_bytes: u64) -> Result<u64, RecordError> {
    let is_valid = (SIZE_BYTES_MIN..=SIZE_BYTES_MAX).contains(&size_bytes);
    is_valid
        .then(|| size_bytes.next_multiple_of(SIZE_STEP_BYTES))
        .ok_or(RecordError::InvalidSize)
}

impl MirrorRecord {
    /// Creates the record of a volume without copies. The size comes from [`valid_size`].
    pub fn new(id: VolumeId, size_bytes: u64, min_copies: u32) -> Self {
        Self {
            id,
            version: 1,
            size_bytes,
            wanted_size_bytes: size_bytes,
            min_copies,
            ..Self::default()
        }
    }

    /// Creates the record of a thin volume without copies, which has promises. It is formatted once, as large as
    /// `disk_bytes`: the largest disk under a copy.
    pub fn new_thin(id: VolumeId, disk_bytes: u64, min_copies: u32, promise_ms: u64) -> Self {
        let size_bytes = disk_bytes.clamp(THIN_SIZE_BYTES_MIN, SIZE_BYTES_MAX);
        Self {
            promise_ms: Some(promise_ms),
            is_thin: true,
            ..Self::new(id, size_bytes.next_multiple_of(SIZE_STEP_BYTES), min_copies)
        }
    }

    /// Adds a copy with a new random id. The writer fills it, and then proposes it for `in_sync`.
    ///
    /// # Errors
    /// The volume has too many copies, or is recovering.
    pub fn place(&mut self, copy: CopyId) -> Result<(), RecordError> {
        self.check_not_recovering()?;
        if !self.copies.contains(&copy) && self.copies.len() >= COPIES_MAX {
            return Err(RecordError::TooManyCopies);
        }
        self.version += u64::from(self.copies.insert(copy));
        Ok(())
    }

    /// Removes a copy for good. If it is the writer, its mount fails.
    ///
    /// # Errors
    /// It is the last copy that is in sync, or the volume is recovering.
    pub fn retire(&mut self, copy: CopyId) -> Result<(), RecordError> {
        self.check_not_recovering()?;
        if self.is_last_in_sync(copy) {
            return Err(RecordError::LastCopy(copy));
        }
        self.in_sync.remove(&copy);
        self.writer.take_if(|writer| *writer == copy);
        self.version += u64::from(self.copies.remove(&copy));
        Ok(())
    }

    /// Returns true if no other copy holds every acknowledged write.
    pub fn is_last_in_sync(&self, copy: CopyId) -> bool {
        self.in_sync.keys().eq([&copy])
    }

    /// Returns true if flushes would go on with one member less.
    pub(crate) fn can_spare_a_member(&self) -> bool {
        self.in_sync.len() > self.min_copies.max(1) as usize
    }

    /// Returns true if [`Self::promote`] accepts the copy.
    pub fn can_promote(&self, copy: CopyId) -> bool {
        let has_the_data = self.in_sync.contains_key(&copy) || !self.formatted || is_planted(Bug::PromotesJoining);
        !self.recovering && self.copies.contains(&copy) && has_the_data
    }

    /// Makes a copy the writer, in a new epoch. Nothing changes if it is the writer already.
    ///
    /// With promises, any time is right: the new writer waits for the end of its own. Without them, call it after the
    /// lease of the former writer has ended. Durability does not depend on that, but its program could read stale data.
    ///
    /// # Errors
    /// The copy is not in sync, or the volume is recovering.
    pub fn promote(&mut self, copy: CopyId) -> Result<(), RecordError> {
        self.check_not_recovering()?;
        if !self.can_promote(copy) {
            return Err(RecordError::NotInSync(copy));
        }
        if self.writer != Some(copy) {
            self.writer = Some(copy);
            self.epoch += 1;
            self.version += 1;
        }
        Ok(())
    }

    /// Asks for a larger size, or withdraws such a request. The writer commits the size once every member has reserved
    /// it. A volume that is not mounted grows at its next mount.
    ///
    /// # Errors
    /// The size is invalid, or below the committed one.
    pub fn grow(&mut self, size_bytes: u64) -> Result<(), RecordError> {
        let wanted = valid_size(size_bytes)?;
        if wanted < self.size_bytes {
            let size_bytes = self.size_bytes;
            return Err(RecordError::Shrinks { size_bytes });
        }
        self.version += u64::from(wanted != self.wanted_size_bytes);
        self.wanted_size_bytes = wanted;
        Ok(())
    }

    /// Sets the number of copies that a flush needs.
    pub fn set_min_copies(&mut self, min_copies: u32) {
        self.version += u64::from(min_copies != self.min_copies);
        self.min_copies = min_copies;
    }

    /// Switches the volume to promises and stamps, or changes the duration of a promise from the next epoch on.
    ///
    /// No engine of 0.8.0 can take part afterwards. The switch starts a new epoch if the volume has had one, so call it
    /// only while the volume is unmounted, or after the lease of a lost writer has ended.
    pub fn use_promises(&mut self, promise_ms: u64) {
        self.epoch += u64::from(self.promise_ms.is_none() && self.epoch > 0);
        self.version += u64::from(self.promise_ms != Some(promise_ms));
        self.promise_ms = Some(promise_ms);
    }

    /// Applies the proposal of a writer.
    ///
    /// # Errors
    /// The proposal is outdated or invalid. Either way the proposer only needs the present record.
    pub fn apply(&mut self, proposal: &Proposal) -> Result<(), RecordError> {
        self.check_not_recovering()?;
        if (proposal.volume, proposal.epoch, proposal.version) != (self.id, self.epoch, self.version) {
            return Err(RecordError::Outdated);
        }
        if self.writer != Some(proposal.copy) || !self.allows(proposal.copy, &proposal.change) {
            return Err(RecordError::InvalidProposal);
        }
        match &proposal.change {
            Change::NextEpoch => self.epoch += 1,
            Change::Open(members) => {
                self.in_sync.clone_from(members);
                self.opened_epoch = self.epoch;
                (self.formatted, self.clean, self.loss_accepted) = (true, false, false);
            }
            Change::InSync(members) => self.in_sync.clone_from(members),
            Change::Size(size_bytes) => self.size_bytes = *size_bytes,
            Change::Close => self.clean = true,
            Change::Resign => {
                self.in_sync.remove(&proposal.copy);
                self.writer = None;
            }
        }
        self.version += 1;
        Ok(())
    }

    /// Returns true if the writer may make this change.
    pub(crate) fn allows(&self, writer: CopyId, change: &Change) -> bool {
        let is_open = self.opened_epoch == self.epoch;
        let is_placed =
            |members: &Members| members.contains_key(&writer) && members.keys().all(|copy| self.copies.contains(copy));
        match change {
            Change::NextEpoch => true,
            Change::Open(members) if self.formatted => {
                let is_member = |(copy, image)| self.in_sync.get(copy) == Some(image);
                !is_open && is_placed(members) && members.iter().all(is_member)
            }
            Change::Open(members) => members.keys().eq([&writer]),
            Change::InSync(members) => is_open && is_placed(members),
            Change::Size(size_bytes) => is_open && *size_bytes == self.wanted_size_bytes,
            Change::Close => is_open,
            Change::Resign => !self.is_last_in_sync(writer),
        }
    }

    fn check_not_recovering(&self) -> Result<(), RecordError> {
        if self.recovering {
            return Err(RecordError::Recovering);
        }
        Ok(())
    }
}
