//! The import or restore of a mirrored volume.
//!
//! The volume stays untouched, and its services run, until its successor has all files:
//!
//! 1. The transfer fills an ordinary volume, as it always does. Its node counts the files.
//! 2. A mirrored volume with one copy and a name of its own is filled from that, by a conversion.
//! 3. The transfer goes back to [`TransferPhase::Stopping`], and the services stop.
//! 4. One commit gives the successor the name and the options of the volume, and retires the former copies.
//!
//! So a failure at any step only has to delete what is new. Rejected: to switch first and undo that on a failure. The services
//! would be down for every attempt, and the way back could fail too.

use std::sync::Arc;

use super::conversion::key_aside;
use crate::{
    MIRROR_ENGINE_PREFIX, MirrorOptions, MirroredVolume, NamespacedName, TransferPhase, VolumeFootprint, VolumeKey,
    VolumeRecord, VolumeTransfer, WorkRefused, WorkState,
};

impl VolumeTransfer {
    /// Returns true if it gives a mirrored volume other files.
    pub(crate) fn replaces_mirror(&self) -> bool {
        self.is_import && self.is_of_mirror()
    }

    /// Returns true if it copies the files of a mirrored volume into an ordinary one.
    pub fn unmirrors(&self) -> bool {
        !self.is_import && self.is_of_mirror()
    }

    pub(crate) fn is_of_mirror(&self) -> bool {
        (self.original.as_ref()).is_some_and(|original| original.engine_name.starts_with(MIRROR_ENGINE_PREFIX))
    }

    /// Returns true while the replacement of a mirrored volume waits only for the end of its users.
    fn awaits_switch(&self) -> bool {
        self.phase == TransferPhase::Stopping && !self.target.engine_name.is_empty()
    }

    /// Returns true while nothing may use the volume.
    pub(crate) fn holds_users(&self) -> bool {
        self.is_active() && (!self.replaces_mirror() || self.awaits_switch())
    }

    /// Returns the name that the successor has until the switch.
    fn incoming_name(&self) -> String {
        format!("{}.incoming-{}", self.volume.name, self.id.short())
    }
}

impl WorkState {
    fn successor_of(&self, transfer: &VolumeTransfer) -> Option<&Arc<MirroredVolume>> {
        self.mirror_named(&transfer.volume.namespace, &transfer.incoming_name())
    }

    /// Returns true if an active transfer has filled its target, and the scheduler takes its further steps.
    pub(crate) fn is_past_copying(&self, transfer: &VolumeTransfer) -> bool {
        transfer.replaces_mirror() && (transfer.awaits_switch() || self.successor_of(transfer).is_some())
    }

    /// Returns the transfer to which a successor belongs, or the ordinary volume from which that is filled.
    fn transfer_that_fills(&self, namespace: &str, name: &str) -> Option<&Arc<VolumeTransfer>> {
        self.all::<VolumeTransfer>()
            .find(|one| one.is_active() && one.volume.namespace == namespace && name.starts_with(&one.incoming_name()))
    }

    /// Returns true for a volume that an import or a restore is filling under its incoming name.
    pub(super) fn is_successor(&self, mirror: &MirroredVolume) -> bool {
        (self.transfer_that_fills(&mirror.volume.namespace, &mirror.volume.name)).is_some()
    }

    /// Refuses to change a volume that belongs to a transfer.
    pub(crate) fn refuse_if_incoming(&self, key: &VolumeKey) -> Result<(), WorkRefused> {
        let Some(transfer) = self.transfer_that_fills(&key.namespace, &key.name) else {
            return Ok(());
        };
        Err(WorkRefused::Conflict(format!(
            "the volume {:?} belongs to an import or a restore; wait, or run: revoada volume cancel {}",
            key.name,
            crate::volumes::commands::as_arguments(&key.namespace, &transfer.volume.name)
        )))
    }

    /// Returns the reason why the target's node cannot have the successor beside the present copies.
    pub(crate) fn successor_obstacle(&self, transfer: &VolumeTransfer) -> Option<String> {
        let old = self.mirror_named(&transfer.volume.namespace, &transfer.volume.name);
        let old = old.filter(|_| !transfer.precedes_snapshot && !transfer.unmirrors())?;
        let obstacle = self.copy_obstacle(self.member_node(transfer.target.node)?, old.reserved_bytes())?;
        Some(format!(
            "the mirrored volume {:?} keeps its copies until a new one is filled, and {} {obstacle}; make room there, or \
             choose another node: with --to for a restore, or else with `revoada volume move {} --to NODE`",
            old.volume.name,
            transfer.target.node_name,
            old.as_arguments()
        ))
    }

