//! The round trips to other nodes, as the time that TCP took to connect.
//!
//! Timeouts that suit one data center add a multiple of the longest. Rejected: deriving them from the declared election
//! timeout, which is also long for slow disks, where it would delay every answer about a dead node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::limits;

/// The shortest round trip to each node at its last address. A longer one was due to a busy machine or a lost packet.
#[derive(Default)]
pub(super) struct RoundTrips(Mutex<BTreeMap<NodeId, (SocketAddr, Duration)>>);

impl RoundTrips {
    pub fn note(&self, node: NodeId, address: SocketAddr, took: Duration) {
        let mut known = self.0.lock();
        let before = known.get(&node).filter(|(at, _)| *at == address);
        let shortest = before.map_or(took, |(_, before)| took.min(*before));
        known.insert(node, (address, shortest));
    }

    /// Returns the round trip to the farthest node, up to [`limits::ROUND_TRIP_MS_MAX`].
    pub fn longest(&self) -> Duration {
        let longest = self.0.lock().values().map(|(_, took)| *took).max();
        longest
            .unwrap_or_default()
            .min(Duration::from_millis(limits::ROUND_TRIP_MS_MAX))
    }
}
