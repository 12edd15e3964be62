//! The state machine of the roles: the changes that each state allows.

use std::collections::BTreeMap;

use revoada_attest::{NodeId, Role, Transition, TransitionKind};
use serde::{Deserialize, Serialize};

use super::record::{NodeRecord, PendingRoleChange, Quarantine, QuarantinedBy};
use crate::error::ErrorKind;
use crate::joining::JoinPermits;
use crate::limits::{FLAPPING_LOSSES, FLAPPING_WINDOW_MS, NAME_BYTES_MAX, NODES_MAX};
use crate::location::NodeLocation;
use crate::roster::Roster;

/// The committed members of a cluster: part of the replicated state, the same on every node at the same log index.
///
/// Only the nodes are serialized with it. A checkpoint has the other parts in fields of their own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Every node that was ever admitted, evicted ones included; of those, the oldest are deleted when there are
    /// [`NODES_MAX`] records.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The members that were added by name, as in etcd, whether or not their nodes have been admitted. Empty if a
    /// topology decides who votes.
    #[serde(skip)]
    pub roster: Roster,
    /// The permits with which machines join.
    #[serde(skip)]
    pub permits: JoinPermits,
}

/// A committed fact about a node that is not a transition: it changes no role and no standing in the chain.
///
/// Notes are idempotent: one that is committed twice, because its first outcome was unknown, changes nothing more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "note", rename_all = "kebab-case")]
pub enum RoleNote {
    /// The Raft membership has followed the node's last role change.
    Confirm {
        /// The node.
        node: NodeId,
    },
    /// Both detectors report it as dead.
    Lost {
        /// The node.
        node: NodeId,
        /// Time of its failure, in milliseconds since 1970.
        at_ms: u64,
    },
    /// It is alive again.
    Returned {
        /// The node.
        node: NodeId,
        /// Time of its return, in milliseconds since 1970.
        at_ms: u64,
        /// An operator ended the failure (start, resume, up), so it does not count.
        excused: bool,
    },
    /// An operator ended the newest failure, or is about to, so it does not count.
    Excuse {
        /// The node.
        node: NodeId,
    },
    /// Its address and its place in the data center.
    Located {
        /// The node.
        node: NodeId,
        /// The complete location, which replaces the previous one.
        location: NodeLocation,
    },
    /// An operator drains it, or ends the drain.
    Drain {
        /// The node.
        node: NodeId,
        /// The drain is on. A `restore` ends it as well, with a block in the chain.
        on: bool,
    },
    /// An operator requests a role, or withdraws the request. Fulfilled requests are cleared automatically.
    Wish {
        /// The node.
        node: NodeId,
        /// The role; none withdraws the request.
        role: Option<Role>,
    },
    /// An operator removes it for good. Versions below feature level 2 cannot read this note.
    Leave {
        /// The node.
        node: NodeId,
    },
    /// Names the user of the request that follows, for the blocks that any leader commits for it. Versions below feature
    /// level 4 cannot read this note.
    Requester {
        /// The node.
        node: NodeId,
        /// The user; none for a request of a program that embeds the node.
        user: Option<String>,
    },
}

impl RoleNote {
    /// Returns the node that the note concerns.
    pub fn node(&self) -> NodeId {
        match self {
            Self::Confirm { node }
            | Self::Lost { node, .. }
            | Self::Returned { node, .. }
            | Self::Excuse { node }
            | Self::Located { node, .. }
            | Self::Drain { node, .. }
            | Self::Wish { node, .. }
            | Self::Requester { node, .. }
            | Self::Leave { node } => *node,
        }
    }
}