    /// Goes on with a transfer whose target has all files.
    pub(crate) fn begin_successor(&mut self, transfer: VolumeTransfer, footprint: Option<VolumeFootprint>) {
        let Some(old) = (self.mirror_named(&transfer.volume.namespace, &transfer.volume.name)).cloned() else {
            return self.fail_transfer(transfer.id, "the volume was deleted");
        };
        let (size_bytes, node) = (old.record.wanted_size_bytes, transfer.target.node);
        if let Some(footprint) = footprint
            && let Some(misfit) = footprint.misfit(size_bytes)
        {
            let reason = format!(
                "{misfit}; first run: revoada volume grow {} --size {}",
                old.as_arguments(),
                footprint.sufficient_size(size_bytes)
            );
            return self.fail_transfer(transfer.id, &reason);
        }
        if transfer.precedes_snapshot {
            return self.begin_switch(transfer);
        }
        let volume = NamespacedName::new(&transfer.volume.namespace, transfer.incoming_name());
        self.put(VolumeRecord {
            key: VolumeKey {
                name: volume.name.clone(),
                ..transfer.key_on(node)
            },
            node_name: transfer.target.node_name.clone(),
            engine: transfer.filled.engine.clone(),
            engine_name: transfer.target.engine_name.clone(),
            create_ns: self.now_ns(),
            ..VolumeRecord::default()
        });
        // The other nodes need no room for more copies before the former ones are deleted.
        let options = MirrorOptions {
            size_bytes: old.reserved_bytes(),
            copies: 1,
            min_copies: 1,
        };
        let successor = self.new_mirror(volume, options, node);
        self.write_mirror(successor);
        self.put(transfer);
    }

    fn begin_switch(&mut self, mut transfer: VolumeTransfer) {
        transfer.phase = TransferPhase::Stopping;
        self.stop_users_for(&transfer);
        self.put(transfer);
    }

    /// Takes the steps that follow the filling of the targets.
    pub(super) fn advance_replacements(&mut self) {
        let transfers = self.all::<VolumeTransfer>();
        let transfers = transfers.filter(|one| one.is_active() && self.is_past_copying(one));
        for transfer in Vec::from_iter(transfers.map(|one| VolumeTransfer::clone(one))) {
            let successor = self.successor_of(&transfer).cloned();
            let of_successor = || self.successor_failure(successor.as_deref()?);
            if let Some(reason) = self.transfer_problem(&transfer).or_else(of_successor) {
                self.fail_transfer(transfer.id, &reason);
            } else if transfer.awaits_switch() {
                if !self.has_running_users(&transfer) {
                    self.switch(transfer, successor);
                }
            } else if successor.is_some_and(|one| !one.awaits_files()) {
                self.begin_switch(transfer);
                // No report follows if the volume has no users.
                self.memory.mirrors.due_ns = Some(self.now_ns());
            }
        }
    }

    fn successor_failure(&self, successor: &MirroredVolume) -> Option<String> {
        let conversion = successor.conversion.as_ref();
        if successor.record.recovering {
            Some("the cluster was recovered meanwhile".to_owned())
        } else if conversion.is_none_or(|one| self.get::<VolumeRecord>(&one.original).is_none()) {
            Some("its node has lost the new files".to_owned())
        } else {
            successor.fill_failure().cloned()
        }
    }

    fn switch(&mut self, transfer: VolumeTransfer, successor: Option<Arc<MirroredVolume>>) {
        let key = transfer.key_on(transfer.target.node);
        let old = self.mirror_named(&key.namespace, &key.name).cloned();
        let Some(node) = self.member_node(key.node).cloned() else {
            return self.fail_transfer(transfer.id, "its node was removed");
        };
        self.complete_transfer(transfer, &node);
        let Some((old, successor)) = old.zip(successor) else {
            return;
        };
        self.remove_records_of(&successor);
        let mut new = MirroredVolume {
            volume: old.volume.clone(),
            options: old.options,
            owner: old.owner.clone(),
            wants_third_copy: old.wants_third_copy,
            ..MirroredVolume::clone(&successor)
        };
        new.record.set_min_copies(old.options.min_copies);
        // The volume may have grown meanwhile. A thin one reserves nothing, and stays as it is.
        let _ = new.record.grow(old.reserved_bytes());
        if let Some(conversion) = &mut new.conversion {
            conversion.original = key_aside(&key, new.record.id);
        }
        self.set_namesakes_aside(&new.volume, new.record.id);
        self.drop_claims_on(&new.volume);
        self.write_mirror(new);
    }

    /// Has the successor of a transfer that has failed deleted. The transfer itself deletes its target.
    pub(crate) fn discard_successor(&mut self, transfer: &VolumeTransfer) {
        if let Some(mut successor) = self.successor_of(transfer).map(|one| MirroredVolume::clone(one)) {
            self.remove_records_of(&successor);
            Self::begin_deletion(&mut successor);
            self.put(successor);
        }
    }

    /// Removes the two records that list a successor and its ordinary volume under the incoming name.
    fn remove_records_of(&mut self, successor: &MirroredVolume) {
        let own = self.volume_record_of(&successor.volume).map(|own| own.key.clone());
        let ordinary = successor.conversion.as_ref().map(|one| one.original.clone());
        for key in own.into_iter().chain(ordinary) {
            self.remove::<VolumeRecord>(&key);
        }
    }
}
