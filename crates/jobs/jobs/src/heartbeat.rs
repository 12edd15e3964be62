//! The agent's side of the link: sends heartbeats to the leader, and passes leases and assignments to the agent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use revoada_agent::{NodeAgent, TaskLease};
use revoada_attest::NodeId;
use revoada_core::fencing::FenceTiming;
use revoada_failover::{AnsweringLeader, Heartbeat, HeartbeatAnswer, HeartbeatReporter};
use revoada_net::backoff::Backoff;
use revoada_rpc::{NodeRpc, RpcLane};
use revoada_scheduler::{DesiredStatus, TroubledMirrors};
use tokio::sync::{Notify, watch};

use crate::assignment::StreamedAssignment;
use crate::limits::{HEARTBEAT_WAIT_MAX, LEADER_POLL_INTERVAL, SILENCE_MIN};
use crate::message::{NOT_LEADER, encode, path, post, read_json};
use crate::roster::WorkRoster;
use crate::successor::{LeaderQueries, successor_of};

/// The link between an agent and whichever node leads.
pub struct AgentLink {
    pub agent: NodeAgent,
    pub links: NodeRpc,
    pub roster: Arc<dyn WorkRoster>,
    pub leader: watch::Sender<Option<AnsweringLeader>>,
    /// Asks for a heartbeat at once.
    pub wants_lease: Notify,
    /// The problems of mirrored volumes, by the last answer.
    pub troubled_mirrors: parking_lot::Mutex<TroubledMirrors>,
}

impl AgentLink {
    /// Runs until it is dropped.
    pub async fn run(&self) {
        futures::join!(self.beat(), self.follow());
    }

