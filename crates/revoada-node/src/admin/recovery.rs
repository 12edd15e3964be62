//! The checks before an operator makes this node the only voter.

use std::collections::BTreeSet;

use revoada_core::roles::MemberLiveness;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::QuorumState;

use super::NodeAdmin;

const HAS_QUORUM: &str = "the cluster has a quorum, or had one seconds ago: use promote, demote or drain, or try again";
const HAS_NO_DATA: &str = "it holds no data: recover from a voter or a standby, or start a majority of the initial members \
                           if the cluster was never bootstrapped";

impl<R: Runtime> NodeAdmin<R> {
    /// Returns the reason to refuse a recovery: it would split the cluster, or lose writes that a running node has.
    pub(super) async fn recovery_refusal(&self) -> Option<String> {
        let state = self.readings(&BTreeSet::new()).cluster.state;
        // A node that does not replicate has no contact with the leader either, but can ask it.
        if state == QuorumState::Formed || self.status_of_leader().await.is_some() {
            return Some(HAS_QUORUM.to_owned());
        }
        let Some(ahead) = self.node_ahead() else {
            return (state == QuorumState::Forming).then(|| HAS_NO_DATA.to_owned());
        };
        let Some(status) = self.status_of(ahead.id).await else {
            return Some(format!(
                "{} has applied more entries: recover from that node, or stop it first",
                ahead.name
            ));
        };
        if status.cluster.state == QuorumState::Formed {
            return Some(HAS_QUORUM.to_owned());
        }
        if !self.holds_no_data(&status) && state != QuorumState::Forming {
            return None;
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
