//! Untrusted nodes: machines that joined with a token for many, and run work and nothing else.
//!
//! They have a record of their own, apart from the members ([`crate::roles`]). The policy, Raft, gossip, sealed keys and
//! witnesses read only the members, so an untrusted node is unknown to all of them. The chain has no block for it until
//! an operator trusts it, which is its admission.
//!
//! Rejected: a flag in the member's record. Each reader of the members would have to remember it.

mod range;
#[cfg(test)]
mod tests;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::{Block, NodeId};
use serde::{Deserialize, Serialize};

pub use range::{InvalidSourceRange, SourceRange};

use crate::error::ErrorKind;
use crate::joining::{JoinRefused, JoinTerms};
use crate::limits::{JOIN_PERMIT_KEPT_MS, JOIN_PERMITS_MAX, JOIN_RANGES_MAX, UNTRUSTED_NODES_MAX};
use crate::roles::{NodeLocation, Roles};

/// The place of a machine's number in the names of a permit.
const NUMBER: &str = "{}";
/// The names of untrusted nodes, unless their permit has others.
pub const DEFAULT_NAMES: &str = "worker-{}";

/// A permit with which several machines join as untrusted nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedPermit {
    /// The public half of the token's key.
    pub key: NodeId,
    /// The names of the nodes; `{}` stands for the lowest free number.
    pub names: String,
    /// Their zone.
    pub zone: Option<String>,
    /// Their rack.
    pub rack: Option<String>,
    /// The addresses from which machines may join; all if it is empty.
    pub from: Vec<SourceRange>,
    /// Number of machines that may join.
    pub uses_max: u32,
    /// Number of machines that have joined. A removal gives no use back.
    pub uses: u32,
    /// Time of its creation, in milliseconds since 1970 on the leader's clock.
    pub created_ms: u64,
    /// Time at which it expires, on the same clock.
    pub expires_ms: u64,
    /// The user who created it.
    pub created_by: Option<String>,
    /// An operator revoked it. It is kept while it has nodes, so that they can still be removed by its id.
    pub is_revoked: bool,
}

/// The standing of a machine that joined with a [`SharedPermit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrustState {
    /// It runs work and nothing else.
    Untrusted,
    /// It was admitted as a member, whose record decides from then on.
    Trusted,
    /// It was removed for good while it was untrusted.
    Removed(UntrustedRemoval),
}

/// The removal of an untrusted node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedRemoval {
    /// Its time, in milliseconds since 1970 on the leader's clock.
    pub at_ms: u64,
    /// The reason, in a sentence for people.
    pub reason: String,
}

/// A machine that joined with a [`SharedPermit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedRecord {
    /// Its key.
    pub id: NodeId,
    /// Its name, which no member and no other untrusted node has.
    pub name: String,
    /// The address at which a member reached it when it joined, its zone and its rack.
    pub location: NodeLocation,
    /// The key of its permit.
    pub permit: NodeId,
    /// The address from which it joined.
    pub source: IpAddr,
    /// Time at which it joined, in milliseconds since 1970 on the leader's clock.
    pub joined_ms: u64,
    /// An operator drained it: it gets no work.
    pub is_drained: bool,
    /// Its standing.
    pub state: TrustState,
}

/// A change of the untrusted nodes or of their permits. Repeating one changes nothing more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UntrustedChange {
    /// Creates a permit, and deletes those that nobody needs any more.
    Permit(SharedPermit),
    /// Revokes a permit.
    Revoke {
        /// Its key.
        key: NodeId,
        /// Removes its untrusted nodes as well, so that no machine joins in between.
        removal: Option<UntrustedRemoval>,
    },
    /// Uses a permit, and adds the node.
    Join(UntrustedRecord),
    /// Drains a node, or ends its drain.
    Drain {
        /// The node.
        node: NodeId,
        /// The drain is on.
        on: bool,
    },
    /// Makes a node a member, by the block that admits it.
    Trust(Block),
    /// Removes a node for good.
    Remove {
        /// The node.
        node: NodeId,
        /// Time and reason.
        removal: UntrustedRemoval,
    },
}

/// The reason why a change of the untrusted nodes was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UntrustedRefused {
    /// A condition that holds for all permits does not hold.
    #[error(transparent)]
    Permit(#[from] JoinRefused),
    /// The number of uses or of ranges is out of bounds.
    #[error("a join token admits 1 to {UNTRUSTED_NODES_MAX} machines, from at most {JOIN_RANGES_MAX} address ranges")]
    OutOfBounds,
    /// Several machines would have one name.
    #[error("several machines cannot have the name {0:?}: put {{}} where their number belongs, as in 'rack4-{{}}'")]
    OneName(String),
    /// All uses are taken.
    #[error("all {0} uses of this join token are spent: create a new one with `revoada join-token create`")]
    UsedUp(u32),
    /// The machine calls from elsewhere.
    #[error("this join token does not admit machines from {0}: `revoada join-token list -o json` shows its ranges")]
    OtherSource(IpAddr),
    /// Another node has the name.
    #[error("the name {0} is taken: choose another one, or remove that node with `revoada remove {0}`")]
    NameTaken(String),
    /// The cluster already has a record of the key.
    #[error("this key has joined before, as {0}: `revoada trust {0}` makes an untrusted node a member")]
    KnownKey(String),
    /// The maximum number of records is reached.
    #[error("the cluster has {UNTRUSTED_NODES_MAX} nodes that joined as untrusted ones, which is the limit")]
    TooManyNodes,
    /// The key is not that of an untrusted node.
    #[error("no untrusted node has the key {0}")]
    UnknownNode(NodeId),
}

