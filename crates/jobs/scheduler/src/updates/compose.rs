//! The ways in which the update of a Compose service is more careful than Nomad's.
//!
//! Until one replica of the new version is healthy, one of the old version stays, whatever `parallelism` says. The first
//! replica that is unhealthy fails the deployment, as in Swarm.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::changes::needs_new_allocations;
use crate::jobs::instances::{GroupInstance, UPDATED};
use crate::jobs::pass::JobPass;
use crate::{Allocation, ClientStatus, DesiredStatus, JobDeployment, WorkId};

/// Returns true if the allocation of an instance was found unhealthy. An update replaces those first.
pub(crate) fn is_unhealthy(instance: Option<&GroupInstance>) -> bool {
    let main = instance.and_then(|instance| instance.main.as_ref());
    main.is_some_and(|main| main.verdict() == Some(false))
}

impl JobPass<'_> {
    /// Returns true if replacing an allocation costs nothing, because it serves nobody.
    pub fn is_expendable(&self, allocation: &Allocation) -> bool {
        self.version.job.is_from_compose() && allocation.verdict() == Some(false) && !allocation.state.ready
    }

    /// Returns the most replicas that may be outdated and replaced now, so that one working replica remains.
    pub fn unproven_limit(&self, instances: &BTreeMap<u128, GroupInstance>, count: u32, outdated: usize) -> u32 {
        if !self.version.job.is_from_compose() || count < 2 || self.is_proven(instances) {
            return u32::MAX;
        }
        // The only old replica may go if nothing else can prove the new version, as after scaling down to it.
        let mut mains = instances.values().filter_map(|instance| instance.main.as_ref());
        let is_on_trial = mains.any(|main| main.job_version == self.version.version && main.is_live());
        let is_waiting = instances.range(..u128::from(count)).any(|(_, one)| one.main.is_none());
        (outdated.saturating_sub(1) as u32).max(u32::from(!is_on_trial && !is_waiting))
    }

    fn is_proven(&self, instances: &BTreeMap<u128, GroupInstance>) -> bool {
        let mut mains = instances.values().filter_map(|instance| instance.main.as_ref());
        mains.any(|main| main.job_version == self.version.version && main.verdict() == Some(true))
    }

    /// Returns the number of a global service's allocations that may be replaced, until one node has found the new version
    /// healthy; then none.
    pub fn trial_steps(&mut self, nodes: &[WorkId], instances: &BTreeMap<u128, GroupInstance>) -> Option<usize> {
        if !self.version.job.is_from_compose() || self.is_proven(instances) {
            return None;
        }
        let is_on_trial = |instance: &GroupInstance| match (&instance.main, &instance.previous) {
            (Some(main), _) => main.job_version == self.version.version && main.previous.is_some(),
            (None, previous) => previous.as_ref().is_some_and(|old| old.desired_description == UPDATED),
        };
        let present = || nodes.iter().filter_map(|node| instances.get(&node.0));
        let mut mains = present().filter_map(|instance| instance.main.as_ref());
        self.awaits_health |= mains.any(|main| main.job_version != self.version.version);
        Some(usize::from(!present().any(is_on_trial)))
    }

    /// Returns true if an unhealthy replica of a group fails the deployment now. A service that this version has not changed
    /// lets the others finish their updates first, which may be a rollback that it has no part in.
    pub fn fails_now(&self, group: &str, allocations: &[Arc<Allocation>]) -> bool {
        let mut versions = self.state.versions_of(&self.key);
        let previous = versions.rfind(|version| version.version < self.version.version);
        let is_changed = previous.is_none_or(|previous| needs_new_allocations(&previous.job, &self.version.job, group));
        let is_outdated = |one: &Arc<Allocation>| one.is_live() && one.job_version != self.version.version;
        self.version.job.is_from_compose()
            && (is_changed || !allocations.iter().any(|one| one.group != group && is_outdated(one)))
    }

    /// Returns true if an allocation replaces another one of a global service, for the newest version.
    fn is_global_replacement(&self, one: &Allocation) -> bool {
        one.is_live()
            && one.previous.is_some()
            && one.indexes.create > self.version.indexes.create
            && self.version.job.is_from_compose()
            && self.version.job.is_per_node(&one.group)
    }

    /// Returns true if a global service has not shown yet that its new version works. It has no part in the deployment, which
    /// must not mark the version as stable before that.
    pub fn awaits_global_service(&self, allocations: &[Arc<Allocation>]) -> bool {
        allocations.iter().any(|one| {
            let makes_room = one.may_run() && one.next.is_none() && one.desired_description == UPDATED;
            (makes_room && self.version.job.is_per_node(&one.group))
                || (one.verdict().is_none() && self.is_global_replacement(one))
        })
    }

    /// Returns true if the new version of a global service does not work.
    pub fn has_unhealthy_global_service(&self, allocations: &[Arc<Allocation>]) -> bool {
        let mut unhealthy = allocations.iter().filter(|one| one.verdict() == Some(false));
        unhealthy.any(|one| self.is_global_replacement(one))
    }

    /// Returns true if a service without a part in the deployment has failed. Those that wait for its exit never start.
    pub fn has_failed_prerequisite(&self, deployment: &JobDeployment, allocations: &[Arc<Allocation>]) -> bool {
        self.version.job.is_from_compose()
            && allocations.iter().any(|one| {
                (one.job_create_index, one.job_version) == (self.create_index, self.version.version)
                    && (one.desired, one.state.status) == (DesiredStatus::Run, ClientStatus::Failed)
                    && one.next.is_none()
                    && !deployment.groups.contains_key(&one.group)
            })
    }
}
