//! Where a running allocation could go: the question of a drain, and of spreading replicas again.
//!
//! Both stop the allocation before its replacement is placed. So they ask first, or a database would be stopped for a node
//! that it can never run on.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ranking::{NodeQuery, PromisedRoom};
use crate::jobs::instances::GroupPlacer;
use crate::volumes::data_claims::DataPin;
use crate::{Allocation, ClientStatus, JobType, JobVersion, NamespacedName, WorkId, WorkNode, WorkState};

/// The beginning of the `desired_description` of an allocation that keeps running on a draining node. The reason follows.
pub const CANNOT_MOVE: &str = "cannot move: ";

/// The reason why an allocation cannot run on another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MoveObstacle {
    /// Its node has these volumes or paths of it.
    Data(Vec<String>),
    /// It shares a path of its node with another service.
    SharedPath,
    /// No other node meets its constraints and has room.
    NoNode,
}

impl MoveObstacle {
    /// Returns the `desired_description` of the allocation.
    pub fn description(&self) -> String {
        match self {
            Self::Data(volumes) => format!("{CANNOT_MOVE}its data is on this node ({})", volumes.join(", ")),
            Self::SharedPath => format!("{CANNOT_MOVE}it shares a path of this node with another service"),
            Self::NoNode => {
                format!("{CANNOT_MOVE}no other node meets its constraints, has room for it, and has its ports free")
            }
        }
    }
}

/// The next step that spreads the replicas of a job over the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum RebalanceStep {
    /// No replica can go to a node that has fewer of its group.
    #[default]
    Done,
    /// A deployment is running, so nothing moves now.
    Deploying,
    /// This instance has no healthy allocation, so no other one of its group may stop now.
    Waiting {
        /// `GROUP[INDEX]`.
        instance: String,
    },
    /// Stopping this allocation moves it to a node with fewer replicas of its group.
    Move {
        /// The allocation.
        allocation: WorkId,
        /// `GROUP[INDEX]`.
        instance: String,
        /// The name of its node.
        from: String,
    },
    /// Moving this mirrored volume takes its writer to a node with fewer replicas that use such volumes.
    MoveWriter {
        /// The volume, in the job's namespace.
        volume: String,
        /// The name of its writer's node.
        from: String,
        /// The name of the other node.
        to: String,
        /// The groups that restart, as `JOB/GROUP`.
        services: Vec<String>,
    },
}

impl GroupPlacer {
    /// Returns the pin that all its data gives an instance. `leaving` is the node that it is about to leave.
    pub fn pin(&mut self, state: &WorkState, index: u32, leaving: Option<WorkId>) -> Option<DataPin> {
        let group = self.ranking.group();
        let claimed = self.data.pin(state, group, index);
        let pin = self.volumes.pin(state, &self.data, group, index, claimed);
        state.pin_with_mirrors(pin, (&*self.ranking.version.job, group, index), leaving)
    }

    /// Returns the node that the replacement of a live allocation would get if the allocation were moved now.
    pub fn destination(
        &mut self,
        state: &WorkState,
        allocation: &Allocation,
        promised: &PromisedRoom,
    ) -> Result<Arc<WorkNode>, MoveObstacle> {
        let index = allocation.index;
        let pin = self.pin(state, index, Some(allocation.node));
        let companion = pin.is_none().then(|| self.ties.companion(state, index)).flatten();
        let earlier = allocation.reschedules.iter().map(|event| event.previous_node);
        let query = NodeQuery {
            index,
            only: companion.as_ref().map(|companion| companion.node),
            pin: pin.as_ref(),
            preferred: pin.as_ref().map(|pin| pin.claim.node),
            avoided: [allocation.node].into_iter().chain(earlier).collect(),
            replaced: Some(allocation),
        };
        match (self.ranking.choose(state, &query, promised), &pin, companion) {
            (Some(choice), _, _) if choice.node.id != allocation.node => Ok(choice.node),
            (_, Some(pin), _) => Err(MoveObstacle::Data(pin.claim.volumes.clone())),
            (_, None, Some(_)) => Err(MoveObstacle::SharedPath),
            (_, None, None) => Err(MoveObstacle::NoNode),
        }
    }
}