impl UntrustedRefused {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Permit(refused) => refused.kind(),
            Self::OutOfBounds | Self::OneName(_) => ErrorKind::Invalid,
            Self::UsedUp(_) | Self::OtherSource(_) => ErrorKind::Denied,
            Self::NameTaken(_) | Self::KnownKey(_) => ErrorKind::AlreadyExists,
            Self::TooManyNodes => ErrorKind::Exhausted,
            Self::UnknownNode(_) => ErrorKind::NotFound,
        }
    }
}

impl SharedPermit {
    fn name(&self, number: usize) -> String {
        self.names.replacen(NUMBER, &number.to_string(), 1)
    }

    fn validate(&self) -> Result<(), UntrustedRefused> {
        if !(1..=UNTRUSTED_NODES_MAX).contains(&(self.uses_max as usize)) || self.from.len() > JOIN_RANGES_MAX {
            return Err(UntrustedRefused::OutOfBounds);
        }
        check_names(&self.name(UNTRUSTED_NODES_MAX), &self.zone, &self.rack)?;
        match self.uses_max == 1 || self.names.contains(NUMBER) {
            true => Ok(()),
            false => Err(UntrustedRefused::OneName(self.names.clone())),
        }
    }

    /// Checks that one more machine may join from `source` at `now_ms`.
    ///
    /// # Errors
    /// [`UntrustedRefused`], with the condition that does not hold.
    pub fn admits(&self, source: IpAddr, now_ms: u64) -> Result<(), UntrustedRefused> {
        if self.is_revoked {
            Err(JoinRefused::NoPermit.into())
        } else if !self.from.is_empty() && !self.from.iter().any(|range| range.contains(source)) {
            Err(UntrustedRefused::OtherSource(source))
        } else if now_ms >= self.expires_ms {
            Err(JoinRefused::Expired.into())
        } else if self.uses >= self.uses_max {
            Err(UntrustedRefused::UsedUp(self.uses_max))
        } else {
            Ok(())
        }
    }
}

fn check_names(name: &str, zone: &Option<String>, rack: &Option<String>) -> Result<(), JoinRefused> {
    let terms = JoinTerms {
        name: Some(name.to_owned()),
        zone: zone.clone(),
        rack: rack.clone(),
        replaces: None,
    };
    terms.check()
}

impl UntrustedRecord {
    /// Returns true if it is an untrusted node now.
    pub fn is_untrusted(&self) -> bool {
        self.state == TrustState::Untrusted
    }

    /// Returns true if it belongs to the cluster, trusted or not.
    pub fn is_joined(&self, roles: &Roles) -> bool {
        self.is_untrusted() || roles.get(&self.id).is_some_and(|record| record.is_member())
    }
}

/// The untrusted nodes and their permits, identical on every node at the same log index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedNodes {
    changes: u64,
    permits: BTreeMap<NodeId, SharedPermit>,
    records: BTreeMap<NodeId, UntrustedRecord>,
}

impl UntrustedNodes {
    /// Returns the number of changes so far; 0 in a cluster that never had a permit for untrusted nodes.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns all permits, revoked and expired ones included.
    pub fn permits(&self) -> impl Iterator<Item = &SharedPermit> {
        self.permits.values()
    }

    /// Returns the permit for this key.
    pub fn permit(&self, key: &NodeId) -> Option<&SharedPermit> {
        self.permits.get(key)
    }

    /// Returns all records, those of trusted and removed nodes included.
    pub fn records(&self) -> impl Iterator<Item = &UntrustedRecord> {
        self.records.values()
    }

    /// Returns the record of a key, regardless of its status.
    pub fn record(&self, node: &NodeId) -> Option<&UntrustedRecord> {
        self.records.get(node)
    }

    /// Returns the nodes that are untrusted now, in the order of their keys.
    pub fn nodes(&self) -> impl Iterator<Item = &UntrustedRecord> {
        self.records().filter(|record| record.is_untrusted())
    }

    /// Returns the node with this key, if it is untrusted now.
    pub fn get(&self, node: &NodeId) -> Option<&UntrustedRecord> {
        self.record(node).filter(|record| record.is_untrusted())
    }

    /// Returns the untrusted node with this name.
    pub fn by_name(&self, name: &str) -> Option<&UntrustedRecord> {
        self.nodes().find(|record| record.name == name)
    }

    /// Returns the name for the next machine of a permit. It may be taken if the permit has only one.
    pub fn next_name(&self, permit: &SharedPermit, roles: &Roles) -> String {
        let members = roles.members().map(|record| record.name.as_str());
        let taken: BTreeSet<&str> = self.nodes().map(|record| record.name.as_str()).chain(members).collect();
        let mut names = (1..=taken.len() + 1).map(|number| permit.name(number));
        let free = names.find(|name| !taken.contains(name.as_str()));
        free.unwrap_or_else(|| permit.names.clone())
    }

