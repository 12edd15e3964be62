//! The requests of operators: their checks, and the steps that grant them.
//!
//! A granted request becomes committed facts and, if it can be carried out at once, the first transitions of the plan
//! that the leader would make with it. Rejected: carrying out a request beside the policy; the next plan would undo it.

use revoada_attest::{NodeId, Role, Transition, TransitionKind};

use super::draft::PlanDraft;
use super::shape::{others, voters_declared};
use super::{PlanStep, PolicyObservations, RoleIntent, plan, survives};
use crate::error::ErrorKind;
use crate::roles::{NodeRecord, QuarantinedBy, RoleNote};

/// An operator's request for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperatorRequest {
    /// The node.
    pub node: NodeId,
    /// The requested change.
    pub kind: OperatorRequestKind,
}

/// The changes that an operator can request for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OperatorRequestKind {
    /// Make it a voter; it replaces another one if the topology has no free place.
    Promote,
    /// Make it a non-voter; another node replaces it.
    Demote,
    /// Make it neither a voter nor a standby until it is restored: its server needs maintenance. A voter keeps its vote for
    /// as long as no other node can take it.
    Drain,
    /// Keep it from becoming a voter until it is restored.
    Quarantine,
    /// End its quarantine and its drain.
    Restore,
    /// Remove it from the cluster for good, after another node has replaced it.
    Remove,
}

/// The reason why a request was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperatorRequestRefused {
    /// There is no quorum, so nothing can be committed.
    #[error("there is no quorum: nothing can be decided")]
    NoQuorum,
    /// Some initial members have not joined yet.
    #[error("the cluster is starting: not all of its initial members have joined yet")]
    Forming,
    /// The cluster has a member list like etcd's, which alone decides who votes.
    #[error("the etcd API manages the members of this cluster: use `etcdctl member`")]
    RosterDecides,
    /// No member has this key.
    #[error("no node of this cluster has the key {node}")]
    UnknownNode {
        /// The key.
        node: NodeId,
    },
    /// It is in the requested state already, and not about to leave it.
    #[error("{name} is already {what}")]
    AlreadySo {
        /// Its name.
        name: String,
        /// Its state.
        what: &'static str,
    },
    /// It is quarantined, and such a node is not promoted.
    #[error("{name} is quarantined: restore it first")]
    Quarantined {
        /// Its name.
        name: String,
    },
    /// It is being drained, and such a node is not promoted.
    #[error("{name} is draining: restore it first")]
    Draining {
        /// Its name.
        name: String,
    },
    /// It is not alive, and such a node is not promoted.
    #[error("{name} is down or unreachable")]
    NotAlive {
        /// Its name.
        name: String,
    },
    /// It is the only voter, and no other node can become one.
    #[error("{name} is the only voter, and no other node can replace it")]
    OnlyControlPlane {
        /// Its name.
        name: String,
    },
    /// Without it there would be fewer voters than the topology requires.
    #[error(
        "{topology} requires {declared} voters, and no live worker can replace {name}: start, restore or add one first"
    )]
    NobodyCanReplace {
        /// Its name.
        name: String,
        /// The topology's name.
        topology: String,
        /// Number of voters that it requires.
        declared: usize,
    },
    /// A node that could replace it has been silent for a moment: it will be heard from again, or be declared dead.
    #[error("{other}, which could replace {name}, is temporarily unreachable")]
    ReplacementSilent {
        /// Its name.
        name: String,
        /// The other's name.
        other: String,
    },
    /// It is neither quarantined nor drained.
    #[error("{name} is neither quarantined nor drained")]
    NothingToRestore {
        /// Its name.
        name: String,
    },
    /// It is the only node.
    #[error("{name} is the only node of its cluster: `revoada leave --force` on its machine deletes the cluster")]
    OnlyNode {
        /// Its name.
        name: String,
    },
    /// It is being removed, which cannot be withdrawn.
    #[error("{name} is being removed from the cluster")]
    Leaving {
        /// Its name.
        name: String,
    },
}

impl OperatorRequestRefused {
    /// Returns true if the obstacle passes by itself within seconds, so that a retry helps.
    pub const fn is_passing(&self) -> bool {
        matches!(self, Self::Forming | Self::ReplacementSilent { .. })
    }

    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::UnknownNode { .. } => ErrorKind::NotFound,
            Self::RosterDecides => ErrorKind::Unsupported,
            Self::AlreadySo { .. } => ErrorKind::AlreadyExists,
            Self::NoQuorum | Self::Forming | Self::ReplacementSilent { .. } => ErrorKind::Unavailable,
            Self::Quarantined { .. }
            | Self::Draining { .. }
            | Self::NotAlive { .. }
            | Self::OnlyControlPlane { .. }
            | Self::NobodyCanReplace { .. }
            | Self::NothingToRestore { .. }
            | Self::OnlyNode { .. }
            | Self::Leaving { .. } => ErrorKind::Conflict,
        }
    }
}

