//! Finds the new leader while a heartbeat waits for one that has died.
//!
//! A machine without power ends no connection, and until that times out the agent gets neither leases nor work. Rejected: a
//! short timeout for heartbeats, with which a slow leader could grant no lease at all.

use revoada_attest::NodeId;
use revoada_rpc::NodeRoster;
use tokio::time::{sleep, timeout};

use crate::limits::{LEADER_LOOKUP_AFTER, LEADER_POLL_INTERVAL, SILENCE_MIN};

/// The requests with which an agent looks for the leader.
pub trait LeaderQueries {
    /// Returns the leader that a member reports, which may be a former one.
    async fn leader_of(&self, member: NodeId) -> Option<NodeId>;

    /// Returns true if a node accepts a heartbeat. If a lease is due, only a leader with a majority does.
    async fn takes_heartbeats(&self, node: NodeId) -> bool;
}

/// Waits until a node other than `silent` leads.
///
/// A leader that appears in the roster during the wait counts at once. One that was there before may be the successor or the
/// predecessor of `silent`, so this node asks it. If the roster has none, as on an untrusted node, it asks the members in turns.
pub async fn successor_of(silent: NodeId, me: NodeId, roster: &dyn NodeRoster, queries: &impl LeaderQueries) -> NodeId {
    let before = roster.leader();
    let elected = async {
        loop {
            sleep(LEADER_POLL_INTERVAL).await;
            let is_new = |leader: &NodeId| *leader != silent && Some(*leader) != before;
            if let Some(leader) = roster.leader().filter(is_new) {
                return leader;
            }
        }
    };
    let reported = async {
        // Not all nodes ask the same one.
        let mut turn = usize::from(me.as_bytes()[0]);
        loop {
            sleep(LEADER_LOOKUP_AFTER).await;
            let mut others = roster.leader().map_or_else(|| roster.trusted(), |leader| vec![leader]);
            others.retain(|other| *other != silent);
            turn += 1;
            if let Some(at) = turn.checked_rem(others.len())
                && let Ok(Some(leader)) = timeout(SILENCE_MIN, queries.leader_of(others[at])).await
                && leader != silent
                && timeout(SILENCE_MIN, queries.takes_heartbeats(leader)).await == Ok(true)
            {
                return leader;
            }
        }
    };
    tokio::select! {
        leader = elected => leader,
        leader = Box::pin(reported) => leader,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::SocketAddr;
    use std::time::Duration;

    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;
    use revoada_rpc::NodeStanding;

    const ME: NodeId = NodeId::from_bytes([0; 32]);
    const SILENT: NodeId = NodeId::from_bytes([1; 32]);
    const OTHER: NodeId = NodeId::from_bytes([2; 32]);
    const DEAD: NodeId = NodeId::from_bytes([3; 32]);

    /// A cluster in which only `OTHER` answers.
    struct DoubtedCluster {
        in_roster: Mutex<Option<NodeId>>,
        reported: NodeId,
        other_leads: bool,
    }

    impl NodeRoster for DoubtedCluster {
        fn leader(&self) -> Option<NodeId> {
            *self.in_roster.lock()
        }

        fn trusted(&self) -> Vec<NodeId> {
            vec![SILENT, OTHER, DEAD]
        }

        fn standing(&self, _: &NodeId) -> Option<NodeStanding> {
            None
        }

        fn address(&self, _: &NodeId) -> Option<SocketAddr> {
            None
        }
    }

    impl LeaderQueries for DoubtedCluster {
        async fn leader_of(&self, member: NodeId) -> Option<NodeId> {
            match member {
                OTHER => Some(self.reported),
                _ => pending().await,
            }
        }

        async fn takes_heartbeats(&self, node: NodeId) -> bool {
            match node {
                OTHER => self.other_leads,
                _ => pending().await,
            }
        }
    }

    impl DoubtedCluster {
        fn new(in_roster: Option<NodeId>, reported: NodeId, other_leads: bool) -> Self {
            Self {
                in_roster: Mutex::new(in_roster),
                reported,
                other_leads,
            }
        }

        /// Returns the time until the heartbeat turns to `OTHER`; none if it stays with `SILENT`.
        async fn time_to_turn(&self) -> Option<Duration> {
            let began = Instant::now();
            let found = timeout(Duration::from_secs(60), successor_of(SILENT, ME, self, self)).await;
            assert_eq!(found.ok()?, OTHER);
            Some(began.elapsed())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_turns_to_a_leader_that_was_elected_before_it() {
        let took = DoubtedCluster::new(Some(OTHER), OTHER, true).time_to_turn().await;
        assert_eq!(took, Some(LEADER_LOOKUP_AFTER));
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_turns_at_once_to_a_leader_that_is_elected_while_it_waits() {
        let cluster = DoubtedCluster::new(Some(SILENT), OTHER, true);
        let elect = async {
            sleep(LEADER_POLL_INTERVAL / 2).await;
            *cluster.in_roster.lock() = Some(OTHER);
        };
        assert_eq!(
            tokio::join!(cluster.time_to_turn(), elect).0,
            Some(LEADER_POLL_INTERVAL)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_leader_in_its_roster_asks_past_a_dead_member() {
        let took = DoubtedCluster::new(None, OTHER, true).time_to_turn().await;
        assert_eq!(took, Some(2 * LEADER_LOOKUP_AFTER + SILENCE_MIN));
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_stays_with_a_slow_leader() {
        for (case, in_roster, reported) in [
            ("its predecessor follows", Some(OTHER), SILENT),
            ("its predecessor has lost its majority", Some(OTHER), OTHER),
            ("its predecessor is dead", Some(DEAD), SILENT),
            ("a member reports a dead predecessor", None, DEAD),
        ] {
            let took = DoubtedCluster::new(in_roster, reported, false).time_to_turn().await;
            assert_eq!(took, None, "{case}");
        }
    }
}