    /// Refuses a machine that joins with the key or the name of an untrusted node.
    ///
    /// # Errors
    /// [`UntrustedRefused::KnownKey`] and [`UntrustedRefused::NameTaken`].
    pub fn check_unknown(&self, node: &NodeId, name: &str) -> Result<(), UntrustedRefused> {
        match (self.record(node), self.by_name(name)) {
            (Some(record), _) => Err(UntrustedRefused::KnownKey(record.name.clone())),
            (None, Some(_)) => Err(UntrustedRefused::NameTaken(name.to_owned())),
            (None, None) => Ok(()),
        }
    }

    /// Applies a committed change; for [`UntrustedChange::Trust`] only the part that concerns this record. A refusal
    /// changes nothing.
    pub(crate) fn apply(&mut self, change: &UntrustedChange, roles: &Roles) -> Result<(), UntrustedRefused> {
        match change {
            UntrustedChange::Permit(permit) => self.create(permit, roles)?,
            UntrustedChange::Revoke { key, removal } => self.revoke(key, removal.as_ref())?,
            UntrustedChange::Join(record) => self.join(record, roles)?,
            UntrustedChange::Drain { node, on } => self.untrusted_mut(node)?.is_drained = *on,
            UntrustedChange::Trust(block) => {
                self.untrusted_mut(&block.body.transition.node)?.state = TrustState::Trusted;
            }
            UntrustedChange::Remove { node, removal } => {
                self.untrusted_mut(node)?.state = TrustState::Removed(removal.clone());
            }
        }
        self.changes += 1;
        Ok(())
    }

    fn untrusted_mut(&mut self, node: &NodeId) -> Result<&mut UntrustedRecord, UntrustedRefused> {
        let record = self.records.get_mut(node).filter(|record| record.is_untrusted());
        record.ok_or(UntrustedRefused::UnknownNode(*node))
    }

    fn create(&mut self, permit: &SharedPermit, roles: &Roles) -> Result<(), UntrustedRefused> {
        permit.validate()?;
        if let Some(there) = self.permits.get(&permit.key) {
            let is_same = (&there.names, &there.zone, &there.rack) == (&permit.names, &permit.zone, &permit.rack)
                && (&there.from, there.uses_max, there.is_revoked) == (&permit.from, permit.uses_max, false);
            return is_same.then_some(()).ok_or(JoinRefused::PermitExists.into());
        }
        let joined = self.records().filter(|record| record.is_joined(roles));
        let with_nodes: BTreeSet<NodeId> = joined.map(|record| record.permit).collect();
        let is_needed = |old: &SharedPermit| {
            let is_recent = old.expires_ms.saturating_add(JOIN_PERMIT_KEPT_MS) > permit.created_ms;
            with_nodes.contains(&old.key) || is_recent && !old.is_revoked
        };
        if self.permits().filter(|old| is_needed(old)).count() >= JOIN_PERMITS_MAX {
            return Err(JoinRefused::TooManyPermits.into());
        }
        self.permits.retain(|_, old| is_needed(old));
        self.permits.insert(permit.key, permit.clone());
        Ok(())
    }

    fn revoke(&mut self, key: &NodeId, removal: Option<&UntrustedRemoval>) -> Result<(), UntrustedRefused> {
        self.permits.get_mut(key).ok_or(JoinRefused::NoPermit)?.is_revoked = true;
        let Some(removal) = removal else { return Ok(()) };
        for record in self.records.values_mut() {
            if record.permit == *key && record.is_untrusted() {
                record.state = TrustState::Removed(removal.clone());
            }
        }
        Ok(())
    }

    fn join(&mut self, record: &UntrustedRecord, roles: &Roles) -> Result<(), UntrustedRefused> {
        if self.get(&record.id).is_some() {
            return Ok(());
        }
        let permit = self.permit(&record.permit).ok_or(JoinRefused::NoPermit)?;
        permit.admits(record.source, record.joined_ms)?;
        check_names(&record.name, &record.location.zone, &record.location.rack)?;
        self.check_unknown(&record.id, &record.name)?;
        if let Some(member) = roles.get(&record.id) {
            return Err(UntrustedRefused::KnownKey(member.name.clone()));
        }
        if roles.by_name(&record.name).is_some() {
            return Err(UntrustedRefused::NameTaken(record.name.clone()));
        }
        if self.records.len() >= UNTRUSTED_NODES_MAX {
            // Its key stays refused, because no record admits it.
            let removed = self.records().filter(|old| !old.is_joined(roles));
            let oldest = removed.min_by_key(|old| old.joined_ms).map(|old| old.id);
            self.records.remove(&oldest.ok_or(UntrustedRefused::TooManyNodes)?);
        }
        self.permits.entry(record.permit).and_modify(|permit| permit.uses += 1);
        self.records.insert(record.id, record.clone());
        Ok(())
    }
}
