//! Volumes whose records may be older than their copies, and the operator's way out when the newest copy is gone.
//!
//! After `recover --quorum-lost` or a restore, a record may list a copy as in sync that was dropped later. So nothing mounts
//! the volume until the headers of all its copies have shown which one is current.

use revoada_core::text::enumerated;
use revoada_mirror::RecoveryWait;

use super::copies::unfit_reason;
use crate::limits::MIRRORS_MAX;
use crate::{
    CopyDuty, CopyId, CopyLabel, CopyReport, MirrorRecord, MirroredVolume, NamespacedName, PlacedCopy, VolumeId,
    VolumeStatus, WorkId, WorkNode, WorkRefused, WorkState,
};

/// Follows the name of a volume that was found while another one had that name.
const FOUND: &str = ".found-";

impl WorkState {
    /// Stops trusting the records of all volumes.
    pub(crate) fn distrust_mirrors(&mut self) {
        for mirror in Vec::from_iter(self.live_mirrors().cloned()) {
            self.distrust((*mirror).clone());
        }
    }

    fn distrust(&mut self, mut mirror: MirroredVolume) {
        mirror.record.begin_recovery();
        // Any of them may have become the writer since.
        if !self.is_upgrading() {
            mirror.unstopped.extend(mirror.copies.values().map(|copy| copy.node));
        }
        (mirror.relocation, mirror.handover_since_ns) = (None, None);
        mirror.cluster_epoch = mirror.cluster_epoch.max(self.memory.mirrors.cluster_epoch);
        // An operator may have continued with a retired copy since. Those that are not needed are found again later.
        mirror.copies.retain(|_, copy| copy.duty != CopyDuty::Delete);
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

    /// Returns true if the record or a label says that a copy was given up.
    fn is_set_aside(&self, mirror: &MirroredVolume, copy: CopyId) -> bool {
        mirror.copies.get(&copy).is_some_and(|copy| copy.duty == CopyDuty::Keep)
            || self.abandoned_copies(mirror).contains(&copy)
    }

    /// Returns true until every node that is up has reported its copies. No header names one that an operator has chosen later.
    fn lacks_reports(&self) -> bool {
        self.all::<WorkNode>().any(|node| {
            let has_reported = self.memory.mirrors.reports.contains_key(&node.id);
            !has_reported && self.is_node_ready(node.id) && unfit_reason(node).is_none()
        })
    }

    pub(super) fn try_to_finish_recovery(&self, mirror: &mut MirroredVolume) {
        let reports = self.reports_about(mirror);
        let plain: Vec<CopyReport> = reports.iter().map(|(_, report)| report.clone()).collect();
        // A copy that was set aside may have the highest epoch, and still lack the newest writes.
        let mut record = mirror.record.clone();
        let writer = record.finish_recovery(&plain);
        let is_current = writer.is_ok_and(|writer| !self.is_set_aside(mirror, writer));
        if !is_current || self.lacks_reports() {
            return;
        }
        // A resync would overwrite them.
        for abandoned in self.abandoned_copies(mirror) {
            let _ = record.retire(abandoned);
        }
        mirror.record = record;
        mirror.chosen_ns = mirror.chosen_ns.max(self.last_stored_choice_ns(mirror));
        self.place_reported(mirror, &reports);
    }

    /// Returns the reason why a volume still waits after a recovery.
    pub(super) fn recovery_wait(&self, mirror: &MirroredVolume) -> String {
        let reports = Vec::from_iter(self.reports_about(mirror).into_iter().map(|(_, report)| report));
        let describe = |id: &CopyId| match mirror.copies.get(id) {
            Some(copy) => format!("the copy on {}", copy.node_name),
            None => format!("the copy {id} on a node that is not known"),
        };
        let prefix = format!("{}{FOUND}", mirror.volume.name);
        let mut found = self
            .live_mirrors()
            .filter(|one| one.volume.namespace == mirror.volume.namespace);
        let found = found.find(|one| one.volume.name.starts_with(&prefix)).map(|one| {
            format!(
                "; the volume {:?} had this name too, and may have the newer data",
                one.volume.name
            )
        });
        let reason = match mirror.record.clone().finish_recovery(&reports) {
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
            Ok(copy) if self.is_set_aside(mirror, copy) => format!(
                "the cluster was recovered or restored, and cannot tell whether {}, which was set aside, or another one \
                 is current, so choose one with --from NODE",
                describe(&copy)
            ),
            Ok(_) => "the cluster was recovered or restored, and checks the copies".to_owned(),
        };
        reason + &found.unwrap_or_default()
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
        let chosen = match chosen {
            Some(named) => Some(named?),
            None => self.default_choice(&mirror, &plain)?,
        };
        mirror.record.accept_loss(&plain, chosen).map_err(|error| {
            WorkRefused::Conflict(format!(
                "{error}: start a node that has a copy, or run: revoada volume restore {}",
                mirror.as_arguments()
            ))
        })?;
        self.place_reported(&mut mirror, &reports);
        (mirror.relocation, mirror.handover_since_ns) = (None, None);
        self.note_choice(&mut mirror);
        self.end_keeping(&mirror);
        self.write_mirror(mirror);
        Ok(())
    }

    /// Returns the name for a volume that was found. It gets its own back, unless that stands for other data.
    fn claim_name(&mut self, label: &CopyLabel, id: VolumeId) -> NamespacedName {
        let volume = &label.volume;
        let namesakes = Vec::from_iter(self.volumes_named(&volume.namespace, &volume.name).cloned());
        let is_taken = namesakes.iter().any(|one| {
            let is_stale = label.converted_from.as_ref() == Some(&one.engine_name);
            one.is_mirrored() || (one.status == VolumeStatus::Active && !one.missing && !is_stale)
        });
        if is_taken {
            return NamespacedName::new(&volume.namespace, format!("{}{FOUND}{:08x}", volume.name, id.0 >> 32));
        }
        for namesake in &namesakes {
            let users = Vec::from_iter(self.allocations_using(namesake).iter().map(|one| one.id));
            users.into_iter().for_each(|user| self.displace(user));
        }
        self.set_namesakes_aside(volume, id);
        self.drop_claims_on(volume);
        volume.clone()
    }

    /// Records the volumes of which nodes have copies and the cluster has no record, because a restored snapshot is older.
    pub(super) fn record_found_mirrors(&mut self) {
        let reports = self.memory.mirrors.reports.clone();
        for (node, copies) in reports.iter() {
            for (id, copy) in copies.iter() {
                let Some((label, report)) = copy.label.as_ref().zip(copy.report.as_ref()) else {
                    continue;
                };
                let header = &report.header;
                if header.state.usable_epoch().is_none()
                    || self.get::<MirroredVolume>(&header.volume).is_some()
                    || self.all::<MirroredVolume>().len() >= MIRRORS_MAX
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
                let volume = self.claim_name(label, header.volume);
                self.distrust(MirroredVolume {
                    volume,
                    options: label.options,
                    owner: label.owner.clone(),
                    converted_from: label.converted_from.clone(),
                    record,
                    copies: [(*id, placed)].into(),
                    ..MirroredVolume::default()
                });
            }
        }
    }
}
