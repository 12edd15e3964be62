//! The move of a volume and its services to a node that a user has chosen.
//!
//! The node gets a copy, the services stop, and the node mounts the volume. Only then has the move ended. Whatever is known to
//! be in the way refuses it before anything stops. A move that is given up later keeps its reason, and becomes a move back.

use std::time::Duration;

use super::copies::{trial_obstacle, unfit_reason};
use crate::placement::ranking::{NodeQuery, NodeRanking, PromisedRoom};
use crate::{Allocation, JobRecord, MirrorRelocation, MirroredVolume, WorkId, WorkNode, WorkRefused, WorkState};

/// The longest wait for the mount on the new writer, during which the services are stopped.
const MOUNT_TIME_MAX: Duration = Duration::from_secs(300);

impl WorkState {
    pub(super) fn begin_relocation(&mut self, mirror: &mut MirroredVolume, to: WorkId) -> Result<(), WorkRefused> {
        let (node, name) = (self.node_for(to)?, mirror.volume.name.clone());
        let refused = |reason: &str| WorkRefused::Invalid(format!("the volume {name:?} cannot move: {reason}"));
        let from = mirror.writer().map(|writer| writer.node);
        if let Some(reason) = self.unavailability(mirror) {
            return Err(refused(&reason));
        } else if mirror.awaits_files() {
            return Err(refused("it is still being filled"));
        } else if let Some(reason) = self.destination_obstacle(mirror, &node) {
            return Err(refused(&reason));
        } else if let Some(obstacle) = trial_obstacle(&node).filter(|_| from != Some(to)) {
            return Err(refused(&format!("{} {obstacle}", node.name)));
        } else if let Some(reason) = self.misfit(mirror, &node) {
            return Err(refused(&reason));
        }
        if mirror.copy_on(to).is_none() {
            if let Some(obstacle) = self.copy_obstacle(&node, mirror.reserved_bytes()) {
                return Err(refused(&format!("{} {obstacle}", node.name)));
            }
            (self.add_copy(mirror, &node)).ok_or_else(|| refused("it has too many copies"))?;
        }
        mirror.vacated = from;
        mirror.relocation = Some(MirrorRelocation {
            to,
            from,
            had_users: !mirror.users.is_empty(),
            ..MirrorRelocation::default()
        });
        Ok(())
    }

    /// Returns the reason why a move to a node can neither begin nor go on.
    fn destination_obstacle(&self, mirror: &MirroredVolume, node: &WorkNode) -> Option<String> {
        let name = &node.name;
        if !node.is_open() {
            return Some(format!("{name} is down, draining or ineligible"));
        } else if let Some(obstacle) = unfit_reason(node) {
            return Some(format!("{name} {obstacle}"));
        } else if let Some(reason) = node.engine_obstacle() {
            return Some(reason);
        }
        let id = mirror.copy_on(node.id)?;
        if let Some(copy) = mirror
            .copies
            .get(&id)
            .filter(|copy| copy.is_port_closed && !mirror.is_in_sync(id))
        {
            return Some(format!(
                "its writer cannot reach the copy on {name}; TCP port {} has to be open there",
                copy.port
            ));
        }
        // A writer tries several times.
        let copy = (mirror.copies.get(&id)).filter(|copy| copy.is_broken || mirror.record.writer != Some(id))?;
        Some(format!("the copy on {name} has failed: {}", copy.problem.as_ref()?))
    }

    /// Returns the reason why a service of a volume could not start on a node.
    fn misfit(&mut self, mirror: &MirroredVolume, node: &WorkNode) -> Option<String> {
        let name = &node.name;
        self.mirror_users(&mirror.volume).into_iter().find_map(|user| {
            let (job, group) = (&user.version.job, &user.version.job.task_groups[user.position].name);
            let service = format!("{group:?} of the job {:?}", job.id);
            let mut ranking = NodeRanking::new(self, user.version.clone(), user.position);
            if !ranking.keeps(node.id) {
                return Some(format!("the constraints of {service} rule out {name}"));
            } else if !ranking.feasible_nodes().contains(&node.id) {
                return Some(format!(
                    "{name} lacks a container engine, a driver or a host volume that {service} needs"
                ));
            }
            let mut running = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
            let running = running.find(|one| one.is_live() && one.job == job.key() && one.group == *group)?;
            let query = NodeQuery {
                index: running.index,
                only: Some(node.id),
                pin: None,
                preferred: None,
                avoided: Vec::new(),
                replaced: Some(running),
            };
            let choice = ranking.choose(self, &query, &PromisedRoom::default());
            choice
                .is_none()
                .then(|| format!("{name} lacks the processor time, memory or ports that {service} needs"))
        })
    }

