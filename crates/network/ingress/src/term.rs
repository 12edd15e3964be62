//! What the leader's loop shares with the handlers of requests during one term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use revoada_jobs::JobsLeader;
use revoada_node::leadership::LeaderTerm;
use revoada_scheduler::{WorkId, WorkNode, WorkNodeStatus, WorkState};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::demand::{CommittedIngress, IngressDemand};
use crate::kubernetes::{KubernetesObjects, KubernetesRoutes, KubernetesTrafficOptions};
use crate::limits::{ANSWER_WAIT_MAX, REPORT_INTERVAL};
use crate::message::{NodeReport, ViewVersion};
use crate::view::IngressView;
use crate::withdrawal::NodeProgress;

/// A view, with what the leader has derived from it.
#[derive(Default)]
pub(crate) struct PublishedView {
    pub version: ViewVersion,
    pub view: IngressView,
    pub encoded: Bytes,
    pub demand: Arc<CommittedIngress>,
}

/// The last report of a node.
pub(crate) struct ReceivedReport {
    pub report: NodeReport,
    pub progress: NodeProgress,
    pub received_at: Instant,
}

impl ReceivedReport {
    pub fn is_recent(&self) -> bool {
        self.received_at.elapsed() < REPORT_INTERVAL + ANSWER_WAIT_MAX
    }
}

/// What upstream Kubernetes asks of the ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KubernetesDemand {
    /// The committed Ingresses.
    pub routes: KubernetesRoutes,
    /// The names of the nodes that should hold the floating address; empty if any may.
    pub holders: BTreeSet<String>,
}

/// The objects of Kubernetes, and the options under which they are followed.
#[derive(Clone)]
pub(crate) struct FollowedKubernetes {
    pub objects: KubernetesObjects,
    pub options: KubernetesTrafficOptions,
}

/// One term of this node as the leader.
pub(crate) struct IngressLeader {
    pub raft_term: LeaderTerm,
    pub jobs: JobsLeader,
    pub published: watch::Sender<Arc<PublishedView>>,
    /// The index of the last state that the published view is right for.
    pub index: watch::Sender<u64>,
    pub reports: watch::Sender<BTreeMap<WorkId, ReceivedReport>>,
    pub kubernetes: watch::Sender<Arc<KubernetesDemand>>,
    /// None until an API server has listed them.
    pub followed: watch::Sender<Option<FollowedKubernetes>>,
}

/// The leader's part, from its first view until its term ends. Cloning it is cheap.
#[derive(Clone, Default)]
pub(crate) struct LeaderSlot(pub watch::Sender<Option<Arc<IngressLeader>>>);

impl IngressDemand for LeaderSlot {
    fn committed(&self) -> Option<Arc<CommittedIngress>> {
        Some(self.0.borrow().as_ref()?.published.borrow().demand.clone())
    }
}

impl IngressLeader {
    /// Returns the progress of each node that serves and is not known to be down.
    pub fn progress(&self, state: &WorkState) -> Vec<NodeProgress> {
        let (published, reports) = (self.published.borrow().clone(), self.reports.borrow());
        let is_up = |id: &&WorkId| {
            state
                .get::<WorkNode>(id)
                .is_some_and(|node| node.status != WorkNodeStatus::Down)
        };
        let progress = |id| {
            reports
                .get(id)
                .map(|received| received.progress.clone())
                .unwrap_or_default()
        };
        published.view.servers.iter().filter(is_up).map(progress).collect()
    }
}
