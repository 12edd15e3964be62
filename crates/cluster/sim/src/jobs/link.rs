//! The messages between agents and the leader: heartbeats, assignments and probes.
//!
//! They take the delays, losses and cuts of the simulated network, one message at a time. Rejected: production's HTTP/2
//! between them, which runs only on tokio.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{AbortHandle, abortable};
use openraft_rt::AsyncRuntime;
use revoada_core::fencing::FenceTiming;
use revoada_failover::limits::HEARTBEAT_WAIT_MAX;
use revoada_failover::{Heartbeat, HeartbeatAnswer, HeartbeatReporter, LeaseDeadlines, MachineAnswer};
use revoada_mesh::runtime::Runtime;
use revoada_scheduler::{DriverHealth, HostVolume, NodeFingerprint};

use super::JobsNode;
use super::agent::SimAgent;
use super::leader::SimTerm;
use super::operator::HOST_VOLUME;
use crate::runtime::SimNodeRuntime;
use crate::wire::MachineIndex;

/// The pause before an agent asks another node, or looks for a new leader while it waits for an answer.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The messages per thousand that are lost with their connection, beside the faults of the schedule.
const RESETS_PERMILLE: u64 = 20;
/// The number of connections that one probe tries.
const PROBE_ATTEMPTS: u32 = 3;
/// The number of probes that fit into the queue of a frozen node's port.
const QUEUED_PROBES_MAX: u32 = 2;

/// The reason why a request has no answer.
enum NoAnswer {
    /// The node does not lead, and may know the leader.
    Redirect(Option<MachineIndex>),
    /// The request or its answer was lost.
    Lost,
}

impl JobsNode {
    fn known_leader(&self) -> Option<MachineIndex> {
        self.cluster.place_of(&self.consensus.leader()?)
    }

    /// Waits for one message between two places. Returns false if it is lost.
    async fn carry(&self, from: MachineIndex, to: MachineIndex) -> bool {
        let is_reset = self.machine().state().chance.permille(RESETS_PERMILLE);
        !is_reset && self.cluster.net.carry(from, to).await
    }

    /// Has the process at `to` answer a request with its term. That goes on when the caller gives up.
    async fn ask<T, F>(
        &self,
        to: MachineIndex,
        answer: impl FnOnce(Arc<SimTerm>) -> F + Send + 'static,
    ) -> Result<T, NoAnswer>
    where
        T: Send + 'static,
        F: Future<Output = Option<T>> + Send,
    {
        let has_arrived = self.carry(self.place, to).await && self.cluster.net.is_listening(to);
        let process = self.cluster.process(to).filter(|_| has_arrived).ok_or(NoAnswer::Lost)?;
        let (cluster, machine) = (self.cluster.clone(), self.jobs.machine(to).clone());
        let handler = async move {
            let Some(term) = machine.current_term() else {
                let leader = cluster.running(to).and_then(|node| node.consensus().leader());
                return Err(NoAnswer::Redirect(leader.and_then(|leader| cluster.place_of(&leader))));
            };
            answer(term).await.ok_or(NoAnswer::Redirect(None))
        };
        let answered = process.enter(|| SimNodeRuntime::spawn(handler)).await;
        match self.carry(to, self.place).await {
            true => answered.unwrap_or(Err(NoAnswer::Lost)),
            false => Err(NoAnswer::Lost),
        }
    }

    /// Sends one heartbeat, and grants its lease.
    async fn send(
        &self,
        to: MachineIndex,
        heartbeat: Heartbeat,
        agent: &SimAgent,
    ) -> Result<HeartbeatAnswer, NoAnswer> {
        let (sent, from, before) = (self.machine().boot_time(), self.place, self.known_leader());
        let exchange = self.ask(to, move |term| async move { term.heartbeat(from, heartbeat).await });
        let successor = async {
            loop {
                SimNodeRuntime::sleep(RETRY_PAUSE).await;
                if let Some(leader) = self
                    .known_leader()
                    .filter(|leader| *leader != to && Some(*leader) != before)
                {
                    return leader;
                }
            }
        };
        let answer = tokio::select! {
            biased;
            answer = SimNodeRuntime::timeout(HEARTBEAT_WAIT_MAX, exchange) => answer.unwrap_or(Err(NoAnswer::Lost))?,
            leader = successor => return Err(NoAnswer::Redirect(Some(leader))),
        };
        if !answer.leased.is_empty() {
            let timing = FenceTiming::with_hold(Duration::from_millis(answer.hold_ms));
            agent.grant(&answer.leased, LeaseDeadlines::of(sent, &timing));
        }
        Ok(answer)
    }

