//! Connections with untrusted nodes: for work alone, with few and small frames.
//!
//! The gate decides about members and about untrusted nodes by different methods, and only [`NodeProtocol::Work`] asks the
//! second one. Rejected: a check in each protocol's handler, which the next protocol would forget.

use revoada_attest::NodeId;
use revoada_core::limits;

use super::{Hello, KnownPositions, NodeProtocol, NodeRefusal, NodeRefusalKind, NodeTransport};
use crate::runtime::Runtime;

impl<R: Runtime> NodeTransport<R> {
    /// Refuses an untrusted node for all protocols but one, before anything in its hello is used.
    pub(super) fn check_protocol(&self, peer: &NodeId, protocol: NodeProtocol) -> Result<(), NodeRefusal> {
        if protocol == NodeProtocol::Work || !self.gate.is_untrusted(peer) {
            return Ok(());
        }
        Err(NodeRefusal {
            kind: NodeRefusalKind::UnknownKey,
            reason: format!("{} is an untrusted node, which only runs workloads", peer.short()),
        })
    }

    /// Lets the gate decide about a connection. Returns the greatest length of its frames.
    pub(super) fn admit(
        &self,
        protocol: NodeProtocol,
        peer: &NodeId,
        hello: &Hello,
        before: &KnownPositions,
    ) -> Result<usize, NodeRefusal> {
        if protocol == NodeProtocol::Work
            && let Some(decided) = self.gate.admit_for_work(peer, hello)
        {
            return decided.map(|()| limits::UNTRUSTED_FRAME_BYTES_MAX);
        }
        self.gate.admit(peer, hello, before)?;
        Ok(limits::LINK_FRAME_BYTES_MAX)
    }

    /// Returns the number of connections that `peer` may have open to this node.
    pub(super) fn connections_max(&self, peer: &NodeId) -> usize {
        match self.gate.is_untrusted(peer) {
            true => limits::UNTRUSTED_CONNECTIONS_MAX,
            false => limits::CONNECTIONS_PER_PEER_MAX,
        }
    }
}