/// Checks a request, and returns the steps that grant it. All of them are [`PlanStep::Commit`] or [`Step::Note`], to be
/// committed in order; the following plans do the rest. Only the first step carries the request: if a later one is
/// refused, because the cluster has changed meanwhile, the next plan fulfils the request from what it then observes.
///
/// A promotion or a demotion is granted, but waits, if one of its nodes changed its role within the last minute or the
/// successor has not caught up.
///
/// # Errors
/// [`OperatorRequestRefused`], with the reason.
pub fn admissible(
    request: &OperatorRequest,
    observed: &PolicyObservations,
    intent: &RoleIntent<'_>,
    now_ms: u64,
) -> Result<Vec<PlanStep>, OperatorRequestRefused> {
    if intent.topology.has_roster() {
        return Err(OperatorRequestRefused::RosterDecides);
    }
    let draft = PlanDraft::new(observed, intent, now_ms);
    if survives(&observed.voters, |voter| draft.is_lost(voter)).is_none() {
        return Err(OperatorRequestRefused::NoQuorum);
    }
    if observed
        .founders
        .keys()
        .any(|initial_member| observed.roles.get(initial_member).is_none())
    {
        return Err(OperatorRequestRefused::Forming);
    }
    let node = request.node;
    let record = observed.roles.get(&node).filter(|record| record.is_member());
    let record = record.ok_or(OperatorRequestRefused::UnknownNode { node })?;
    if record.leaving {
        let name = record.name.clone();
        return Err(match request.kind {
            OperatorRequestKind::Remove => OperatorRequestRefused::AlreadySo {
                name,
                what: "being removed",
            },
            _ => OperatorRequestRefused::Leaving { name },
        });
    }
    let first = match request.kind {
        OperatorRequestKind::Promote => promote(&draft, record)?,
        OperatorRequestKind::Demote => demote(&draft, record)?,
        OperatorRequestKind::Drain => drain(record)?,
        OperatorRequestKind::Quarantine => quarantine(&draft, record)?,
        OperatorRequestKind::Restore => return restore(record),
        OperatorRequestKind::Remove => remove(&draft, record)?,
    };
    Ok(with_what_follows(first, observed, intent, now_ms))
}

/// Returns the transition that admits a node after the bootstrap: by a join token or an operator. It starts with the
/// role that the topology gives to non-voters; the policy promotes it if the topology requires more voters.
pub fn admission(
    observed: &PolicyObservations,
    intent: &RoleIntent<'_>,
    node: NodeId,
    name: &str,
    reason: &str,
) -> Transition {
    let nodes = observed.roles.staying() + 1;
    Transition {
        node,
        name: name.to_owned(),
        kind: TransitionKind::Admit,
        from: None,
        to: Some(others(intent.topology, nodes)),
        reason: reason.to_owned(),
    }
}

/// Returns the block that records a drain, unless the `steps` that grant it demote the node. The block changes nothing.
/// Rejected: a kind of its own, which released clients and verifiers could not read.
pub fn recorded_drain(record: &NodeRecord, steps: &[PlanStep]) -> Option<Transition> {
    let changes_role = |step: &PlanStep| matches!(step, PlanStep::Commit(transition) if transition.node == record.id);
    (!steps.iter().any(changes_role)).then(|| Transition {
        reason: record.as_requested("an operator drained it"),
        ..standing(record, TransitionKind::Reassign)
    })
}

fn promote(draft: &PlanDraft<'_>, record: &NodeRecord) -> Result<PlanStep, OperatorRequestRefused> {
    let name = record.name.clone();
    if record.quarantined.is_some() {
        return Err(OperatorRequestRefused::Quarantined { name });
    }
    if record.drained {
        return Err(OperatorRequestRefused::Draining { name });
    }
    if record.is_voter() {
        // This withdraws a demotion that still waits.
        return match record.wish {
            Some(_) => Ok(PlanStep::Note(RoleNote::Wish {
                node: record.id,
                role: None,
            })),
            None => Err(OperatorRequestRefused::AlreadySo { name, what: "a voter" }),
        };
    }
    if !draft.is_alive(&record.id) {
        return Err(OperatorRequestRefused::NotAlive { name });
    }
    Ok(PlanStep::Note(RoleNote::Wish {
        node: record.id,
        role: Some(Role::ControlPlane),
    }))
}

fn demote(draft: &PlanDraft<'_>, record: &NodeRecord) -> Result<PlanStep, OperatorRequestRefused> {
    let role = others(draft.intent.topology, draft.roles.staying());
    if !record.is_voter() {
        // This withdraws a promotion that still waits.
        return match record.wish {
            Some(Role::ControlPlane) => Ok(PlanStep::Note(RoleNote::Wish {
                node: record.id,
                role: None,
            })),
            _ => Err(OperatorRequestRefused::AlreadySo {
                name: record.name.clone(),
                what: record.role.name(),
            }),
        };
    }
    if record.wish.is_some() {
        return Err(OperatorRequestRefused::AlreadySo {
            name: record.name.clone(),
            what: "being demoted",
        });
    }
    refuse_irreplaceable(draft, record, draft.roles.staying())?;
    Ok(PlanStep::Note(RoleNote::Wish {
        node: record.id,
        role: Some(role),
    }))
}