    async fn beat(&self) {
        let (mut fingerprint, mut states) = (self.agent.fingerprint(), self.agent.states());
        let (mut volumes, mut reporter) = (self.agent.volumes(), HeartbeatReporter::default());
        let mut mirrors = self.agent.mirrors();
        let (mut target, mut attempts, mut pauses) = (None, 0, Backoff::new(LEADER_POLL_INTERVAL, SILENCE_MIN / 4));
        loop {
            let Some(to) = target.or_else(|| self.guess(attempts)) else {
                pauses.wait().await;
                continue;
            };
            let mut heartbeat = reporter.next_heartbeat(
                &fingerprint.borrow_and_update(),
                &states.borrow_and_update(),
                // After the states, so that the leader learns of no task before its volumes.
                volumes.borrow_and_update().clone(),
            );
            reporter.add_mirrors(&mut heartbeat, mirrors.borrow_and_update().clone());
            let answer = match self.send(to, encode(&heartbeat)).await {
                Ok(answer) => answer,
                Err(redirect) => {
                    (target, attempts) = (redirect.filter(|other| *other != to), attempts + 1);
                    pauses.wait().await;
                    continue;
                }
            };
            (target, attempts) = (Some(to), 0);
            pauses.reset();
            let (pause, leader) = (reporter.answered(to, heartbeat, &answer), reporter.leader());
            self.agent.note_stored_volumes(reporter.stored_volumes());
            *self.troubled_mirrors.lock() = answer.troubled_mirrors;
            self.leader
                .send_if_modified(|last| std::mem::replace(last, leader) != leader);
            if let Some(pause) = pause {
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    () = self.wants_lease.notified() => {}
                    Ok(()) = states.changed() => {}
                    Ok(()) = fingerprint.changed() => {}
                    Ok(()) = volumes.changed() => {}
                    Ok(()) = mirrors.changed() => {}
                }
            }
        }
    }

    /// Returns the node to try next: in turns the leader that this node knows, and another one that may know better.
    fn guess(&self, attempts: usize) -> Option<NodeId> {
        self.roster.leader().filter(|_| attempts.is_multiple_of(2)).or_else(|| {
            let trusted = self.roster.trusted();
            // Not all nodes ask the same one.
            let first = usize::from(self.links.me().as_bytes()[0]);
            trusted.get((first + attempts / 2).checked_rem(trusted.len())?).copied()
        })
    }

    /// Sends one heartbeat, and grants its lease. The error is the node to ask instead, if one is known.
    async fn send(&self, to: NodeId, heartbeat: Bytes) -> Result<HeartbeatAnswer, Option<NodeId>> {
        let sent = NodeAgent::boot_time();
        let answer = tokio::select! {
            answer = tokio::time::timeout(HEARTBEAT_WAIT_MAX, self.exchange(to, heartbeat)) => answer.map_err(|_| None)??,
            leader = successor_of(to, self.links.me(), &*self.roster, self) => return Err(Some(leader)),
        };
        self.agent.confirm_epochs(sent, &answer.open_epochs);
        if !answer.leased.is_empty() {
            self.agent.grant(&TaskLease {
                sent,
                timing: FenceTiming::with_hold(Duration::from_millis(answer.hold_ms)),
                allocations: answer.leased.clone(),
            });
        }
        Ok(answer)
    }

    async fn exchange(&self, to: NodeId, heartbeat: Bytes) -> Result<HeartbeatAnswer, Option<NodeId>> {
        let response = self
            .links
            .send(RpcLane::Heartbeats, to, post(path::HEARTBEAT, heartbeat))
            .await;
        match response.map_err(|_| None)? {
            response if response.status() == NOT_LEADER => Err(read_json(response.into_body()).await.unwrap_or(None)),
            response if response.status().is_success() => read_json(response.into_body()).await.map_err(|_| None),
            _ => Err(None),
        }
    }

    /// Receives the assignment from the leader that answers the heartbeats, and from no other.
    async fn follow(&self) {
        let mut leaders = self.leader.subscribe();
        loop {
            let leader = *leaders.borrow_and_update();
            let receive = async {
                let Some(leader) = leader else {
                    return std::future::pending().await;
                };
                let mut pauses = Backoff::new(LEADER_POLL_INTERVAL, SILENCE_MIN);
                loop {
                    if let Err(error) = self.receive(leader.node, &mut pauses).await {
                        tracing::debug!(%error, "this node's allocation stream has closed");
                    }
                    pauses.wait().await;
                }
            };
            tokio::select! {
                _ = leaders.changed() => {}
                () = receive => {}
            }
        }
    }

    async fn receive(&self, leader: NodeId, pauses: &mut Backoff) -> io::Result<()> {
        let response = self
            .links
            .send(RpcLane::Heartbeats, leader, post(path::ASSIGNMENT, Bytes::new()))
            .await?;
        if !response.status().is_success() {
            return Err(io::Error::other(format!("the leader answered {}", response.status())));
        }
        let (mut stream, mut received) = (StreamedAssignment::default(), BytesMut::new());
        let mut chunks = response.into_body().into_data_stream();
        while let Some(chunk) = chunks.next().await {
            received.extend_from_slice(&chunk.map_err(io::Error::other)?);
            let assignment = stream.read(&mut received)?;
            for change in stream.network_changes.drain(..) {
                self.agent.change_network(change);
            }
            if let Some(assignment) = assignment {
                let mut allocations = assignment.allocations.iter();
                let has_exclusive = allocations
                    .any(|one| one.exclusive && one.desired == DesiredStatus::Run && !one.state.status.is_terminal());
                self.agent.assign(assignment);
                if has_exclusive {
                    self.wants_lease.notify_one();
                }
                pauses.reset();
            }
        }
        Ok(())
    }
}

impl LeaderQueries for AgentLink {
    async fn leader_of(&self, member: NodeId) -> Option<NodeId> {
        let response = self
            .links
            .send(RpcLane::Heartbeats, member, post(path::LEADER, Bytes::new()))
            .await
            .ok()?;
        read_json(response.into_body()).await.ok()?
    }

    async fn takes_heartbeats(&self, node: NodeId) -> bool {
        self.exchange(node, encode(&Heartbeat::default())).await.is_ok()
    }
}
