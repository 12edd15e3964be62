//! The cluster's record of all armed nodes, one small value in the keyspace.
//!
//! Only a leader changes it, by a compare-and-set on the key's revision, and each new leader first writes its own term.
//! After that, whatever an older leader decided fails: its revision is outdated. Renewals are not recorded, so an idle
//! cluster writes nothing. Rejected: a key for each node. A new leader would have to rewrite a thousand.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_attest::NodeId;
use serde::{Deserialize, Serialize};

use super::FenceTiming;

/// All armed nodes. A node that is not in here is not fenced: nobody may start its work elsewhere.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceRecords {
    /// The term of the last leader that has written it. Only this one may change the records or answer renewals.
    pub term: u64,
    /// A number that grows with each session, so that sessions of a node are never confused.
    pub last_session: u64,
    /// The armed nodes.
    pub nodes: BTreeMap<NodeId, FenceRecord>,
}

/// The record of one armed node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceRecord {
    /// Its current session.
    pub session: u64,
    /// [`FenceTiming::hold`] of all leases of this session, in milliseconds. It is recorded because the declared election
    /// timeout may change while the session lasts, and nodes adopt the change one after the other.
    pub hold_ms: u64,
    /// Work may run there that no guard stops: the node was armed while it ran, or has lost its guard. Until a guard has a lease
    /// of this session, the node is not marked as out of service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    /// Time at which the node was marked as out of service, in milliseconds since 1970. None if it is in service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub out_since_ms: Option<u64>,
}

impl FenceRecord {
    /// Returns the deadlines of the session's leases.
    pub fn timing(&self) -> FenceTiming {
        FenceTiming::with_hold(Duration::from_millis(self.hold_ms))
    }

    /// Returns the session, unless it is out of service.
    pub fn in_service(&self) -> Option<u64> {
        self.out_since_ms.is_none().then_some(self.session)
    }
}

/// A change of the records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceChange {
    /// Writes the term of a new leader.
    Lead,
    /// Starts a new session of a node.
    Arm {
        /// The node.
        node: NodeId,
        /// The newest session that the node or its guard has seen. All of its work is dead, which the node can prove.
        ended: Option<u64>,
        /// Nothing runs on the machine that a guard would have to stop.
        is_empty: bool,
        /// [`FenceTiming::hold`] of the new session, in milliseconds, by the declaration that the leader has in force.
        hold_ms: u64,
    },
    /// Notes that the node's guard has a lease, so that the node may be marked as out of service.
    Start {
        /// The node.
        node: NodeId,
        /// Its session.
        session: u64,
    },
    /// Notes that the node has lost its guard. Until it has another one, it is not marked as out of service.
    LoseGuard {
        /// The node.
        node: NodeId,
        /// Its session.
        session: u64,
    },
    /// Marks a node as out of service, so that its work may start elsewhere.
    MarkOut {
        /// The node.
        node: NodeId,
        /// The session that was silent for [`FenceTiming::silence`].
        session: u64,
        /// The current time, in milliseconds since 1970.
        at_ms: u64,
    },
    /// Removes a node that has no work left that must not run twice.
    Release {
        /// The node.
        node: NodeId,
        /// Its session.
        session: u64,
    },
    /// Removes a node that is out of service and no longer belongs to the cluster.
    Forget {
        /// The node.
        node: NodeId,
    },
}

/// The reason why a change was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FenceRefused {
    /// Another leader has written its term, or this one has not yet.
    #[error("the records belong to the leader of term {recorded}, not to that of term {own}")]
    OtherLeader {
        /// The term in the records.
        recorded: u64,
        /// The term of the leader that wanted the change.
        own: u64,
    },
    /// The node's earlier session is in service, and the node cannot prove that its work is dead. Once it has been silent
    /// for long enough, the leader marks it as out of service, and the node can be armed.
    #[error("session {session} of this node may still run")]
    MayStillRun {
        /// The earlier session.
        session: u64,
    },
    /// The node has another session, or none.
    #[error("session {session} of this node is not the current one")]
    OtherSession {
        /// The session that the change names.
        session: u64,
    },
    /// The node's guard has no lease yet, and would not stop its work.
    #[error("session {session} of this node has not started")]
    Starting {
        /// Its session.
        session: u64,
    },
    /// The node is out of service already.
    #[error("session {session} of this node is out of service")]
    OutOfService {
        /// Its session.
        session: u64,
    },
}

impl FenceRecords {
    /// Returns the records after a change by the leader of `term`. They take effect when they have replaced the ones that
    /// this leader read, by a compare-and-set on the revision.
    pub fn apply(&self, term: u64, change: &FenceChange) -> Result<Self, FenceRefused> {
        let may_change = match change {
            FenceChange::Lead => term >= self.term,
            _ => term == self.term,
        };
        if !may_change {
            return Err(FenceRefused::OtherLeader {
                recorded: self.term,
                own: term,
            });
        }
        let mut next = self.clone();
        match *change {
            FenceChange::Lead => next.term = term,
            FenceChange::Arm {
                node,
                ended,
                is_empty,
                hold_ms,
            } => {
                let session = next.new_session(node, ended)?;
                let record = FenceRecord {
                    session,
                    hold_ms,
                    is_starting: !is_empty,
                    out_since_ms: None,
                };
                next.nodes.insert(node, record);
            }
            FenceChange::Start { node, session } => next.in_service(node, session)?.is_starting = false,
            FenceChange::LoseGuard { node, session } => next.in_service(node, session)?.is_starting = true,
            FenceChange::MarkOut { node, session, at_ms } => {
                let record = next.in_service(node, session)?;
                if record.is_starting {
                    return Err(FenceRefused::Starting { session });
                }
                record.out_since_ms = Some(at_ms);
            }
            FenceChange::Release { node, session } => {
                next.in_service(node, session)?;
                next.nodes.remove(&node);
            }
            FenceChange::Forget { node } => {
                if let Some(session) = next.nodes.get(&node).and_then(FenceRecord::in_service) {
                    return Err(FenceRefused::MayStillRun { session });
                }
                next.nodes.remove(&node);
            }
        }
        Ok(next)
    }

    /// Returns the number of a node's next session. A session that is starting can be replaced: no guard has its lease.
    fn new_session(&mut self, node: NodeId, ended: Option<u64>) -> Result<u64, FenceRefused> {
        let earlier = self.nodes.get(&node);
        let may_still_run = earlier
            .filter(|record| !record.is_starting)
            .and_then(FenceRecord::in_service);
        if let Some(session) = may_still_run.filter(|session| ended != Some(*session)) {
            return Err(FenceRefused::MayStillRun { session });
        }
        self.last_session += 1;
        // A guard accepts only higher sessions. Its own may be higher than all recorded ones after the cluster was restored
        // from a snapshot, which has no records. What one node claims does not count for the others.
        let known = earlier.map(|record| record.session).max(ended);
        let after_known = known.map_or(0, |known| known.saturating_add(1));
        Ok(self.last_session.max(after_known))
    }

    /// Returns the record of a node whose current session is `session` and in service.
    fn in_service(&mut self, node: NodeId, session: u64) -> Result<&mut FenceRecord, FenceRefused> {
        match self.nodes.get_mut(&node) {
            Some(record) if record.session != session => Err(FenceRefused::OtherSession { session }),
            Some(record) if record.out_since_ms.is_some() => Err(FenceRefused::OutOfService { session }),
            Some(record) => Ok(record),
            None => Err(FenceRefused::OtherSession { session }),
        }
    }
}
