//! Decides when a withdrawn allocation may stop. It has no clock: times count from the start of the leader's term.
//!
//! An allocation waits until every node has confirmed a view without it and has finished its requests to it. A node that has not
//! even received that view is waited for only briefly, because it may be down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoada_scheduler::{NamespacedName, WorkId};

use crate::limits::{RUNNING_REQUESTS_WAIT, SILENT_NODE_WAIT};

/// How far a node has followed the leader's views.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeProgress {
    /// The number of the last view that it has received; 0 for none.
    pub received: u64,
    /// The number of the last one that its proxy has applied.
    pub applied: u64,
    /// The withdrawn allocations of that view to which its proxy still has requests or connections.
    pub in_use: BTreeSet<WorkId>,
}

struct PendingWithdrawal {
    job: NamespacedName,
    /// The first view that lacks it.
    view: u64,
    since: Duration,
}

/// The allocations that wait.
#[derive(Default)]
pub(crate) struct PendingWithdrawals(BTreeMap<WorkId, PendingWithdrawal>);

impl PendingWithdrawals {
    /// Takes note of the allocations that are withdrawn in a new view.
    pub fn follow(&mut self, withdrawn: BTreeMap<WorkId, NamespacedName>, view: u64, now: Duration) {
        self.0.retain(|id, _| withdrawn.contains_key(id));
        for (id, job) in withdrawn {
            self.0.entry(id).or_insert(PendingWithdrawal { job, view, since: now });
        }
    }

    /// Returns the allocations that may stop. Those of one job that were withdrawn together wait for each other, so a database
    /// outlasts the requests of its application.
    pub fn released(&self, nodes: &[NodeProgress], now: Duration) -> Vec<WorkId> {
        let waits = |(id, pending): &(&WorkId, &PendingWithdrawal)| {
            let age = now.saturating_sub(pending.since);
            let waits_for = |node: &NodeProgress| match node.received >= pending.view {
                true => node.applied < pending.view || node.in_use.contains(id),
                false => age < SILENT_NODE_WAIT,
            };
            age < SILENT_NODE_WAIT + RUNNING_REQUESTS_WAIT && nodes.iter().any(waits_for)
        };
        let waiting: BTreeSet<_> = self
            .0
            .iter()
            .filter(waits)
            .map(|(_, one)| (&one.job, one.view))
            .collect();
        let released = self
            .0
            .iter()
            .filter(|(_, one)| !waiting.contains(&(&one.job, one.view)));
        released.map(|(id, _)| *id).collect()
    }

    /// Returns the next time at which an allocation may be released without a report.
    pub fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let waits = [SILENT_NODE_WAIT, SILENT_NODE_WAIT + RUNNING_REQUESTS_WAIT];
        let deadlines = self
            .0
            .values()
            .flat_map(|pending| waits.map(|wait| pending.since + wait));
        deadlines.filter(|deadline| *deadline > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(received: u64, applied: u64, in_use: &[u128]) -> NodeProgress {
        let in_use = in_use.iter().copied().map(WorkId).collect();
        NodeProgress {
            received,
            applied,
            in_use,
        }
    }

    #[test]
    fn an_allocation_waits_2_s_for_a_silent_node_and_30_s_more_for_requests() {
        let mut pending = PendingWithdrawals::default();
        let job = |name| NamespacedName::new("default", name);
        let withdrawn = BTreeMap::from([
            (WorkId(1), job("shop")),
            (WorkId(2), job("shop")),
            (WorkId(3), job("other")),
        ]);
        pending.follow(withdrawn.clone(), 5, Duration::ZERO);
        pending.follow(withdrawn, 6, Duration::from_secs(1));
        for (other, second, expected) in [
            (node(5, 5, &[]), 0, &[1, 2, 3][..]),
            (node(4, 4, &[]), 1, &[]),
            (node(4, 4, &[]), 2, &[1, 2, 3]),
            (node(5, 4, &[]), 31, &[]),
            (node(6, 5, &[1]), 31, &[3]),
            (node(6, 5, &[1]), 32, &[1, 2, 3]),
        ] {
            let released = pending.released(&[node(6, 6, &[]), other.clone()], Duration::from_secs(second));
            assert_eq!(
                Vec::from_iter(released.iter().map(|id| id.0)),
                expected,
                "{other:?} at {second} s"
            );
        }
        assert_eq!(
            pending.next_deadline(Duration::from_secs(2)),
            Some(Duration::from_secs(32))
        );
    }
}
