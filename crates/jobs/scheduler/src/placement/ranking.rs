//! The choice of a node for an allocation.
//!
//! A node has to pass the group's filters, which are evaluated at most once, and has to have room. Among those that do, the
//! order is: not a node on which the instance has failed; the node with its data; affinities and spreads; the fewest
//! allocations of its group; the fullest node. For a Compose service, [`ProjectSpread`] and the emptiest node take the place
//! of the last. Rejected: Nomad's average of scores, in which a fuller node can outweigh an affinity, and which needs floating
//! point.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::constraints::{NodeCondition, matches_pieces, resolve_target};
use super::ports::ports_of;
use super::spreading::ProjectSpread;
use super::untrusted::UntrustedAccess;
use crate::memory::{NodeLoad, ResourceAmount};
use crate::volumes::data_claims::{DataPin, volume_name};
use crate::{
    Allocation, GroupSpread, JobType, JobVersion, NodeConstraint, PlacementMetrics, PortRequest, ReservedResources,
    TaskGroup, TaskSpec, VolumeRequest, WorkId, WorkNode, WorkState, limits,
};

/// The integer that stands for 1 in scores.
const WHOLE: i64 = 1_000_000;

/// The reason why a node does not take an allocation. Numbers are positions in the ranking's lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeRejection {
    /// It takes no allocations, or is not in the job's pool and datacenters.
    Outside,
    Condition(usize),
    Untrusted,
    Drivers,
    Volumes,
    DistinctHosts,
    DistinctProperty(usize),
    Data,
    Resource(&'static str),
    StaticPort(usize),
    DynamicPorts,
}

struct RankedNode {
    node: Arc<WorkNode>,
    is_open: bool,
    /// The result of the filters, with the weight of the affinities that hold; none until it is needed.
    filtered: Option<Result<i64, NodeRejection>>,
    load: Option<NodeLoad>,
    of_group: u32,
    of_job: u32,
}

/// Numbers of allocations by their nodes' value of an attribute.
struct PropertyTally {
    attribute: String,
    counts_whole_job: bool,
    /// For each node, the position of its value.
    value_of_node: Vec<Option<usize>>,
    values: Vec<String>,
    counts: Vec<u32>,
}

/// The room that waiting allocations of this pass will take once others have stopped.
#[derive(Default)]
pub(crate) struct PromisedRoom {
    amounts: BTreeMap<WorkId, ResourceAmount>,
    ports: BTreeMap<(u16, String), Vec<crate::AllocatedPort>>,
}

/// The conditions of one allocation, beside those of its group.
pub(crate) struct NodeQuery<'a> {
    pub index: u32,
    /// The node of a system job's allocation.
    pub only: Option<WorkId>,
    pub pin: Option<&'a DataPin>,
    pub preferred: Option<WorkId>,
    pub avoided: Vec<WorkId>,
    /// The live allocation that is stopped for it.
    pub replaced: Option<&'a Allocation>,
}

/// The answer to a [`NodeQuery`].
pub(crate) struct NodeChoice {
    pub node: Arc<WorkNode>,
    /// The node has room now. Otherwise it has once the allocations that should stop have ended.
    pub has_room: bool,
}

/// The nodes as one version of one group sees them, during one pass.
pub(crate) struct NodeRanking {
    pub version: Arc<JobVersion>,
    pub ports: Vec<PortRequest>,
    group_position: usize,
    /// The group's resources without its whole cores.
    pub amount: ResourceAmount,
    cores: u64,
    nodes: Vec<RankedNode>,
    conditions: Vec<NodeCondition>,
    untrusted: UntrustedAccess,
    affinities: Vec<(NodeCondition, i64)>,
    spreads: Vec<(PropertyTally, GroupSpread)>,
    distinct_properties: Vec<(PropertyTally, u32)>,
    distinct_in_group: bool,
    distinct_in_job: bool,
    volumes_by_index: Vec<VolumeRequest>,
    /// The other services of a Compose project; none until there is a choice between nodes.
    project: Option<ProjectSpread>,
    /// The node at which the next sample begins.
    cursor: usize,
    /// A search of all nodes found none with room now.
    is_full: bool,
}

