//! A leader's memory of the last renewal of each armed node.
//!
//! A leader takes over no times from its predecessor, which may have answered a renewal just before it was deposed. So
//! all times count from the leader's first read of the records in its term, and no caller has to reset them.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};

use super::FenceRecords;

/// The times at which renewals arrived, on a clock of the leader that never goes back.
#[derive(Debug, Default)]
pub struct FenceContacts {
    /// The term to which the times belong.
    term: u64,
    nodes: BTreeMap<NodeId, FenceContact>,
}

#[derive(Debug, Clone, Copy)]
struct FenceContact {
    session: u64,
    last: Duration,
}

/// A session from which no renewal has arrived for so long that all of its work is dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SilentNode {
    /// The node.
    pub node: NodeId,
    /// Its session.
    pub session: u64,
}

impl FenceContacts {
    /// Notes the arrival of a renewal. Call this before the renewal is answered, with the time at which it arrived.
    pub fn renewed(&mut self, node: NodeId, session: u64, at: Duration) {
        // A session that no check has seen yet counts from the first one, which is later.
        if let Some(contact) = self.nodes.get_mut(&node).filter(|contact| contact.session == session) {
            contact.last = contact.last.max(at);
        }
    }

    /// Returns the nodes to mark as out of service. Call this regularly while the records have the leader's own term.
    pub fn silent(&mut self, records: &FenceRecords, now: Duration) -> Vec<SilentNode> {
        if self.term != records.term {
            self.nodes.clear();
            self.term = records.term;
        }
        self.nodes.retain(|node, _| records.nodes.contains_key(node));
        let mut silent = Vec::new();
        for (&node, record) in &records.nodes {
            let session = record.session;
            let last = if is_planted(Bug::FencesAtOnce) {
                Duration::ZERO
            } else {
                now
            };
            let first = FenceContact { session, last };
            let contact = self.nodes.entry(node).or_insert(first);
            if contact.session != session {
                *contact = first;
            }
            let is_silent = now.saturating_sub(contact.last) >= record.timing().silence();
            if record.in_service().is_some() && !record.is_starting && is_silent {
                silent.push(SilentNode { node, session });
            }
        }
        silent
    }
}
