//! Untrusted nodes, which run work and nothing else, as operators see them.

use std::net::SocketAddr;

use revoada_core::NodeId;
use revoada_core::roles::{MemberLiveness, NodeState};
use serde::{Deserialize, Serialize};

/// The route on the control socket of an untrusted node that returns its [`LocalUntrustedStatus`].
pub const LOCAL_STATUS_PATH: &str = "/v1/local-status";

/// `status -o json`, one untrusted node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedNodeStatus {
    /// Its name.
    pub name: String,
    /// Its key.
    pub id: NodeId,
    /// `active`, or `draining`.
    pub state: NodeState,
    /// Liveness according to the heartbeats that the leader receives; `suspect` if no leader has answered.
    pub membership: MemberLiveness,
    /// Address for the members.
    pub address: SocketAddr,
    /// The version that it reports; empty if it has not connected to the answering node.
    pub version: String,
    /// The id of the token with which it joined.
    pub token: String,
}

/// `status -o json` on the machine of an untrusted node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUntrustedStatus {
    /// The name of the cluster.
    pub cluster: String,
    /// The name of the node.
    pub name: String,
    /// Its key.
    pub id: NodeId,
    /// The member that answered last; none if the last attempts reached nobody.
    pub member: Option<String>,
    /// The reason why no member answers.
    pub problem: Option<String>,
}

/// `trust -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedNode {
    /// The node's name.
    pub node: String,
    /// Its key.
    pub id: NodeId,
    /// The number of the block that admits it; none if it was trusted already.
    pub index: Option<u64>,
}

/// `join-token revoke --and-nodes -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedWithNodes {
    /// The id of the token.
    pub revoked: String,
    /// The untrusted nodes that were removed.
    pub removed: Vec<String>,
    /// The trusted nodes whose removal is committed. Another node first replaces one that votes.
    pub removed_trusted: Vec<String>,
    /// The trusted nodes that cannot be removed now, each with the reason.
    pub refused: Vec<String>,
}
