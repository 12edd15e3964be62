//! The steps on one instance of a group: stop it, update it in place, or give it a new allocation.
//!
//! An instance is an index of a group, or a node of a system job's group. [`JobPass::place`] is the only function that creates
//! allocations, so its check of the instance's other allocations is all that keeps exclusive work from running twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::evaluations::EvaluationCause;
use super::pass::JobPass;
use super::reschedule::history_after;
use crate::memory::ResourceAmount;
use crate::placement::ranking::{NodeChoice, NodeQuery, NodeRanking};
use crate::updates::changes::{needs_new_allocations, needs_trial};
use crate::volumes::data_claims::{DataPin, GroupData, has_started, volumes_of};
use crate::volumes::host_paths::HostPathTies;
use crate::volumes::placement::GroupVolumes;
use crate::{
    Allocation, AllocationHealth, ClientStatus, DataClaimKey, DesiredStatus, GroupUpdates, JobSpec, JobVersion,
    SingleInstances, TaskGroup, WorkId, WorkNode, WorkNodeStatus, WorkState,
};

pub(crate) const NOT_NEEDED: &str = "alloc not needed due to job update";
pub(crate) const UPDATED: &str = "alloc is being updated due to job update";
pub(crate) const MIGRATED: &str = "alloc is being migrated";
pub(crate) const LOST: &str = "alloc is lost since its node is down";
pub(crate) const READDRESSED: &str = "alloc is being replaced since its node has a new address";
const RESCHEDULED: &str = "alloc was rescheduled because it failed";

/// The allocations of one instance.
#[derive(Default)]
pub(crate) struct GroupInstance {
    /// The allocation that should run. One that has ended keeps the place until it is replaced.
    pub main: Option<Arc<Allocation>>,
    pub canary: Option<Arc<Allocation>>,
    /// The allocation that runs on until the main one is healthy, in an update that starts first.
    pub outgoing: Option<Arc<Allocation>>,
    /// The newest stopped allocation that waits for its replacement.
    pub previous: Option<Arc<Allocation>>,
    /// The stopped allocations that may still run, also those of a purged job.
    lingering: Vec<Arc<Allocation>>,
}

impl GroupInstance {
    fn note_stopped(&mut self, stopped: &Arc<Allocation>, create_index: u64) {
        if stopped.may_run() {
            self.lingering.push(stopped.clone());
        }
        let awaits_next = stopped.next.is_none() && stopped.desired_description != NOT_NEEDED;
        let is_newest = self
            .previous
            .as_ref()
            .is_none_or(|known| known.indexes.create < stopped.indexes.create);
        if awaits_next && is_newest && stopped.job_create_index == create_index {
            self.previous = Some(stopped.clone());
        }
    }

    /// Returns an allocation beside which no new one may run, other than the one that it replaces.
    fn blocker(&self, is_alone: bool, replaced: Option<WorkId>) -> Option<&Arc<Allocation>> {
        let mut all = self.lingering.iter().chain(&self.main).chain(&self.canary);
        all.find(|other| Some(other.id) != replaced && other.may_run() && (is_alone || other.forbids_overlap()))
    }
}

/// The inputs for placing one version of a group.
pub(crate) struct GroupPlacer {
    /// The nodes as that version sees them.
    pub ranking: NodeRanking,
    /// The group's data on nodes.
    pub data: GroupData,
    pub volumes: GroupVolumes,
    pub ties: HostPathTies,
}

impl GroupPlacer {
    /// Reads the inputs for a group, which the version has to have.
    pub fn new(state: &mut WorkState, version: &Arc<JobVersion>, group: &str) -> Self {
        let position = version.job.task_groups.iter().position(|one| one.name == group);
        let ranking = NodeRanking::new(state, version.clone(), position.unwrap_or(0));
        Self {
            data: GroupData::new(state, &version.job, ranking.group()),
            volumes: GroupVolumes::new(state, &version.job, ranking.group()),
            ties: HostPathTies::new(&version.job, ranking.group()),
            ranking,
        }
    }
}

