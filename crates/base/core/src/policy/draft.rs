//! Builds a plan: first the facts, then quarantines, then the topology.
//!
//! Every planned transition and note is first applied to a copy of the roles. So the next step is planned from the
//! resulting state, and no plan holds a transition that the state machine of the roles would refuse.

use std::collections::BTreeSet;

use revoada_attest::{NodeId, Role, Transition, TransitionKind};

use super::shape::{ChosenVoters, others};
use super::{PlanStep, PolicyObservations, RoleIntent, RolePlan, survives};
use crate::limits::{QUARANTINE_ALIVE_MS, ROLE_CHANGE_INTERVAL_MS};
use crate::roles::{MemberLiveness, NodeRecord, PendingRoleChange, QuarantinedBy, RoleNote, Roles};

pub(super) struct PlanDraft<'a> {
    pub(super) observed: &'a PolicyObservations,
    pub(super) intent: &'a RoleIntent<'a>,
    pub(super) now_ms: u64,
    /// The roles after the steps so far.
    pub(super) roles: Roles,
    pub(super) steps: Vec<PlanStep>,
    why: Vec<String>,
}

impl<'a> PlanDraft<'a> {
    pub(super) fn new(observed: &'a PolicyObservations, intent: &'a RoleIntent<'a>, now_ms: u64) -> Self {
        Self {
            observed,
            intent,
            now_ms,
            roles: observed.roles.clone(),
            steps: Vec::new(),
            why: Vec::new(),
        }
    }

    pub(super) fn finish(mut self) -> RolePlan {
        if survives(&self.observed.voters, |voter| self.is_lost(voter)).is_none() {
            self.because("there is no quorum: nothing can be decided");
            return self.into_plan();
        }
        self.admit_initial_members();
        if !self.steps.is_empty() {
            // The topology needs the final number of nodes, which is known once all initial members are admitted.
            return self.into_plan();
        }
        self.note_facts();
        self.judge_standing();
        self.confirm_moves();
        self.evict_leaving_nodes();
        if self.observed.membership_change_in_flight {
            self.because("a Raft membership change is in progress");
            return self.into_plan();
        }
        if self.roles.members().next().is_some() {
            self.take_shape();
        }
        if self.steps.is_empty() {
            self.relieve_witness();
        }
        self.into_plan()
    }

    /// Makes a witness hand leadership over, because its machine is small or far away. That is the last thing to do: it leads
    /// correctly meanwhile, and for as long as no other voter is ready.
    fn relieve_witness(&mut self) {
        let leader = self.observed.leader;
        if self.intent.topology.witness() != Some(self.name(&leader)) {
            return;
        }
        let ready = self.roles.members().filter(|record| {
            let votes = record.is_voter() && self.observed.voters.contains(&record.id);
            let stays = record.quarantined.is_none() && !record.leaving && record.wish.is_none();
            record.id != leader && votes && stays && self.is_alive(&record.id) && self.has_caught_up(&record.id)
        });
        let successor = ready.min_by_key(|record| (record.drained, self.lag(&record.id), &record.name));
        let step = successor.map(|record| PlanStep::TransferLeader { to: record.id });
        self.steps.extend(step);
    }

    pub(super) fn into_plan(self) -> RolePlan {
        RolePlan {
            parent: self.observed.chain_head,
            steps: self.steps,
            why: self.why,
        }
    }

    /// Adds an obstacle, as a message for users.
    pub(super) fn because(&mut self, why: &str) {
        self.why.push(why.to_owned());
    }

    /// Both detectors consider it dead.
    pub(super) fn is_lost(&self, node: &NodeId) -> bool {
        let dead = self
            .observed
            .membership
            .get(node)
            .is_some_and(|seen| seen.membership == MemberLiveness::Dead);
        let reachable = self
            .observed
            .replication
            .get(node)
            .is_some_and(|replication| replication.reachable);
        *node != self.observed.leader && dead && !reachable
    }

    /// It can never act as the voter that it was: its log went back, so its peers refuse it until it has lost its vote.
    pub(super) fn went_back(&self, node: &NodeId) -> bool {
        let refused = self
            .observed
            .membership
            .get(node)
            .is_some_and(|seen| seen.log_went_back);
        refused && self.is_lost(node) && self.observed.voters.contains(node)
    }

    /// It lacks components of the control plane, which it should run as a voter.
    pub(super) fn lacks_programs(&self, node: &NodeId) -> bool {
        let seen = self.observed.membership.get(node);
        seen.is_some_and(|seen| seen.lacks_programs)
    }

