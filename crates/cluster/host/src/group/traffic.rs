//! Measures the connections to the other members and to clients, under the definitions of etcd's metrics.
//!
//! Each member probes each other one, as in etcd, so that a slow or broken line is noticed from both sides. Rejected:
//! to time Raft's messages, because followers send none to each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_mesh::runtime::Runtime;
use revoada_store::{PeerMetrics, RoundTripTimes, TrafficCounters};

use super::NodeRaftGroup;

/// The counters of a member about its group since it started.
#[derive(Debug, Default)]
pub(crate) struct GroupCounters {
    /// Number of leader changes that this node has seen; see [`NodeRaftGroup::count_leaders`].
    pub leader_changes: AtomicU64,
    /// Bytes on the connections of clients.
    pub clients: Arc<TrafficCounters>,
    probes: Mutex<BTreeMap<NodeId, PeerProbes>>,
}

/// The results of the probes of one member.
#[derive(Debug, Clone, Copy, Default)]
struct PeerProbes {
    round_trips: RoundTripTimes,
    failures: u64,
}

impl<R: Runtime> NodeRaftGroup<R> {
    /// Probes all other members at intervals, for ever.
    pub async fn probe_members(self: Arc<Self>) {
        loop {
            R::sleep(Duration::from_millis(limits::PEER_PROBE_MS)).await;
            join_all(self.others().into_iter().map(|node| self.clone().probe(node))).await;
        }
    }

    fn probe(self: Arc<Self>, node: NodeId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let limit = Duration::from_millis(limits::PEER_ROUND_TRIP_MS_MAX);
            let result = self.consensus.round_trip(node, limit).await;
            let mut probes = self.counters.probes.lock();
            let probes = probes.entry(node).or_default();
            match result {
                Ok(took) => probes.round_trips.add(took),
                Err(_) => probes.failures += 1,
            }
        })
    }

    /// Returns the metrics of the connections to the other members, in the order of their ids.
    pub(super) fn peer_metrics(&self) -> Vec<PeerMetrics> {
        let probes = self.counters.probes.lock().clone();
        let metrics = self.others().into_iter().map(|node| {
            let PeerProbes { round_trips, failures } = probes.get(&node).copied().unwrap_or_default();
            PeerMetrics {
                member: self.number_of(&node),
                round_trips,
                failures,
                bytes: self.consensus.traffic(&node),
            }
        });
        let mut metrics: Vec<_> = metrics.collect();
        metrics.sort_by_key(|peer| peer.member);
        metrics
    }

    fn others(&self) -> Vec<NodeId> {
        let raft = self.consensus.view();
        let members = raft.voters.union(&raft.learners);
        members.filter(|node| **node != self.me).copied().collect()
    }
}
