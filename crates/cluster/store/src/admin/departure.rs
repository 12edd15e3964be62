//! Drains and removals, which wait until no subsystem needs the node any more.

use revoada_core::roles::{MemberLiveness, NodeState};
use serde::{Deserialize, Serialize};

use super::{ClusterStatus, GrantedRoleRequest, NodeStatus, RoleRequest};

/// A request that takes a node out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Departure {
    /// A drain, after the Pods of Kubernetes were evicted.
    Drain,
    /// A drain that leaves those Pods on the node.
    DrainKeepingPods,
    /// A removal, after other nodes have copied the data that only this one has.
    Remove,
    /// A removal that waits for nothing, for a machine that is stolen or cannot hand over its data.
    ForcedRemove,
}

impl Departure {
    /// Returns the change of role that it ends with.
    pub const fn role_request(self) -> RoleRequest {
        match self {
            Self::Drain | Self::DrainKeepingPods => RoleRequest::Drain,
            Self::Remove | Self::ForcedRemove => RoleRequest::Remove,
        }
    }
}

/// Something that a drain or a removal waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartureBlocker {
    /// The name of the subsystem that reports it.
    pub subsystem: String,
    /// The words that follow "waiting for".
    pub what: String,
    /// The number of items that are left, such as files. It falls while the subsystem makes progress.
    pub remaining: u64,
}

/// The leader's answer to a [`Departure`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DepartureProgress {
    /// The change of role is committed.
    Granted(GrantedRoleRequest),
    /// The node keeps its role for now. Repeat the request until it is granted.
    Blocked(Vec<DepartureBlocker>),
}

impl ClusterStatus {
    /// Returns true if `node` votes, and no other node could take its vote.
    pub fn is_irreplaceable_voter(&self, node: &NodeStatus) -> bool {
        let is_in_service = |other: &NodeStatus| {
            matches!(
                other.state,
                NodeState::Active | NodeState::Promoting | NodeState::Demoting
            )
        };
        let could_vote = |other: &NodeStatus| !other.voter && other.membership != MemberLiveness::Dead;
        node.voter && !self.nodes.iter().any(|other| is_in_service(other) && could_vote(other))
    }

    /// Returns the voters other than `node` that are drained and still up. Their machines may reboot at any moment.
    pub fn other_drained_voters(&self, node: &NodeStatus) -> Vec<&NodeStatus> {
        let voters = self.nodes.iter().filter(|other| other.voter && other.id != node.id);
        let drained = voters.filter(|other| other.state == NodeState::Draining);
        drained
            .filter(|other| other.membership != MemberLiveness::Dead)
            .collect()
    }

    /// Returns true if the cluster would have no majority without `node`. Other drained voters count as down.
    pub fn depends_on(&self, node: &NodeStatus) -> bool {
        let drained = self.other_drained_voters(node).len() as u64;
        node.voter && node.membership != MemberLiveness::Dead && self.cluster.redundancy.survives <= drained
    }
}