    /// It is alive, and its return from a failure, if any, is at least planned to be committed.
    pub(super) fn is_alive(&self, node: &NodeId) -> bool {
        let committed = self
            .roles
            .get(node)
            .is_some_and(|record| record.lost_since_ms.is_none());
        committed && self.is_seen_alive(node)
    }

    /// It is neither alive nor dead: it has just started, or its messages are late.
    pub(super) fn is_undecided(&self, node: &NodeId) -> bool {
        let seen = self.observed.membership.get(node);
        !self.is_alive(node) && seen.is_none_or(|seen| seen.membership != MemberLiveness::Dead)
    }

    fn is_seen_alive(&self, node: &NodeId) -> bool {
        let seen = self.observed.membership.get(node);
        *node == self.observed.leader || seen.is_some_and(|seen| seen.membership == MemberLiveness::Alive)
    }

    /// It is alive and has caught up, so it can vote at once.
    pub(super) fn is_ready(&self, node: &NodeId) -> bool {
        self.is_alive(node) && self.has_caught_up(node)
    }

    /// It was a voter until recently, and may still run the components of that role.
    pub(super) fn lingers(&self, record: &NodeRecord) -> bool {
        let (voters, learners) = (&self.observed.voters, &self.observed.learners);
        let replicates = voters.contains(&record.id) || learners.contains(&record.id);
        let changed_at_ms = record.changed_at_ms.filter(|_| replicates && !self.is_lost(&record.id));
        changed_at_ms.is_some_and(|at_ms| self.now_ms.abs_diff(at_ms) < self.intent.lingers_ms)
    }

    /// Its role changed less than a minute before `at_ms`, and no operator has changed the declaration since then.
    pub(super) fn is_damped_at(&self, record: &NodeRecord, at_ms: u64) -> bool {
        // The clock of an earlier leader may have been hours ahead, which must not end damping for hours.
        let is_recent = self.now_ms.abs_diff(self.intent.declared_at_ms) < ROLE_CHANGE_INTERVAL_MS;
        let is_older = record.changed_at_ms.is_some_and(|ms| ms <= self.intent.declared_at_ms);
        record.is_damped(at_ms) && !(is_recent && is_older)
    }

    /// [`Self::is_damped_at`] the present time.
    pub(super) fn is_damped(&self, record: &NodeRecord) -> bool {
        self.is_damped_at(record, self.now_ms)
    }

    /// It has caught up, so it can count as a voter. One noisy detector does not delay a choice that was made already.
    pub(super) fn has_caught_up(&self, node: &NodeId) -> bool {
        let replication = self.observed.replication.get(node);
        let caught_up = replication.is_some_and(|replication| replication.reachable && replication.caught_up);
        *node == self.observed.leader || caught_up
    }

    pub(super) fn commit(&mut self, record: &NodeRecord, kind: TransitionKind, to: Option<Role>, mut reason: String) {
        let waits_for_nothing = record.is_damped(self.now_ms) && !self.is_damped(record);
        if waits_for_nothing && matches!(kind, TransitionKind::Promote | TransitionKind::Demote) {
            reason.push_str(", and an operator has changed the declaration");
        }
        let transition = Transition {
            node: record.id,
            name: record.name.clone(),
            kind,
            from: Some(record.role),
            to,
            reason,
        };
        self.commit_transition(transition);
    }

    pub(super) fn commit_transition(&mut self, transition: Transition) -> bool {
        match self.roles.apply(&transition, self.now_ms) {
            Ok(()) => self.steps.push(PlanStep::Commit(transition)),
            Err(refused) => {
                self.why
                    .push(format!("{} of {}: {refused}", transition.kind, transition.name));
                return false;
            }
        }
        true
    }

    fn note(&mut self, note: RoleNote) {
        match self.roles.apply_note(&note) {
            Ok(()) => self.steps.push(PlanStep::Note(note)),
            Err(refused) => self.why.push(refused.to_string()),
        }
    }

