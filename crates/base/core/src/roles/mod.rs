//! The members of the cluster: every node with its committed role and its progress towards it, the members that were
//! added by name ([`crate::roster`]), and the permits to join ([`crate::joining`]).
//!
//! The state machine is small on purpose. It knows which change may follow which state, but not why one is wanted: that
//! is the policy's task. Anything that changes a node's role or state is a [`Transition`], one block of the chain.
//! Observations and operators' requests are [`RoleNote`]s: committed as well, so that a new leader has them, but
//! not attested.
//!
//! Rejected: keeping failures, requests and drains in the leader's memory. Each change of leader would lose them, which
//! is exactly when a flapping node has just failed.
//!
//! Rejected: storing the URLs of a member that was added by name in its node's record. There is none before a signed
//! block admits the node, and the record of a removed member stays. So the URLs would need a second place, and would
//! move between the two.
//!
//! [`Transition`]: revoada_attest::Transition

mod machine;
mod record;

#[cfg(test)]
mod tests;

pub use crate::location::NodeLocation;
pub use machine::{RoleNote, Roles, TransitionRefused};
pub use record::{NodeRecord, PendingRoleChange, Quarantine, QuarantinedBy, with_requester};

use serde::{Deserialize, Serialize};

/// A node's progress towards its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// It has its role.
    Active,
    /// Its promotion is committed; the Raft membership change is in progress.
    Promoting,
    /// Its demotion is committed; the Raft membership change is in progress.
    Demoting,
    /// It cannot become a voter, and stops being one as soon as another node replaces it.
    Quarantined,
    /// An operator drains it: it stops being a voter, or no longer is one.
    Draining,
    /// It was removed for good.
    Evicted,
}

impl NodeState {
    /// The name used in every output: `active`, `promoting`, …
    pub const fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Promoting => "promoting",
            Self::Demoting => "demoting",
            Self::Quarantined => "quarantined",
            Self::Draining => "draining",
            Self::Evicted => "evicted",
        }
    }
}

/// The failure detector's verdict on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberLiveness {
    /// Its messages arrive within the expected time.
    Alive,
    /// Its messages are later than usual, or only one of the detectors considers it dead.
    Suspect,
    /// It is considered dead.
    Dead,
}

impl MemberLiveness {
    /// The name used in every output: `alive`, `suspect`, `dead`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
        }
    }
}