    /// Receives assignments from one leader, and opens the stream again whenever it breaks.
    async fn follow(self, leader: MachineIndex, agent: Arc<SimAgent>) {
        let from = self.place;
        loop {
            let open = self.ask(leader, move |term| async move { term.assignments(from).await });
            if let Ok(mut assignments) = open.await {
                while let Some(assignment) = assignments.next().await {
                    if !self.carry(leader, from).await {
                        break;
                    }
                    agent.assign(&assignment);
                }
            }
            SimNodeRuntime::sleep(RETRY_PAUSE).await;
        }
    }

    /// Connects to the port of the node at `to`, a few times within `limit`.
    pub(super) async fn probe(&self, to: MachineIndex, limit: Duration) -> MachineAnswer {
        for _ in 0..PROBE_ATTEMPTS {
            if let Some(answer) = self.connect(to) {
                return answer;
            }
            SimNodeRuntime::sleep(limit / PROBE_ATTEMPTS).await;
        }
        MachineAnswer::Nothing
    }

    fn connect(&self, to: MachineIndex) -> Option<MachineAnswer> {
        if !self.cluster.net.is_whole(self.place, to) {
            return None;
        }
        let Some(process) = self.cluster.process(to).filter(|_| self.cluster.net.is_listening(to)) else {
            return Some(MachineAnswer::Refused);
        };
        let queued = &mut self.jobs.machine(to).state().queued_connections;
        *queued = if process.is_paused() { *queued + 1 } else { 0 };
        (*queued <= QUEUED_PROBES_MAX).then_some(MachineAnswer::Accepted)
    }
}

/// Returns the description of a machine that has room for all jobs.
fn fingerprint() -> NodeFingerprint {
    let driver = DriverHealth {
        healthy: true,
        description: "Healthy".to_owned(),
    };
    let volume = HostVolume {
        path: "/srv".to_owned(),
        ..HostVolume::default()
    };
    NodeFingerprint {
        datacenter: "dc1".to_owned(),
        pool: "default".to_owned(),
        cpu_mhz: 100_000,
        memory_mb: 100_000,
        disk_mb: 100_000,
        attributes: [(NodeFingerprint::TUN.to_owned(), "true".to_owned())].into(),
        drivers: [("docker".to_owned(), driver)].into(),
        volumes: [(HOST_VOLUME.to_owned(), volume)].into(),
        ..NodeFingerprint::default()
    }
}

/// Sends the heartbeats of an agent, and follows the leader that answers them, until the process ends.
pub(super) async fn run(node: JobsNode, agent: Arc<SimAgent>) {
    let (mut reporter, mut machine) = (HeartbeatReporter::default(), fingerprint());
    let (mut target, mut attempts, mut following) = (None, 0_usize, None::<AbortHandle>);
    loop {
        // In turns the leader that this node knows, and another node that may know better.
        let known = || node.known_leader().filter(|_| attempts.is_multiple_of(2));
        let to = target.or_else(known);
        let to = to.unwrap_or((node.place + attempts / 2) % node.cluster.size());
        machine.address = node.cluster.net.address_of(node.place).ip().to_string();
        let heartbeat = {
            let reports = agent.reports.lock();
            reporter.next_heartbeat(&machine, &reports.states, reports.volumes.clone())
        };
        let answer = match node.send(to, heartbeat.clone(), &agent).await {
            Ok(answer) => answer,
            Err(reason) => {
                target = match reason {
                    NoAnswer::Redirect(leader) => leader.filter(|leader| *leader != to),
                    NoAnswer::Lost => None,
                };
                attempts += 1;
                SimNodeRuntime::sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        (target, attempts) = (Some(to), 0);
        let before = reporter.leader();
        let pause = reporter.answered(node.cluster.ids[to], heartbeat, &answer);
        if reporter.leader() != before {
            let (follow, handle) = abortable(node.clone().follow(to, agent.clone()));
            following.replace(handle).inspect(AbortHandle::abort);
            SimNodeRuntime::detach(follow);
        }
        if let Some(pause) = pause {
            // Both news and the time lead to the next heartbeat.
            let _ = SimNodeRuntime::timeout(pause, agent.has_news.notified()).await;
        }
    }
}