impl WorkState {
    /// Returns the next step that spreads the replicas of a service. Callers repeat it until it is [`RebalanceStep::Done`].
    ///
    /// A move takes a replica from a node to one that has at least two fewer, so the steps end, and another replica serves
    /// during each of them.
    pub fn rebalance_step(&self, job: &NamespacedName) -> RebalanceStep {
        let is_service = |version: &&Arc<JobVersion>| !version.stop && version.job.kind == JobType::Service;
        let Some(version) = self.newest_version(job).filter(is_service) else {
            return RebalanceStep::Done;
        };
        if self.deployments_of_job(job).any(|deployment| deployment.is_active()) {
            return RebalanceStep::Deploying;
        }
        let mut by_group: BTreeMap<&str, Vec<&Allocation>> = BTreeMap::new();
        for allocation in self.allocations_of_job(job).filter(|one| one.is_live()) {
            by_group.entry(&allocation.group).or_default().push(allocation);
        }
        // A ranking draws from the state's random numbers.
        let mut trial = self.clone();
        let groups = version.job.task_groups.iter();
        for group in groups.filter(|group| group.count > 1 && !self.replicas_share_mirror(&version.job, group)) {
            let live = by_group.remove(group.name.as_str()).unwrap_or_default();
            let instance = |index: u32| format!("{}[{index}]", group.name);
            let crowded = trial.crowded_replica(version, &group.name, &live);
            let is_moving = |one: &&&Allocation| self.has_moved(one) && !is_serving(one, true);
            let lacking = crowded.and_then(|_| first_not_serving(&live, group.count));
            if let Some(index) = live.iter().find(is_moving).map(|one| one.index).or(lacking) {
                let instance = instance(index);
                return RebalanceStep::Waiting { instance };
            }
            if let Some(allocation) = crowded {
                return RebalanceStep::Move {
                    allocation: allocation.id,
                    instance: instance(allocation.index),
                    from: allocation.node_name.clone(),
                };
            }
        }
        RebalanceStep::Done
    }

    /// Returns a replica that would go to a node with at least two fewer replicas, from the node that has the most.
    fn crowded_replica<'a>(
        &mut self,
        version: &Arc<JobVersion>,
        group: &str,
        live: &[&'a Allocation],
    ) -> Option<&'a Allocation> {
        let mut counts: BTreeMap<WorkId, u32> = BTreeMap::new();
        live.iter().for_each(|one| *counts.entry(one.node).or_default() += 1);
        let count_on = |node: WorkId| counts.get(&node).copied().unwrap_or(0);
        let mut crowded: Vec<&Allocation> = live.iter().copied().filter(|one| count_on(one.node) > 1).collect();
        crowded.sort_by_key(|one| Reverse((count_on(one.node), one.index)));
        let mut placer = (!crowded.is_empty()).then(|| GroupPlacer::new(self, version, group))?;
        crowded.into_iter().find(|one| {
            let destination = placer.destination(self, one, &PromisedRoom::default());
            destination.is_ok_and(|node| count_on(node.id) + 1 < count_on(one.node))
        })
    }

    /// Returns true if an allocation replaces one that was moved.
    pub(crate) fn has_moved(&self, allocation: &Allocation) -> bool {
        let previous = allocation.previous.and_then(|id| self.get::<Allocation>(&id));
        previous.is_some_and(|previous| previous.migrate)
    }
}

/// Returns true if an allocation runs, and is not known to be unhealthy. Only deployments and moves ask for a verdict.
pub(super) fn is_serving(allocation: &Allocation, needs_verdict: bool) -> bool {
    allocation.state.status == ClientStatus::Running && allocation.verdict().unwrap_or(!needs_verdict)
}

/// Returns the first instance below `count` that has no allocation which serves.
fn first_not_serving(live: &[&Allocation], count: u32) -> Option<u32> {
    let serving = live.iter().filter(|one| is_serving(one, false));
    let serving: BTreeSet<u32> = serving.map(|one| one.index).collect();
    (0..count).find(|index| !serving.contains(index))
}
