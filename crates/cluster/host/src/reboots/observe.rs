//! Collects the facts for the plan, and asks for the moves that a drained node does not cause by itself: that of its vote, and
//! those of Kubernetes' Pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use revoada_attest::NodeId;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::limits::CAUGHT_UP_LAG_MAX;
use revoada_core::payloads::ProgramState;
use revoada_core::roles::{MemberLiveness, NodeState};
use revoada_node::subsystem::LeaderRefusal;
use revoada_store::ClusterAdmin;
use revoada_store::admin::{ClusterStatus, NodeStatus, QuorumState, RoleRequest};

use super::limits::BOOT_QUERIES_AT_ONCE;
use super::link::{RebootLink, unavailable};
use super::plan::{ObservedCluster, ObservedNode};
use super::record::{RebootRecord, TurnPhase};

/// The subsystems whose work a reboot has to respect.
pub(crate) struct RebootSources {
    #[cfg(feature = "jobs")]
    pub jobs: Option<revoada_jobs::JobsService>,
    #[cfg(feature = "kubernetes")]
    pub kubernetes: Arc<revoada_kubernetes::KubernetesSubsystem>,
    #[cfg(feature = "content")]
    pub rollout: Arc<crate::program_upgrade::NodeRollout>,
}

/// See the module.
pub struct RebootObserver {
    pub admin: Arc<dyn ClusterAdmin>,
    pub link: RebootLink,
    #[cfg_attr(
        not(any(feature = "jobs", feature = "kubernetes", feature = "content")),
        expect(dead_code, reason = "a node without these features has no such subsystem")
    )]
    pub sources: RebootSources,
}

impl RebootObserver {
    /// Observes the cluster. What takes long comes first, so that the facts about redundancy are fresh.
    pub async fn observe(&self, record: &RebootRecord) -> Result<ObservedCluster, LeaderRefusal> {
        let in_phase = |phase| record.turn.as_ref().filter(|turn| turn.phase == phase);
        let moving = in_phase(TurnPhase::Moving).map(|turn| turn.request.node);
        let mut cluster = ObservedCluster::default();
        let missed = record.missed.iter().map(|missed| missed.request.node);
        let rebooting = in_phase(TurnPhase::Rebooting).map(|turn| turn.request.node);
        let asked = Vec::from_iter(rebooting.into_iter().chain(missed));
        let boots = self.boots(asked).await;
        if let Some(node) = moving {
            let status = self.status().await?;
            cluster.remaining.is_vote_moving = self.move_vote(&status, node).await;
            // The Pods of the only node have nowhere to go.
            #[cfg(feature = "kubernetes")]
            if status.nodes.len() > 1 {
                match self.sources.kubernetes.evict_for_reboot(node).await {
                    Ok(Some(left)) => cluster.remaining.moving = left,
                    Ok(None) => cluster.remaining.is_pending = true,
                    Err(refusal) => {
                        tracing::debug!(why = refusal.why, "cannot evict the Pods of a node");
                        cluster.unsettled = Some("the API of Kubernetes".to_owned());
                    }
                }
            }
        }
        #[cfg(feature = "content")]
        if self.sources.rollout.is_running().await? {
            cluster.unsettled = Some("the end of `revoada upgrade --to`".to_owned());
        }
        add_members(&mut cluster, &self.status().await?, boots);
        #[cfg(feature = "jobs")]
        if let Some(jobs) = &self.sources.jobs {
            match jobs.leading() {
                Some(leader) => add_work(&mut cluster, &leader.cluster().states().borrow().clone(), moving),
                None => cluster.unsettled = Some("the leader to take over the jobs".to_owned()),
            }
        }
        Ok(cluster)
    }

    async fn status(&self) -> Result<ClusterStatus, LeaderRefusal> {
        let status = self.admin.status().await;
        status.map_err(|error| unavailable(ErrorChain(&error).to_string()))
    }