    /// Admits the initial members: the cluster file determines the first voters, and the topology the role of the
    /// others. A member that was never seen alive is still admitted, so that every plan counts the same number
    /// of nodes.
    fn admit_initial_members(&mut self) {
        let observed = self.observed;
        let missing = observed
            .founders
            .iter()
            .filter(|(node, _)| self.roles.get(node).is_none());
        let mut missing: Vec<_> = missing.collect();
        missing.sort_by_key(|(node, initial_member)| (!observed.voters.contains(node), initial_member.name.clone()));
        let nodes = self.roles.members().count() + missing.len();
        for (node, initial_member) in missing {
            let (to, reason) = match observed.voters.contains(node) {
                true => (Role::ControlPlane, "an initial voter"),
                false => (others(self.intent.topology, nodes), "an initial member"),
            };
            let admitted = self.commit_transition(Transition {
                node: *node,
                name: initial_member.name.clone(),
                kind: TransitionKind::Admit,
                from: None,
                to: Some(to),
                reason: reason.to_owned(),
            });
            if admitted && !initial_member.location.address.is_empty() {
                self.note(RoleNote::Located {
                    node: *node,
                    location: initial_member.location.clone(),
                });
            }
        }
    }

    /// Records failures, returns and locations, whether or not anything is done about them.
    fn note_facts(&mut self) {
        let members: Vec<NodeRecord> = self.roles.members().cloned().collect();
        for record in members {
            let node = record.id;
            if self.is_lost(&node) && record.lost_since_ms.is_none() {
                let since_ms = self
                    .observed
                    .membership
                    .get(&node)
                    .map_or(self.now_ms, |seen| seen.since_ms);
                self.note(RoleNote::Lost {
                    node,
                    at_ms: since_ms.min(self.now_ms),
                });
            } else if self.is_seen_alive(&node) && record.lost_since_ms.is_some() {
                let excused = self.observed.membership.get(&node).is_some_and(|seen| seen.excused);
                self.note(RoleNote::Returned {
                    node,
                    at_ms: self.now_ms,
                    excused,
                });
            }
            let reported = self
                .observed
                .membership
                .get(&node)
                .and_then(|seen| seen.location.as_ref());
            if let Some(location) =
                reported.filter(|location| self.is_seen_alive(&node) && **location != record.location)
            {
                self.note(RoleNote::Located {
                    node,
                    location: location.clone(),
                });
            }
        }
    }

    /// Quarantines flapping nodes, and releases those that have recovered.
    fn judge_standing(&mut self) {
        let members: Vec<NodeRecord> = self.roles.members().cloned().collect();
        for record in members {
            match &record.quarantined {
                None if record.is_flapping() => {
                    let reason = format!("flapping: down {} times within 10 minutes", record.losses_ms.len());
                    self.commit(&record, TransitionKind::Quarantine, Some(record.role), reason);
                }
                Some(quarantine) if quarantine.by == QuarantinedBy::Flapping => {
                    let alive = quarantine.alive_since_ms.filter(|_| self.is_alive(&record.id));
                    let alive_ms = alive.map_or(0, |since_ms| self.now_ms.saturating_sub(since_ms));
                    if quarantine.loss_ms.is_none() {
                        let reason =
                            "no longer flapping: an operator started it, so that failure does not count".to_owned();
                        self.commit(&record, TransitionKind::Restore, Some(record.role), reason);
                    } else if alive_ms >= QUARANTINE_ALIVE_MS {
                        let reason = "alive for 10 minutes".to_owned();
                        self.commit(&record, TransitionKind::Restore, Some(record.role), reason);
                    }
                }
                None | Some(_) => {}
            }
        }
    }

    /// Confirms the role changes that the Raft membership has followed, and promotes bootstrap nodes that vote.
    pub(super) fn confirm_moves(&mut self) {
        let members: Vec<NodeRecord> = self.roles.members().cloned().collect();
        for record in members {
            let votes = self.observed.voters.contains(&record.id);
            let followed = match record.moving {
                Some(PendingRoleChange::Promoting) => votes,
                Some(PendingRoleChange::Demoting) => !votes,
                None => false,
            };
            if followed {
                self.note(RoleNote::Confirm { node: record.id });
            }
            if record.role == Role::Bootstrap && votes && record.is_fit() && self.is_alive(&record.id) {
                let reason = "the cluster is bootstrapped".to_owned();
                self.commit(&record, TransitionKind::Promote, Some(Role::ControlPlane), reason);
            }
        }
    }

    /// Evicts the nodes that an operator removes, once they neither vote nor replicate.
    fn evict_leaving_nodes(&mut self) {
        let (voters, learners) = (&self.observed.voters, &self.observed.learners);
        let replicates = |record: &NodeRecord| voters.contains(&record.id) || learners.contains(&record.id);
        let leaving = self
            .roles
            .members()
            .filter(|record| record.leaving && !record.is_voter() && !replicates(record));
        let leaving: Vec<NodeRecord> = leaving.cloned().collect();
        for record in leaving {
            self.commit(
                &record,
                TransitionKind::Evict,
                None,
                record.as_requested("an operator removed it"),
            );
        }
    }

