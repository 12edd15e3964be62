//! A mirrored volume as others see it: the orders for its nodes, and its summary for users.

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::text::{byte_size, counted, enumerated};

use super::copies::unfit_reason;
use crate::nodes::assignments::version_for_agent;
use crate::{
    CopyCondition, CopyDuty, CopyId, CopyLabel, CopyOrder, CopyPeer, CopySummary, JobVersion, MIRROR_KEY_ATTRIBUTE,
    MirrorSummary, MirrorUpgrade, MirroredVolume, PlacedCopy, StandbyGroup, VolumeRecord, WorkId, WorkNode,
    WorkNodeStatus, WorkState,
};

impl WorkState {
    /// Returns the orders for the copies of a node.
    pub(crate) fn copy_orders(&self, node: WorkId) -> Vec<Arc<CopyOrder>> {
        let copies = self.all::<MirroredVolume>().flat_map(|mirror| {
            let own = mirror.copies.iter().filter(move |(_, copy)| copy.node == node);
            own.map(move |(id, copy)| Arc::new(self.copy_order(mirror, *id, copy)))
        });
        copies.collect()
    }

    fn copy_order(&self, mirror: &MirroredVolume, id: CopyId, copy: &PlacedCopy) -> CopyOrder {
        let is_trusted = self.member_node(copy.node).is_some_and(|node| node.trusted);
        // A retired copy may be the last resort, for as long as no current one answers.
        let is_last_resort =
            || !mirror.is_deleting && mirror.record.formatted && self.usable_copies(mirror).count() == 0;
        let duty = match copy.duty {
            CopyDuty::Serve if mirror.record.recovering || !is_trusted => CopyDuty::Keep,
            CopyDuty::Delete if is_last_resort() && !self.is_kept(mirror) => CopyDuty::Keep,
            duty => duty,
        };
        let order = CopyOrder {
            copy: id,
            label: CopyLabel {
                volume: mirror.volume.clone(),
                options: mirror.options,
                owner: mirror.owner.clone(),
                converted_from: mirror.converted_from.clone(),
                chosen_ns: mirror.chosen_ns,
                // A record that may be old must not overwrite what the copy knows.
                is_set_aside: copy.duty == CopyDuty::Keep && (!mirror.record.recovering || self.is_kept(mirror)),
            },
            duty,
            users: mirror.users.clone(),
            ..CopyOrder::default()
        };
        if duty != CopyDuty::Serve {
            return order;
        }
        let conversion = mirror.conversion.as_ref().filter(|one| !one.is_filled);
        let original = conversion.and_then(|one| self.get::<VolumeRecord>(&one.original));
        let may_fill = conversion.is_none_or(|one| one.former_users.is_empty() && original.is_some());
        let is_unmounting =
            mirror.handover_since_ns.is_some() || matches!(mirror.upgrade, Some(MirrorUpgrade::Unmounting { .. }));
        let may_mount = !is_unmounting && !mirror.awaits_former_writer();
        let others = mirror.served().filter(|(other, _)| *other != id);
        let standby = self.mirror_users(&mirror.volume).into_iter().map(|user| StandbyGroup {
            version: version_for_agent(&user.version),
            group: user.version.job.task_groups[user.position].name.clone(),
        });
        CopyOrder {
            record: mirror.record.clone(),
            peers: others
                .filter_map(|(other, copy)| Some((other, self.copy_peer(mirror, copy)?)))
                .collect(),
            should_mount: mirror.record.writer == Some(id) && may_mount && may_fill,
            fill_from: original.map(|original| original.engine_name.clone()),
            standby: standby.collect(),
            ..order
        }
    }

    /// Returns true if a copy's machine shuts down, and enough other copies are in sync. It then gets no address, so a new
    /// writer drops it when it opens. Rejected: to drop it here. If all machines shut down, no writer may open, and every
    /// copy can then take over after the boot.
    fn is_departing(&self, mirror: &MirroredVolume, copy: &PlacedCopy) -> bool {
        let shuts_down = |copy: &PlacedCopy| {
            self.member_node(copy.node)
                .is_some_and(|node| node.fingerprint.is_shutting_down())
        };
        let staying = self.usable_copies(mirror).filter(|(_, other)| !shuts_down(other));
        shuts_down(copy) && staying.count() >= mirror.record.min_copies as usize
    }