    /// Returns the ids of the boots of those `nodes` that answer.
    async fn boots(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, String> {
        let ask = |node| {
            let link = self.link.clone();
            async move { Some((node, link.boot_of(node).await?)) }
        };
        let answers = futures::stream::iter(nodes).map(ask);
        let answers: Vec<_> = answers.buffer_unordered(BOOT_QUERIES_AT_ONCE).collect().await;
        answers.into_iter().flatten().collect()
    }

    /// Asks for a worker to take a node's vote. Returns true if one is about to.
    async fn move_vote(&self, status: &ClusterStatus, node: NodeId) -> bool {
        let is_replaceable = |one: &NodeStatus| one.id == node && one.voter && !status.is_irreplaceable_voter(one);
        if !status.nodes.iter().any(is_replaceable) {
            return false;
        }
        match self
            .admin
            .role_wish(&node.to_string(), RoleRequest::Demote, false)
            .await
        {
            Ok(_) => true,
            Err(error) => matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown),
        }
    }
}

fn add_members(cluster: &mut ObservedCluster, status: &ClusterStatus, mut boots: BTreeMap<NodeId, String>) {
    for node in &status.nodes {
        let mut programs = node.programs.iter().filter(|program| program.is_wanted());
        let observed = ObservedNode {
            name: node.name.clone(),
            is_voter: node.voter,
            is_current: node.membership == MemberLiveness::Alive && (!node.voter || node.lag <= CAUGHT_UP_LAG_MAX),
            is_working: programs.all(|program| program.state == ProgramState::Ready),
            is_drained: node.state == NodeState::Draining,
            is_closed: false,
            boot: boots.remove(&node.id),
        };
        cluster.nodes.insert(node.id, observed);
    }
    for node in &status.untrusted {
        let observed = ObservedNode {
            name: node.name.clone(),
            is_voter: false,
            is_current: node.membership == MemberLiveness::Alive,
            is_working: true,
            is_drained: node.state == NodeState::Draining,
            is_closed: false,
            boot: boots.remove(&node.id),
        };
        cluster.nodes.insert(node.id, observed);
    }
    let changes_role = |node: &NodeStatus| matches!(node.state, NodeState::Promoting | NodeState::Demoting);
    if status.cluster.state != QuorumState::Formed {
        cluster.unsettled = Some("a quorum".to_owned());
    } else if status.nodes.iter().any(changes_role) {
        cluster.unsettled = Some("a change of the voters to complete".to_owned());
    }
    // A node that refuses the declaration holds up all restarts until an operator acts.
    let is_outdated = |node: &NodeStatus| node.outdated && node.membership == MemberLiveness::Alive;
    cluster.is_restarting =
        status.nodes.iter().any(is_outdated) && status.nodes.iter().all(|node| node.refused.is_none());
}

#[cfg(feature = "jobs")]
fn add_work(cluster: &mut ObservedCluster, state: &revoada_scheduler::WorkState, moving: Option<NodeId>) {
    use revoada_scheduler::{WorkId, WorkNode, WorkSpread};

    let work_id = |node: &NodeId| WorkId::of_bytes(node.as_bytes());
    let keys: BTreeMap<WorkId, NodeId> = cluster.nodes.keys().map(|node| (work_id(node), *node)).collect();
    let convert = |(name, spread): (String, WorkSpread)| {
        let observed = super::plan::ObservedSpread {
            working: spread.working.iter().filter_map(|id| keys.get(id).copied()).collect(),
            wanted: spread.wanted,
            needed: spread.needed,
        };
        (name, observed)
    };
    cluster.volumes = state.copy_spreads().into_iter().map(convert).collect();
    cluster.services = state.service_spreads().into_iter().map(convert).collect();
    for (id, node) in &mut cluster.nodes {
        if let Some(known) = state.get::<WorkNode>(&work_id(id)) {
            node.is_working &= known.is_in_working_order();
            node.is_closed = known.cordoned || known.ineligible;
        }
    }
    if let Some(work) = moving.and_then(|node| state.remaining_work(work_id(&node))) {
        let remaining = &mut cluster.remaining;
        remaining.is_pending |= !work.is_drained;
        remaining.moving += work.moving;
        (remaining.writers, remaining.finishing, remaining.staying) = (work.writers, work.finishing, work.staying);
    }
}
