//! The order of the nodes for a Compose service, among those that its file does not tell apart.
//!
//! A Compose file seldom reserves anything, so the fullest node would take every application. Its services go to the node
//! with the fewest replicas instead. An ordinary volume keeps its service on one machine for good, so the services of a
//! project that have such data gather on one node. Services with the same image are kept apart first: they are often the
//! members of one replicated database.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::constraints::NodeCondition;
use super::ports::ports_of;
use crate::memory::ResourceAmount;
use crate::volumes::data_claims::{NAMED_VOLUME, volumes_of};
use crate::{JobSpec, PortRequest, TaskGroup, VolumeStatus, WorkId, WorkNode, WorkState};

/// The rank of a node. The greater one wins, and earlier fields weigh more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SpreadRank {
    same_image: Reverse<u32>,
    has_project_data: bool,
    followers: usize,
    replicas: Reverse<u32>,
}

/// A service with data that has no node yet.
struct FollowingService {
    conditions: Vec<NodeCondition>,
    amount: ResourceAmount,
    ports: Vec<PortRequest>,
}

/// The other services of a project, as one of them sees them.
#[derive(Default)]
pub(super) struct ProjectSpread {
    /// The number of replicas with its image, by node.
    same_image: BTreeMap<WorkId, u32>,
    /// The nodes with their data; empty unless it has data too.
    data_nodes: BTreeSet<WorkId>,
    /// The services that will want to join it, if it is the first with data.
    followers: Vec<FollowingService>,
}

fn image_of(group: &TaskGroup) -> Option<&Value> {
    let main = group.tasks.iter().find(|task| task.lifecycle.is_none())?;
    main.config.get("image")
}

/// Returns the volumes and paths that keep the first replica of a service on its node.
fn ordinary_data(state: &WorkState, job: &JobSpec, group: &TaskGroup) -> BTreeSet<String> {
    let mut entries = volumes_of(group, 0);
    for name in state.mirrors_of(job, group, 0).keys() {
        entries.remove(&format!("{NAMED_VOLUME}{name}"));
    }
    entries
}

/// Returns the nodes on which a service of one replica would join its project's data, if it were known to have data too.
pub(crate) fn project_data_nodes(state: &WorkState, job: &JobSpec, group: &TaskGroup) -> BTreeSet<WorkId> {
    let mut spread = ProjectSpread::of(state, job, group, group.count == 1);
    spread.data_nodes.retain(|node| !spread.same_image.contains_key(node));
    spread.data_nodes
}

impl FollowingService {
    fn of(group: &TaskGroup) -> Self {
        let constraints = group.constraints.iter();
        let of_node = constraints.filter(|one| !one.operand.starts_with("distinct_"));
        let conditions = of_node.map(|one| NodeCondition::new(&one.l_target, &one.operand, &one.r_target));
        Self {
            conditions: conditions.collect(),
            amount: ResourceAmount::of_group(group),
            ports: ports_of(group),
        }
    }

    fn may_run_on(&self, state: &WorkState, node: &WorkNode) -> bool {
        let (table, address) = (&state.memory.sums.ports, &node.fingerprint.address);
        let is_taken = |port: &PortRequest| port.value != 0 && table.is_taken(address, port, &|_, _| true);
        self.conditions.iter().all(|condition| condition.holds_on(node)) && !self.ports.iter().any(is_taken)
    }
}

impl ProjectSpread {
    pub fn new(state: &WorkState, job: &JobSpec, group: &TaskGroup) -> Self {
        Self::of(state, job, group, !ordinary_data(state, job, group).is_empty())
    }

    fn of(state: &WorkState, job: &JobSpec, group: &TaskGroup, has_data: bool) -> Self {
        let (mut spread, key) = (Self::default(), job.key());
        let is_other = |other: &&TaskGroup| other.name != group.name && !job.is_per_node(&other.name);
        for other in job.task_groups.iter().filter(is_other) {
            if image_of(other).is_some_and(|image| image_of(group) == Some(image)) {
                for occupancy in state.memory.sums.nodes_of_group(&key, &other.name) {
                    *spread.same_image.entry(occupancy.node).or_default() += occupancy.count;
                }
            } else if has_data {
                spread.note_data_of(state, job, other);
            }
        }
        if !spread.data_nodes.is_empty() {
            spread.followers.clear();
        }
        spread
    }

    fn note_data_of(&mut self, state: &WorkState, job: &JobSpec, other: &TaskGroup) {
        let (key, entries) = (job.key(), ordinary_data(state, job, other));
        let claims = state.claims_of(&key).filter(|claim| claim.key.group == other.name);
        let claims = claims.filter(|claim| !claim.shared && claim.limited_to(&entries).is_some());
        self.data_nodes.extend(claims.map(|claim| claim.node));
        // An imported volume has no claim before its service is placed, and that of an image never has one.
        let names = entries.iter().filter_map(|entry| entry.strip_prefix(NAMED_VOLUME));
        let named = names.flat_map(|name| state.volumes_named(&job.namespace, name));
        let of_image = state.image_volumes_of(job, other);
        let volumes = named.filter(|one| one.status == VolumeStatus::Active).chain(&of_image);
        self.data_nodes.extend(volumes.map(|volume| volume.key.node));
        if !entries.is_empty() && other.count > 0 {
            self.followers.push(FollowingService::of(other));
        }
    }

    /// Returns true if a sample of the nodes may miss the one on which the project's data belongs.
    pub fn needs_all_nodes(&self) -> bool {
        !(self.data_nodes.is_empty() && self.followers.is_empty())
    }

    /// Ranks a node that has so many live `replicas`, and would have `used` in use with the new one.
    pub fn rank(&self, state: &WorkState, node: &WorkNode, replicas: u32, mut used: ResourceAmount) -> SpreadRank {
        let mut followers = 0;
        for follower in self.followers.iter().filter(|one| one.may_run_on(state, node)) {
            let with_it = used.plus(follower.amount);
            if with_it.exceeds(ResourceAmount::of_node(node)).is_none() {
                (used, followers) = (with_it, followers + 1);
            }
        }
        SpreadRank {
            same_image: Reverse(self.same_image.get(&node.id).copied().unwrap_or(0)),
            has_project_data: self.data_nodes.contains(&node.id),
            followers,
            replicas: Reverse(replicas),
        }
    }
}
