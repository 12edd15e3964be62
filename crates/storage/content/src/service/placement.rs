//! Chooses the node for the next copy of a blob.
//!
//! Each node has a rank for each blob, a hash of both (rendezvous hashing), so copies spread evenly and all nodes make the same
//! choice. Rejected: the node with the most free space, which would receive all blobs of a push at once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::NodeId;

use crate::{ContentAddress, ContentPeers};

/// Returns the best member that was not `tried`: one that is alive, and in no zone of a node that `has` the blob.
pub fn next_holder(
    peers: &dyn ContentPeers,
    address: ContentAddress,
    has: &[NodeId],
    tried: &[NodeId],
) -> Option<NodeId> {
    let zones: Vec<String> = has.iter().map(|node| peers.zone(node)).collect();
    let members = peers.keepers().into_iter();
    let candidates = members.filter(|node| !has.contains(node) && !tried.contains(node));
    candidates.max_by_key(|node| {
        (
            peers.is_alive(node),
            !zones.contains(&peers.zone(node)),
            rank(address, node),
        )
    })
}

fn rank(address: ContentAddress, node: &NodeId) -> [u8; 32] {
    *blake3::keyed_hash(&address.0, node.as_bytes()).as_bytes()
}

/// The zones of the members that are alive and stay.
///
/// It lacks the nodes without a zone. Rejected: counting them as one; the first node with a zone would get a copy of everything.
pub struct LivingZones {
    of_nodes: BTreeMap<NodeId, String>,
    are_several: bool,
}

impl LivingZones {
    pub fn of(peers: &dyn ContentPeers) -> Self {
        let members = peers.keepers().into_iter();
        let staying = members.filter(|node| peers.is_alive(node) && !peers.is_leaving(node));
        let mut of_nodes: BTreeMap<_, _> = staying.map(|node| (node, peers.zone(&node))).collect();
        of_nodes.retain(|_, zone| !zone.is_empty());
        let are_several = of_nodes.values().collect::<BTreeSet<_>>().len() > 1;
        Self { of_nodes, are_several }
    }

    /// Returns the zone of two holders, if it is the same.
    fn shared(&self, holders: &[NodeId]) -> Option<&String> {
        let [first, second] = holders else { return None };
        self.of_nodes
            .get(first)
            .filter(|zone| self.of_nodes.get(second) == Some(zone))
    }

    /// Returns true if the `holders` of a blob share a zone, and there is another one.
    pub fn could_spread(&self, holders: &[NodeId]) -> bool {
        self.are_several && self.shared(holders).is_some()
    }

    /// Returns the nodes outside the zone that the `holders` of a blob share, the best first.
    pub fn targets(&self, address: ContentAddress, holders: &[NodeId]) -> Vec<NodeId> {
        let shared = self.shared(holders);
        let others = self
            .of_nodes
            .iter()
            .filter(|(_, zone)| shared.is_some_and(|shared| shared != *zone));
        let mut nodes: Vec<NodeId> = others.map(|(node, _)| *node).collect();
        nodes.sort_by_cached_key(|node| Reverse(rank(address, node)));
        nodes
    }
}