    fn copy_peer(&self, mirror: &MirroredVolume, copy: &PlacedCopy) -> Option<CopyPeer> {
        let machine = &self.member_node(copy.node).filter(|node| node.trusted)?.fingerprint;
        let address = machine.address.parse::<IpAddr>().ok();
        let address = address.filter(|_| copy.port != 0 && !self.is_departing(mirror, copy));
        Some(CopyPeer {
            public_key: machine.attributes.get(MIRROR_KEY_ATTRIBUTE)?.clone(),
            address: address.map(|address| SocketAddr::new(address, copy.port)),
        })
    }

    /// Returns the nodes whose orders may differ from those in an older snapshot.
    pub(crate) fn reordered_since(&self, older: &Self) -> BTreeSet<WorkId> {
        let changes = self.changes_since::<MirroredVolume>(older).into_iter();
        let mut mirrors: Vec<_> = changes
            .flat_map(|one| one.before.into_iter().chain(one.after))
            .collect();
        if self.all::<MirroredVolume>().len() > 0 {
            let has_new_nodes = !self.changes_since::<WorkNode>(older).is_empty();
            let versions = self.changes_since::<JobVersion>(older).into_iter();
            let namespaces: BTreeSet<_> = versions
                .filter_map(|one| Some(&one.after.or(one.before)?.job.namespace))
                .collect();
            let all = self.all::<MirroredVolume>();
            mirrors.extend(all.filter(|mirror| has_new_nodes || namespaces.contains(&mirror.volume.namespace)));
        }
        let copies = mirrors.into_iter().flat_map(|mirror| mirror.copies.values());
        copies.map(|copy| copy.node).collect()
    }

