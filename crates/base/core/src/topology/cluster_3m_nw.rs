//! Three voters and at least one worker, which can replace a failed voter.
//!
//! Rejected: the same as `quorum-3m` with a warning. Only a minimum of four nodes guarantees the worker.

use revoada_attest::Role;

use super::TopologyStrategy;

/// Three voters and at least one worker: the default topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cluster3MNW;

impl TopologyStrategy for Cluster3MNW {
    fn name(&self) -> &str {
        "cluster-3m-nw"
    }

    fn nodes_min(&self) -> usize {
        4
    }

    fn voters(&self, nodes: usize) -> usize {
        super::odd_at_most(nodes.min(3))
    }

    fn others(&self, _nodes: usize) -> Role {
        Role::Worker
    }
}
