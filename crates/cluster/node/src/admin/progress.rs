//! Progress of an operator's request, and of the cluster towards its declared topology.

use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_core::payloads::{ProgramSeen, payloads};
use revoada_core::policy::PlanStep;
use revoada_core::roles::{MemberLiveness, NodeState};
use revoada_mesh::membership::NodeFacts;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime, elapsed};
use revoada_store::admin::{AdminError, NodeStatus, QuorumState, RoleRequest};
use revoada_store::{ClusterAdmin, Unavailable};
use serde::{Deserialize, Serialize};

use super::{NodeAdmin, StatusReadings};
use crate::driver::PlanPreview;
use crate::quorum::silent_voters;
use crate::request_codes::SHAPE;

/// Progress towards the desired topology, as the leader reports it.
#[derive(Serialize, Deserialize, Default)]
pub(super) struct TopologyProgress {
    /// The cluster has the desired topology, and no change is in progress.
    pub whole: bool,
    /// The cluster does not have it, and waiting will not help.
    pub stuck: bool,
    /// The obstacles, one string each.
    pub why: Vec<String>,
}

impl<R: Runtime> NodeAdmin<R> {
    /// Returns true if the node has the requested state and no change is in progress.
    pub(super) async fn is_done(&self, node: &NodeId, role_request: RoleRequest) -> bool {
        let consensus = &self.driver.consensus;
        let mut of_leader = None;
        if self.is_out_of_contact() {
            let Some(status) = self.status_of_leader().await else {
                return false;
            };
            of_leader = self.holds_no_data(&status).then_some(status);
        }
        let (votes, state, is_changing) = match of_leader {
            Some(status) => {
                let seen = status.nodes.iter().find(|seen| seen.id == *node);
                let state = seen.map_or(NodeState::Evicted, |seen| seen.state);
                (seen.is_some_and(|seen| seen.voter), Some(state), false)
            }
            None => {
                let raft = consensus.view();
                let state = consensus.read(|state| state.roles().get(node).map(|record| record.state()));
                (raft.voters.contains(node), state, raft.changing)
            }
        };
        if role_request == RoleRequest::Drain && state == Some(NodeState::Draining) && self.keeps_vote(node).await {
            return true;
        }
        let settled = !is_changing && !matches!(state, None | Some(NodeState::Promoting | NodeState::Demoting));
        settled
            && match role_request {
                RoleRequest::Promote => votes,
                RoleRequest::Demote | RoleRequest::Drain => !votes && !self.runs_payloads(node),
                RoleRequest::Quarantine => state == Some(NodeState::Quarantined),
                RoleRequest::Restore => !matches!(state, Some(NodeState::Quarantined | NodeState::Draining)),
                RoleRequest::Remove => state == Some(NodeState::Evicted),
            }
    }

    /// Returns true if a node votes, and no other one could take its vote.
    async fn keeps_vote(&self, node: &NodeId) -> bool {
        let Ok(status) = ClusterAdmin::status(self).await else {
            return false;
        };
        let seen = status.nodes.iter().find(|seen| seen.id == *node);
        seen.is_some_and(|seen| status.is_irreplaceable_voter(seen))
    }

    /// Returns true if a node still runs control-plane components. A demoted node keeps them until its successors are
    /// ready.
    fn runs_payloads(&self, node: &NodeId) -> bool {
        let payloads = payloads(self.driver.cluster_file.declaration().face().kind());
        let is_payload = |seen: &ProgramSeen| payloads.iter().any(|payload| payload.program == seen.name);
        let runs = |facts: &NodeFacts| facts.programs.iter().any(|seen| seen.is_wanted() && is_payload(seen));
        if *node == self.driver.me {
            return runs(&self.facts.borrow());
        }
        let view = self.driver.view.borrow();
        let peer = view.get(node).filter(|peer| peer.membership != MemberLiveness::Dead);
        peer.is_some_and(|peer| runs(&peer.facts))
    }

    /// Waits until the node has the requested state and the cluster its desired topology, which includes a replacement
    /// for the node. Returns the obstacles if the topology cannot be reached without further action.
    pub(super) async fn wait_until_done(
        &self,
        id: &NodeId,
        name: &str,
        role_request: RoleRequest,
    ) -> Result<Vec<String>, AdminError> {
        let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::ROLE_REQUEST_WAIT_MS_MAX);
        let mut stuck_since = None;
        loop {
            let now = InstantOf::<R>::now();
            let done = self.is_done(id, role_request).await;
            let shape = self.shape().await;
            if done && shape.whole {
                return Ok(Vec::new());
            }
            stuck_since = shape.stuck.then(|| stuck_since.unwrap_or(now));
            let stuck = stuck_since.is_some_and(|since| elapsed::<R>(since) >= Duration::from_millis(limits::STUCK_MS));
            if done && (stuck || now >= deadline) {
                return Ok(shape.why);
            }
            if now >= deadline {
                let mut what = format!(
                    "the request to have {name} {} is committed, but not complete yet",
                    role_request.participle()
                );
                for why in shape.why {
                    what = format!("{what}; {why}");
                }
                if self.runs_payloads(id) {
                    what.push_str("; its components keep running until their successors are ready");
                }
                return Err(Unavailable::new(what).into());
            }
            R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
        }
    }

    /// Asks the leader about the desired topology. Returns the default, in which nothing is known, while no leader
    /// answers.
    async fn shape(&self) -> TopologyProgress {
        if self.driver.consensus.view().leads {
            return self.shape_here_as_leader().await;
        }
        let limit = self.driver.status_limit();
        let answer = self.driver.consensus.ask_leader(SHAPE, bytes::Bytes::new(), limit);
        match R::timeout(limit, answer).await {
            Ok(Ok(answer)) => serde_json::from_slice(&answer).unwrap_or_default(),
            Ok(Err(_)) | Err(_) => TopologyProgress::default(),
        }
    }

    pub(super) async fn shape_here_as_leader(&self) -> TopologyProgress {
        let raft = self.driver.consensus.view();
        if !raft.leads {
            return TopologyProgress::default();
        }
        // Planned now: for a moment after a voter is quarantined, the stored plan still says that the topology is
        // complete.
        let PlanPreview { plan, waits } = self.driver.preview_plan();
        let StatusReadings { nodes, cluster } = self.readings(&silent_voters(&self.driver).await);
        let redundancy = &cluster.redundancy;
        let moves = |node: &NodeStatus| matches!(node.state, NodeState::Promoting | NodeState::Demoting);
        let acts = !plan
            .steps
            .iter()
            .all(|step| matches!(step, PlanStep::WaitCaughtUp { .. }));
        let settled = !raft.changing && !acts && !nodes.iter().any(moves);
        let whole = settled
            && plan.why.is_empty()
            && cluster.state == QuorumState::Formed
            && redundancy.voters == redundancy.voters_declared
            && redundancy.voters_caught_up == redundancy.voters_declared;
        let mut why = plan.why;
        if !whole && why.is_empty() {
            why.push(format!(
                "{} of {} desired voters are alive and caught up",
                redundancy.voters_caught_up, redundancy.voters_declared
            ));
        }
        TopologyProgress {
            whole,
            stuck: !whole && settled && plan.steps.is_empty() && !waits,
            why,
        }
    }
}
