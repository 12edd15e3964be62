//! Volumes whose records may be older than their copies, and the operator's way out when the newest copy is gone.
//!
//! After `recover --quorum-lost` or a restore, a record may list a copy as in sync that was dropped later. So nothing mounts
//! the volume until the headers of all its copies have shown which one is current.

use std::collections::BTreeSet;

use revoada_core::text::enumerated;
use revoada_mirror::RecoveryWait;

use crate::limits::MIRRORS_MAX;
use crate::{
    CopyDuty, CopyId, CopyReport, MirrorRecord, MirroredVolume, PlacedCopy, VolumeStatus, WorkId, WorkRefused,
    WorkState,
};

impl WorkState {
    /// Stops trusting the records of all volumes.
    pub(in crate::scheduler) fn distrust_mirrors(&mut self) {
        for mirror in Vec::from_iter(self.live_mirrors().cloned()) {
            self.distrust((*mirror).clone());
        }
    }

    fn distrust(&mut self, mut mirror: MirroredVolume) {
        mirror.record.begin_recovery();
        (mirror.relocation, mirror.handover_since_ns) = (None, None);
        mirror.cluster_epoch = mirror.cluster_epoch.max(self.memory.mirrors.cluster_epoch);
        // An operator may have continued with a retired copy since. Those that are not needed are found again later.
        mirror.copies.retain(|_, copy| copy.duty == CopyDuty::Serve);
        self.write_mirror(mirror);
    }

    pub(super) fn begin_mirror_term(&mut self, cluster_epoch: u64) {
        self.memory.mirrors.cluster_epoch = cluster_epoch;
        let older = self
            .live_mirrors()
            .filter(|mirror| mirror.cluster_epoch != cluster_epoch);
        for mirror in Vec::from_iter(older.cloned()) {
            self.distrust(MirroredVolume {
                cluster_epoch,
                ..(*mirror).clone()
            });
        }
    }

    /// Returns the reports about the copies of a volume, with their nodes, as far as those answer.
    fn reports_about(&self, mirror: &MirroredVolume) -> Vec<(WorkId, CopyReport)> {
        let nodes = self.memory.mirrors.reports.iter();
        let nodes = nodes.filter(|(node, _)| self.is_node_ready(**node));
        let copies = nodes.flat_map(|(node, report)| report.values().map(move |copy| (*node, copy)));
        let reports = copies.filter_map(|(node, copy)| Some((node, copy.report.as_ref()?)));
        let own = reports.filter(|(_, report)| report.header.volume == mirror.record.id);
        own.map(|(node, report)| (node, report.clone())).collect()
    }

    /// Gives each copy that the protocol has after a recovery its node.
    fn place_reported(&self, mirror: &mut MirroredVolume, reports: &[(WorkId, CopyReport)]) {
        for (node, report) in reports {
            let node_name = self.member_node(*node).map(|node| node.name.clone());
            let copy = mirror.copies.entry(report.header.copy).or_default();
            (copy.node, copy.node_name) = (*node, node_name.unwrap_or_default());
        }
        let writer_node = mirror.writer().map(|writer| writer.node);
        for (id, copy) in &mut mirror.copies {
            // A node serves one copy of a volume.
            if Some(copy.node) == writer_node && mirror.record.writer != Some(*id) {
                let _ = mirror.record.retire(*id);
            }
            copy.duty = match mirror.record.copies.contains(id) {
                true => CopyDuty::Serve,
                false => CopyDuty::Keep,
            };
        }
    }

    pub(super) fn try_to_finish_recovery(&self, mirror: &mut MirroredVolume) {
        let reports = self.reports_about(mirror);
        let plain: Vec<CopyReport> = reports.iter().map(|(_, report)| report.clone()).collect();
        if mirror.record.finish_recovery(&plain).is_ok() {
            self.place_reported(mirror, &reports);
        }
    }

