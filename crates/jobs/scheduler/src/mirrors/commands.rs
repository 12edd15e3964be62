//! The changes of mirrored volumes that users ask for.

use std::collections::BTreeSet;
use std::time::Duration;

use revoada_core::text::{byte_size, enumerated, shell_word};

use crate::{
    CopyId, MirrorCommand, MirrorOptions, MirroredVolume, NamespacedName, PlacedCopy, WorkId, WorkRefused, WorkState,
};

/// The time for which the acceptance of a loss allows the removal of a node. A removal may wait 20 minutes for other data.
const ACCEPTANCE_TIME: Duration = Duration::from_secs(1_800);

impl WorkState {
    pub(crate) fn run_mirror_command(&mut self, command: MirrorCommand) -> Result<(), WorkRefused> {
        match command {
            MirrorCommand::Report { node, report } => self.report_mirrors(node, report),
            MirrorCommand::BeginTerm {
                cluster_epoch,
                promise_ms,
            } => {
                self.memory.mirrors.promise_ms = Some(promise_ms);
                self.begin_mirror_term(cluster_epoch);
            }
            MirrorCommand::AcceptLapse(volume) => self.accept_lapse(volume),
            MirrorCommand::NoteStop(node) => self.note_stopped_writers(node),
            MirrorCommand::Upgrade(volume) => self.upgrade_now(self.mirror_to_change(&volume)?)?,
            MirrorCommand::Grow { volume, size_bytes } => {
                let mut mirror = self.mirror_to_change(&volume)?;
                self.grow_mirror(&mut mirror, size_bytes)?;
                self.write_mirror(mirror);
            }
            MirrorCommand::Move { volume, to } => {
                let companions = self.companions_of(&volume).into_iter().map(|one| (*one).clone());
                for mut mirror in Vec::from_iter([self.mirror_to_change(&volume)?].into_iter().chain(companions)) {
                    mirror.move_failure = None;
                    match to {
                        Some(to) => self.begin_relocation(&mut mirror, to)?,
                        None => (mirror.relocation, mirror.vacated) = (None, mirror.relocation.map(|one| one.to)),
                    }
                    self.write_mirror(mirror);
                }
            }
            MirrorCommand::AcceptLoss { volume, from } => self.accept_loss(self.mirror_to_change(&volume)?, from)?,
            MirrorCommand::Switch(is_enabled) => self.set_mirror_switch(is_enabled)?,
            MirrorCommand::Convert(conversion) => self.convert_existing(&conversion)?,
            MirrorCommand::AcceptRemoval(node) => {
                for mirror in Vec::from_iter(self.live_mirrors().cloned()) {
                    let mut mirror = (*mirror).clone();
                    for copy in mirror.copies.values_mut().filter(|copy| copy.node == node) {
                        copy.loss_accepted_ns = Some(self.now_ns());
                    }
                    self.put(mirror);
                }
            }
        }
        Ok(())
    }

    pub(super) fn mirror_to_change(&self, volume: &NamespacedName) -> Result<MirroredVolume, WorkRefused> {
        let NamespacedName { namespace, name } = volume;
        self.find_volumes(namespace, name, None)?;
        let mirror = self.mirror_named(namespace, name).map(|mirror| (**mirror).clone());
        mirror.ok_or_else(|| WorkRefused::Invalid(format!("the volume {name:?} is not mirrored")))
    }

    pub(super) fn grow_mirror(&self, mirror: &mut MirroredVolume, size_bytes: u64) -> Result<(), WorkRefused> {
        let refused = |reason: String| {
            let (name, size) = (&mirror.volume.name, byte_size(size_bytes));
            WorkRefused::Invalid(format!("the volume {name:?} cannot get the size {size}: {reason}"))
        };
        if mirror.options.is_thin() {
            return Err(refused(
                "it has no size, and uses what its files use; `revoada volume unmirror` makes it ordinary".to_owned(),
            ));
        }
        let size_bytes = MirrorOptions::checked_size(size_bytes).map_err(|error| refused(error.to_string()))?;
        let more_bytes = size_bytes.saturating_sub(mirror.record.wanted_size_bytes);
        for node in mirror.served().filter_map(|(_, copy)| self.member_node(copy.node)) {
            let free_bytes = self.free_mirror_bytes(node);
            if free_bytes < more_bytes {
                let reason = format!("{} has room for only {} more", node.name, byte_size(free_bytes));
                return Err(refused(reason));
            }
        }
        let mut record = mirror.record.clone();
        record.grow(size_bytes).map_err(|error| refused(error.to_string()))?;
        mirror.record = record;
        Ok(())
    }

    /// Returns the reason why a node must not be removed: it has the last copies in sync. The nodes `leaving` are being
    /// removed too.
    pub fn removal_refusal(&self, node: WorkId, leaving: &BTreeSet<WorkId>, now_ns: u64) -> Option<String> {
        let name = &self.member_node(node)?.name;
        let is_last = |mirror: &&std::sync::Arc<MirroredVolume>| {
            let Some((id, own)) = mirror.served().find(|(_, copy)| copy.node == node) else {
                return false;
            };
            let accepted_for_ns = own.loss_accepted_ns.map(|since_ns| now_ns.abs_diff(since_ns));
            // A copy whose node is down may be dropped at any moment while this one is up.
            let stands_in = |(other, copy): (CopyId, &PlacedCopy)| {
                other != id
                    && mirror.is_in_sync(other)
                    && !leaving.contains(&copy.node)
                    && (self.is_node_ready(copy.node) || !self.is_node_ready(node))
            };
            (mirror.record.recovering || mirror.is_in_sync(id))
                && !mirror.served().any(stands_in)
                && accepted_for_ns.is_none_or(|span_ns| span_ns > crate::settle::nanoseconds(ACCEPTANCE_TIME))
        };
        let volumes = self.live_mirrors().filter(is_last).map(|mirror| mirror.as_arguments());
        let volumes: Vec<String> = volumes.collect();
        (!volumes.is_empty()).then(|| {
            format!(
                "{name} has the last copy in sync of the mirrored volume {}: wait until `revoada volume list -A` shows \
                 another one, or give that data up with `revoada remove {} --accept-loss` or `revoada leave --accept-loss`",
                enumerated(&volumes),
                shell_word(name)
            )
        })
    }
}
