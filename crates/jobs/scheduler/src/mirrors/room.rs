//! Room for the users of a mirrored volume, which all run on one node.
//!
//! The first user that is placed decides the node of the others. No node reserves room for a failover, so the cluster only says
//! when there is none.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::admission::indexes_of;
use crate::memory::ResourceAmount;
use crate::placement::ranking::NodeRanking;
use crate::volumes::data_claims::DataPin;
use crate::{Allocation, JobSpec, JobType, MirroredVolume, TaskGroup, WorkId, WorkNode, WorkState};

impl WorkState {
    /// Returns true if a node has room for an amount, once the allocations that should stop have ended.
    fn has_room_for(&self, node: &WorkNode, amount: ResourceAmount) -> bool {
        let load = self.memory.load_of(node.id);
        let used = load.used.minus(load.leaving).plus(amount);
        used.exceeds(ResourceAmount::of_node(node)).is_none()
    }

    /// Returns the pin of an instance with only the nodes that could also take the other users of its mirrored volumes; none
    /// if that changes nothing.
    pub(crate) fn pin_for_all_users(
        &self,
        pin: &DataPin,
        (job, group, index): (&JobSpec, &TaskGroup, u32),
    ) -> Option<DataPin> {
        let allowed = &pin.mirrors.as_ref().filter(|mirrors| mirrors.nodes.len() > 1)?.nodes;
        let own = self.mirrors_of(job, group, index);
        let mut users = Vec::new();
        for other in self.mounts_in(&job.namespace) {
            let version = self.newest_version(&other.job.key());
            let version = version.filter(|version| !version.stop && version.job.kind == JobType::Service);
            let shares = |index: &u32| {
                let mounted = self.mirrors_of(other.job, other.group, *index);
                mounted.keys().any(|name| own.contains_key(name))
            };
            let indexes = indexes_of(other.group);
            let count = match (indexes.len(), indexes.filter(shares).count() as u32) {
                (1, 1) => other.group.count,
                (_, count) => count,
            };
            users.extend(
                version
                    .filter(|_| count > 0)
                    .map(|version| (version, other.group, count)),
            );
        }
        if users.iter().map(|(.., count)| count).sum::<u32>() < 2 {
            return None;
        }
        // A ranking draws from the state's random numbers.
        let mut trial = self.clone();
        let nodes = allowed.iter().filter_map(|id| self.member_node(*id));
        let mut needs = Vec::from_iter(nodes.map(|node| (node, ResourceAmount::default())));
        for (version, group, count) in users {
            let position = version.job.task_groups.iter().position(|one| one.name == group.name)?;
            let mut ranking = NodeRanking::new(&mut trial, Arc::clone(version), position);
            let feasible = BTreeSet::from_iter(ranking.feasible_nodes());
            needs.retain(|(node, _)| feasible.contains(&node.id));
            for (node, need) in &mut needs {
                *need = (0..count).fold(*need, |need, _| need.plus(ranking.amount_on(node)));
            }
        }
        needs.retain(|(node, need)| self.has_room_for(node, *need));
        let fitting: BTreeSet<WorkId> = needs.iter().map(|(node, _)| node.id).collect();
        let mut narrowed = (fitting != *allowed).then(|| pin.clone())?;
        narrowed.mirrors.as_mut()?.nodes = fitting;
        Some(narrowed)
    }

    /// Returns the resources of a volume's users, if it has other usable copies, and none of their nodes has room for them.
    pub(super) fn homeless_amount(&self, mirror: &MirroredVolume) -> Option<ResourceAmount> {
        let users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
        let users = Vec::from_iter(users.filter(|user| user.is_live()));
        let home = users.first()?.node;
        let amounts = users.iter().map(|user| ResourceAmount::of_allocation(user));
        let amount = amounts.reduce(ResourceAmount::plus)?;
        let others = self.usable_copies(mirror).filter(|(_, copy)| copy.node != home);
        let mut others = others.filter_map(|(_, copy)| self.member_node(copy.node)).peekable();
        (others.peek().is_some() && !others.any(|node| self.has_room_for(node, amount))).then_some(amount)
    }

    /// Returns the sentence about a volume whose users would find no room after a failover, with the remedy.
    pub(super) fn lack_of_room(&self, mirror: &MirroredVolume) -> Option<String> {
        let ResourceAmount { cpu_mhz, memory_mb, .. } = self.homeless_amount(mirror)?;
        Some(format!(
            "no other node with a copy has room for its services, which reserve {memory_mb} MiB and {cpu_mhz} MHz, so they \
             cannot fail over; make room on one, or lower their reservations"
        ))
    }
}
