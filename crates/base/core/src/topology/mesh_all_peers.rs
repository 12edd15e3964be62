//! All nodes vote, up to the number at which more voters no longer help.
//!
//! Each further voter makes every write wait for more disks, and an even number of voters tolerates no more failures
//! than the odd one below. So the last node of an even number observes, and so do all beyond seven. Rejected: no limit;
//! at 15 voters a write waits for 8 disks.

use revoada_attest::Role;

use super::{TopologyStrategy, odd_at_most};

/// Maximum number of voters of a mesh. Seven tolerate three failures; more are slower and hardly safer.
pub const MESH_VOTERS_MAX: usize = 7;

/// All nodes vote, an odd number of them, at most [`MESH_VOTERS_MAX`]; the rest observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MeshAllPeers;

impl TopologyStrategy for MeshAllPeers {
    fn name(&self) -> &str {
        "mesh-all-peers"
    }

    fn nodes_min(&self) -> usize {
        3
    }

    fn voters(&self, nodes: usize) -> usize {
        odd_at_most(nodes.min(MESH_VOTERS_MAX))
    }

    fn others(&self, _nodes: usize) -> Role {
        Role::Observer
    }
}
