//! The changes of the voters that a declaration would cause, found by carrying out its plans on a copy.

use std::collections::BTreeSet;
use std::fmt;

use revoada_attest::NodeId;
use serde::{Deserialize, Serialize};

use super::draft::PlanDraft;
use super::{NodeObservation, PlanStep, PolicyObservations, ReplicationStatus, RoleIntent, admission, plan, survives};
use crate::limits::PLANS_PER_TICK_MAX;
use crate::name_order::NaturalName;
use crate::roles::{MemberLiveness, RoleNote};

/// Number of plans after which a rehearsal gives up.
const PLANS_MAX: usize = 8 * PLANS_PER_TICK_MAX;

/// One step on the way to a declaration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RehearsedStep {
    /// The node that becomes the leader, if that is the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The nodes that begin to vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub enter: Vec<String>,
    /// The nodes that no longer vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leave: Vec<String>,
    /// Number of voters after this step.
    pub voters: usize,
    /// Number of them that may fail then.
    pub survives: usize,
}

/// The way from the present voters to those of a declaration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleRehearsal {
    /// The steps, in order; none if the voters stay.
    pub steps: Vec<RehearsedStep>,
    /// The names of the nodes to remove.
    pub removed: Vec<String>,
    /// The obstacles to the declared voters in the end, as messages for users.
    pub why: Vec<String>,
}

/// The nodes that a cluster is about to get, and to lose.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedNodes {
    /// Names of the nodes that join before the declaration changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<String>,
    /// Number of members that are removed afterwards.
    #[serde(default)]
    pub surplus: usize,
    /// Names of the members that may be removed, the preferred ones first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removable: Vec<String>,
}

impl PlannedNodes {
    /// Returns true if the cluster keeps its nodes.
    pub const fn is_empty(&self) -> bool {
        self.added.is_empty() && self.surplus == 0
    }

    /// Returns the number of nodes afterwards, of a cluster that now has `nodes`.
    pub const fn count_after(&self, nodes: usize) -> usize {
        (nodes + self.added.len()).saturating_sub(self.surplus)
    }
}

/// Returns what the plans for `intent` would do if nothing failed and every learner caught up.
pub fn rehearse(
    observed: &PolicyObservations,
    intent: &RoleIntent<'_>,
    nodes: &PlannedNodes,
    now_ms: u64,
) -> RoleRehearsal {
    let mut observed = observed.clone();
    observed.membership_change_in_flight = false;
    for (number, name) in nodes.added.iter().enumerate() {
        let node = placeholder(number);
        let admission = admission(&observed, intent, node, name, "it joins");
        drop(observed.roles.apply(&admission, now_ms));
        let alive = NodeObservation {
            membership: MemberLiveness::Alive,
            since_ms: now_ms,
            excused: true,
            location: None,
            log_went_back: false,
            lacks_programs: false,
        };
        observed.membership.insert(node, alive);
    }
    let mut rehearsal = RoleRehearsal::default();
    rehearsal.settle(&mut observed, intent, now_ms);
    let removable = nodes.removable.iter().filter_map(|name| observed.roles.by_name(name));
    let mut removable: Vec<(NodeId, String)> = removable.map(|record| (record.id, record.name.clone())).collect();
    // The fewer voters are among them, the fewer have to be replaced.
    removable.sort_by_key(|(node, _)| (*node == observed.leader, observed.voters.contains(node)));
    removable.truncate(nodes.surplus);
    if !removable.is_empty() {
        for (node, name) in removable {
            drop(observed.roles.apply_note(&RoleNote::Leave { node }));
            rehearsal.removed.push(name);
        }
        rehearsal.settle(&mut observed, intent, now_ms);
    }
    rehearsal
}

/// Returns a key for a node that has none yet.
fn placeholder(number: usize) -> NodeId {
    let mut bytes = [u8::MAX; 32];
    bytes[..8].copy_from_slice(&(number as u64).to_be_bytes());
    NodeId::from_bytes(bytes)
}

impl RoleRehearsal {
    /// Carries out plans on the copy until there is nothing to do.
    fn settle(&mut self, observed: &mut PolicyObservations, intent: &RoleIntent<'_>, now_ms: u64) {
        for _ in 0..PLANS_MAX {
            let plan = plan(observed, intent, now_ms);
            self.why = plan.why;
            let Some(step) = plan.steps.into_iter().next() else {
                break;
            };
            if let Some(step) = carry_out(observed, intent, now_ms, step) {
                self.steps.push(step);
            }
        }
    }
}

/// Carries out one step on the copy. Returns it if it concerns the voters.
fn carry_out(
    observed: &mut PolicyObservations,
    intent: &RoleIntent<'_>,
    now_ms: u64,
    step: PlanStep,
) -> Option<RehearsedStep> {
    let before = observed.voters.clone();
    let mut leader = None;
    match step {
        // The machine accepts what is planned.
        PlanStep::Commit(transition) => drop(observed.roles.apply(&transition, now_ms)),
        PlanStep::Note(note) => drop(observed.roles.apply_note(&note)),
        PlanStep::SetMembership { voters, learners } => {
            let entering = voters.union(&learners).filter(|node| **node != observed.leader);
            for node in entering {
                observed.replication.entry(*node).or_insert(CAUGHT_UP);
            }
            (observed.voters, observed.learners) = (voters, learners);
        }
        PlanStep::TransferLeader { to } => {
            observed.replication.remove(&to);
            observed.replication.insert(observed.leader, CAUGHT_UP);
            observed.leader = to;
            leader = Some(to);
        }
        PlanStep::WaitCaughtUp { node } => drop(observed.replication.insert(node, CAUGHT_UP)),
    }
    if leader.is_none() && before == observed.voters {
        return None;
    }
    let draft = PlanDraft::new(observed, intent, now_ms);
    let names = |nodes: &mut dyn Iterator<Item = &NodeId>| -> Vec<String> {
        let mut names: Vec<String> = nodes.map(|node| draft.name(node).to_owned()).collect();
        names.sort_by(|a, b| NaturalName(a).cmp(&NaturalName(b)));
        names
    };
    let after: &BTreeSet<NodeId> = &observed.voters;
    Some(RehearsedStep {
        leader: leader.map(|node| draft.name(&node).to_owned()),
        enter: names(&mut after.difference(&before)),
        leave: names(&mut before.difference(after)),
        voters: after.len(),
        survives: survives(after, |node| draft.is_lost(node)).unwrap_or(0),
    })
}

const CAUGHT_UP: ReplicationStatus = ReplicationStatus {
    reachable: true,
    caught_up: true,
    lag: 0,
};

impl fmt::Display for RehearsedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(leader) = &self.leader {
            return write!(f, "{leader} becomes the leader");
        }
        let vote = |nodes: &[String]| if nodes.len() == 1 { "votes" } else { "vote" };
        if !self.enter.is_empty() {
            write!(f, "{} {}", self.enter.join(", "), vote(&self.enter))?;
        }
        if !self.leave.is_empty() {
            let (comma, verb) = (if self.enter.is_empty() { "" } else { ", " }, vote(&self.leave));
            write!(f, "{comma}{} no longer {verb}", self.leave.join(", "))?;
        }
        let voters = if self.voters == 1 { "voter" } else { "voters" };
        write!(f, ": {} {voters}, {} may fail", self.voters, self.survives)
    }
}
