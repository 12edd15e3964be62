//! The checks before an operator makes this node the only voter.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::runtime::{Runtime, elapsed};
use revoada_store::admin::{ClusterStatus, QuorumState};

use super::NodeAdmin;
use crate::directory::NamedMember;

const HAS_QUORUM: &str = "the cluster has a quorum, or had one seconds ago: use promote, demote or drain, or try again";
const HAS_NO_DATA: &str = "it holds no data: recover from a voter or a standby, or start a majority of the initial members \
                           if the cluster was never bootstrapped";

impl<R: Runtime> NodeAdmin<R> {
    /// Returns the reason to refuse a recovery: it would split the cluster, or lose writes that a running node has.
    ///
    /// A node that has just started knows neither the leader nor the other survivors, so it keeps looking for them.
    pub(super) async fn recovery_refusal(&self) -> Option<String> {
        loop {
            let knows_its_peers = elapsed::<R>(self.driver.started) >= self.driver.warm_up;
            let refusal = self.refusal_by_current_view().await;
            if refusal.is_some() || knows_its_peers {
                return refusal;
            }
            R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
        }
    }

    /// Returns the running node that is furthest ahead of this one. A suspect node counts if it answers.
    async fn survivor_ahead(&self) -> Option<NamedMember> {
        // Read first, so that a node that becomes alive in between is not missed.
        let suspects = self.nodes_ahead(MemberLiveness::Suspect);
        let alive = self.nodes_ahead(MemberLiveness::Alive).pop();
        let asked = suspects
            .into_iter()
            .map(|node| async move { self.status_of(node.id).await.map(|_| node) });
        let answering = join_all(asked).await;
        let view = self.driver.view.borrow();
        let running = answering.into_iter().flatten().chain(alive);
        running.max_by_key(|node| view.get(&node.id).map(|peer| peer.facts.applied))
    }

    /// Returns true if another voter has a quorum under a leader that this node cannot reach.
    async fn another_voter_has_quorum(&self) -> bool {
        let mut voters = self.driver.consensus.view().voters.clone();
        voters.retain(|id| {
            self.driver
                .view
                .borrow()
                .get(id)
                .is_some_and(|peer| peer.membership != MemberLiveness::Dead)
        });
        let answers = join_all(voters.into_iter().map(|id| self.status_of(id))).await;
        let mut seen = answers.into_iter().flatten().map(|status| status.cluster);
        // A leader knows of its lost quorum before its followers do.
        seen.any(|cluster| cluster.state == QuorumState::Formed && cluster.leader.as_ref() != Some(&self.name))
    }

    /// Returns true if this node's log has all entries that `node` has applied, according to that node's `status`.
    /// A recovery keeps the whole log, whether it is applied or not.
    async fn log_covers(&self, node: &NamedMember, status: &ClusterStatus) -> bool {
        let consensus = &self.driver.consensus;
        // An unreadable log proves nothing, so the recovery is refused.
        let tail = consensus
            .log_digests(consensus.view().last_index)
            .await
            .unwrap_or_default();
        let other = status.nodes.iter().find(|other| other.id == node.id);
        // A log that ends in an earlier term may have other entries at the same indexes.
        tail.last()
            .zip(other)
            .is_some_and(|(last, other)| last.term >= status.cluster.term && last.index >= other.applied)
    }

    async fn refusal_by_current_view(&self) -> Option<String> {
        let state = self.readings(&BTreeSet::new()).cluster.state;
        // A node that does not replicate has no contact with the leader either, but can ask it.
        if state == QuorumState::Formed
            || self.status_of_leader().await.is_some()
            || self.another_voter_has_quorum().await
        {
            return Some(HAS_QUORUM.to_owned());
        }
        let Some(ahead) = self.survivor_ahead().await else {
            return (state == QuorumState::Forming).then(|| HAS_NO_DATA.to_owned());
        };
        let behind = format!(
            "{} has applied more entries: recover from that node, or stop it first",
            ahead.name
        );
        let Some(status) = self.status_of(ahead.id).await else {
            return Some(behind);
        };
        if status.cluster.state == QuorumState::Formed {
            return Some(HAS_QUORUM.to_owned());
        }
        if !self.holds_no_data(&status) && state != QuorumState::Forming {
            return (!self.log_covers(&ahead, &status).await).then_some(behind);
        }
        let up = status
            .nodes
            .iter()
            .filter(|node| node.membership != MemberLiveness::Dead);
        let best = up
            .max_by_key(|node| (node.applied, node.voter))
            .map_or(&ahead.name, |node| &node.name);
        Some(format!(
            "it has old data or none: recover from {best}, which has applied the most entries"
        ))
    }
}