impl NodeRanking {
    pub fn new(state: &mut WorkState, version: Arc<JobVersion>, group_position: usize) -> Self {
        let group = &version.job.task_groups[group_position];
        let cores = group.tasks.iter().map(|task| task.resources.cores);
        let nodes = state.all::<WorkNode>().map(|node| RankedNode {
            node: node.clone(),
            is_open: node.is_open(),
            filtered: None,
            load: None,
            of_group: 0,
            of_job: 0,
        });
        let mut ranking = Self {
            version: version.clone(),
            ports: ports_of(group),
            group_position,
            amount: ResourceAmount::of_group(group),
            cores: cores.fold(0, u64::saturating_add),
            nodes: nodes.collect(),
            conditions: Vec::new(),
            untrusted: UntrustedAccess::of(state, &version.job, group),
            affinities: Vec::new(),
            spreads: Vec::new(),
            distinct_properties: Vec::new(),
            distinct_in_group: false,
            distinct_in_job: false,
            volumes_by_index: group
                .volumes
                .values()
                .filter(|volume| volume.per_alloc)
                .cloned()
                .collect(),
            project: None,
            cursor: state.draw().0 as u32 as usize,
            is_full: false,
        };
        ranking.read_rules(&version, group);
        ranking.count_occupants(state);
        ranking
    }

    pub fn group(&self) -> &TaskGroup {
        &self.version.job.task_groups[self.group_position]
    }

    fn read_rules(&mut self, version: &JobVersion, group: &TaskGroup) {
        let job = &version.job;
        for constraint in &job.constraints {
            self.add_constraint(constraint, true);
        }
        for constraint in group
            .constraints
            .iter()
            .chain(group.tasks.iter().flat_map(|task| &task.constraints))
        {
            self.add_constraint(constraint, false);
        }
        let of_tasks = group.tasks.iter().flat_map(|task| &task.affinities);
        for affinity in job.affinities.iter().chain(&group.affinities).chain(of_tasks) {
            let condition = NodeCondition::new(&affinity.l_target, &affinity.operand, &affinity.r_target);
            self.affinities
                .push((condition, affinity.weight.clamp(-100, 100).into()));
        }
        for spread in job.spreads.iter().chain(&group.spreads) {
            self.spreads
                .push((self.tally(&spread.attribute, false), spread.clone()));
        }
    }

    fn add_constraint(&mut self, constraint: &NodeConstraint, is_of_job: bool) {
        let NodeConstraint {
            l_target,
            r_target,
            operand,
        } = constraint;
        match operand.as_str() {
            "distinct_hosts" if r_target == "false" => {}
            "distinct_hosts" if is_of_job => self.distinct_in_job = true,
            "distinct_hosts" => self.distinct_in_group = true,
            "distinct_property" => {
                let tally = self.tally(l_target, is_of_job);
                self.distinct_properties.push((tally, r_target.parse().unwrap_or(1)));
            }
            _ => self.conditions.push(NodeCondition::new(l_target, operand, r_target)),
        }
    }

    fn tally(&self, attribute: &str, counts_whole_job: bool) -> PropertyTally {
        let (mut values, mut positions) = (Vec::new(), BTreeMap::new());
        let value_of_node = self.nodes.iter().map(|ranked| {
            let value = resolve_target(attribute, &ranked.node)?;
            Some(*positions.entry(value).or_insert_with_key(|value| {
                values.push(value.to_string());
                values.len() - 1
            }))
        });
        PropertyTally {
            attribute: attribute.to_owned(),
            counts_whole_job,
            value_of_node: value_of_node.collect(),
            counts: vec![0; values.len()],
            values,
        }
    }

    fn count_occupants(&mut self, state: &WorkState) {
        let (job, group) = (self.version.job.key(), self.group().name.clone());
        for occupancy in state.memory.sums.nodes_of_group(&job, &group) {
            self.count_in(occupancy.node, occupancy.count.cast_signed(), false);
        }
        if self.distinct_in_job || self.distinct_properties.iter().any(|(tally, _)| tally.counts_whole_job) {
            for occupancy in state.memory.sums.nodes_of_job(&job) {
                self.count_in(occupancy.node, occupancy.count.cast_signed(), true);
            }
        }
    }