    pub(super) fn advance_relocation(&mut self, mirror: &mut MirroredVolume) {
        let Some(mut relocation) = mirror.relocation else {
            return;
        };
        let is_writer = mirror.writer().is_some_and(|writer| writer.node == relocation.to);
        relocation.mounting_since_ns = is_writer.then(|| relocation.mounting_since_ns.unwrap_or(self.now_ns()));
        if let Some(reason) = self.relocation_failure(mirror, relocation) {
            for companion in self.companions_of(&mirror.volume) {
                if companion.relocation.is_some_and(|other| other.to == relocation.to) {
                    let mut companion = (*companion).clone();
                    companion.give_up_relocation(&reason);
                    self.write_mirror(companion);
                }
            }
            return mirror.give_up_relocation(&reason);
        }
        let companions = self.companions_of(&mirror.volume);
        let has_arrived =
            |one: &MirroredVolume| one.is_mounted() && one.writer().is_some_and(|writer| writer.node == relocation.to);
        // A service starts only with all its volumes, and returns with all if one fails.
        let mut moving = companions.iter().filter(|one| one.relocation.is_some());
        let mut users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
        if has_arrived(mirror)
            && moving.all(|one| has_arrived(one))
            && users.all(|user| user.is_live() && user.node == relocation.to)
        {
            mirror.relocation = None;
            return;
        }
        let is_there = |one: &MirroredVolume| one.copy_on(relocation.to).is_some_and(|id| one.is_in_sync(id));
        relocation.is_switching = is_there(mirror) && companions.iter().all(|one| is_there(one));
        mirror.relocation = Some(relocation);
    }

    /// Returns the reason to give a move up.
    fn relocation_failure(&mut self, mirror: &MirroredVolume, relocation: MirrorRelocation) -> Option<String> {
        let Some(node) = self.member_node(relocation.to).cloned() else {
            return Some("its destination was removed".to_owned());
        };
        let name = &node.name;
        if let Some(reason) = self.destination_obstacle(mirror, &node) {
            return Some(reason);
        } else if mirror.copy_on(node.id).is_none() {
            return Some(format!("{name} has lost its copy"));
        }
        let since_ns = relocation.mounting_since_ns?;
        if !mirror.is_mounted() {
            let is_late = self.has_lasted(since_ns, MOUNT_TIME_MAX);
            return is_late.then(|| format!("{name} has not mounted it within {} s", MOUNT_TIME_MAX.as_secs()));
        }
        let is_deserted = relocation.had_users && mirror.users.is_empty();
        let mut users = self.mirror_users(&mirror.volume).into_iter().filter(|_| is_deserted);
        users.find_map(|user| {
            let (job, group) = (&user.version.job, &user.version.job.task_groups[user.position].name);
            let counts = self.get::<JobRecord>(&job.key())?.summary.get(group)?;
            (counts.queued > 0).then(|| format!("{group:?} of the job {:?} does not fit on {name}", job.id))
        })
    }
}

impl MirroredVolume {
    /// Ends its move. If its services may have stopped for that, they return to their former node.
    fn give_up_relocation(&mut self, reason: &str) {
        let Some(relocation) = self.relocation.take() else {
            return;
        };
        // The failure of a move back is not the one that the user waits for.
        if self.move_failure.is_none() {
            (self.move_failure, self.vacated) = (Some(reason.to_owned()), Some(relocation.to));
        }
        let has_data = |node: &WorkId| self.copy_on(*node).is_some_and(|id| self.is_in_sync(id));
        let back = (relocation.from).filter(|from| relocation.is_switching && *from != relocation.to && has_data(from));
        self.relocation = back.map(|to| MirrorRelocation {
            to,
            is_switching: true,
            had_users: relocation.had_users,
            ..MirrorRelocation::default()
        });
    }
}