fn drain(record: &NodeRecord) -> Result<PlanStep, OperatorRequestRefused> {
    if record.drained {
        return Err(OperatorRequestRefused::AlreadySo {
            name: record.name.clone(),
            what: "draining",
        });
    }
    Ok(PlanStep::Note(RoleNote::Drain {
        node: record.id,
        on: true,
    }))
}

/// A node that does not vote can always be removed. A voter needs as many living nodes beside it as the topology then
/// requires voters.
fn remove(draft: &PlanDraft<'_>, record: &NodeRecord) -> Result<PlanStep, OperatorRequestRefused> {
    let staying = draft.roles.staying().saturating_sub(1);
    if staying == 0 {
        return Err(OperatorRequestRefused::OnlyNode {
            name: record.name.clone(),
        });
    }
    refuse_irreplaceable(draft, record, staying)?;
    Ok(PlanStep::Note(RoleNote::Leave { node: record.id }))
}

fn quarantine(draft: &PlanDraft<'_>, record: &NodeRecord) -> Result<PlanStep, OperatorRequestRefused> {
    if let Some(quarantine) = &record.quarantined {
        return Err(OperatorRequestRefused::AlreadySo {
            name: record.name.clone(),
            what: match quarantine.by {
                QuarantinedBy::Operator => "quarantined",
                QuarantinedBy::Flapping => {
                    "quarantined, but only until it has run for ten minutes: `revoada drain` lasts until you restore it"
                }
            },
        });
    }
    refuse_irreplaceable(draft, record, draft.roles.staying())?;
    Ok(PlanStep::Commit(standing(record, TransitionKind::Quarantine)))
}

fn restore(record: &NodeRecord) -> Result<Vec<PlanStep>, OperatorRequestRefused> {
    if record.is_fit() {
        return Err(OperatorRequestRefused::NothingToRestore {
            name: record.name.clone(),
        });
    }
    // A restore ends both the drain and the quarantine, and one block can end only one of them.
    let both = record.drained && record.quarantined.is_some();
    let undrained = both.then_some(PlanStep::Note(RoleNote::Drain {
        node: record.id,
        on: false,
    }));
    let restored = PlanStep::Commit(standing(record, TransitionKind::Restore));
    Ok(undrained.into_iter().chain([restored]).collect())
}

fn standing(record: &NodeRecord, kind: TransitionKind) -> Transition {
    let reason = record.as_requested("an operator asked for it");
    Transition {
        node: record.id,
        name: record.name.clone(),
        kind,
        from: Some(record.role),
        to: Some(record.role),
        reason,
    }
}

/// Refuses to take the vote of a node that no other node can replace, now or once it has caught up. `nodes` is the number
/// of nodes for which the topology determines the voters afterwards.
fn refuse_irreplaceable(
    draft: &PlanDraft<'_>,
    record: &NodeRecord,
    nodes: usize,
) -> Result<(), OperatorRequestRefused> {
    let members = || {
        draft
            .roles
            .members()
            .filter(|other| other.id != record.id && other.is_fit())
    };
    let staying = members().filter(|other| other.is_voter() && other.wish.is_none() && !draft.is_lost(&other.id));
    let able = members().filter(|other| !other.is_voter() && draft.is_alive(&other.id));
    let declared = voters_declared(draft.intent.topology, nodes);
    let (voters, able) = (staying.count(), able.count());
    if !record.is_voter() || voters + able >= declared {
        return Ok(());
    }
    let name = record.name.clone();
    let mut undecided = members().filter(|other| !other.is_voter() && draft.is_undecided(&other.id));
    if let Some(other) = undecided
        .next()
        .filter(|_| voters + able + 1 + undecided.count() >= declared)
    {
        let other = other.name.clone();
        return Err(OperatorRequestRefused::ReplacementSilent { name, other });
    }
    if voters + able == 0 {
        return Err(OperatorRequestRefused::OnlyControlPlane { name });
    }
    Err(OperatorRequestRefused::NobodyCanReplace {
        name,
        topology: draft.intent.topology.name().to_owned(),
        declared,
    })
}

/// Returns `first`, followed by the commits with which the resulting plan would begin.
fn with_what_follows(
    first: PlanStep,
    observed: &PolicyObservations,
    intent: &RoleIntent<'_>,
    now_ms: u64,
) -> Vec<PlanStep> {
    let mut granted = observed.clone();
    let applied = match &first {
        PlanStep::Commit(transition) => granted.roles.apply(transition, now_ms),
        PlanStep::Note(note) => granted.roles.apply_note(note),
        PlanStep::SetMembership { .. } | PlanStep::TransferLeader { .. } | PlanStep::WaitCaughtUp { .. } => Ok(()),
    };
    if applied.is_err() {
        return vec![first];
    }
    let follows = plan(&granted, intent, now_ms).steps;
    let commits = follows
        .into_iter()
        .take_while(|step| matches!(step, PlanStep::Commit(_) | PlanStep::Note(_)));
    std::iter::once(first).chain(commits).collect()
}
