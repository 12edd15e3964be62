//! The reason why a replica does not work after an outage. The scheduler has decided that it does not; this only explains it.

use std::sync::Arc;

use super::Outage;
use crate::jobs::instances::GroupPlacer;
use crate::placement::ranking::{NodeQuery, PromisedRoom};
use crate::volumes::data_claims::{DataPin, NAMED_VOLUME};
use crate::{Allocation, CopyCondition, CopySummary, JobRecord, MirroredVolume, PlacementMetrics, WorkState};

/// The reason why a group has fewer working replicas after an outage.
#[derive(Debug, Clone, PartialEq)]
pub enum OutageCause {
    /// No leader replaces replicas or renews leases.
    NoMajority,
    /// Only a failing node has its data.
    Data {
        /// Its named volumes.
        volumes: Vec<String>,
        /// The folders that its image declares as volumes.
        image_folders: Vec<String>,
        /// Its paths of the node, its host volumes, and `ephemeral disk`.
        paths: Vec<String>,
    },
    /// It shares a path of a failing node with another service.
    SharedPath,
    /// No other node has a copy in sync of this mirrored volume.
    NoCopy(String),
    /// A mirrored volume has fewer copies in sync than its writes wait for.
    TooFewCopies {
        /// Its name.
        volume: String,
        /// The number that its writes wait for.
        min_copies: u32,
    },
    /// It must never run twice and has no lease, so it waits for an operator.
    UnconfirmedEnd,
    /// It is a global service, and no other node runs it.
    LastNode,
    /// No other node takes it.
    NoNode {
        /// The reasons of the nodes that may have its data.
        metrics: PlacementMetrics,
        /// A mirrored volume of it, if only the nodes with a copy count.
        mirror: Option<String>,
    },
    /// It waits for something else, in the scheduler's words; empty if there are none.
    Waiting(String),
}

impl WorkState {
    pub(super) fn mirrors_used_by<'a>(&'a self, user: &'a Allocation) -> impl Iterator<Item = &'a Arc<MirroredVolume>> {
        let mirrors = self.all::<MirroredVolume>().take_while(|_| user.forbids_overlap());
        mirrors.filter(|mirror| mirror.users.contains(&user.id))
    }

    /// Returns true if a copy on a node that stays is catching up.
    pub(super) fn is_filling(&self, mirror: &MirroredVolume, outage: &Outage) -> bool {
        let summary = self.mirror_summary(mirror);
        let is_filled = |copy: &CopySummary| copy.state == CopyCondition::Resyncing;
        let mut copies = summary.copies.iter();
        copies.any(|copy| is_filled(copy) && !outage.nodes.contains(&copy.node_id))
    }

    /// Returns the reason why a replica that has a node cannot write.
    pub(super) fn stall_of(&self, replica: &Allocation) -> Option<OutageCause> {
        let mut demanding = self.mirrors_used_by(replica).filter(|one| one.options.min_copies > 1);
        let short = demanding
            .find(|mirror| self.mirror_summary(mirror).usable_copies().count() < mirror.options.min_copies as usize)?;
        Some(OutageCause::TooFewCopies {
            volume: short.volume.name.clone(),
            min_copies: short.options.min_copies,
        })
    }

    /// Returns the reason why a replica of this state has no successor `after` an outage.
    pub(super) fn cause_of(&self, lost: &Allocation, outage: &Outage, after: &mut Self) -> OutageCause {
        let version = after.newest_version(&lost.job).cloned();
        let Some(version) = version.filter(|version| version.job.group(&lost.group).is_some()) else {
            return after.wait_of(lost);
        };
        if version.job.is_per_node(&lost.group) {
            return OutageCause::LastNode;
        }
        let mut placer = GroupPlacer::new(after, &version, &lost.group);
        let pin = placer.pin(after, lost.index, None);
        let is_bound = |pin: &&DataPin| pin.only_node().is_some_and(|node| outage.nodes.contains(&node));
        if let Some(pin) = pin.as_ref().filter(is_bound) {
            return after.data_cause(pin);
        }
        let companion = pin.is_none().then(|| placer.ties.companion(after, lost.index));
        let companion = companion.flatten().map(|companion| companion.node);
        if companion.is_some_and(|node| outage.nodes.contains(&node)) {
            return OutageCause::SharedPath;
        }
        let mirrors = self.mirrors_used_by(lost);
        let mirrors = Vec::from_iter(mirrors.filter_map(|one| after.get::<MirroredVolume>(&one.record.id)));
        let is_stranded = |mirror: &&&Arc<MirroredVolume>| after.mirror_summary(mirror).usable_copies().count() == 0;
        if let Some(stranded) = mirrors.iter().find(is_stranded) {
            return OutageCause::NoCopy(stranded.volume.name.clone());
        }
        let query = NodeQuery {
            index: lost.index,
            only: companion,
            pin: pin.as_ref(),
            preferred: None,
            avoided: Vec::new(),
            replaced: None,
        };
        let promised = PromisedRoom::default();
        if placer.ranking.choose(after, &query, &promised).is_some() {
            return after.wait_of(lost);
        }
        let mut metrics = PlacementMetrics::default();
        placer.ranking.explain(after, &query, &promised, &mut metrics);
        // That sentence is for a node that has failed already.
        pin.inspect(|pin| _ = metrics.constraint_filtered.remove(&pin.sentence()));
        OutageCause::NoNode {
            metrics,
            mirror: mirrors.first().map(|mirror| mirror.volume.name.clone()),
        }
    }

    /// Returns the reason why a replica waits although a node would take it.
    fn wait_of(&self, lost: &Allocation) -> OutageCause {
        if self.get::<Allocation>(&lost.id).is_some_and(|one| one.is_unconfirmed()) {
            return OutageCause::UnconfirmedEnd;
        }
        let job = self.get::<JobRecord>(&lost.job);
        let sentence = job.and_then(|job| job.waiting.get(&lost.group));
        OutageCause::Waiting(sentence.cloned().unwrap_or_default())
    }

    fn data_cause(&self, pin: &DataPin) -> OutageCause {
        let (mut volumes, mut image_folders, mut paths) = (Vec::new(), Vec::new(), Vec::new());
        for entry in &pin.claim.volumes {
            let Some(name) = entry.strip_prefix(NAMED_VOLUME) else {
                paths.push(entry.clone());
                continue;
            };
            let mut records = self.volumes_named(&pin.claim.key.job.namespace, name);
            let owner = records.find_map(|record| record.image.as_ref());
            match owner.filter(|owner| !owner.is_kept_copy() && !owner.folder.is_empty()) {
                Some(owner) => image_folders.push(owner.folder.clone()),
                None => volumes.push(name.to_owned()),
            }
        }
        OutageCause::Data {
            volumes,
            image_folders,
            paths,
        }
    }
}
