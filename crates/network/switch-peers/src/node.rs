//! This node and the others, as all parts of the subsystem see them.

use std::net::SocketAddr;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_rpc::{NodeRoster, NodeRpc};
use revoada_scheduler::WorkId;
use revoada_switch::{PeerId, SwitchHandle};

/// Returns the id by which switches and the records of allocations name a node.
pub fn peer_id(node: &NodeId) -> PeerId {
    PeerId(WorkId::of_bytes(node.as_bytes()).0)
}

/// The settings of a node's network.
pub struct NetworkSettings {
    /// Its switch.
    pub switch: SwitchHandle,
    /// Its calls to other nodes.
    pub rpc: NodeRpc,
    /// The nodes of its cluster. An untrusted node knows only the trusted ones.
    pub roster: Arc<dyn NodeRoster>,
    /// It may forward for untrusted nodes.
    pub is_trusted: bool,
    /// Returns the address under which other nodes reach it.
    pub address: Box<dyn Fn() -> SocketAddr + Send + Sync>,
}

impl NetworkSettings {
    pub(crate) fn me(&self) -> PeerId {
        self.switch.settings().node
    }

    /// Returns the node with this id, if this one can connect to it.
    pub(crate) fn find(&self, peer: PeerId) -> Option<NodeId> {
        self.roster.nodes().into_iter().find(|node| peer_id(node) == peer)
    }
}
