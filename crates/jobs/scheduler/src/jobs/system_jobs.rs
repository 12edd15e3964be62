//! The groups of system and sysbatch jobs: one instance on each node that fits.
//!
//! They have no deployment. An update replaces `max_parallel` allocations every `stagger`, which is read from the times of the
//! allocations that it has placed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::instances::{GroupInstance, GroupPass, PlacementOrder, UPDATED};
use super::pass::JobPass;
use crate::placement::ranking::NodeQuery;
use crate::updates::changes::may_end;
use crate::updates::compose::is_unhealthy;
use crate::{Allocation, ClientStatus, JobType, TaskGroup, WorkId, WorkNode};

impl JobPass<'_> {
    pub fn reconcile_system_group(&mut self, group: &TaskGroup, allocations: &[&Arc<Allocation>]) {
        let mut pass = self.begin_group(group, allocations);
        let mut instances = self.instances(&mut pass, allocations, |allocation| allocation.node.0);
        for instance in instances.values_mut() {
            self.update_on_node(&mut pass, instance);
        }
        let mut nodes = self.placer(&mut pass, &self.version.clone()).ranking.feasible_nodes();
        if group.count == 0 {
            nodes.clear();
        } else if nodes.is_empty() && instances.values().all(|instance| instance.main.is_none()) {
            self.explain_no_node(&mut pass);
        }
        let trial = self.trial_steps(&nodes, &instances);
        if trial.is_some() {
            nodes.sort_by_key(|node| !is_unhealthy(instances.get(&node.0)));
        }
        let mut allowed = trial.unwrap_or_else(|| self.steps_allowed(group, &nodes, &instances));
        for node in nodes {
            let instance = instances.entry(node.0).or_default();
            let is_old = |main: &Allocation| main.job_version != self.version.version;
            match &instance.main {
                None => pass.updates.place += 1,
                Some(ended) if !ended.is_live() && (is_old(ended) || self.retries(group, ended)) => {
                    pass.updates.place += 1
                }
                Some(main) if main.is_live() && is_old(main) && allowed > 0 => {
                    pass.updates.destructive += 1;
                }
                Some(_) => continue,
            }
            let order = PlacementOrder {
                node: Some(node),
                replaced: instance.main.clone(),
                ..self.order(0)
            };
            self.place(&mut pass, instance, &order);
            // A node without room for the new version keeps the old one, and does not hold up the others.
            let old = order.replaced.filter(|old| old.is_live());
            allowed -= usize::from(old.is_some_and(|old| instance.main.as_ref().is_none_or(|main| main.id != old.id)));
        }
        self.wake_for_next_step(group, &instances);
        self.finish_group(pass, allocations);
    }

    /// Stops an allocation whose node no longer fits, or updates it in place.
    fn update_on_node(&mut self, pass: &mut GroupPass<'_>, instance: &mut GroupInstance) {
        let Some(main) = instance.main.clone() else {
            return;
        };
        let is_old = main.is_live() && main.job_version != self.version.version;
        let has_node = self.state.get::<WorkNode>(&main.node).is_some();
        if pass.group.count == 0 || !has_node || (is_old && !self.may_stay(pass, &main)) {
            self.retire(pass, instance, &main);
        } else if is_old && !self.differs(pass, &main) {
            self.update_in_place(pass, instance);
        }
    }

    /// A failed allocation of a system job has no `reschedule`: it runs again when a user asks for an evaluation, and, as in
    /// Nomad, when its node changes. A node changes when it restarts or reconnects, and when one of its drivers recovers.
    fn retries(&self, group: &TaskGroup, ended: &Allocation) -> bool {
        let is_asked = self
            .due
            .iter()
            .any(|evaluation| evaluation.indexes.create > ended.indexes.modify);
        let should_run = self.version.job.kind_of(group) == JobType::System && !may_end(group);
        let node = self.state.get::<WorkNode>(&ended.node);
        let has_node_changed = node.is_some_and(|node| node.indexes.modify > ended.indexes.modify);
        (should_run && (is_asked || has_node_changed))
            || (ended.state.status == ClientStatus::Failed && ended.followup_evaluation.is_some())
    }

    fn explain_no_node(&mut self, pass: &mut GroupPass<'_>) {
        let query = NodeQuery {
            index: 0,
            only: None,
            pin: None,
            preferred: None,
            avoided: Vec::new(),
            replaced: None,
        };
        let name = pass.group.name.clone();
        let ranking = &mut self.placer(pass, &self.version.clone()).ranking;
        ranking.explain(
            self.state,
            &query,
            &self.promised,
            self.plan.failed.entry(name).or_default(),
        );
    }

    /// Returns the time at which an instance that this update has replaced no longer counts as a step; none if it is past.
    fn step_ends_ns(&self, instance: &GroupInstance, stagger_ns: u64) -> Option<u64> {
        let main = instance
            .main
            .as_ref()
            .filter(|main| main.job_version == self.version.version)?;
        let ends_ns = self.state.plausible_ns(main.create_ns).saturating_add(stagger_ns);
        let is_step = main.previous.is_some() && main.indexes.create > self.version.indexes.create;
        (is_step && ends_ns > self.state.now_ns()).then_some(ends_ns)
    }

    fn steps_allowed(&self, group: &TaskGroup, nodes: &[WorkId], instances: &BTreeMap<u128, GroupInstance>) -> usize {
        let Some(update) = group.update.as_ref().filter(|update| update.max_parallel > 0) else {
            return usize::MAX;
        };
        let is_stepping = |instance: &&GroupInstance| {
            let is_stopped = instance
                .previous
                .as_ref()
                .is_some_and(|old| old.desired_description == UPDATED);
            (instance.main.is_none() && is_stopped) || self.step_ends_ns(instance, update.stagger).is_some()
        };
        let stepping = nodes
            .iter()
            .filter_map(|node| instances.get(&node.0))
            .filter(is_stepping);
        (update.max_parallel as usize).saturating_sub(stepping.count())
    }

    fn wake_for_next_step(&mut self, group: &TaskGroup, instances: &BTreeMap<u128, GroupInstance>) {
        let mut mains = instances.values().filter_map(|instance| instance.main.as_ref());
        let has_old = mains.any(|main| main.is_live() && main.job_version != self.version.version);
        let Some(update) = group.update.as_ref().filter(|_| has_old) else {
            return;
        };
        match instances
            .values()
            .filter_map(|instance| self.step_ends_ns(instance, update.stagger))
            .min()
        {
            Some(ends_ns) => self.wake_at(ends_ns),
            None if update.stagger == 0 && self.has_acted => self.state.memory.mark(&self.key, self.cause),
            None => {}
        }
    }
}
