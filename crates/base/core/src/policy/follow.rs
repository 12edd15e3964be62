//! Plans for a cluster with a member list like etcd's: the steps that make the roles and the Raft membership match the
//! list.
//!
//! Nothing is chosen here. A failure changes nothing, a flapping node stays, and the plan waits for members that have
//! not been started yet. One rule is added: a member votes only once it has caught up, so adding one never costs the
//! quorum. etcd counts a new member at once, and a typing error in its URL can stop a cluster of two.

use std::collections::BTreeSet;

use revoada_attest::{NodeId, Role, Transition, TransitionKind};

use super::draft::PlanDraft;
use super::{PlanStep, RolePlan};
use crate::roles::NodeRecord;

impl PlanDraft<'_> {
    /// Returns the remaining steps towards the member list.
    pub(super) fn follow_roster(mut self) -> RolePlan {
        if self.roles.roster.is_founded() {
            self.admit_members();
            self.confirm_moves();
            if self.observed.membership_change_in_flight {
                self.because("a Raft membership change is in progress");
            } else {
                self.follow_members();
            }
        }
        self.into_plan()
    }

    /// Admits every member that has introduced itself.
    fn admit_members(&mut self) {
        let observed = self.observed;
        for member in observed.roles.roster.members() {
            let Some(node) = member.node.filter(|node| self.roles.get(node).is_none()) else {
                continue;
            };
            let (role, reason) = match observed.voters.contains(&node) {
                true => (Role::ControlPlane, "an initial member"),
                false => (Role::Observer, "it was added as a member"),
            };
            // Names of members need not be unique, but those of nodes must be.
            let name = match observed.founders.get(&node) {
                Some(initial_member) => initial_member.name.clone(),
                None => format!("{:016x}", member.id),
            };
            self.commit_transition(Transition {
                node,
                name,
                kind: TransitionKind::Admit,
                from: None,
                to: Some(role),
                reason: reason.to_owned(),
            });
        }
    }

    /// Plans the Raft membership and the roles that follow from it.
    fn follow_members(&mut self) {
        let observed = self.observed;
        let roster = &observed.roles.roster;
        let known = |learner: bool| {
            let members = roster.members().filter(move |member| member.learner == learner);
            members.filter_map(|member| member.node)
        };
        let asked: BTreeSet<NodeId> = known(false).collect();
        let ready = |node: &NodeId| observed.learners.contains(node) && self.has_caught_up(node);
        let votes = |node: &&NodeId| observed.voters.contains(*node) || ready(node);
        let voters: BTreeSet<NodeId> = asked.iter().filter(votes).copied().collect();
        let waiting: Vec<NodeId> = asked.difference(&voters).copied().collect();
        let learners: BTreeSet<NodeId> = known(true).chain(waiting.iter().copied()).collect();
        if voters.is_empty() {
            return self.because("none of the intended voters has caught up");
        }
        if !voters.contains(&observed.leader) {
            let successor = voters
                .iter()
                .find(|node| observed.voters.contains(node) && self.has_caught_up(node));
            return match successor.copied() {
                Some(to) => self.steps.push(PlanStep::TransferLeader { to }),
                None => self.because("the leader must step down, but no other voter has caught up"),
            };
        }
        let records: Vec<NodeRecord> = self.roles.members().cloned().collect();
        for record in &records {
            if voters.contains(&record.id) && !record.is_voter() {
                let reason = "it was asked for as a voter, and has caught up".to_owned();
                self.commit(record, TransitionKind::Promote, Some(Role::ControlPlane), reason);
            } else if record.is_voter() && !voters.contains(&record.id) {
                let reason = "it was removed as a member".to_owned();
                self.commit(record, TransitionKind::Demote, Some(Role::Observer), reason);
            }
        }
        for record in &records {
            let replicates = observed.voters.contains(&record.id) || observed.learners.contains(&record.id);
            if roster.of_node(&record.id).is_none() && !replicates && !record.is_voter() {
                let reason = "it was removed as a member".to_owned();
                self.commit(record, TransitionKind::Evict, None, reason);
            }
        }
        if voters != observed.voters || learners != observed.learners {
            self.steps.push(PlanStep::SetMembership { voters, learners });
        }
        let waiting = waiting.into_iter().filter(|node| !self.has_caught_up(node));
        let waiting: Vec<PlanStep> = waiting.map(|node| PlanStep::WaitCaughtUp { node }).collect();
        self.steps.extend(waiting);
    }
}
