//! The choice of a volume's writer: it follows the users, and leaves a node that is down or drained.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::copies::unfit_reason;
use crate::jobs::evaluations::EvaluationCause;
use crate::jobs::instances::MIGRATED;
use crate::{
    Allocation, CopyId, MirroredVolume, PlacedCopy, VolumeKey, VolumeRecord, WorkId, WorkNodeStatus, WorkState,
    mirror_engine_name,
};

/// The longest wait for a writer to unmount a volume. Without that, the next writer has to compare all copies.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(25);

impl MirroredVolume {
    /// Returns the nodes on which it can be mounted without a loss, whether or not they answer.
    pub(super) fn possible_writers(&self) -> BTreeSet<WorkId> {
        let source = self.conversion.as_ref().filter(|_| self.awaits_files());
        let destination = self.relocation.filter(|relocation| relocation.is_switching);
        let only = source
            .map(|source| source.original.node)
            .or(destination.map(|one| one.to));
        let is_possible = |(id, copy): &(CopyId, &PlacedCopy)| {
            let has_data = !(self.record.formatted && self.was_emptied(*id));
            self.record.can_promote(*id) && has_data && only.is_none_or(|only| only == copy.node)
        };
        let has_working = self.served().filter(is_possible).any(|(_, copy)| !copy.is_broken);
        let copies = self.served().filter(is_possible);
        let copies = copies.filter(|(_, copy)| !(has_working && copy.is_broken));
        copies.map(|(_, copy)| copy.node).collect()
    }
}

impl WorkState {
    /// Stops an allocation, which is then placed again.
    pub(super) fn displace(&mut self, id: WorkId) {
        if let Some(allocation) = self.get::<Allocation>(&id).filter(|one| one.is_live()).cloned() {
            self.stop_allocation(&allocation, MIGRATED);
            self.memory.mark(&allocation.job, EvaluationCause::ALLOCATION_STOP);
        }
    }

    pub(super) fn advance_writer(&mut self, mirror: &mut MirroredVolume) {
        self.advance_relocation(mirror);
        let possible = mirror.possible_writers();
        let users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
        let users: Vec<Arc<Allocation>> = users.cloned().collect();
        for user in users.iter().filter(|user| !possible.contains(&user.node)) {
            match user.guarded && mirror.is_stalled_on(user.node) {
                true => self.leave_to_guard(user),
                false => self.displace(user.id),
            }
        }
        let user_node = users.first().map(|user| user.node);
        let wanted = match user_node.or_else(|| self.holder_of(&mirror.volume)) {
            Some(node) => mirror.copy_on(node).filter(|_| possible.contains(&node)),
            None if self.awaits_next_pod(&mirror.volume) => None,
            None => self.writer_without_users(mirror, &possible),
        };
        let Some(wanted) = wanted.filter(|wanted| mirror.record.writer != Some(*wanted)) else {
            mirror.handover_since_ns = None;
            return;
        };
        let since_ns = mirror.handover_since_ns.unwrap_or(self.now_ns());
        if !self.may_end_mount(mirror, since_ns) {
            mirror.handover_since_ns = Some(since_ns);
        } else if mirror.record.promote(wanted).is_ok() {
            mirror.handover_since_ns = None;
        }
    }

    /// Returns true unless a writer, which was asked at `since_ns`, may still unmount its volume cleanly.
    pub(super) fn may_end_mount(&mut self, mirror: &MirroredVolume, since_ns: u64) -> bool {
        let is_mounted = mirror.record.formatted && !mirror.record.clean;
        let can_unmount = (mirror.writer()).is_some_and(|writer| self.is_node_ready(writer.node) && !writer.is_broken);
        !(is_mounted && can_unmount) || self.has_lasted(since_ns, HANDOVER_TIME_MAX)
    }

    /// Returns the copy that should take over a volume which no allocation mounts; none if its writer stays.
    fn writer_without_users(&self, mirror: &MirroredVolume, possible: &BTreeSet<WorkId>) -> Option<CopyId> {
        if self.active_transfers(&mirror.volume).next().is_some() {
            return None;
        }
        let present = mirror.writer().filter(|writer| possible.contains(&writer.node));
        let present = present.and_then(|writer| self.member_node(writer.node));
        let present = present.filter(|node| node.status != WorkNodeStatus::Down && unfit_reason(node).is_none());
        if present.is_some_and(|node| node.is_eligible()) {
            return None;
        }
        let others = possible.iter().filter_map(|node| self.member_node(*node));
        let others = others.filter(|node| node.status == WorkNodeStatus::Ready && unfit_reason(node).is_none());
        let best = others.max_by_key(|node| node.is_eligible());
        mirror.copy_on(best.filter(|node| present.is_none() || node.is_eligible())?.id)
    }

    /// Keeps the ordinary record of a volume on the node of its writer.
    pub(super) fn follow_writer(&mut self, mirror: &MirroredVolume) {
        let old = self.volume_record_of(&mirror.volume).cloned();
        // A volume without a writer stays where it was.
        let first = || mirror.served().next().filter(|_| old.is_none());
        let place = match self.is_kept(mirror) {
            true => mirror.copy_set_aside(),
            false => mirror.record.writer.zip(mirror.writer()).or_else(first),
        };
        let Some((id, copy)) = place else {
            return;
        };
        let key = VolumeKey {
            namespace: mirror.volume.namespace.clone(),
            name: mirror.volume.name.clone(),
            node: copy.node,
        };
        if let Some(old) = old.as_ref().filter(|old| old.key != key) {
            self.remove::<VolumeRecord>(&old.key);
        }
        // The backups of a converted volume have its name, and can be restored into it.
        let original = (mirror.conversion.as_ref()).and_then(|one| self.get::<VolumeRecord>(&one.original));
        let old = old.map(Arc::unwrap_or_clone).unwrap_or_else(|| VolumeRecord {
            create_ns: self.now_ns(),
            job: mirror.owner.as_ref().map(|owner| owner.job.clone()).unwrap_or_default(),
            image: mirror.owner.as_ref().and_then(|owner| owner.image.clone()),
            backup_ns: original.and_then(|original| original.backup_ns),
            ..VolumeRecord::default()
        });
        self.put(VolumeRecord {
            key,
            node_name: copy.node_name.clone(),
            engine_name: mirror_engine_name(id),
            ..old
        });
    }
}
