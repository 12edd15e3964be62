//! The status of the cluster, as this node or its leader sees it.

use std::time::Duration;

use revoada_core::limits;
use revoada_mesh::consensus::LinearizableReadError;
use revoada_mesh::runtime::Runtime;
use revoada_store::Unavailable;
use revoada_store::admin::{ClusterStatus, QuorumState};

use super::problems::silent_voters;
use super::{NodeAdmin, STATUS, StatusReadings};

impl<R: Runtime> NodeAdmin<R> {
    /// The status as this node sees it.
    pub(super) async fn status_here(&self) -> ClusterStatus {
        let StatusReadings { nodes, cluster } = self.figures(&silent_voters(&self.driver).await);
        let untrusted = self.driver.consensus.read(|state| state.untrusted().clone());
        ClusterStatus {
            untrusted: self.driver.untrusted.status(&untrusted),
            warnings: self.warnings(&nodes),
            cluster,
            nodes,
            backend: None,
        }
    }

    /// Encodes the status as JSON for another node; `null` if this node does not lead.
    pub(super) async fn status_here_as_leader(&self) -> bytes::Bytes {
        let status = self.status_here().await;
        let leads = self.driver.consensus.view().leads && status.cluster.state == QuorumState::Formed;
        let status = leads.then_some(status);
        serde_json::to_vec(&status)
            .expect("a status has string keys only")
            .into()
    }

    /// Asks the leader for the status, because only the leader sees the logs of the other nodes. Returns none if it
    /// does not answer in time.
    pub(super) async fn status_of_leader(&self) -> Option<ClusterStatus> {
        let limit = Duration::from_millis(limits::STATUS_MS_MAX);
        let answer = self.driver.consensus.ask_leader(STATUS, bytes::Bytes::new(), limit);
        let answer = R::timeout(limit, answer).await.ok()?.ok()?;
        serde_json::from_slice::<Option<ClusterStatus>>(&answer).ok()?
    }

    /// Waits briefly until this node has applied what is committed, so that a restarted node does not answer with old
    /// data. Returns false if it has not.
    pub(super) async fn catch_up(&self) -> bool {
        let limit = Duration::from_millis(limits::STATUS_MS_MAX);
        matches!(R::timeout(limit, self.driver.consensus.newest()).await, Ok(Ok(())))
    }

    /// Catches up before a read of the replicated state. Without a quorum, the node answers with what it has.
    ///
    /// # Errors
    /// The cluster works, but this node does not replicate, so its state is empty or outdated.
    pub(super) async fn require_data(&self) -> Result<(), Unavailable> {
        if self.catch_up().await {
            return Ok(());
        }
        match self.status_of_leader().await {
            Some(status) if self.holds_no_data(&status) => Err(Unavailable::new(LinearizableReadError::LeftOut)),
            _ => Ok(()),
        }
    }

    /// Returns true if the cluster has a quorum, and this node is neither a voter nor a standby.
    pub(super) fn holds_no_data(&self, status: &ClusterStatus) -> bool {
        let mine = status.nodes.iter().find(|node| node.id == self.driver.me);
        status.cluster.state == QuorumState::Formed && mine.is_some_and(|node| !node.voter && !node.learner)
    }
}
