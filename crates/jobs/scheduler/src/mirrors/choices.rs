//! The memory of `--accept-loss`, which has to outlive the restore of an older snapshot.
//!
//! Epochs cannot tell which copy an operator has chosen: one that was absent may know a higher epoch than the choice got. So the
//! label beside each copy has the time of the last choice, and a copy that was given up says so itself once its node is back.

use std::collections::BTreeSet;

use crate::{CopyId, CopyLabel, CopyReport, MirroredVolume, WorkRefused, WorkState};

impl WorkState {
    fn labels_of(&self, mirror: &MirroredVolume) -> Vec<(CopyId, &CopyLabel)> {
        let copies = self.memory.mirrors.reports.values().flat_map(|report| report.iter());
        let own =
            copies.filter(|(_, copy)| (copy.report.as_ref()).is_some_and(|one| one.header.volume == mirror.record.id));
        own.filter_map(|(id, copy)| Some((*id, copy.label.as_ref()?))).collect()
    }

    /// Returns the time of the last choice that a copy has stored.
    pub(super) fn last_stored_choice_ns(&self, mirror: &MirroredVolume) -> Option<u64> {
        self.labels_of(mirror)
            .into_iter()
            .filter_map(|(_, label)| label.chosen_ns)
            .max()
    }

    /// Returns the copies that were given up, by their own label or by that of another.
    pub(super) fn abandoned_copies(&self, mirror: &MirroredVolume) -> BTreeSet<CopyId> {
        let (labels, last_ns) = (self.labels_of(mirror), self.last_stored_choice_ns(mirror));
        let abandoned = labels
            .into_iter()
            .filter(|(_, label)| label.is_set_aside || label.chosen_ns < last_ns);
        abandoned.map(|(id, _)| id).collect()
    }

    /// Notes that an operator has chosen a copy now. A node of 0.8.0 would drop the time, and its copy would look abandoned.
    pub(super) fn note_choice(&self, mirror: &mut MirroredVolume) {
        if self.is_upgrading() {
            return;
        }
        let last_ns = mirror.chosen_ns.max(self.last_stored_choice_ns(mirror));
        mirror.chosen_ns = Some(
            last_ns
                .map_or(0, |last_ns| last_ns.saturating_add(1))
                .max(self.now_ns()),
        );
    }

    /// Returns the copy for an operator who names none: the newest that was never given up. None leaves the choice to the record.
    pub(super) fn default_choice(
        &self,
        mirror: &MirroredVolume,
        reports: &[CopyReport],
    ) -> Result<Option<CopyId>, WorkRefused> {
        let abandoned = self.abandoned_copies(mirror);
        let others = reports.iter().filter(|report| !abandoned.contains(&report.header.copy));
        let others = Vec::from_iter(others.cloned());
        if others.len() == reports.len() || self.is_kept(mirror) {
            return Ok(None);
        }
        let accepted = mirror.record.clone().accept_loss(&others, None).map_err(|_| {
            WorkRefused::Conflict(format!(
                "only copies of {:?} that were set aside are usable: start a node that has another one, or choose one of them \
                 with --from NODE",
                mirror.volume.name
            ))
        })?;
        Ok(Some(accepted.survivor))
    }
}
