//! Chooses the node for the next copy of a blob.
//!
//! Each node has a rank for each blob, a hash of both (rendezvous hashing), so copies spread evenly and all nodes make the same
//! choice. Rejected: the node with the most free space, which would receive all blobs of a push at once.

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
    let members = peers.members().into_iter();
    let candidates = members.filter(|node| !has.contains(node) && !tried.contains(node));
    candidates.max_by_key(|node| {
        let rank = *blake3::keyed_hash(&address.0, node.as_bytes()).as_bytes();
        (peers.is_alive(node), !zones.contains(&peers.zone(node)), rank)
    })
}