/// The reason why a transition or a note was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransitionRefused {
    /// No node with this key was ever admitted.
    #[error("no node has the key {node}")]
    UnknownNode {
        /// The key.
        node: NodeId,
    },
    /// The node was evicted, for good.
    #[error("{name} was evicted")]
    Evicted {
        /// Its name.
        name: String,
    },
    /// The key is admitted already.
    #[error("{name} is already admitted")]
    AlreadyAdmitted {
        /// Its name.
        name: String,
    },
    /// Another key has this name.
    #[error("the name {name} belongs to the key {holder}, not to {node}")]
    NameTaken {
        /// The name.
        name: String,
        /// The key that has it.
        holder: NodeId,
        /// The key that requested it.
        node: NodeId,
    },
    /// The name is empty or too long.
    #[error("a node's name has 1 to {NAME_BYTES_MAX} bytes, not {bytes}")]
    NameLength {
        /// Its length.
        bytes: usize,
    },
    /// The transition carries another name than the record.
    #[error("the key {node} belongs to {name}, not to {given}")]
    NameMismatch {
        /// The key.
        node: NodeId,
        /// The record's name.
        name: String,
        /// The transition's name.
        given: String,
    },
    /// The maximum number of records is reached.
    #[error("the cluster has records of {NODES_MAX} nodes, which is the limit")]
    TooManyNodes,
    /// The transition was planned from an outdated state.
    #[error("{name} is {}, not {}", role_or_none(*.actual), role_or_none(*.given))]
    FromMismatch {
        /// Its name.
        name: String,
        /// The record's role.
        actual: Option<Role>,
        /// The transition's `from`.
        given: Option<Role>,
    },
    /// The roles do not match the kind of the transition, such as a promotion to worker.
    #[error("{name}: {kind} cannot change the role from {} to {}", role_or_none(*.from), role_or_none(*.to))]
    NotThisKind {
        /// The node's name.
        name: String,
        /// The kind.
        kind: TransitionKind,
        /// The role before.
        from: Option<Role>,
        /// The role after.
        to: Option<Role>,
    },
    /// The node is quarantined, which excludes the change.
    #[error("{name} is quarantined")]
    Quarantined {
        /// Its name.
        name: String,
    },
    /// The node is being drained, which excludes the change.
    #[error("{name} is draining")]
    Draining {
        /// Its name.
        name: String,
    },
    /// The node is unreachable, and such a node is never promoted.
    #[error("{name} is unreachable")]
    Lost {
        /// Its name.
        name: String,
    },
    /// There is nothing to restore.
    #[error("{name} is neither quarantined nor drained")]
    NothingToRestore {
        /// Its name.
        name: String,
    },
}

fn role_or_none(role: Option<Role>) -> &'static str {
    role.map_or("nothing", Role::name)
}

impl TransitionRefused {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::UnknownNode { .. } => ErrorKind::NotFound,
            Self::AlreadyAdmitted { .. } | Self::NameTaken { .. } => ErrorKind::AlreadyExists,
            Self::NameLength { .. } | Self::NotThisKind { .. } => ErrorKind::Invalid,
            Self::TooManyNodes => ErrorKind::Exhausted,
            Self::Evicted { .. } => ErrorKind::Denied,
            Self::NameMismatch { .. }
            | Self::FromMismatch { .. }
            | Self::Quarantined { .. }
            | Self::Draining { .. }
            | Self::Lost { .. }
            | Self::NothingToRestore { .. } => ErrorKind::Conflict,
        }
    }
}

impl Roles {
    /// Returns the record of a node, evicted or not.
    pub fn get(&self, node: &NodeId) -> Option<&NodeRecord> {
        self.nodes.get(node)
    }

    /// Returns the record of the member with this name.
    pub fn by_name(&self, name: &str) -> Option<&NodeRecord> {
        self.members().find(|record| record.name == name)
    }

    /// Returns the number of nodes for which the topology determines the voters: the members without those that an
    /// operator removes.
    pub fn staying(&self) -> usize {
        self.members().filter(|record| !record.leaving).count()
    }

    /// Returns the nodes that belong to the cluster, in the order of their keys.
    pub fn members(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter(|record| record.is_member())
    }

