//! The copies that outlive the replacement of their volume, because they may have data that exists nowhere else.
//!
//! They remain a mirrored volume of their own, whose copies are all set aside. No engine runs for them, and `volume recover` is
//! the way to their files.

use crate::{
    CopyDuty, CopyId, MirroredVolume, PlacedCopy, VolumeRecord, VolumeStatus, WorkId, WorkState, WriterFindings,
};

impl MirroredVolume {
    /// Returns a copy that is set aside, if possible that of the last writer.
    pub(super) fn copy_set_aside(&self) -> Option<(CopyId, &PlacedCopy)> {
        let aside = self.copies.iter().filter(|(_, copy)| copy.duty == CopyDuty::Keep);
        let (id, copy) = aside.max_by_key(|(id, _)| self.record.writer == Some(**id))?;
        Some((*id, copy))
    }
}

impl WorkState {
    /// Returns true if a volume only keeps copies that were replaced.
    pub(super) fn is_kept(&self, mirror: &MirroredVolume) -> bool {
        mirror.record.recovering
            && !mirror.is_deleting
            && (self.volume_record_of(&mirror.volume)).is_some_and(|record| record.is_replaced())
    }

    /// Ends the mirrored volume of a record that was removed, because the node `to` has other files for it. Its copies are
    /// deleted only if they were current, and are replaced in their place.
    pub(crate) fn retire_mirror_of(&mut self, old: &VolumeRecord, to: WorkId) {
        let Some(mut mirror) = self.mirror_of(old).map(|mirror| (**mirror).clone()) else {
            return;
        };
        std::mem::take(&mut mirror.users)
            .into_iter()
            .for_each(|user| self.displace(user));
        let is_in_place = to == old.key.node && self.usable_copies(&mirror).next().is_some();
        for copy in mirror.copies.values_mut().filter(|copy| copy.duty == CopyDuty::Serve) {
            copy.duty = if is_in_place { CopyDuty::Delete } else { CopyDuty::Keep };
        }
        if mirror.copy_set_aside().is_none() {
            Self::begin_deletion(&mut mirror);
        } else {
            mirror.volume.name = self.keep_replaced(old);
            mirror.owner = None;
            mirror.record.begin_recovery();
            (mirror.conversion, mirror.relocation, mirror.handover_since_ns) = (None, None, None);
            (mirror.move_failure, mirror.mount_failure) = (None, None);
            mirror.findings = WriterFindings::default();
        }
        self.write_mirror(mirror);
    }

    /// Forgets the copies that no longer exist, and the volume with the last one that was kept. Returns true if it has changed.
    pub(super) fn advance_kept(&mut self, mut mirror: MirroredVolume) -> bool {
        self.forget_vanished_copies(&mut mirror);
        if mirror.copy_set_aside().is_none() {
            if let Some(record) = self.volume_record_of(&mirror.volume).cloned() {
                self.remove::<VolumeRecord>(&record.key);
            }
            Self::begin_deletion(&mut mirror);
        }
        self.write_mirror(mirror)
    }

    /// Makes a volume that was kept one like any other.
    pub(super) fn end_keeping(&mut self, mirror: &MirroredVolume) {
        let record = self.volume_record_of(&mirror.volume).cloned();
        if let Some(record) = record.filter(|record| record.is_replaced()) {
            self.set_volume_status(&record, VolumeStatus::Active);
        }
    }
}
