//! One term of the leader, as the API and the agents see it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::Request;
use axum::response::Response;
use parking_lot::Mutex;
use revoada_agent::AgentRole;
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_core::fencing::FenceTiming;
use revoada_core::keyspace::Revision;
use revoada_failover::{HeartbeatTiming, MachineAnswer, NodeMonitor, WorkStorage};
use revoada_jobs_api::{JobsCluster, JobsMember, JobsUnavailable, NomadApi, RegistryNames, WorkFailure};
use revoada_node::leadership::LeaderTerm;
use revoada_rpc::{NodeRpc, RpcLane};
use revoada_scheduler::{
    JobDocument, NetworkView, WorkCommand, WorkId, WorkNode, WorkNodeStatus, WorkOutcome, WorkState,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::long_batch::LongBatchSignal;
use super::probe::probe;
use super::untrusted::UntrustedShares;
use super::{LeaderSettings, QueuedCommand};
use crate::image_digests;
use crate::roster::WorkRoster;

/// A term, with its API.
pub struct LeadingTerm {
    pub(super) state: Arc<TermState>,
    pub(super) api: NomadApi,
}

impl LeadingTerm {
    /// Returns true until this node knows that the term has ended.
    pub fn is_current(&self) -> bool {
        self.state.is_current()
    }

    /// Returns true if a node's agent sends heartbeats.
    pub fn is_ready(&self, node: &NodeId) -> bool {
        let state = self.state.states.borrow();
        let node = state.get::<WorkNode>(&WorkId::of_bytes(node.as_bytes()));
        node.is_some_and(|node| node.status == WorkNodeStatus::Ready)
    }
}

/// Everything that the loop of a term shares with the handlers of requests.
pub struct TermState {
    pub settings: Arc<LeaderSettings>,
    pub links: NodeRpc,
    pub roster: Arc<dyn WorkRoster>,
    pub raft_term: LeaderTerm,
    /// A time after the last lease of any other leader was granted.
    pub began: Instant,
    /// The deadlines of the leases that this leader grants.
    pub timing: FenceTiming,
    /// The revision of a restore before which leases may still be valid. No lease is granted until they have run out.
    pub restored: Option<Revision>,
    pub storage: WorkStorage,
    pub(super) commands: mpsc::Sender<QueuedCommand>,
    pub batches: LongBatchSignal,
    pub states: watch::Receiver<Arc<WorkState>>,
    /// The liveness of the nodes. Its times count from `began`.
    pub monitor: Mutex<NodeMonitor>,
    /// The keys of the nodes that have sent heartbeats.
    pub keys: Mutex<BTreeMap<WorkId, NodeId>>,
    pub untrusted: UntrustedShares,
    /// Wakes the stream of each node's assignment. Dropping a sender ends the stream.
    pub assignments: Mutex<BTreeMap<WorkId, watch::Sender<()>>>,
    /// The network of the whole cluster. It is never older than `states`.
    pub network: watch::Sender<NetworkView>,
}

impl TermState {
    pub fn is_current(&self) -> bool {
        self.storage.is_current() && self.raft_term.is_current()
    }

    /// Confirms with a majority that the term had not ended at the time of the call.
    pub async fn confirm(&self) -> Result<(), JobsUnavailable> {
        let is_own = self.storage.confirm().await && self.is_current();
        is_own.then_some(()).ok_or(JobsUnavailable)
    }

    /// Returns the last committed state.
    pub fn committed(&self) -> Arc<WorkState> {
        self.states.borrow().clone()
    }

    pub fn heartbeats(&self) -> HeartbeatTiming {
        let state = self.committed();
        self.monitor.lock().timing(&state)
    }

    /// Returns the time since a node's last heartbeat, or since the start of the term.
    pub fn silence_of(&self, node: WorkId) -> Duration {
        self.monitor.lock().silence_of(node, self.began.elapsed())
    }

    /// Returns the silence after which no lease of any leader is valid on a node.
    pub fn fence_silence(&self) -> Duration {
        self.monitor.lock().fence_silence()
    }

    pub fn key_of(&self, node: WorkId) -> Option<NodeId> {
        let known = self.keys.lock().get(&node).copied();
        known.or_else(|| {
            self.roster
                .nodes()
                .into_iter()
                .find(|key| WorkId::of_bytes(key.as_bytes()) == node)
        })
    }

    pub fn reassign(&self, nodes: &BTreeSet<WorkId>) {
        let assignments = self.assignments.lock();
        for wake in nodes.iter().filter_map(|node| assignments.get(node)) {
            wake.send_replace(());
        }
    }
}

#[async_trait]
impl JobsCluster for TermState {
    async fn newest(&self) -> Result<Arc<WorkState>, JobsUnavailable> {
        self.confirm().await.map(|()| self.committed())
    }

    fn states(&self) -> watch::Receiver<Arc<WorkState>> {
        let mut states = self.states.clone();
        states.mark_unchanged();
        states
    }

    async fn execute(&self, command: WorkCommand) -> Result<WorkOutcome, WorkFailure> {
        if self.settings.role == AgentRole::Volumes && matches!(command, WorkCommand::Register(_)) {
            let why = "this cluster runs no jobs, because it serves the Kubernetes API: apply Pods with kubectl";
            return Err(revoada_scheduler::WorkRefused::Invalid(why.to_owned()).into());
        }
        let (answer, answered) = oneshot::channel();
        let queued = QueuedCommand {
            command,
            answer: Some(answer),
        };
        self.commands.send(queued).await.map_err(|_| JobsUnavailable)?;
        answered.await.unwrap_or(Err(WorkFailure::OutcomeUnknown))
    }

    async fn with_image_digests(&self, job: JobDocument) -> Result<JobDocument, WorkFailure> {
        let Some(tags) = self.settings.tags.as_deref() else {
            return Ok(job);
        };
        let newest = self
            .committed()
            .newest_version(&job.key())
            .map(|version| version.job.clone());
        let recorded = image_digests::record(job, newest.as_ref(), tags).await;
        recorded
            .map_err(|error| WorkFailure::NotStored(format!("cannot look up the job's images: {}", ErrorChain(&error))))
    }

    fn registry_names(&self) -> Option<RegistryNames> {
        self.settings.tags.as_ref().map(|tags| tags.names())
    }

    async fn ask_agent(&self, node: WorkId, request: Request) -> io::Result<Response> {
        let key = self
            .key_of(node)
            .ok_or_else(|| io::Error::other("it no longer belongs to the cluster"))?;
        Ok(self.links.send(RpcLane::Users, key, request).await?)
    }

    async fn report_dead(&self, node: WorkId) -> Result<WorkOutcome, WorkFailure> {
        // The reporter confirms that the node's tasks are dead, so exclusive work does not wait for its lease. A node that
        // shows life refutes that; one that has crashed or is cut off cannot.
        let address = self.key_of(node).and_then(|key| self.roster.address(&key));
        let (asked, timing) = (Instant::now(), self.heartbeats());
        let answer = match address {
            Some(_) => probe(address, timing.interval).await,
            None => MachineAnswer::Nothing,
        };
        if answer == MachineAnswer::Nothing {
            // A firewall may hide the port of a node whose heartbeats arrive.
            tokio::time::sleep(timing.silence.saturating_sub(self.silence_of(node))).await;
        }
        if answer == MachineAnswer::Accepted || self.silence_of(node) < asked.elapsed() {
            let why = "the node still accepts connections or sends heartbeats, so it is not dead";
            return Err(revoada_scheduler::WorkRefused::Invalid(why.to_owned()).into());
        }
        self.execute(WorkCommand::ConfirmNodeDead(node)).await
    }

    fn members(&self) -> Vec<JobsMember> {
        let (mut members, state) = (self.roster.members(), self.committed());
        for member in &mut members {
            if let Some(node) = state.get::<WorkNode>(&member.id) {
                member.datacenter.clone_from(&node.fingerprint.datacenter);
            }
        }
        members
    }

    fn region(&self) -> &str {
        &self.settings.region
    }

    fn now_ns(&self) -> u64 {
        self.settings.now_ns()
    }

    fn metrics(&self) -> String {
        (self.settings.metrics)()
    }
}