    /// Applies a committed transition. `at_ms` is the block's time.
    ///
    /// A refusal changes nothing, and is the same on every node: it depends on the committed state alone.
    ///
    /// # Errors
    /// [`TransitionRefused`], with the condition that does not hold.
    pub fn apply(&mut self, transition: &Transition, at_ms: u64) -> Result<(), TransitionRefused> {
        if transition.kind == TransitionKind::Admit {
            return self.admit(transition, at_ms);
        }
        let record = self.checked(transition)?;
        let refused_kind = || TransitionRefused::NotThisKind {
            name: transition.name.clone(),
            kind: transition.kind,
            from: transition.from,
            to: transition.to,
        };
        let to_other = match transition.to {
            Some(to @ (Role::Worker | Role::Observer)) if to != record.role => Some(to),
            _ => None,
        };
        match transition.kind {
            TransitionKind::Admit => unreachable!("admissions returned above"),
            TransitionKind::Promote => {
                if transition.to != Some(Role::ControlPlane) || record.role == Role::ControlPlane {
                    return Err(refused_kind());
                }
                refuse_unfit(record)?;
                if record.lost_since_ms.is_some() {
                    return Err(TransitionRefused::Lost {
                        name: record.name.clone(),
                    });
                }
                record.change(Role::ControlPlane, Some(PendingRoleChange::Promoting), at_ms);
            }
            TransitionKind::Demote => {
                let to = to_other.filter(|_| record.is_voter()).ok_or_else(refused_kind)?;
                record.change(to, Some(PendingRoleChange::Demoting), at_ms);
            }
            // See `recorded_drain`.
            TransitionKind::Reassign if record.drained && transition.to == Some(record.role) => {}
            TransitionKind::Reassign => {
                let to = to_other.filter(|_| !record.is_voter()).ok_or_else(refused_kind)?;
                refuse_unfit(record)?;
                record.change(to, record.moving, at_ms);
            }
            TransitionKind::Quarantine => {
                if transition.to != Some(record.role) {
                    return Err(refused_kind());
                }
                if record.quarantined.is_some() {
                    return Err(TransitionRefused::Quarantined {
                        name: record.name.clone(),
                    });
                }
                record.quarantine(at_ms);
            }
            TransitionKind::Restore => {
                if transition.to != Some(record.role) {
                    return Err(refused_kind());
                }
                if record.quarantined.is_none() && !record.drained {
                    return Err(TransitionRefused::NothingToRestore {
                        name: record.name.clone(),
                    });
                }
                // A release from quarantine does not end a drain that an operator asked for as well.
                match record.quarantined.take() {
                    Some(_) => record.losses_ms.clear(),
                    None => record.drained = false,
                }
            }
            TransitionKind::Evict => {
                if transition.to.is_some() || record.is_voter() {
                    return Err(refused_kind());
                }
                record.evicted_at_ms = Some(at_ms);
                record.moving = None;
                record.wish = None;
            }
        }
        Ok(())
    }

    /// Applies a committed note.
    ///
    /// # Errors
    /// [`TransitionRefused::UnknownNode`] and [`TransitionRefused::Evicted`]; nothing was changed.
    pub fn apply_note(&mut self, note: &RoleNote) -> Result<(), TransitionRefused> {
        let record = self.member_mut(note.node())?;
        match note {
            RoleNote::Confirm { .. } => record.moving = None,
            RoleNote::Lost { at_ms, .. } => record.lose(*at_ms),
            RoleNote::Returned { at_ms, excused, .. } => record.mark_reachable(*at_ms, *excused),
            RoleNote::Excuse { .. } => record.excuse(),
            RoleNote::Located { location, .. } => record.location = location.clone(),
            RoleNote::Drain { on, .. } => {
                record.drained = *on;
                record.wish = None;
            }
            RoleNote::Wish { role, .. } => {
                record.wish = role.filter(|role| *role != Role::ControlPlane || record.role != Role::ControlPlane);
            }
            RoleNote::Requester { user, .. } => record.requested_by.clone_from(user),
            RoleNote::Leave { .. } => {
                record.leaving = true;
                record.wish = None;
            }
        }
        Ok(())
    }