/// A group during a pass.
pub(crate) struct GroupPass<'a> {
    pub group: &'a TaskGroup,
    pub updates: GroupUpdates,
    /// No instance ever has two allocations at once, because the group is exclusive or single, or has data.
    pub is_alone: bool,
    pub placer: Option<GroupPlacer>,
    /// No node takes an allocation that has no conditions of its own.
    fits_nowhere: bool,
    /// The answers of [`needs_new_allocations`], by old version.
    differences: BTreeMap<u64, bool>,
}

/// A request for a new allocation.
pub(crate) struct PlacementOrder {
    pub version: Arc<JobVersion>,
    pub index: u32,
    /// The node of a system job's instance.
    pub node: Option<WorkId>,
    pub is_canary: bool,
    /// The allocation that is stopped for it. That one stays if no node fits.
    pub replaced: Option<Arc<Allocation>>,
    /// The replaced allocation has failed, and this counts as an attempt.
    pub is_attempt: bool,
}

/// The result of a [`PlacementOrder`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlacementResult {
    Placed,
    /// It waits for another allocation's end, for room, or for the next commit.
    Queued,
    /// It waits for the node with its data.
    Pinned,
}

/// Returns the node to which a Compose service returns if it can, because the volumes of its image may have data there.
fn node_with_image_volumes(job: &JobSpec, previous: &Allocation) -> Option<WorkId> {
    let has_left = previous.state.status == ClientStatus::Lost || previous.migrate;
    (job.is_from_compose() && has_started(previous) && !has_left).then_some(previous.node)
}

impl WorkState {
    pub(crate) fn stop_allocation(&mut self, allocation: &Allocation, description: &str) -> Arc<Allocation> {
        self.change_allocation(allocation, |allocation| {
            allocation.desired = DesiredStatus::Stop;
            allocation.desired_description = description.to_owned();
            allocation.migrate = description == MIGRATED;
        })
    }
}

