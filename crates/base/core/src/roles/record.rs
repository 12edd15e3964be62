//! The committed record of one node.

use revoada_attest::planted::{Bug, is_planted};
use revoada_attest::{NodeId, Role};
use serde::{Deserialize, Serialize};

use super::NodeState;
use crate::limits::{FLAPPING_LOSSES, ROLE_CHANGE_INTERVAL_MS};
use crate::location::NodeLocation;

/// The originator of a quarantine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QuarantinedBy {
    /// The policy, because the node failed too often; the policy also releases it.
    Flapping,
    /// An operator, who alone can release it.
    Operator,
}

/// A node's quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// Time at which it was committed, in milliseconds since 1970 on the proposer's clock.
    pub since_ms: u64,
    /// Its originator.
    pub by: QuarantinedBy,
    /// Start of the node's current uninterrupted time alive, not before the quarantine; none while it is unreachable.
    pub alive_since_ms: Option<u64>,
    /// Time of the failure that made it flapping. None for an operator's quarantine, and once that failure was excused:
    /// then nothing justifies the quarantine any more.
    pub loss_ms: Option<u64>,
}

/// A committed role change that the Raft membership still has to follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PendingRoleChange {
    /// It is becoming a voter.
    Promoting,
    /// It is ceasing to be a voter.
    Demoting,
}

/// The committed record of one node. All times are milliseconds since 1970 on the clock of the leader that proposed the
/// change, taken from the block or the note; no clock is read here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its key.
    pub id: NodeId,
    /// Its name, unique among the nodes that are not evicted.
    pub name: String,
    /// Its role, or its last one if it is evicted.
    pub role: Role,
    /// Its address and its place in the data center.
    pub location: NodeLocation,
    /// Time of its admission.
    pub admitted_at_ms: u64,
    /// Time of its last role change; none while it has the role of its admission, which damping does not count.
    pub changed_at_ms: Option<u64>,
    /// The role change that the Raft membership still has to follow.
    pub moving: Option<PendingRoleChange>,
    /// Times of the newest failures that count, oldest first; at most [`FLAPPING_LOSSES`].
    pub losses_ms: Vec<u64>,
    /// Time of the newest failure, whether or not it counts.
    pub last_loss_ms: Option<u64>,
    /// Time since which it has been unreachable; none while it is alive.
    pub lost_since_ms: Option<u64>,
    /// Its quarantine.
    pub quarantined: Option<Quarantine>,
    /// An operator drained it: until it is restored, it votes only if no other node can.
    pub drained: bool,
    /// An operator removes it: it is evicted as soon as it no longer replicates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// The role that an operator requested: one that it does not have yet, or one without a vote that it is to keep.
    /// The node's next role change clears it.
    pub wish: Option<Role>,
    /// An operator requested its current role: it is not moved for a better spread.
    #[serde(default)]
    pub asked: bool,
    /// Time of its eviction; none for a member.
    pub evicted_at_ms: Option<u64>,
    /// Its number, from which it derives addresses; none for an initial member, whose position is its number. See
    /// [`ReplicatedState::number_of`](crate::machine::ReplicatedState::number_of).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u32>,
    /// The user of the newest request about it; from feature level 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
}

/// Adds the user who requested a transition to its reason. The name is escaped, because every version prints reasons.
pub fn with_requester(reason: impl Into<String>, user: Option<&str>) -> String {
    match (reason.into(), user) {
        (reason, Some(user)) => format!("{reason}; requested by {}", user.escape_debug()),
        (reason, None) => reason,
    }
}

impl NodeRecord {
    /// Adds the user of the newest request about it to the reason of a transition that this request causes.
    pub fn as_requested(&self, reason: impl Into<String>) -> String {
        with_requester(reason, self.requested_by.as_deref())
    }

    /// Returns its progress towards its role. If several states apply, the first of evicted, quarantined, draining and
    /// moving wins.
    pub fn state(&self) -> NodeState {
        if self.evicted_at_ms.is_some() {
            NodeState::Evicted
        } else if self.quarantined.is_some() {
            NodeState::Quarantined
        } else if self.drained || self.leaving {
            NodeState::Draining
        } else {
            match self.moving {
                Some(PendingRoleChange::Promoting) => NodeState::Promoting,
                Some(PendingRoleChange::Demoting) => NodeState::Demoting,
                None => NodeState::Active,
            }
        }
    }

    /// Returns true if it belongs to the cluster, that is, was not evicted.
    pub fn is_member(&self) -> bool {
        self.evicted_at_ms.is_none()
    }

    /// Returns true if its role is that of a voter. The Raft membership follows the role.
    pub fn is_voter(&self) -> bool {
        self.is_member() && matches!(self.role, Role::ControlPlane | Role::Bootstrap)
    }

    /// Returns true if it may become a voter or a standby: it is a member, neither quarantined nor drained, and stays.
    pub fn is_fit(&self) -> bool {
        self.is_member() && self.quarantined.is_none() && !self.drained && !self.leaving
    }

    /// Returns true if its role changed less than [`ROLE_CHANGE_INTERVAL_MS`] before `now_ms`, or after it: the clock
    /// of either leader may be wrong, and one that was hours ahead must not block a node for hours.
    pub fn is_damped(&self, now_ms: u64) -> bool {
        self.changed_at_ms
            .is_some_and(|changed_ms| now_ms.abs_diff(changed_ms) < ROLE_CHANGE_INTERVAL_MS)
            && !is_planted(Bug::SkipsDamping)
    }

    /// Returns true if it failed [`FLAPPING_LOSSES`] times within one [`FLAPPING_WINDOW_MS`], and was not restored
    /// since. It needs no clock: recording a failure drops those that are too old to count together with it.
    ///
    /// [`FLAPPING_WINDOW_MS`]: crate::limits::FLAPPING_WINDOW_MS
    pub fn is_flapping(&self) -> bool {
        self.losses_ms.len() >= FLAPPING_LOSSES
    }
}