    /// Returns the reason why a volume cannot be mounted anywhere, with the remedy.
    pub(super) fn unavailability(&self, mirror: &MirroredVolume) -> Option<String> {
        let remedy = format!(
            "to continue without the newest writes, run: revoada volume recover {} --accept-loss",
            mirror.as_arguments()
        );
        if self.is_kept(mirror) {
            return Some(format!(
                "a restore or an import has replaced these copies, which stay until you delete this volume; to use their \
                 files, run: revoada volume recover {} --accept-loss",
                mirror.as_arguments()
            ));
        } else if mirror.record.recovering {
            return Some(format!("{}; {remedy}", self.recovery_wait(mirror)));
        }
        if let Some(conversion) = mirror.conversion.as_ref().filter(|_| mirror.awaits_files()) {
            let Some(original) = self.get::<VolumeRecord>(&conversion.original) else {
                let reason = "the ordinary volume from which it was being filled is gone; to restore it, run";
                return Some(format!("{reason}: revoada volume restore {}", mirror.as_arguments()));
            };
            return (!self.is_node_ready(original.key.node))
                .then(|| format!("its files are still only on {}, which is down", original.node_name));
        }
        let current = mirror.served().filter(|(id, _)| mirror.record.in_sync.contains_key(id));
        let obstacles = current.map(|(id, copy)| {
            let obstacle = match self.member_node(copy.node) {
                _ if mirror.record.formatted && mirror.was_emptied(id) => "has lost the folder of its copy".to_owned(),
                None => "was removed".to_owned(),
                Some(node) if node.status == WorkNodeStatus::Ready => unfit_reason(node)?,
                Some(node) if node.status == WorkNodeStatus::Down => "is down".to_owned(),
                Some(_) => "is disconnected".to_owned(),
            };
            Some(format!("{}, which {obstacle}", copy.node_name))
        });
        let obstacles = obstacles.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())?;
        Some(format!(
            "its current data is only on {}; the service starts by itself when that machine returns; {remedy}",
            obstacles.join(", and on ")
        ))
    }

    /// Returns the most important problem of a volume, with the remedy.
    fn mirror_problem(&self, mirror: &MirroredVolume) -> Option<String> {
        let failed = mirror.served().find_map(|(_, copy)| {
            let problem = copy.problem.as_ref()?;
            Some(format!("the copy on {} has failed: {problem}", copy.node_name))
        });
        let unplaced = || {
            let lacking = (mirror.options.copies as usize).checked_sub(mirror.served().count());
            let nodes = self.all::<WorkNode>().filter(|node| mirror.copy_on(node.id).is_none());
            let reasons = nodes.take(8).map(|node| {
                let obstacle = self.present_obstacle(node, mirror.reserved_bytes());
                format!("{} {}", node.name, obstacle.as_deref().unwrap_or("takes no work"))
            });
            let reasons = enumerated(&Vec::from_iter(reasons));
            Some(format!(
                "no node can take {} of {}{}{reasons}; add a node",
                counted(
                    lacking.filter(|lacking| *lacking > 0)? as u64,
                    "more copy",
                    "more copies"
                ),
                byte_size(mirror.reserved_bytes()),
                if reasons.is_empty() { "" } else { ": " }
            ))
        };
        let differs = || {
            let damage = "its copies differ although they are in sync, so a disk is damaged; check the data, and restore a \
                          backup if it is wrong";
            mirror.findings.copies_differ.then(|| damage.to_owned())
        };
        let unreachable = || {
            let mut copies = mirror.served().filter(|(_, copy)| self.is_node_ready(copy.node));
            copies.find_map(|(id, copy)| {
                let reason = mirror
                    .findings
                    .unreachable
                    .get(&id)
                    .filter(|_| !mirror.is_in_sync(id) && !self.is_departing(mirror, copy))?;
                if !copy.is_port_closed {
                    return Some(format!(
                        "its writer waits for the engine of the copy on {}",
                        copy.node_name
                    ));
                }
                Some(format!(
                    "its writer cannot reach the copy on {} ({reason}); TCP port {} has to be open there",
                    copy.node_name, copy.port
                ))
            })
        };
        let growth = || {
            let advice = "the kernel has refused to grow its mounted file system, so it gets the new size when its service \
                          next starts; `revoada job restart JOB` does that; if the size stays, export the volume and import it again";
            mirror.findings.growth_awaits_start.then(|| advice.to_owned())
        };
        self.unavailability(mirror)
            .or_else(|| self.wait_for_former_writer(mirror))
            .or_else(|| mirror.mount_failure.clone())
            .or(failed)
            .or_else(unplaced)
            .or_else(differs)
            .or_else(unreachable)
            .or_else(growth)
            .or_else(|| self.lack_of_room(mirror))
    }

    /// Describes the copies of a volume, without the progress of their resyncs.
    pub(crate) fn mirror_summary(&self, mirror: &MirroredVolume) -> MirrorSummary {
        let listed = mirror.copies.iter().filter(|(_, copy)| copy.duty != CopyDuty::Delete);
        let copies = listed.map(|(id, copy)| CopySummary {
            id: *id,
            node: copy.node_name.clone(),
            node_id: copy.node,
            state: match (mirror.is_in_sync(*id), self.is_node_ready(copy.node)) {
                _ if copy.duty == CopyDuty::Keep => CopyCondition::SetAside,
                (true, true) => CopyCondition::InSync,
                (true, false) => CopyCondition::InSyncUnreachable,
                (false, false) => CopyCondition::Absent,
                _ if mirror.record.recovering => CopyCondition::Unverified,
                _ if copy.problem.is_some() => CopyCondition::Failed,
                _ => CopyCondition::Resyncing,
            },
            is_writer: mirror.record.writer == Some(*id),
            resync_percent: None,
            problem: copy.problem.clone(),
        });
        let mut copies: Vec<CopySummary> = copies.collect();
        copies.sort_by(|one, other| one.node.cmp(&other.node));
        let destination = mirror.relocation.and_then(|relocation| self.member_node(relocation.to));
        MirrorSummary {
            size_bytes: mirror.record.size_bytes,
            copies_wanted: mirror.options.copies,
            min_copies: mirror.options.min_copies,
            copies,
            moving_to: destination.map(|node| node.name.clone()),
            move_failure: mirror.move_failure.clone(),
            cannot_mount: mirror.mount_failure.is_some(),
            is_upgrading: mirror.upgrade.is_some(),
            slow_failover: self.slow_failover(mirror),
            problem: self.mirror_problem(mirror),
        }
    }
}
