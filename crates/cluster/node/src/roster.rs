//! Changes of the member list. The leader decides about them, because only it knows which members are up and which have
//! caught up.
//!
//! The conditions are etcd's (server/etcdserver/server.go: `mayAddMember`, `mayRemoveMember`, `promoteMember`). The
//! strict check refuses a change after which the members that were ever started would be no quorum, and one while too
//! many members are down.

use std::time::Duration;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_core::machine::ClusterCommand;
use revoada_core::roles::MemberLiveness;
use revoada_core::roster::{Roster, RosterChange, RosterMember, RosterRefused};
use revoada_mesh::runtime::{Runtime, Tokio, elapsed};
use revoada_store::{GroupChange, GroupChangeError};
use serde::{Deserialize, Serialize};

use crate::driver::RoleDriver;
use crate::member_ids::number;
use crate::request_codes::ROSTER;

/// A change, as sent to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RosterChangeRequest {
    /// The change.
    pub change: GroupChange,
    /// The token of the group.
    pub token: String,
    /// Changes that could cost the quorum are refused.
    pub strict: bool,
    /// Maximum number of learners at the same time.
    pub learners_max: usize,
}

/// Result of a change: the id of the member that was changed.
pub type RosterChangeResult = Result<u64, GroupChangeError>;

/// Access of a member's host to the member list.
pub struct RosterAccess<R: Runtime = Tokio>(pub(crate) RoleDriver<R>);

impl<R: Runtime> Clone for RosterAccess<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Sends a change to the leader, and returns when its result is applied here.
pub async fn ask<R: Runtime>(access: &RosterAccess<R>, ask: RosterChangeRequest) -> RosterChangeResult {
    let RosterAccess(driver) = access;
    let consensus = &driver.consensus;
    if consensus.view().leads {
        return decide(driver, ask).await;
    }
    let body = serde_json::to_vec(&ask).map_err(|error| GroupChangeError::Invalid(error.to_string()))?;
    let limit = Duration::from_millis(limits::ROLE_REQUEST_MS_MAX);
    let answer = consensus.ask_leader(ROSTER, Bytes::from(body), limit).await?;
    let answer: RosterChangeResult = serde_json::from_slice(&answer)
        .map_err(|error| GroupChangeError::OutcomeUnknown(format!("the leader's response cannot be read: {error}")))?;
    let id = answer?;
    consensus
        .newest()
        .await
        .map_err(|error| GroupChangeError::OutcomeUnknown(error.to_string()))?;
    Ok(id)
}

/// Decides about a change on the leader, and commits it.
pub(crate) async fn decide<R: Runtime>(driver: &RoleDriver<R>, ask: RosterChangeRequest) -> RosterChangeResult {
    if !driver.declaration().topology_ref().has_roster() {
        return Err(GroupChangeError::NotByClients);
    }
    if !driver.consensus.view().leads {
        return Err(GroupChangeError::Unavailable(
            "this node is no longer the leader".to_owned(),
        ));
    }
    let roles = driver.consensus.read(|state| state.roles().clone());
    let roster = &roles.roster;
    let change = match ask.change.clone() {
        GroupChange::Add { peer_urls, learner } => RosterChange::Add {
            id: number(&ask.token, &peer_urls, Some((driver.clock_ms)())),
            peer_urls,
            learner,
            learners_max: ask.learners_max,
        },
        GroupChange::Remove { id } => RosterChange::Remove { id },
        GroupChange::Update { id, peer_urls } => RosterChange::Update { id, peer_urls },
        GroupChange::Promote { id } => RosterChange::Promote { id },
    };
    rehearse(roster, &change)?;
    let sight = MemberHealthView { driver, roster };
    sight.allows(&change, ask.strict)?;
    let id = match &change {
        RosterChange::Add { id, .. }
        | RosterChange::Remove { id }
        | RosterChange::Update { id, .. }
        | RosterChange::Promote { id } => *id,
        other => {
            return Err(GroupChangeError::Invalid(format!(
                "{other:?} is not a membership change"
            )));
        }
    };
    let reply = driver.consensus.propose(ClusterCommand::Roster(change.clone())).await?;
    if let Err(refused) = reply {
        // Another change came first.
        let roles = driver.consensus.read(|state| state.roles().clone());
        rehearse(&roles.roster, &change)?;
        return Err(GroupChangeError::Invalid(refused.reason));
    }
    driver.wake.notify_one();
    Ok(id)
}

/// Applies a change to a copy of the member list, for the error that it would cause.
fn rehearse(roster: &Roster, change: &RosterChange) -> Result<(), GroupChangeError> {
    roster.clone().apply(change).map_err(|refused| match refused {
        RosterRefused::NotFound { .. } => GroupChangeError::NotFound,
        RosterRefused::Removed { .. } => GroupChangeError::Removed,
        RosterRefused::UrlTaken { .. } => GroupChangeError::UrlTaken,
        RosterRefused::TooManyLearners { .. } => GroupChangeError::TooManyLearners,
        RosterRefused::NoLearner { .. } => GroupChangeError::NoLearner,
        RosterRefused::LastVoter { .. } => GroupChangeError::NotEnoughStarted,
        other @ (RosterRefused::IdTaken { .. } | RosterRefused::OtherNode { .. } | RosterRefused::TooMuch { .. }) => {
            GroupChangeError::Invalid(other.to_string())
        }
    })
}

