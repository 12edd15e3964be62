//! The switch of a volume of 0.8.0 to promises and stamps.
//!
//! The engine of a writer can be replaced only while the volume is unmounted. So the switch waits for a moment without users,
//! and until then they keep the leader's lease. All engines restart in that moment, so no copy needs a resync.

use std::sync::Arc;

use revoada_mirror::PROMISE_MS_DEFAULT;

use super::leases::LeaseReason;
use crate::{MirrorRecord, MirrorUpgrade, MirroredVolume, WorkRefused, WorkState};

impl WorkState {
    /// Gives a record promises of the present duration, unless nodes of 0.8.0 may have copies.
    pub(super) fn give_promises(&self, record: &mut MirrorRecord) {
        if !self.is_upgrading() {
            let promise_ms = self.memory.mirrors.promise_ms.or(record.promise_ms);
            record.use_promises(promise_ms.unwrap_or(PROMISE_MS_DEFAULT));
        }
    }

    fn is_unused(&self, mirror: &MirroredVolume) -> bool {
        !mirror.users.iter().any(|id| self.may_allocation_run(*id)) && self.holder_of(&mirror.volume).is_none()
    }

    fn can_upgrade(&self, mirror: &MirroredVolume) -> bool {
        let is_due = mirror.record.promise_ms.is_none() && !self.is_upgrading();
        is_due && self.active_transfers(&mirror.volume).next().is_none()
    }

    /// Returns true if a user that is placed now gets a mount with promises. None stands for a new volume.
    pub(super) fn has_promises_for_next_user(&self, mirror: Option<&Arc<MirroredVolume>>) -> bool {
        mirror.map_or(!self.is_upgrading(), |mirror| {
            let is_upgraded = mirror.record.promise_ms.is_some() || mirror.upgrade.is_some();
            is_upgraded || (self.can_upgrade(mirror) && self.is_unused(mirror))
        })
    }

    pub(super) fn upgrade_if_unused(&self, mirror: &mut MirroredVolume) {
        if self.is_unused(mirror) {
            self.begin_unmount_for_upgrade(mirror);
        }
    }

    /// Has a volume that nothing uses unmounted for its switch, if that is due.
    pub(super) fn begin_unmount_for_upgrade(&self, mirror: &mut MirroredVolume) {
        let may_begin = match mirror.upgrade {
            None => self.can_upgrade(mirror),
            Some(upgrade) => upgrade == MirrorUpgrade::Stopping,
        };
        if may_begin {
            let since_ns = self.now_ns();
            mirror.upgrade = Some(MirrorUpgrade::Unmounting { since_ns });
        }
    }

    /// Stops the users of a volume, which start again after its switch.
    pub(super) fn upgrade_now(&mut self, mut mirror: MirroredVolume) -> Result<(), WorkRefused> {
        self.require_finished_upgrade("the upgrade of a volume")?;
        if mirror.record.promise_ms.is_none() && !self.can_upgrade(&mirror) {
            let name = &mirror.volume.name;
            let reason = format!("the volume {name:?} is being copied; run this again when that has ended");
            return Err(WorkRefused::Conflict(reason));
        }
        let has_effect =
            mirror.record.promise_ms.is_none() || self.lease_reason(&mirror) == Some(LeaseReason::StartedEarlier);
        if has_effect && mirror.upgrade.is_none() {
            mirror.upgrade = Some(MirrorUpgrade::Stopping);
            mirror.users.iter().for_each(|user| self.displace(*user));
            self.write_mirror(mirror);
        }
        Ok(())
    }

    pub(super) fn advance_upgrade(&mut self, mirror: &mut MirroredVolume) {
        self.upgrade_if_unused(mirror);
        let has_promises = mirror.record.promise_ms.is_some();
        if let Some(MirrorUpgrade::Unmounting { since_ns }) = mirror.upgrade
            && (has_promises || !mirror.is_open() || self.may_end_mount(mirror, since_ns))
        {
            mirror.upgrade = None;
        } else if !has_promises {
            return;
        }
        self.give_promises(&mut mirror.record);
    }
}
