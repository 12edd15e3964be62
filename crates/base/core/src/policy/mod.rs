//! Plans the next steps towards the declared topology.
//!
//! [`plan`] is a function: it gets the leader's observations and returns the remaining steps, and equal observations
//! give equal steps. It keeps no memory between two calls. Everything that has to outlive a call (a failure, a request,
//! a drain, half of an exchange) is in the committed [`Roles`], so a new leader that plans from them continues where
//! the old one stopped, and never reverses it: a promoted node stays chosen, a demoted one stays demoted.
//!
//! The roles lead and the Raft membership follows. A replacement is two blocks of the chain (promote, demote) and then
//! *one* joint change of the membership, so the number of tolerated failures is never below the lower of its first and
//! its final value: a joint configuration tolerates what both of its halves tolerate.
//!
//! Rejected: storing a plan, and comparing it with the cluster during its execution. After every change of leader two
//! states would have to be reconciled; planning again from the committed state is cheaper than remembering.

mod draft;
mod follow;
mod operator_request;
mod rehearsal;
mod shape;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::{Digest, NodeId, Transition};

pub use operator_request::{
    OperatorRequest, OperatorRequestKind, OperatorRequestRefused, admissible, admission, recorded_drain,
};
pub use rehearsal::{PlannedNodes, RehearsedStep, RoleRehearsal, rehearse};
pub use shape::voters_declared;

use crate::declaration::Placement;
use crate::roles::{MemberLiveness, NodeLocation, RoleNote, Roles};
use crate::topology::TopologyStrategy;

/// The leader's observations, gathered by the driver; the policy itself does no I/O.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyObservations {
    /// The node that observes and would act.
    pub leader: NodeId,
    /// The digest of the chain's newest block, which is the parent of the blocks that the plan commits.
    pub chain_head: Digest,
    /// The committed members.
    pub roles: Roles,
    /// The verdicts of the failure detector. A missing node counts as neither alive nor dead, so after the
    /// detector's timeout the driver records it as [`MemberLiveness::Dead`]. The leader's own
    /// entry has its location; the leader is alive in any case.
    pub membership: BTreeMap<NodeId, NodeObservation>,
    /// The leader's own replication, for every voter and learner but itself.
    pub replication: BTreeMap<NodeId, ReplicationStatus>,
    /// The voters of the committed Raft membership; of a joint one, those of its newer half.
    pub voters: BTreeSet<NodeId>,
    /// The learners of the committed Raft membership.
    pub learners: BTreeSet<NodeId>,
    /// A change of the Raft membership is in progress. Until it ends, only facts are planned.
    pub membership_change_in_flight: bool,
    /// The initial members, seen or not.
    pub founders: BTreeMap<NodeId, LocatedInitialMember>,
}

/// The failure detector's observation of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeObservation {
    /// Alive, suspect or dead.
    pub membership: MemberLiveness,
    /// Time of that verdict, on the clock that [`plan`] is given as `now_ms`.
    pub since_ms: u64,
    /// The node reports that its downtime was planned, or that an operator ended it, so that it does not count.
    pub excused: bool,
    /// The location that it reports, if any.
    pub location: Option<NodeLocation>,
    /// It runs, but its peers refuse it as a voter whose log went back: its disk was emptied or restored. It then
    /// counts as [`MemberLiveness::Dead`], and unlike a node that is merely dead it cannot return as the voter that it was.
    /// False for a non-voter, and for an unreachable node.
    pub log_went_back: bool,
    /// It reports that it lacks components of the control plane. It votes as well as any other node, but is chosen only
    /// if there is no other.
    pub lacks_programs: bool,
}

/// The leader's replication to one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// The last request to the node succeeded. This is the second detector: a node is unreachable if replication fails
    /// *and* the failure detector reports it dead.
    pub reachable: bool,
    /// The node has all log entries except those in flight.
    pub caught_up: bool,
    /// Number of log entries that the node has not stored yet.
    pub lag: u64,
}

/// An initial member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedInitialMember {
    /// Its name.
    pub name: String,
    /// Its location according to the cluster file.
    pub location: NodeLocation,
}

/// The part of the declaration that concerns roles.
#[derive(Debug, Clone, Copy)]
pub struct RoleIntent<'a> {
    /// The topology.
    pub topology: &'a dyn TopologyStrategy,
    /// Number of workers that replicate as learners, so that a promotion needs no catch-up.
    pub standbys: usize,
    /// The placement of voters and standbys, among nodes that are otherwise equal.
    pub placement: Placement,
    /// Time for which a demoted voter keeps replicating, in milliseconds, whether or not it is a standby: the
    /// components of its old role run until its successor's are ready, and need the cluster's data until then.
    pub lingers_ms: u64,
    /// Time at which an operator last changed the declaration, or 0. The role changes that follow from it do not wait
    /// because of earlier ones.
    pub declared_at_ms: u64,
}

/// One step. Each is safe to repeat, and a plan made after any of them continues with the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanStep {
    /// Commit a transition: one block of the chain.
    Commit(Transition),
    /// Commit a fact that is not a transition.
    Note(RoleNote),
    /// One change of the Raft membership to exactly these nodes; joint if the voters differ, so that no voter is
    /// removed before its successor counts. A node in `learners` that is not one yet is added as a learner, without
    /// waiting for it; one in neither set is removed.
    SetMembership {
        /// The voters after it.
        voters: BTreeSet<NodeId>,
        /// The learners after it.
        learners: BTreeSet<NodeId>,
    },
    /// Transfer leadership; the new leader plans the rest.
    TransferLeader {
        /// To this voter.
        to: NodeId,
    },
    /// Nothing further can be done before this learner has caught up. The driver does not block: it plans again at the
    /// next tick or event, because the learner may fail in the meantime.
    WaitCaughtUp {
        /// The learner.
        node: NodeId,
    },
}

/// The remaining steps, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RolePlan {
    /// The head of the chain from which it was made. Its blocks are refused on any other.
    pub parent: Digest,
    /// The steps. Empty if the cluster has its declared topology, or if nothing can be done about it.
    pub steps: Vec<PlanStep>,
    /// The obstacles, as messages for users; empty if there are none.
    pub why: Vec<String>,
}

impl RolePlan {
    /// Returns true if there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

/// Plans the steps from the observed state to the declared one.
///
/// Pure and deterministic. `now_ms` is the leader's clock in milliseconds since 1970; a clock that went back extends
/// damping by a minute at most, and a quarantine until it has caught up. The driver executes the steps in order and
/// plans again after each effect; executing all of them first has the same result.
///
/// Without a quorum of reachable voters the plan is empty: nothing could be committed.
pub fn plan(observed: &PolicyObservations, intent: &RoleIntent<'_>, now_ms: u64) -> RolePlan {
    let draft = draft::PlanDraft::new(observed, intent, now_ms);
    match intent.topology.has_roster() {
        true => draft.follow_roster(),
        false => draft.finish(),
    }
}

/// Returns how many more voters can fail while a quorum remains, given the voters and which of them are unreachable:
/// the `survives` of status and metrics. None if there is no quorum now.
pub fn survives(voters: &BTreeSet<NodeId>, lost: impl Fn(&NodeId) -> bool) -> Option<usize> {
    let there = voters.iter().filter(|voter| !lost(voter)).count();
    let quorum = voters.len() / 2 + 1;
    there.checked_sub(quorum)
}