/// The leader's view of the members.
struct MemberHealthView<'a, R: Runtime> {
    driver: &'a RoleDriver<R>,
    roster: &'a Roster,
}

impl<R: Runtime> MemberHealthView<'_, R> {
    fn voters(&self) -> impl Iterator<Item = &RosterMember> {
        self.roster.members().filter(|member| !member.learner)
    }

    fn allows(&self, change: &RosterChange, strict: bool) -> Result<(), GroupChangeError> {
        match change {
            RosterChange::Add { learner, .. } if strict => {
                if !learner && !enough_with_one_more(&standings(self.voters()), false) {
                    return Err(GroupChangeError::NotEnoughStarted);
                }
                // The new member counts as down.
                let voters = self.voters().count();
                if voters > 1 && self.healthy() < voters.div_ceil(2) + 1 {
                    return Err(GroupChangeError::Unhealthy);
                }
                Ok(())
            }
            RosterChange::Remove { id } if strict => self.allows_removal(*id),
            RosterChange::Promote { id } => {
                let node = self.roster.get(*id).and_then(|member| member.node);
                if !node.is_some_and(|node| self.has_caught_up(&node)) {
                    return Err(GroupChangeError::LearnerLags);
                }
                if strict && !enough_with_one_more(&standings(self.voters()), true) {
                    return Err(GroupChangeError::NotEnoughStarted);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn allows_removal(&self, id: u64) -> Result<(), GroupChangeError> {
        let Some(member) = self.roster.get(id).filter(|member| !member.learner) else {
            return Ok(());
        };
        if !enough_without_one(&standings(self.voters().filter(|other| other.id != id))) {
            return Err(GroupChangeError::NotEnoughStarted);
        }
        // A member that is down does not count towards the active quorum.
        if !self.is_there(member) {
            return Ok(());
        }
        let voters = self.voters().count();
        if self.healthy().saturating_sub(1) < 1 + voters.saturating_sub(1) / 2 {
            return Err(GroupChangeError::Unhealthy);
        }
        Ok(())
    }

    fn healthy(&self) -> usize {
        self.voters().filter(|member| self.is_healthy(member)).count()
    }

    fn is_there(&self, member: &RosterMember) -> bool {
        match member.node {
            Some(node) if node != self.driver.me && !self.is_reported(&node) => self.may_answer_raft(&node),
            _ => self.since(member).is_some(),
        }
    }

    /// Returns true if gossip has reported the node. After a restart, this node can lead before that.
    fn is_reported(&self, node: &NodeId) -> bool {
        self.driver.view.borrow().contains_key(node)
    }

    /// Returns true if the node answers Raft, or is a voter and no quorum has answered this leader yet.
    fn may_answer_raft(&self, node: &NodeId) -> bool {
        let raft = self.driver.consensus.view();
        let observed = self.driver.observe();
        let is_undecided = raft.quorum_answered.is_none() && raft.voters.contains(node);
        is_undecided || observed.replication.get(node).is_some_and(|seen| seen.reachable)
    }

    fn is_healthy(&self, member: &RosterMember) -> bool {
        self.since(member)
            .is_some_and(|there| there >= Duration::from_millis(limits::MEMBER_HEALTHY_MS))
    }

    /// Returns how long a member has been up without interruption; the maximum for this node.
    fn since(&self, member: &RosterMember) -> Option<Duration> {
        let node = member.node?;
        if node == self.driver.me {
            return Some(Duration::MAX);
        }
        let view = self.driver.view.borrow();
        let peer = view.get(&node).filter(|peer| peer.membership != MemberLiveness::Dead)?;
        Some(elapsed::<R>(peer.since))
    }

    fn has_caught_up(&self, node: &NodeId) -> bool {
        let observed = self.driver.observe();
        let seen = observed.replication.get(node);
        seen.is_some_and(|seen| seen.reachable && seen.caught_up)
    }
}

/// Returns for each member if it was ever started.
fn standings<'a>(members: impl Iterator<Item = &'a RosterMember>) -> Vec<bool> {
    members.map(RosterMember::is_started).collect()
}

/// Returns true if a majority is started after another member is added, which is itself started if `it_is`. A single
/// member may always add a second one, because there is no other way to a third.
fn enough_with_one_more(started: &[bool], it_is: bool) -> bool {
    let count = started.iter().filter(|started| **started).count() + usize::from(it_is);
    let members = started.len() + 1;
    (!it_is && count == 1 && members == 2) || count > members / 2
}

/// Returns true if a majority of the remaining members is started.
fn enough_without_one(started: &[bool]) -> bool {
    let count = started.iter().filter(|started| **started).count();
    !started.is_empty() && count > started.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roster_change_requires_a_majority_of_started_nodes() {
        assert!(enough_with_one_more(&[true], false));
        assert!(enough_with_one_more(&[true, true, true], false));
        assert!(enough_with_one_more(&[true, true, true, false], false));
        assert!(!enough_with_one_more(&[true, false], false));
        assert!(!enough_with_one_more(&[true, true, false, false], false));
        assert!(enough_with_one_more(&[true, false], true));
        assert!(!enough_without_one(&[]));
        assert!(enough_without_one(&[true]));
        assert!(enough_without_one(&[true, true]));
        assert!(!enough_without_one(&[true, false]));
    }
}