    /// Returns the reason why a volume still waits after a recovery.
    pub(super) fn recovery_wait(&self, mirror: &MirroredVolume) -> String {
        let reports = Vec::from_iter(self.reports_about(mirror).into_iter().map(|(_, report)| report));
        let describe = |id: &CopyId| match mirror.copies.get(id) {
            Some(copy) => format!("the copy on {}", copy.node_name),
            None => format!("the copy {id} on a node that is not known"),
        };
        match mirror.record.clone().finish_recovery(&reports) {
            Err(RecoveryWait::Absent(copies)) => format!(
                "the cluster was recovered or restored, and has not heard from {}, which may have newer writes",
                enumerated(&Vec::from_iter(copies.iter().map(describe)))
            ),
            Err(RecoveryWait::Unusable(copy)) => {
                format!(
                    "the cluster was recovered or restored, and {} is incomplete",
                    describe(&copy)
                )
            }
            Ok(_) => "the cluster was recovered or restored, and checks the copies".to_owned(),
        }
    }

    pub(super) fn accept_loss(&mut self, mut mirror: MirroredVolume, from: Option<WorkId>) -> Result<(), WorkRefused> {
        let name = mirror.volume.name.clone();
        let is_working = |(_, copy): &(CopyId, &PlacedCopy)| copy.problem.is_none();
        if let Some((_, copy)) = self.usable_copies(&mirror).find(is_working) {
            return Err(WorkRefused::Conflict(format!(
                "the copy of {name:?} on {} is in sync and answers, so nothing has to be given up",
                copy.node_name
            )));
        }
        let reports = self.reports_about(&mirror);
        let chosen = from.map(|from| {
            let there = reports.iter().filter(|(node, _)| *node == from);
            let newest = there.max_by_key(|(_, report)| report.header.state.usable_epoch());
            let absent = || WorkRefused::Invalid(format!("that node does not answer, or has no copy of {name:?}"));
            newest.map(|(_, report)| report.header.copy).ok_or_else(absent)
        });
        let plain: Vec<CopyReport> = reports.iter().map(|(_, report)| report.clone()).collect();
        mirror
            .record
            .accept_loss(&plain, chosen.transpose()?)
            .map_err(|error| {
                WorkRefused::Conflict(format!(
                    "{error}: start a node that has a copy, or run: revoada volume restore {}",
                    mirror.as_arguments()
                ))
            })?;
        self.place_reported(&mut mirror, &reports);
        (mirror.relocation, mirror.handover_since_ns) = (None, None);
        self.write_mirror(mirror);
        Ok(())
    }

    /// Records the volumes of which nodes have copies and the cluster has no record, because a restored snapshot is older.
    pub(super) fn record_found_mirrors(&mut self) {
        let reports = self.memory.mirrors.reports.clone();
        let mut seen = BTreeSet::new();
        for (node, copies) in reports.iter() {
            for (id, copy) in copies.iter() {
                let Some((label, report)) = copy.label.as_ref().zip(copy.report.as_ref()) else {
                    continue;
                };
                let (header, volume) = (&report.header, &label.volume);
                let has_data = |state: &Self| {
                    let mut named = state.volumes_named(&volume.namespace, &volume.name);
                    named.any(|one| one.is_mirrored() || (one.status == VolumeStatus::Active && !one.missing))
                };
                if header.state.usable_epoch().is_none()
                    || !seen.insert(header.volume)
                    || self.get::<MirroredVolume>(&header.volume).is_some()
                    || self.all::<MirroredVolume>().len() >= MIRRORS_MAX
                    || has_data(self)
                {
                    continue;
                }
                let Some(node) = self.member_node(*node).cloned() else {
                    continue;
                };
                let mut record = MirrorRecord::new(header.volume, header.size_bytes, label.options.min_copies);
                let _ = record.place(*id);
                let placed = PlacedCopy {
                    node: node.id,
                    node_name: node.name.clone(),
                    duty: CopyDuty::Serve,
                    ..PlacedCopy::default()
                };
                self.set_namesakes_aside(volume, header.volume);
                self.drop_claims_on(volume);
                self.distrust(MirroredVolume {
                    volume: volume.clone(),
                    options: label.options,
                    record,
                    copies: [(*id, placed)].into(),
                    ..MirroredVolume::default()
                });
            }
        }
    }
}
