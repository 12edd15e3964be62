//! The content of a block: one committed change of one node's state.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// Role of a node in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// A voter of the Raft group.
    ControlPlane,
    /// Runs workloads; not a voter, perhaps a standby.
    Worker,
    /// A learner that serves reads.
    Observer,
    /// An initial voter, before the cluster's first quorum.
    Bootstrap,
}

impl Role {
    /// The name used in every output: `control-plane`, `worker`, `observer`, `bootstrap`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Worker => "worker",
            Self::Observer => "observer",
            Self::Bootstrap => "bootstrap",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Kind of a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransitionKind {
    /// A node joins the cluster; `from` is none.
    Admit,
    /// A node becomes a voter.
    Promote,
    /// A voter becomes a worker or an observer.
    Demote,
    /// A change between roles that do not vote; to the same role, a drain that leaves the node its role.
    Reassign,
    /// A node is excluded from role changes, and removed from the voters.
    Quarantine,
    /// The policy may choose a quarantined or drained node again.
    Restore,
    /// A node is removed for good; `to` is none.
    Evict,
}

impl TransitionKind {
    /// The name used in every output: `admit`, `promote`, …
    pub const fn name(self) -> &'static str {
        match self {
            Self::Admit => "admit",
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Reassign => "reassign",
            Self::Quarantine => "quarantine",
            Self::Restore => "restore",
            Self::Evict => "evict",
        }
    }
}

impl fmt::Display for TransitionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// One change of one node's state. It takes effect only once it is committed (invariant 3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// The node that changes.
    pub node: NodeId,
    /// Its name at that time, for readers of the history.
    pub name: String,
    /// Kind of the change.
    pub kind: TransitionKind,
    /// The role before; none for an admission.
    pub from: Option<Role>,
    /// The role after; none for an eviction.
    pub to: Option<Role>,
    /// The reason, in a sentence for people.
    pub reason: String,
}
