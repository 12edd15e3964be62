//! Permits to join a cluster, as operators create and list them.

use std::net::SocketAddr;

use revoada_core::untrusted::SourceRange;
use revoada_core::{Digest, NodeId};
use serde::{Deserialize, Serialize};

/// An operator's request to let one machine join, or several as untrusted nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinPermitRequest {
    /// The public half of a token's key, or the key of the machine itself.
    pub key: NodeId,
    /// The name of the new node; the next free one by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Its rack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Name or key of the dead node that it replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace: Option<String>,
    /// Validity in milliseconds; an hour by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Number of machines that may join as untrusted nodes; without it, one joins as a member. `{}` in `name` stands for
    /// their numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<u32>,
    /// The addresses from which these may join; all by default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<SourceRange>,
}

/// State of a permit, which decides if a machine can still join with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinPermitState {
    /// One machine can join with it.
    Open,
    /// A machine has joined with it.
    Used,
    /// It has expired, or its author has lost the permission to create it.
    Expired,
}

impl JoinPermitState {
    /// The name used in every output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Used => "used",
            Self::Expired => "expired",
        }
    }
}

/// `join-token list -o json`, one permit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPermitStatus {
    /// Its id: the first characters of its key.
    pub id: String,
    /// Its state.
    pub state: JoinPermitState,
    /// The name that the new node will have, if it is fixed.
    pub name: Option<String>,
    /// Its zone, if it is fixed.
    pub zone: Option<String>,
    /// Its rack, if it is fixed.
    pub rack: Option<String>,
    /// The node that it replaces.
    pub replaces: Option<String>,
    /// Time of its creation, as RFC 3339.
    pub created: String,
    /// Time at which it expires, as RFC 3339.
    pub expires: String,
    /// The node that joined with it.
    pub used_by: Option<String>,
    /// The user who created it, and with whose permission it ends; none if an old version created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// Its uses, if machines join with it as untrusted nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<SharedPermitStatus>,
}

/// The uses of a permit for untrusted nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedPermitStatus {
    /// Number of machines that have joined.
    pub uses: u32,
    /// Number of machines that may join.
    pub uses_max: u32,
    /// Number of those machines that are still in the cluster, trusted or not.
    pub nodes: u32,
    /// The addresses from which machines may join; all if it is empty.
    pub from: Vec<SourceRange>,
    /// It was revoked, and is listed because it still has nodes.
    pub revoked: bool,
}

/// `join-token list -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JoinPermitList {
    /// The permits, the newest first.
    pub items: Vec<JoinPermitStatus>,
}

/// A member that a new machine can ask to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinContact {
    /// Its key.
    pub id: NodeId,
    /// Its address for other nodes.
    pub address: SocketAddr,
}

/// A permit, and what a machine needs besides to use it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermittedJoin {
    /// The permit.
    pub permit: JoinPermitStatus,
    /// The name of the cluster.
    pub cluster: String,
    /// The digest of its cluster file.
    pub digest: Digest,
    /// Members to ask, those that are alive first.
    pub nodes: Vec<JoinContact>,
}