impl JobPass<'_> {
    pub fn begin_group<'a>(&self, group: &'a TaskGroup, allocations: &[&Arc<Allocation>]) -> GroupPass<'a> {
        let job = &self.version.job;
        let is_exclusive =
            job.runs_alone(group) || allocations.iter().any(|one| one.forbids_overlap() && one.may_run());
        GroupPass {
            group,
            updates: GroupUpdates::default(),
            is_alone: is_exclusive
                || self.version.single == SingleInstances::All
                || !volumes_of(group, 0).is_empty()
                || !self.state.image_volumes_of(job, group).is_empty(),
            placer: None,
            fits_nowhere: false,
            differences: BTreeMap::new(),
        }
    }

    pub fn finish_group(&mut self, pass: GroupPass<'_>, allocations: &[&Arc<Allocation>]) {
        let mut updates = pass.updates;
        let live = allocations.iter().filter(|allocation| allocation.is_live()).count() as u32;
        updates.ignore = live.saturating_sub(updates.stop + updates.migrate + updates.in_place + updates.destructive);
        self.plan.updates.insert(pass.group.name.clone(), updates);
    }

    /// Sorts a group's allocations by instance, and stops those that have no place in theirs.
    pub fn instances(
        &mut self,
        pass: &mut GroupPass<'_>,
        allocations: &[&Arc<Allocation>],
        instance_of: fn(&Allocation) -> u128,
    ) -> BTreeMap<u128, GroupInstance> {
        let mut instances: BTreeMap<u128, GroupInstance> = BTreeMap::new();
        for &allocation in allocations {
            let instance = instances.entry(instance_of(allocation)).or_default();
            let place = if allocation.canary {
                &mut instance.canary
            } else if allocation.next.is_some() {
                &mut instance.outgoing
            } else {
                &mut instance.main
            };
            if allocation.desired == DesiredStatus::Stop {
                instance.note_stopped(allocation, self.create_index);
            } else if place.is_none() && allocation.job_create_index == self.create_index {
                *place = Some(allocation.clone());
            } else {
                self.retire(pass, instance, allocation);
            }
        }
        instances
    }

    /// Stops an allocation that gets no replacement.
    pub fn retire(&mut self, pass: &mut GroupPass<'_>, instance: &mut GroupInstance, allocation: &Allocation) {
        if self.may_write() {
            pass.updates.stop += u32::from(allocation.is_live());
            self.stop(pass, instance, allocation, NOT_NEEDED);
        }
    }

    pub fn stop(&mut self, pass: &mut GroupPass<'_>, instance: &mut GroupInstance, allocation: &Allocation, why: &str) {
        if let Some(GroupPlacer { ranking, .. }) = pass.placer.as_mut().filter(|_| allocation.is_live()) {
            ranking.count(allocation.node, -1);
            pass.fits_nowhere = false;
        }
        instance.main.take_if(|main| main.id == allocation.id);
        instance.canary.take_if(|canary| canary.id == allocation.id);
        instance.note_stopped(&self.state.stop_allocation(allocation, why), self.create_index);
        self.has_acted = true;
    }

    /// Returns the nodes as a version of the group sees them. That version has to have the group.
    pub fn placer<'a>(&mut self, pass: &'a mut GroupPass<'_>, version: &Arc<JobVersion>) -> &'a mut GroupPlacer {
        if pass
            .placer
            .take_if(|placer| placer.ranking.version.version != version.version)
            .is_some()
        {
            pass.fits_nowhere = false;
        }
        let name = &pass.group.name;
        pass.placer
            .get_or_insert_with(|| GroupPlacer::new(self.state, version, name))
    }

    /// Returns true if the tasks of an allocation differ from those of the newest version.
    pub fn differs(&self, pass: &mut GroupPass<'_>, allocation: &Allocation) -> bool {
        *pass.differences.entry(allocation.job_version).or_insert_with(|| {
            let old = self.state.version_of(allocation);
            let (new, group) = (&self.version.job, &allocation.group);
            old.is_none_or(|old| needs_new_allocations(&old.job, new, group) || needs_trial(&old.job, new, group))
        })
    }

    /// Returns true if the node of a live allocation meets the constraints of the newest version.
    pub fn may_stay(&mut self, pass: &mut GroupPass<'_>, allocation: &Allocation) -> bool {
        self.placer(pass, &self.version.clone()).ranking.keeps(allocation.node)
    }

    /// Gives an instance's allocation the newest version. Its node judges it again for that version's deployment.
    pub fn update_in_place(&mut self, pass: &mut GroupPass<'_>, instance: &mut GroupInstance) {
        let Some(main) = instance.main.clone().filter(|_| self.may_write()) else {
            return;
        };
        let deployment = self.join_deployment(&main.group);
        let (version, evaluation, time_ns) = (self.version.version, self.evaluation, self.state.now_ns());
        let ingress = self.state.ingress_of_new(&self.version, pass.group);
        let single = self.state.is_single(&main, &self.version);
        instance.main = Some(self.state.change_allocation(&main, |allocation| {
            (allocation.ingress, allocation.single) = (ingress, single);
            (allocation.job_version, allocation.evaluation) = (version, evaluation);
            if deployment.is_some() {
                allocation.deployment = deployment;
                let has_completed = allocation.state.status == ClientStatus::Complete;
                allocation.state.health = has_completed.then_some(AllocationHealth {
                    healthy: true,
                    deployment,
                    time_ns,
                });
            }
        }));
        pass.updates.in_place += u32::from(main.is_live());
        self.has_acted = true;
    }

    /// Returns an order for the newest version that replaces nothing.
    pub fn order(&self, index: u32) -> PlacementOrder {
        PlacementOrder {
            version: self.version.clone(),
            index,
            node: None,
            is_canary: false,
            replaced: None,
            is_attempt: false,
        }
    }

    /// Gives an instance a new allocation, or notes why it has to wait.
    pub fn place(
        &mut self,
        pass: &mut GroupPass<'_>,
        instance: &mut GroupInstance,
        order: &PlacementOrder,
    ) -> PlacementResult {
        if !self.may_write() {
            return PlacementResult::Queued;
        }
        let (name, job) = (&pass.group.name, &order.version.job);
        let is_new = instance.main.is_none() && instance.previous.is_none();
        let is_exclusive = job
            .group(name)
            .is_some_and(|group| self.state.is_exclusive_instance(job, group, order.index));
        let is_heir = |departing: &Arc<Allocation>| {
            is_exclusive || (departing.single && self.state.may_be_single(&order.version, pass.group, order.index))
        };
        let (is_alone, departing) = (
            pass.is_alone || is_exclusive,
            self.departing.clone().filter(|departing| is_new && is_heir(departing)),
        );
        let running = order.replaced.as_deref().filter(|old| old.may_run());
        if let Some(blocker) = instance
            .blocker(is_alone, running.map(|old| old.id))
            .or(departing.as_ref())
        {
            self.wait_for_end(name, blocker);
            return PlacementResult::Queued;
        }
        let previous = order.replaced.as_ref().or(instance.previous.as_ref()).cloned();
        let previous = previous.filter(|previous| is_alone || previous.canary == order.is_canary);
        let (node, has_room) = match self.choose_node(pass, order, previous.as_deref()) {
            Ok(NodeChoice { node, has_room }) => (node, has_room),
            Err(result) => return result,
        };
        if let Some(range) = self.state.range_for(job, name, &node)
            && !self.has_address_for(name, range)
        {
            // The end of the allocation that it replaces would free an address, but only at the price of an outage.
            self.queue(name, None);
            return PlacementResult::Queued;
        }
        if !has_room || running.is_some_and(|old| is_alone || old.forbids_overlap()) {
            if let Some(old) = running {
                self.stop(pass, instance, old, UPDATED);
            }
            self.placer(pass, &order.version)
                .ranking
                .promise(&node, &mut self.promised);
            self.queue(name, Some(ResourceAmount::default()));
            return PlacementResult::Queued;
        }
        if self.starts_first(pass, instance, order) {
            instance.outgoing.clone_from(&order.replaced);
            self.awaits_health = true;
        } else if let Some(old) = &order.replaced {
            self.stop(
                pass,
                instance,
                old,
                if order.is_attempt { RESCHEDULED } else { UPDATED },
            );
        }
        let allocation = self.create(pass, order, &node, previous.as_deref());
        instance.previous.take_if(|known| Some(known.id) == allocation.previous);
        *(if order.is_canary {
            &mut instance.canary
        } else {
            &mut instance.main
        }) = Some(allocation);
        PlacementResult::Placed
    }

    /// Asks the ranking, and records the reasons if it finds no node.
    fn choose_node(
        &mut self,
        pass: &mut GroupPass<'_>,
        order: &PlacementOrder,
        previous: Option<&Allocation>,
    ) -> Result<NodeChoice, PlacementResult> {
        self.placer(pass, &order.version);
        let (name, Some(placer)) = (&pass.group.name, &mut pass.placer) else {
            return Err(PlacementResult::Queued);
        };
        let GroupPlacer {
            ranking,
            data,
            volumes,
            ties,
        } = placer;
        let pin = if let Some(node) = order.node {
            let (job, group) = (self.key.clone(), name.clone());
            volumes.pin_on_node(self.state, DataClaimKey { job, group, index: 0 }, node)
        } else {
            let claimed = data.pin(self.state, ranking.group(), order.index);
            let pin = volumes.pin(self.state, data, ranking.group(), order.index, claimed);
            let instance = (&*order.version.job, ranking.group(), order.index);
            self.state.pin_with_mirrors(pin, instance, None)
        };
        let is_free = order.node.is_none() && pin.is_none();
        let companion = is_free.then(|| ties.companion(self.state, order.index)).flatten();
        let failed = previous.filter(|old| order.is_attempt || old.state.status == ClientStatus::Lost || old.migrate);
        let earlier = failed
            .iter()
            .flat_map(|old| &old.reschedules)
            .map(|event| event.previous_node);
        let stays = |old: &&Allocation| data.has_data || old.desired_description == READDRESSED;
        let mut query = NodeQuery {
            index: order.index,
            only: order.node.or(companion.as_ref().map(|companion| companion.node)),
            pin: pin.as_ref(),
            preferred: pin
                .as_ref()
                .map(|pin| pin.claim.node)
                .or(previous.filter(stays).map(|old| old.node)),
            avoided: failed.map(|old| old.node).into_iter().chain(earlier).collect(),
            replaced: order.replaced.as_deref().filter(|old| old.is_live()),
        };
        if query.only.is_none()
            && pin.is_none()
            && let Some(home) = previous.and_then(|old| node_with_image_volumes(&order.version.job, old))
        {
            // Asked by itself, it also wins if it has room only after the old allocation's end.
            query.only = Some(home);
            if let Some(choice) = ranking.choose(self.state, &query, &self.promised) {
                return Ok(choice);
            }
            query.only = None;
        }
        let instance = (&*order.version.job, ranking.group(), order.index);
        if let Some(narrowed) = pin.as_ref().and_then(|pin| self.state.pin_for_all_users(pin, instance)) {
            let for_all = NodeQuery {
                pin: Some(&narrowed),
                avoided: query.avoided.clone(),
                ..query
            };
            if let Some(choice) = ranking.choose(self.state, &for_all, &self.promised) {
                return Ok(choice);
            }
        }
        let is_general = ranking.is_general(&query);
        if !(is_general && pass.fits_nowhere) {
            match ranking.choose(self.state, &query, &self.promised) {
                Some(choice) => return Ok(choice),
                None => pass.fits_nowhere |= is_general,
            }
        }
        self.record_failure(name, ranking, &query);
        if let Some(companion) = companion {
            self.waiting.entry(name.clone()).or_insert(companion.sentence);
            return Err(PlacementResult::Pinned);
        }
        Err(if pin.as_ref().and_then(DataPin::only_node).is_some() {
            PlacementResult::Pinned
        } else {
            PlacementResult::Queued
        })
    }

    fn record_failure(&mut self, group: &str, ranking: &mut NodeRanking, query: &NodeQuery<'_>) {
        let is_first = !self.plan.failed.contains_key(group);
        let metrics = self.plan.failed.entry(group.to_owned()).or_default();
        metrics.coalesced_failures += u32::from(!is_first);
        if self.explained.insert(group.to_owned()) || query.only.is_some() {
            ranking.explain(self.state, query, &self.promised, metrics);
        }
        if let Some(pin) = query.pin.filter(|_| !self.waiting.contains_key(group)) {
            metrics.constraint_filtered.entry(pin.sentence()).or_insert(1);
            self.waiting.insert(group.to_owned(), pin.sentence());
        }
        let replaced = query.replaced.map(ResourceAmount::of_allocation).unwrap_or_default();
        // A port may become free on another node of the same machine, whatever room that one has.
        let wanted = if !ranking.ports.is_empty()
            && metrics
                .dimension_exhausted
                .keys()
                .any(|name| name.starts_with("network"))
        {
            Some(ResourceAmount::default())
        } else {
            (metrics.nodes_exhausted > 0 || !ranking.is_general(query)).then_some(ranking.amount.minus(replaced))
        };
        self.queue(group, wanted);
    }

    /// Waits for the end of an instance's other allocation. The wait is reported only if its node does not answer.
    pub fn wait_for_end(&mut self, group: &str, blocker: &Allocation) {
        self.queue(group, None);
        let node = self.state.get::<WorkNode>(&blocker.node);
        if !blocker.state.status.is_terminal() && node.is_some_and(|node| node.status == WorkNodeStatus::Ready) {
            return;
        }
        let is_first = !self.plan.failed.contains_key(group);
        let metrics = self.plan.failed.entry(group.to_owned()).or_default();
        metrics.coalesced_failures += u32::from(!is_first);
        // After a restore on new machines, a new node may have the name of the old one.
        let is_namesake = |node: &Arc<WorkNode>| {
            node.name == blocker.node_name && node.id != blocker.node && node.status == WorkNodeStatus::Ready
        };
        let node = if self.state.all::<WorkNode>().any(is_namesake) {
            "the former node"
        } else {
            "node"
        };
        self.waiting.entry(group.to_owned()).or_insert_with(|| {
            let end = if blocker.exclusive { "its lease has expired" } else { "is down" };
            let sentence = match blocker.single {
                true => blocker.awaited_end(),
                false => format!(
                    "waits for the end of the replica {} on {node} {}, which may still run; it starts by itself when that \
                     node reports the end or {end}",
                    blocker.id.short(),
                    blocker.node_name,
                ),
            };
            metrics.constraint_filtered.insert(sentence.clone(), 1);
            sentence
        });
    }

    fn queue(&mut self, group: &str, wanted: Option<ResourceAmount>) {
        *self.queued.entry(group.to_owned()).or_default() += 1;
        self.wanted = self
            .wanted
            .into_iter()
            .chain(wanted)
            .reduce(|one, other| one.combine(other, u64::min));
    }

    fn create(
        &mut self,
        pass: &mut GroupPass<'_>,
        order: &PlacementOrder,
        node: &WorkNode,
        previous: Option<&Allocation>,
    ) -> Arc<Allocation> {
        let is_newest = order.version.version == self.version.version;
        let deployment = is_newest.then(|| self.join_deployment(&pass.group.name)).flatten();
        let GroupPlacer { ranking, data, .. } = self.placer(pass, &order.version);
        ranking.count(node.id, 1);
        let (id, group, now_ns) = (self.state.draw_allocation_id(), ranking.group(), self.state.now_ns());
        let failed = previous.filter(|_| order.is_attempt);
        let history = failed.map(|failed| history_after(group.reschedule_policy.as_ref(), failed, now_ns));
        let ports = self.state.assign_ports(&node.fingerprint.address, &ranking.ports);
        let range = self.state.range_for(&order.version.job, &group.name, node);
        let address = range.and_then(|_| self.state.acquire_address(crate::AddressOwner::Allocation(id)));
        let is_alone = self.state.is_exclusive_instance(&order.version.job, group, order.index);
        let guarded = self.state.is_guarded_on(node, &order.version.job, group, order.index);
        let allocation = self.state.write_allocation(Allocation {
            id,
            job: self.key.clone(),
            job_version: order.version.version,
            job_create_index: self.create_index,
            group: group.name.clone(),
            index: order.index,
            node: node.id,
            node_name: node.name.clone(),
            evaluation: self.evaluation,
            deployment,
            canary: order.is_canary,
            requires_pull: self
                .state
                .requires_pull(&order.version, group, previous, deployment.is_some()),
            exclusive: is_alone && !guarded,
            guarded,
            single: !is_alone && order.version.is_single_on(node, group, order.index),
            reserved: ranking.reserved_on(node),
            disk_mb: group.ephemeral_disk.size_mb,
            ports,
            address,
            ingress: self.state.ingress_of_new(&order.version, group),
            previous: previous.map(|previous| previous.id),
            reschedules: history.unwrap_or_default(),
            create_ns: now_ns,
            ..Allocation::default()
        });
        if let Some(previous) = previous {
            self.state
                .change_allocation(previous, |previous| previous.next = Some(id));
        }
        if order.node.is_none() {
            self.state.attach_mirrors(&allocation, &order.version.job, group);
        }
        if data.has_data {
            self.state.update_claim(&allocation);
        }
        if data.has_unrecorded_volume(self.state) {
            // The place of that volume is known now, and the instances that wait for a former one follow it.
            self.state.memory.mark_blocked();
            if !self.waiting.is_empty() {
                self.state.memory.mark(&self.key, EvaluationCause::QUEUED);
            }
        }
        self.has_acted = true;
        allocation
    }
}
