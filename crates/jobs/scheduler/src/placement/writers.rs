//! The steps that spread the writers of mirrored volumes over the nodes again.
//!
//! A volume moves with all replicas that mount it, so a node's load is its number of such replicas. A move has to leave the
//! destination with fewer than the source had. The sum of the squares of the loads falls with each one, so the steps end.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::relocation::{RebalanceStep, is_serving};
use crate::{
    Allocation, MirrorCommand, MirroredVolume, NamespacedName, VolumeCommand, WorkCommand, WorkId, WorkNode, WorkState,
};

fn instance_name(allocation: &Allocation) -> String {
    format!("{}[{}]", allocation.group, allocation.index)
}

impl WorkState {
    /// Returns the next step that spreads the writers of a job's mirrored volumes. Callers repeat it until it is
    /// [`RebalanceStep::Done`].
    pub fn writer_rebalance_step(&self, job: &NamespacedName) -> RebalanceStep {
        let is_own = |mirror: &&Arc<MirroredVolume>| {
            let mut users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
            users.any(|user| user.job == *job)
        };
        let own: Vec<_> = self.all::<MirroredVolume>().filter(is_own).collect();
        if !own.is_empty() && self.deployments_of_job(job).any(|deployment| deployment.is_active()) {
            return RebalanceStep::Deploying;
        }
        if let Some(instance) = own.iter().find_map(|mirror| self.user_on_the_move(mirror)) {
            return RebalanceStep::Waiting { instance };
        }
        let users: BTreeSet<&WorkId> = self.all::<MirroredVolume>().flat_map(|one| &one.users).collect();
        let mut loads: BTreeMap<WorkId, usize> = BTreeMap::new();
        for user in self.live_among(users) {
            *loads.entry(user.node).or_default() += 1;
        }
        let mut moves = own.iter().filter_map(|mirror| self.writer_move(mirror, &loads));
        moves.next().unwrap_or_default()
    }

    fn live_among<'a>(&self, ids: impl IntoIterator<Item = &'a WorkId>) -> Vec<&Arc<Allocation>> {
        let allocations = ids.into_iter().filter_map(|id| self.get::<Allocation>(id));
        allocations.filter(|one| one.is_live()).collect()
    }

    /// Returns a user of a volume that is being moved, or has moved and is not healthy yet.
    fn user_on_the_move(&self, mirror: &MirroredVolume) -> Option<String> {
        let mut users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
        let is_moving = |user: &&Arc<Allocation>| {
            mirror.relocation.is_some() || user.migrate || (self.has_moved(user) && !is_serving(user, true))
        };
        users.find(is_moving).map(|user| instance_name(user))
    }

    /// Returns the move of a volume that the scheduler accepts and that evens out the `loads`.
    fn writer_move(&self, mirror: &MirroredVolume, loads: &BTreeMap<WorkId, usize>) -> Option<RebalanceStep> {
        let load_of = |node: WorkId| loads.get(&node).copied().unwrap_or(0);
        let users = self.live_among(&mirror.users);
        let from = users.first()?;
        let is_lighter = |node: &WorkNode, moved: usize| load_of(node.id) + moved < load_of(from.node);
        let open = self.all::<WorkNode>().filter(|node| node.is_open());
        let mut nodes: Vec<_> = open.filter(|node| is_lighter(node, users.len())).collect();
        // A node with a copy saves the transfer.
        nodes.sort_by_key(|node| {
            let has_copy = mirror.copies.values().any(|copy| copy.node == node.id);
            (
                load_of(node.id),
                Reverse(has_copy),
                self.memory.load_of(node.id).replicas,
            )
        });
        nodes.into_iter().find_map(|node| {
            let (mut trial, volume, to) = (self.clone(), mirror.volume.clone(), Some(node.id));
            let command = WorkCommand::Volume(VolumeCommand::Mirror(MirrorCommand::Move { volume, to }));
            trial.execute(command, self.now_ns()).ok()?;
            // The other volumes of its services go along, and so do their users.
            let moved = trial.changes_since::<MirroredVolume>(self);
            let moved = moved.iter().filter_map(|change| change.after);
            let restarted = self.live_among(moved.flat_map(|one| &one.users).collect::<BTreeSet<_>>());
            let services = restarted.iter().map(|one| format!("{}/{}", one.job.name, one.group));
            is_lighter(node, restarted.len()).then(|| RebalanceStep::MoveWriter {
                volume: mirror.volume.name.clone(),
                from: from.node_name.clone(),
                to: node.name.clone(),
                services: services.collect::<BTreeSet<_>>().into_iter().collect(),
            })
        })
    }
}
