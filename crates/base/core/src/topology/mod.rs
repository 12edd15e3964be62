//! Topologies: the number of voters of a cluster, and the role of its other nodes.
//!
//! A topology is a function from a number of nodes to numbers of roles, and nothing else. The policy decides which node
//! gets which role, so a custom topology needs no knowledge of gossip, zones or Raft. Rejected: an enum of the known
//! topologies. It would close the set, and the driver would begin to branch on names.

mod as_asked;
mod cluster_3m_nw;
mod mesh_all_peers;
mod pair;
mod phalanx;
mod quorum_3m;
mod shape;
mod solo;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use revoada_attest::Role;

pub use as_asked::AsAsked;
pub use cluster_3m_nw::Cluster3MNW;
pub use mesh_all_peers::{MESH_VOTERS_MAX, MeshAllPeers};
pub use pair::{Pair, PairWithWitness};
pub use phalanx::Phalanx;
pub use quorum_3m::Quorum3M;
pub use shape::{ClusterShape, ShapeError, losses_survived};
pub use solo::Solo;

/// The number of voters for each number of nodes. The policy decides which node gets which role.
///
/// To ensure correctness: `voters` must be deterministic, at least one if there is a node, and never exceed `nodes`; an
/// even number tolerates no more failures than the next lower odd one. The validation of a declaration checks this for
/// custom topologies.
pub trait TopologyStrategy: fmt::Debug + Send + Sync + 'static {
    /// Returns the name used in declarations and in the cluster's id, e.g. `quorum-3m`.
    fn name(&self) -> &str;

    /// Returns the minimum number of nodes.
    fn nodes_min(&self) -> usize;

    /// Returns the desired number of voters of a cluster of `nodes` nodes.
    fn voters(&self, nodes: usize) -> usize;

    /// Returns the role of the nodes that do not vote, in a cluster of `nodes` nodes.
    fn others(&self, nodes: usize) -> Role;

    /// Returns the name of the node that must be a voter because it breaks a tie, if the declaration has one.
    fn witness(&self) -> Option<&str> {
        None
    }

    /// Returns true if an operator adds and removes the members by name, in a [`Roster`](crate::roster::Roster), and
    /// their number does not matter.
    fn has_roster(&self) -> bool {
        false
    }

    /// Checks that `shape` has the voters that this topology requires.
    ///
    /// # Errors
    /// [`ShapeError`]: there are too few nodes, or another number of voters.
    fn validate(&self, shape: ClusterShape) -> Result<(), ShapeError> {
        shape::validate(self.name(), self.nodes_min(), self.voters(shape.nodes), shape)
    }
}

/// The names of the built-in topologies, in the order of the documentation.
pub const NAMES: [&str; 6] = [
    "solo",
    "pair",
    "quorum-3m",
    "cluster-3m-nw",
    "mesh-all-peers",
    "phalanx",
];

/// Returns the built-in topology with this name; `pair` is the one without a witness.
pub fn by_name(name: &str) -> Option<Arc<dyn TopologyStrategy>> {
    Some(match name {
        "solo" => Arc::new(Solo),
        "pair" => Arc::new(Pair),
        "quorum-3m" => Arc::new(Quorum3M),
        "cluster-3m-nw" => Arc::new(Cluster3MNW),
        "mesh-all-peers" => Arc::new(MeshAllPeers),
        "phalanx" => Arc::new(Phalanx),
        _ => return None,
    })
}

/// Returns the largest odd number that is at most `count`; zero for zero.
const fn odd_at_most(count: usize) -> usize {
    if count.is_multiple_of(2) {
        count.saturating_sub(1)
    } else {
        count
    }
}