    /// Plans the role changes, then the single membership change that follows them.
    fn take_shape(&mut self) {
        let shape = ChosenVoters::choose(self);
        self.why.extend(shape.why.iter().cloned());
        if shape.voters.is_empty() {
            return;
        }
        if !shape.voters.contains(&self.observed.leader) {
            let successors = shape
                .voters
                .intersection(&self.observed.voters)
                .filter(|node| !self.is_lost(node));
            let successors: Vec<NodeId> = successors.copied().collect();
            // One noisy detector does not block the replacement of a leader: a voter that replicates and has all
            // entries can lead.
            let ready = successors.iter().filter(|node| self.has_caught_up(node));
            match ready.min_by_key(|node| (!self.is_alive(node), self.lag(node), self.name(node))) {
                Some(to) => return self.steps.push(PlanStep::TransferLeader { to: *to }),
                None if !successors.is_empty() => {
                    self.because("the leader must step down, but no other voter has caught up");
                    return;
                }
                // There is no other voter: the leader commits the change that removes it, and steps down.
                None => {}
            }
        }
        for change in &shape.changes {
            if let Some(record) = self.roles.get(&change.node).cloned() {
                self.commit(&record, change.kind, Some(change.to), change.reason.clone());
            }
        }
        self.follow(&shape);
    }

    /// Plans the membership that follows the roles, as far as the nodes that enter it are ready.
    fn follow(&mut self, shape: &ChosenVoters) {
        let current = &self.observed.voters;
        let voters = self.votable(shape);
        let entering = shape.voters.difference(&voters).filter(|node| !current.contains(node));
        let mut learners: BTreeSet<NodeId> = shape.standbys(self, &voters);
        learners.extend(entering.copied());
        learners.extend(shape.prepare.iter().filter(|node| !voters.contains(node)).copied());
        let waiting: Vec<NodeId> = learners
            .iter()
            .filter(|node| shape.voters.contains(node) || shape.prepare.contains(node))
            .filter(|node| !self.has_caught_up(node) && !self.is_lost(node))
            .copied()
            .collect();
        if voters != *current || learners != self.observed.learners {
            self.steps.push(PlanStep::SetMembership { voters, learners });
        }
        self.steps
            .extend(waiting.into_iter().map(|node| PlanStep::WaitCaughtUp { node }));
    }

    /// Returns the chosen voters that can vote now. A node that has not caught up does not enter, and a current voter
    /// keeps its place for it: the cluster never tolerates fewer failures than now or in the end, and never has an even
    /// number of voters, unless all that it has fewer are unreachable ones that leave.
    fn votable(&mut self, shape: &ChosenVoters) -> BTreeSet<NodeId> {
        let current = &self.observed.voters;
        let mut voters = shape.voters.clone();
        for node in &shape.voters {
            if current.contains(node) || self.has_caught_up(node) {
                continue;
            }
            voters.remove(node);
            let stand_ins = current
                .iter()
                .filter(|voter| !voters.contains(voter) && !shape.voters.contains(voter));
            let rank = |voter: &&NodeId| (self.is_lost(voter), self.went_back(voter), self.name(voter));
            if let Some(stand_in) = stand_ins.min_by_key(rank) {
                voters.insert(*stand_in);
            }
        }
        let lost = |voter: &NodeId| self.is_lost(voter);
        let floor = survives(current, lost).min(survives(&shape.voters, lost));
        let fewer = current.len().saturating_sub(voters.len());
        let rid_of_the_lost = fewer > 0 && current.difference(&voters).filter(|voter| lost(voter)).count() >= fewer;
        let grown_even = voters.len().is_multiple_of(2) && !current.len().is_multiple_of(2) && !rid_of_the_lost;
        if voters.is_empty() || grown_even || survives(&voters, lost) < floor {
            return current.clone();
        }
        voters
    }

    pub(super) fn lag(&self, node: &NodeId) -> u64 {
        self.observed
            .replication
            .get(node)
            .map_or(0, |replication| replication.lag)
    }

    pub(super) fn name(&self, node: &NodeId) -> &str {
        self.roles.get(node).map_or("", |record| record.name.as_str())
    }
}