    fn position_of(&self, node: WorkId) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |ranked| ranked.node.id).ok()
    }

    /// Notes that the group has more or fewer live allocations on a node.
    pub fn count(&mut self, node: WorkId, change: i32) {
        self.count_in(node, change, false);
        self.count_in(node, change, true);
    }

    fn count_in(&mut self, node: WorkId, change: i32, whole_job: bool) {
        let Some(at) = self.position_of(node) else {
            return;
        };
        let ranked = &mut self.nodes[at];
        ranked.load = None;
        let count = if whole_job {
            &mut ranked.of_job
        } else {
            &mut ranked.of_group
        };
        *count = count.saturating_add_signed(change);
        let spreads = self.spreads.iter_mut().map(|(tally, _)| tally);
        for tally in spreads.chain(self.distinct_properties.iter_mut().map(|(tally, _)| tally)) {
            if let Some(value) = tally.value_of_node[at].filter(|_| tally.counts_whole_job == whole_job) {
                tally.counts[value] = tally.counts[value].saturating_add_signed(change);
            }
        }
    }

    /// Returns true if the node of a live allocation meets this version's constraints. It need not be eligible.
    pub fn keeps(&mut self, node: WorkId) -> bool {
        let Some(at) = self.position_of(node) else {
            return false;
        };
        self.count(node, -1);
        let is_distinct = self.check_distinct(at).is_ok();
        self.count(node, 1);
        is_distinct
            && matches!(
                self.filter(at),
                Ok(_) | Err(NodeRejection::Drivers | NodeRejection::Volumes)
            )
    }

    /// Returns the nodes that take allocations and pass the filters, with or without room.
    pub fn feasible_nodes(&mut self) -> Vec<WorkId> {
        let positions = 0..self.nodes.len();
        let feasible = |at: usize| (self.nodes[at].is_open && self.filter(at).is_ok()).then(|| self.nodes[at].node.id);
        positions.filter_map(feasible).collect()
    }

    /// Returns the nodes that may run the group once they are up and eligible, and have its drivers.
    pub fn possible_nodes(&mut self) -> Vec<Arc<WorkNode>> {
        let mut possible = Vec::new();
        for at in 0..self.nodes.len() {
            let node = Arc::clone(&self.nodes[at].node);
            if !node.purged && !node.witness && matches!(self.filter(at), Ok(_) | Err(NodeRejection::Drivers)) {
                possible.push(node);
            }
        }
        possible
    }

    /// Returns true if the constraints do not allow all replicas of the group on one node.
    pub fn separates_replicas(&self) -> bool {
        let count = self.group().count;
        ((self.distinct_in_group || self.distinct_in_job) && count > 1)
            || self.distinct_properties.iter().any(|(_, most)| *most < count)
    }

    fn filter(&mut self, at: usize) -> Result<i64, NodeRejection> {
        if let Some(known) = self.nodes[at].filtered {
            return known;
        }
        let result = self.evaluate_filters(&self.nodes[at].node);
        self.nodes[at].filtered = Some(result);
        result
    }

    fn is_in_pool(&self, node: &WorkNode) -> bool {
        match self.version.job.node_pool.as_str() {
            "all" => true,
            "" => node.fingerprint.pool == "default",
            pool => node.fingerprint.pool == pool,
        }
    }

    fn evaluate_filters(&self, node: &WorkNode) -> Result<i64, NodeRejection> {
        let (datacenters, group, machine) = (&self.version.job.datacenters, self.group(), &node.fingerprint);
        let is_its_datacenter = |pattern: &String| matches_pieces(pattern.split('*'), &machine.datacenter);
        if !self.is_in_pool(node) || !(datacenters.is_empty() || datacenters.iter().any(is_its_datacenter)) {
            return Err(NodeRejection::Outside);
        }
        if let Some(failed) = self.conditions.iter().position(|condition| !condition.holds_on(node)) {
            return Err(NodeRejection::Condition(failed));
        }
        if !self.untrusted.admits(node) {
            return Err(NodeRejection::Untrusted);
        }
        let has_driver = |task: &TaskSpec| machine.drivers.get(&task.driver).is_some_and(|driver| driver.healthy);
        if !group.tasks.iter().all(has_driver) {
            return Err(NodeRejection::Drivers);
        }
        if !group
            .volumes
            .values()
            .all(|volume| volume.per_alloc || has_volume(node, volume, 0))
        {
            return Err(NodeRejection::Volumes);
        }
        let holding = self.affinities.iter().filter(|(condition, _)| condition.holds_on(node));
        Ok(holding.map(|(_, weight)| weight * WHOLE).sum())
    }

    fn check_distinct(&self, at: usize) -> Result<(), NodeRejection> {
        let ranked = &self.nodes[at];
        // Each group of a system job runs on each node by definition.
        let is_per_node = matches!(
            self.version.job.kind_of(self.group()),
            JobType::System | JobType::Sysbatch
        );
        let is_beside = (self.distinct_in_group && ranked.of_group > 0) || (self.distinct_in_job && ranked.of_job > 0);
        if is_beside && !is_per_node {
            return Err(NodeRejection::DistinctHosts);
        }
        let is_used_up = |(tally, most): &(PropertyTally, u32)| {
            tally.value_of_node[at].is_none_or(|value| tally.counts[value] >= *most)
        };
        let failed = self.distinct_properties.iter().position(is_used_up);
        failed.map_or(Ok(()), |failed| Err(NodeRejection::DistinctProperty(failed)))
    }

    /// Returns the resources of each task on a node. A whole core is that node's share of its processor time.
    pub fn reserved_on(&self, node: &WorkNode) -> BTreeMap<String, ReservedResources> {
        let reserved = |task: &TaskSpec| ReservedResources {
            cpu_mhz: match task.resources.cores {
                0 => task.resources.cpu_mhz,
                cores => cores.saturating_mul(core_mhz(node)),
            },
            memory_mb: task.resources.memory_mb,
        };
        self.group()
            .tasks
            .iter()
            .map(|task| (task.name.clone(), reserved(task)))
            .collect()
    }

    pub fn amount_on(&self, node: &WorkNode) -> ResourceAmount {
        let mut amount = self.amount;
        if self.cores > 0 {
            amount.cpu_mhz = amount.cpu_mhz.saturating_add(self.cores.saturating_mul(core_mhz(node)));
        }
        amount
    }

    /// Checks all but ports, and returns the node's resources in use with the allocation. With `promised`, it looks at the
    /// time after the allocations that should stop have ended.
    fn check(
        &mut self,
        state: &WorkState,
        at: usize,
        query: &NodeQuery<'_>,
        promised: Option<&PromisedRoom>,
    ) -> Result<ResourceAmount, NodeRejection> {
        if !self.nodes[at].is_open {
            return Err(NodeRejection::Outside);
        }
        self.filter(at)?;
        let id = self.nodes[at].node.id;
        let load = *self.nodes[at].load.get_or_insert_with(|| state.memory.load_of(id));
        let node = &self.nodes[at].node;
        if query.pin.is_some_and(|pin| !pin.allows(node)) {
            return Err(NodeRejection::Data);
        }
        if !self
            .volumes_by_index
            .iter()
            .all(|volume| has_volume(node, volume, query.index))
        {
            return Err(NodeRejection::Volumes);
        }
        self.check_distinct(at)?;
        let mut used = load.used;
        if let Some(promised) = promised {
            let replaced = query
                .replaced
                .filter(|old| old.node == id)
                .map(ResourceAmount::of_allocation);
            used = used.minus(load.leaving).minus(replaced.unwrap_or_default());
            used = used.plus(promised.amounts.get(&id).copied().unwrap_or_default());
        }
        used = used.plus(self.amount_on(node));
        match used.exceeds(ResourceAmount::of_node(node)) {
            _ if self.cores > node.fingerprint.cores => Err(NodeRejection::Resource("cores")),
            Some("cpu") if self.cores > 0 => Err(NodeRejection::Resource("cores")),
            Some(resource) => Err(NodeRejection::Resource(resource)),
            None => Ok(used),
        }
    }

    fn check_ports(
        &self,
        state: &WorkState,
        at: usize,
        query: &NodeQuery<'_>,
        promised: Option<&PromisedRoom>,
    ) -> Result<(), NodeRejection> {
        let (table, address) = (&state.memory.sums.ports, &self.nodes[at].node.fingerprint.address);
        let replaced = query.replaced.map(|old| old.id);
        let counts = |holder, is_leaving: bool| promised.is_none() || !(is_leaving || replaced == Some(holder));
        let is_promised = |port: &PortRequest| {
            let others = promised.and_then(|room| room.ports.get(&(port.value, address.clone())));
            others.is_some_and(|others| others.iter().any(|other| other.collides_with(&port.on(address))))
        };
        let is_taken =
            |port: &PortRequest| port.value != 0 && (table.is_taken(address, port, &counts) || is_promised(port));
        match self.ports.iter().position(is_taken) {
            Some(taken) => Err(NodeRejection::StaticPort(taken)),
            None if table.has_dynamic_room(address, &self.ports) => Ok(()),
            None => Err(NodeRejection::DynamicPorts),
        }
    }

    /// Returns the best node.
    pub fn choose(&mut self, state: &WorkState, query: &NodeQuery<'_>, promised: &PromisedRoom) -> Option<NodeChoice> {
        self.count_replaced(query, -1);
        let is_general = self.is_general(query);
        let now = if is_general && self.is_full {
            None
        } else {
            self.search(state, query, None)
        };
        self.is_full |= is_general && now.is_none();
        let has_room = now.is_some();
        let node = now.or_else(|| self.search(state, query, Some(promised)));
        self.count_replaced(query, 1);
        node.map(|node| NodeChoice { node, has_room })
    }

    fn count_replaced(&mut self, query: &NodeQuery<'_>, change: i32) {
        if let Some(old) = query.replaced {
            self.count(old.node, change);
        }
    }

    /// Returns true if a query that finds no node stands for all such queries of the group.
    pub fn is_general(&self, query: &NodeQuery<'_>) -> bool {
        query.only.is_none() && query.pin.is_none() && query.replaced.is_none() && self.volumes_by_index.is_empty()
    }

    /// Returns the position at which the nodes are ranked first, which also decides between equal ones. For a replacement it
    /// is not random, or a forecast could not know which room is left for the next one.
    fn first_of_sample(&self, query: &NodeQuery<'_>) -> usize {
        let Some(left) = query.avoided.first() else {
            return self.cursor;
        };
        let instance = (self.version.indexes.create as usize).wrapping_add(query.index as usize);
        (left.0 as u32 as usize).wrapping_add(instance.wrapping_mul(limits::RANKED_NODES_MAX))
    }

    fn search(
        &mut self,
        state: &WorkState,
        query: &NodeQuery<'_>,
        promised: Option<&PromisedRoom>,
    ) -> Option<Arc<WorkNode>> {
        let only = query.only.or(query.pin.and_then(DataPin::only_node));
        let (start, length) = match only {
            Some(node) => (self.position_of(node)?, 1),
            None => (
                self.first_of_sample(query).checked_rem(self.nodes.len())?,
                self.nodes.len(),
            ),
        };
        if only.is_none() && self.project.is_none() && self.version.job.is_from_compose() {
            self.project = Some(ProjectSpread::new(state, &self.version.job, self.group()));
        }
        let ranks_all = !(self.affinities.is_empty() && self.spreads.is_empty())
            || self.project.as_ref().is_some_and(ProjectSpread::needs_all_nodes);
        let boosts: Vec<Vec<i64>> = self
            .spreads
            .iter()
            .map(|(tally, spread)| self.boosts(tally, spread))
            .collect();
        let preferred = query
            .preferred
            .filter(|_| only.is_none())
            .and_then(|node| self.position_of(node));
        let (mut best, mut ranked_count) = (None, 0);
        for at in preferred
            .into_iter()
            .chain((start..self.nodes.len()).chain(0..start).take(length))
        {
            let Ok(used) = self.check(state, at, query, promised) else {
                continue;
            };
            let ranked = &self.nodes[at];
            let spread = self.project.as_ref().map(|project| {
                let is_replaced_here = query.replaced.is_some_and(|old| old.node == ranked.node.id);
                let replicas = ranked.load.map_or(0, |load| load.replicas);
                project.rank(
                    state,
                    &ranked.node,
                    replicas.saturating_sub(is_replaced_here.into()),
                    used,
                )
            });
            let fullness = fullness(used, &ranked.node);
            let rank = (
                !query.avoided.contains(&ranked.node.id),
                preferred == Some(at),
                self.preference(at, &boosts),
                Reverse(ranked.of_group),
                spread,
                if spread.is_some() {
                    u64::MAX - fullness
                } else {
                    fullness
                },
            );
            if best.is_none_or(|(best, _)| rank > best) {
                if self.check_ports(state, at, query, promised).is_err() {
                    continue;
                }
                best = Some((rank, at));
            }
            ranked_count += usize::from(best.is_some());
            if ranked_count == limits::RANKED_NODES_MAX && !ranks_all {
                self.cursor = at + 1;
                break;
            }
        }
        best.map(|(_, at)| self.nodes[at].node.clone())
    }

    fn preference(&self, at: usize, boosts: &[Vec<i64>]) -> i64 {
        let of_spreads = self.spreads.iter().zip(boosts).map(|((tally, spread), boosts)| {
            tally.value_of_node[at].map_or(-WHOLE, |value| boosts[value]) * i64::from(spread.weight.clamp(1, 100))
        });
        of_spreads.sum::<i64>() + self.nodes[at].filtered.and_then(Result::ok).unwrap_or(0)
    }

    /// Returns for each value of a spread how much it needs another allocation, from -1 to 1.
    fn boosts(&self, tally: &PropertyTally, spread: &GroupSpread) -> Vec<i64> {
        let counts = tally.counts.iter().map(|count| i64::from(*count));
        let targets = &spread.spread_target;
        if targets.is_empty() {
            let least = counts.clone().min().unwrap_or(0);
            let boost = |count| {
                if count == least {
                    WHOLE
                } else {
                    WHOLE * (least - count) / count
                }
            };
            return counts.map(boost).collect();
        }
        let percent_of = |value: &str| {
            let target = targets.iter().find(|target| target.value == value);
            target.map(|target| i64::from(target.percent.min(100)))
        };
        let named: i64 = targets.iter().map(|target| i64::from(target.percent)).sum();
        let others = tally
            .values
            .iter()
            .zip(counts.clone())
            .filter(|(value, _)| percent_of(value).is_none());
        let rest = (
            percent_of("*").unwrap_or(100 - named),
            others.map(|(_, count)| count).sum(),
        );
        let boost = |(value, count): (&String, i64)| {
            let (percent, count) = percent_of(value).map_or(rest, |percent| (percent, count));
            match percent * i64::from(self.group().count) {
                ..=0 => -WHOLE,
                wanted => (WHOLE * (wanted - 100 * count) / wanted).max(1 - WHOLE),
            }
        };
        tally.values.iter().zip(counts).map(boost).collect()
    }

    /// Keeps the room on a node for an allocation that waits for it.
    pub fn promise(&mut self, node: &WorkNode, promised: &mut PromisedRoom) {
        self.count(node.id, 1);
        let amount = promised.amounts.entry(node.id).or_default();
        *amount = amount.plus(self.amount_on(node));
        let address = &node.fingerprint.address;
        for port in self.ports.iter().filter(|port| port.value != 0) {
            let others = promised.ports.entry((port.value, address.clone())).or_default();
            others.push(port.on(address));
        }
    }

    /// Adds the reason of each node that does not take an allocation, in Nomad's words.
    pub fn explain(
        &mut self,
        state: &WorkState,
        query: &NodeQuery<'_>,
        promised: &PromisedRoom,
        metrics: &mut PlacementMetrics,
    ) {
        self.count_replaced(query, -1);
        for datacenter in self.version.job.datacenters.iter().filter(|name| !name.contains('*')) {
            metrics.nodes_available.entry(datacenter.clone()).or_default();
        }
        let only = query.only.and_then(|node| self.position_of(node));
        for at in only.map_or(0..self.nodes.len(), |at| at..at + 1) {
            let checked = self.check(state, at, query, Some(promised));
            let rejection = checked
                .and_then(|_| self.check_ports(state, at, query, Some(promised)))
                .err();
            let ranked = &self.nodes[at];
            metrics.nodes_in_pool += u32::from(ranked.is_open && self.is_in_pool(&ranked.node));
            if rejection != Some(NodeRejection::Outside) {
                metrics.nodes_evaluated += 1;
                *metrics
                    .nodes_available
                    .entry(ranked.node.fingerprint.datacenter.clone())
                    .or_default() += 1;
                if let Some(rejection) = rejection {
                    self.record_rejection(rejection, at, query, metrics);
                }
            }
        }
        self.count_replaced(query, 1);
    }

    fn record_rejection(
        &self,
        rejection: NodeRejection,
        at: usize,
        query: &NodeQuery<'_>,
        metrics: &mut PlacementMetrics,
    ) {
        let reason = match rejection {
            NodeRejection::Outside => return,
            NodeRejection::Condition(failed) => self.conditions[failed].to_string(),
            NodeRejection::Untrusted => "untrusted node".to_owned(),
            NodeRejection::Drivers => "missing drivers".to_owned(),
            NodeRejection::Volumes => "missing compatible host volumes".to_owned(),
            NodeRejection::DistinctHosts => "distinct_hosts".to_owned(),
            NodeRejection::DistinctProperty(failed) => {
                let PropertyTally {
                    attribute,
                    value_of_node,
                    values,
                    counts,
                    ..
                } = &self.distinct_properties[failed].0;
                value_of_node[at].map_or_else(
                    || format!("missing property {attribute:?}"),
                    |value| {
                        format!(
                            "distinct_property: {attribute}={} used by {} allocs",
                            values[value], counts[value]
                        )
                    },
                )
            }
            NodeRejection::Data => query.pin.map(DataPin::sentence).unwrap_or_default(),
            NodeRejection::Resource(resource) => resource.to_owned(),
            NodeRejection::StaticPort(taken) => {
                let port = &self.ports[taken];
                format!("network: reserved port collision {}={}", port.label, port.value)
            }
            NodeRejection::DynamicPorts => "network: dynamic port selection failed".to_owned(),
        };
        let (nodes, reasons) = match rejection {
            NodeRejection::Resource(_) | NodeRejection::StaticPort(_) | NodeRejection::DynamicPorts => {
                (&mut metrics.nodes_exhausted, &mut metrics.dimension_exhausted)
            }
            _ => (&mut metrics.nodes_filtered, &mut metrics.constraint_filtered),
        };
        *nodes += 1;
        *reasons.entry(reason).or_default() += 1;
    }
}

fn has_volume(node: &WorkNode, request: &VolumeRequest, index: u32) -> bool {
    let volume = node.fingerprint.volumes.get(&volume_name(request, index));
    volume.is_some_and(|volume| request.read_only || !volume.read_only)
}

fn core_mhz(node: &WorkNode) -> u64 {
    (node.fingerprint.cpu_mhz / node.fingerprint.cores.max(1)).max(1)
}

/// Returns the sum of the used shares of processor time and memory.
fn fullness(used: ResourceAmount, node: &WorkNode) -> u64 {
    let share = |used: u64, capacity: u64| used.saturating_mul(WHOLE as u64) / capacity.max(1);
    share(used.cpu_mhz, node.fingerprint.cpu_mhz) + share(used.memory_mb, node.fingerprint.memory_mb)
}