    fn admit(&mut self, transition: &Transition, at_ms: u64) -> Result<(), TransitionRefused> {
        let Transition {
            node,
            name,
            kind,
            from,
            to,
            ..
        } = transition;
        if let Some(record) = self.nodes.get(node) {
            let name = record.name.clone();
            return Err(match record.is_member() {
                true => TransitionRefused::AlreadyAdmitted { name },
                false => TransitionRefused::Evicted { name },
            });
        }
        if let Some(holder) = self.by_name(name) {
            return Err(TransitionRefused::NameTaken {
                name: name.clone(),
                holder: holder.id,
                node: *node,
            });
        }
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(TransitionRefused::NameLength { bytes: name.len() });
        }
        if self.nodes.len() >= NODES_MAX && !self.forget_removed() {
            return Err(TransitionRefused::TooManyNodes);
        }
        let (None, Some(role)) = (from, to) else {
            return Err(TransitionRefused::NotThisKind {
                name: name.clone(),
                kind: *kind,
                from: *from,
                to: *to,
            });
        };
        let record = NodeRecord {
            id: *node,
            name: name.clone(),
            role: *role,
            location: NodeLocation::default(),
            admitted_at_ms: at_ms,
            changed_at_ms: None,
            moving: None,
            losses_ms: Vec::new(),
            last_loss_ms: None,
            lost_since_ms: None,
            quarantined: None,
            drained: false,
            leaving: false,
            wish: None,
            asked: false,
            evicted_at_ms: None,
            number: None,
            requested_by: None,
        };
        self.nodes.insert(*node, record);
        Ok(())
    }

    /// Deletes the record of the node that was removed first, and returns true if there is one. Its key stays refused,
    /// because no record admits it. Initial members keep theirs: the cluster file would admit them again.
    fn forget_removed(&mut self) -> bool {
        let joined = self.nodes.values().filter(|record| record.number.is_some());
        let oldest = joined
            .filter(|record| !record.is_member())
            .min_by_key(|record| (record.evicted_at_ms, record.id))
            .map(|record| record.id);
        oldest.is_some_and(|id| self.nodes.remove(&id).is_some())
    }

    fn member_mut(&mut self, node: NodeId) -> Result<&mut NodeRecord, TransitionRefused> {
        let record = self
            .nodes
            .get_mut(&node)
            .ok_or(TransitionRefused::UnknownNode { node })?;
        if !record.is_member() {
            return Err(TransitionRefused::Evicted {
                name: record.name.clone(),
            });
        }
        Ok(record)
    }

    /// Returns the member that the transition concerns, after comparing its name and `from` with the record.
    fn checked(&mut self, transition: &Transition) -> Result<&mut NodeRecord, TransitionRefused> {
        let record = self.member_mut(transition.node)?;
        if record.name != transition.name {
            return Err(TransitionRefused::NameMismatch {
                node: transition.node,
                name: record.name.clone(),
                given: transition.name.clone(),
            });
        }
        if transition.from != Some(record.role) {
            return Err(TransitionRefused::FromMismatch {
                name: record.name.clone(),
                actual: Some(record.role),
                given: transition.from,
            });
        }
        Ok(record)
    }
}

fn refuse_unfit(record: &NodeRecord) -> Result<(), TransitionRefused> {
    if record.quarantined.is_some() {
        return Err(TransitionRefused::Quarantined {
            name: record.name.clone(),
        });
    }
    if record.drained || record.leaving {
        return Err(TransitionRefused::Draining {
            name: record.name.clone(),
        });
    }
    Ok(())
}

impl NodeRecord {
    fn change(&mut self, to: Role, moving: Option<PendingRoleChange>, at_ms: u64) {
        self.role = to;
        self.asked = self.wish == Some(to);
        self.moving = moving;
        self.changed_at_ms = Some(at_ms);
        // Any change clears the request, which is for the next change only.
        self.wish = None;
    }

    fn quarantine(&mut self, at_ms: u64) {
        // The committed failures determine the originator, so the signed transition needs no field for it.
        let flapping = self.is_flapping();
        self.quarantined = Some(Quarantine {
            since_ms: at_ms,
            by: if flapping {
                QuarantinedBy::Flapping
            } else {
                QuarantinedBy::Operator
            },
            alive_since_ms: self.lost_since_ms.is_none().then_some(at_ms),
            loss_ms: flapping.then_some(self.last_loss_ms).flatten(),
        });
        self.wish = None;
    }

    fn lose(&mut self, at_ms: u64) {
        if self.lost_since_ms.is_some() {
            return;
        }
        self.lost_since_ms = Some(at_ms);
        self.last_loss_ms = Some(at_ms);
        self.losses_ms
            .retain(|loss_ms| at_ms.abs_diff(*loss_ms) <= FLAPPING_WINDOW_MS);
        self.losses_ms.push(at_ms);
        let surplus = self.losses_ms.len().saturating_sub(FLAPPING_LOSSES);
        self.losses_ms.drain(..surplus);
        if let Some(quarantine) = &mut self.quarantined {
            quarantine.alive_since_ms = None;
        }
    }

    fn mark_reachable(&mut self, at_ms: u64, excused: bool) {
        if self.lost_since_ms.take().is_none() {
            return;
        }
        if excused {
            self.excuse();
        }
        if let Some(quarantine) = &mut self.quarantined {
            quarantine.alive_since_ms = Some(at_ms);
        }
    }

    fn excuse(&mut self) {
        let Some(loss_ms) = self.last_loss_ms else {
            return;
        };
        self.losses_ms.retain(|counted_ms| *counted_ms != loss_ms);
        if let Some(quarantine) = &mut self.quarantined
            && quarantine.loss_ms == Some(loss_ms)
        {
            quarantine.loss_ms = None;
        }
    }
}
