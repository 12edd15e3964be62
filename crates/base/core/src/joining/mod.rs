//! Permits to join: which machine may become a member, until when, and as which node.
//!
//! A permit names a public key. For a join token this is the public half of the key that the token holds; for a machine
//! that an operator admits by its key it is that key. Using a permit and adding the node are one command of the log
//! ([`ClusterCommand::Join`]), so a permit never admits two machines, and a machine that repeats its request is the same
//! member.
//!
//! Rejected: a shared secret that every machine presents. Anyone who reads it once can join forever, and removing it
//! revokes no machine's access.
//!
//! [`ClusterCommand::Join`]: crate::machine::ClusterCommand::Join

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use revoada_attest::planted::{Bug, is_planted};
use revoada_attest::{Block, NodeId};
use serde::{Deserialize, Serialize};

use crate::declaration::is_name;
use crate::error::ErrorKind;
use crate::limits::{JOIN_PERMIT_KEPT_MS, JOIN_PERMITS_MAX};
use crate::location::NodeLocation;

/// The settings that the cluster fixes for a machine before it joins. The machine chooses the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTerms {
    /// The name of the new node; the next free one by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Its rack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// The dead node that it replaces, which is removed in the same log entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
}

/// A permit to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPermit {
    /// The key whose holder may join: a token's, or the node's own.
    pub key: NodeId,
    /// The terms.
    pub terms: JoinTerms,
    /// Time of its creation, in milliseconds since 1970 on the leader's clock.
    pub created_ms: u64,
    /// Time at which it expires, on the same clock.
    pub expires_ms: u64,
    /// The node that joined with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_by: Option<NodeId>,
    /// The user who created it; from feature level 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
}

/// A change of the permits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum JoinPermitChange {
    /// Creates a permit. Repeating it changes nothing. Expired and used permits are deleted at the same time, once
    /// nobody can need them any more.
    Create {
        /// The permit.
        permit: JoinPermit,
    },
    /// Deletes a permit. Nodes that joined with it remain members.
    Revoke {
        /// Its key.
        key: NodeId,
    },
}

/// A machine that joins: its permit, and the blocks that record it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJoin {
    /// The key of its permit.
    pub permit: NodeId,
    /// The transitions, in order: those that remove the replaced node, if there is one, and then its admission.
    pub blocks: Vec<Block>,
    /// Its address, zone and rack.
    pub location: NodeLocation,
}

/// The reason why a permit was refused, or did not admit a machine. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefused {
    /// The permit was revoked, or never created.
    #[error("this join token was revoked, or belongs to another cluster: create one with `revoada join-token create`")]
    NoPermit,
    /// The permit has expired.
    #[error("this join token has expired: create a new one with `revoada join-token create`")]
    Expired,
    /// Another machine has joined with it.
    #[error(
        "another machine has joined with this token, and each token admits one machine: create a new one with `revoada \
         join-token create`"
    )]
    Used,
    /// A permit with this key exists, with other terms.
    #[error("this key or token is already admitted with other options: run `revoada join-token revoke` first")]
    PermitExists,
    /// There are too many permits.
    #[error("the cluster has {JOIN_PERMITS_MAX} join tokens, which is the limit: revoke some of them")]
    TooManyPermits,
    /// A name, zone or rack is not valid.
    #[error("{name:?} is not a valid {what}: use 1 to 63 letters, digits, `-`, `.` and `_`")]
    InvalidName {
        /// The kind of thing that it should name.
        what: &'static str,
        /// The string.
        name: String,
    },
}

impl JoinRefused {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NoPermit | Self::Expired | Self::Used => ErrorKind::Denied,
            Self::PermitExists => ErrorKind::AlreadyExists,
            Self::TooManyPermits => ErrorKind::Exhausted,
            Self::InvalidName { .. } => ErrorKind::Invalid,
        }
    }
}

impl JoinTerms {
    /// Checks the names in the terms.
    ///
    /// # Errors
    /// [`JoinRefused::InvalidName`].
    pub fn check(&self) -> Result<(), JoinRefused> {
        for (what, name) in [("name", &self.name), ("zone", &self.zone), ("rack", &self.rack)] {
            if let Some(name) = name.as_ref().filter(|name| !is_name(name)) {
                let name = name.clone();
                return Err(JoinRefused::InvalidName { what, name });
            }
        }
        Ok(())
    }
}

/// The permits to join, identical on every node at the same log index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JoinPermits {
    permits: BTreeMap<NodeId, JoinPermit>,
}

impl JoinPermits {
    /// Returns true if there is none.
    pub fn is_empty(&self) -> bool {
        self.permits.is_empty()
    }

    /// Returns all permits, used and expired ones included.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &JoinPermit> {
        self.permits.values()
    }

    /// Returns the permit for this key.
    pub fn get(&self, key: &NodeId) -> Option<&JoinPermit> {
        self.permits.get(key)
    }

    /// Applies a committed change. A refusal changes nothing, and depends on the permits alone.
    ///
    /// # Errors
    /// [`JoinRefused`], with the condition that does not hold.
    pub fn apply(&mut self, change: &JoinPermitChange) -> Result<(), JoinRefused> {
        match change {
            JoinPermitChange::Revoke { key } => self.permits.remove(key).map(drop).ok_or(JoinRefused::NoPermit),
            JoinPermitChange::Create { permit } => {
                permit.terms.check()?;
                if let Some(there) = self.permits.get(&permit.key)
                    && there.is_open_at(permit.created_ms)
                {
                    return match there.terms == permit.terms {
                        true => Ok(()),
                        false => Err(JoinRefused::PermitExists),
                    };
                }
                // A used permit still answers the machine that joined with it and did not receive the answer.
                let now_ms = permit.created_ms;
                self.permits
                    .retain(|_, old| old.expires_ms.saturating_add(JOIN_PERMIT_KEPT_MS) > now_ms);
                if self.permits.len() >= JOIN_PERMITS_MAX {
                    self.permits.retain(|_, old| old.expires_ms > now_ms);
                }
                if self.permits.len() >= JOIN_PERMITS_MAX {
                    return Err(JoinRefused::TooManyPermits);
                }
                self.permits.insert(permit.key, permit.clone());
                Ok(())
            }
        }
    }

    /// Returns the permit with which `node` may join at `now_ms`, or has joined before.
    ///
    /// # Errors
    /// [`JoinRefused::NoPermit`], [`JoinRefused::Used`] and [`JoinRefused::Expired`].
    pub fn check(&self, key: &NodeId, node: &NodeId, now_ms: u64) -> Result<&JoinPermit, JoinRefused> {
        let permit = self.permits.get(key).ok_or(JoinRefused::NoPermit)?;
        match permit.used_by {
            Some(user) if user == *node => Ok(permit),
            Some(_) if is_planted(Bug::ReusesPermits) => Ok(permit),
            Some(_) => Err(JoinRefused::Used),
            None if !permit.is_open_at(now_ms) => Err(JoinRefused::Expired),
            None => Ok(permit),
        }
    }

    /// Records that `node` has joined with this permit.
    pub(crate) fn use_up(&mut self, key: &NodeId, node: NodeId) {
        if let Some(permit) = self.permits.get_mut(key) {
            permit.used_by = Some(node);
        }
    }
}

impl JoinPermit {
    /// Returns true if a machine may join with it at `now_ms`, on the leader's clock.
    pub fn is_open_at(&self, now_ms: u64) -> bool {
        self.used_by.is_none() && now_ms < self.expires_ms
    }
}
