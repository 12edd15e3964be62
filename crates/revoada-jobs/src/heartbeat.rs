//! The agent's side of the link: sends heartbeats to the leader, and passes leases and assignments to the agent.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use revoada_agent::{NodeAgent, TaskLease};
use revoada_attest::NodeId;
use revoada_core::fencing::FenceTiming;
use revoada_net::backoff::Backoff;
use revoada_rpc::{NodeRpc, RpcLane};
use revoada_scheduler::{AllocationState, DesiredStatus, NodeFingerprint, VolumeReport, WorkId};
use tokio::sync::{Notify, watch};

use crate::assignment::StreamedAssignment;
use crate::limits::{
    HEARTBEAT_FULL_BYTES, HEARTBEAT_STATES_MAX, HEARTBEAT_WAIT_MAX, LEADER_POLL_INTERVAL, SILENCE_MIN,
};
use crate::message::{Heartbeat, HeartbeatAnswer, NOT_LEADER, encode, path, post, read_json};
use crate::roster::WorkRoster;
use crate::successor::{LeaderQueries, successor_of};

/// The leader that answered the last heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnsweringLeader {
    pub node: NodeId,
    epoch: u64,
}

/// The link between an agent and whichever node leads.
pub struct AgentLink {
    pub agent: NodeAgent,
    pub links: NodeRpc,
    pub roster: Arc<dyn WorkRoster>,
    pub leader: watch::Sender<Option<AnsweringLeader>>,
    /// Asks for a heartbeat at once.
    pub wants_lease: Notify,
    /// A leader has answered as it does from feature level 7 on.
    pub is_leader_upgraded: AtomicBool,
}

/// The reports that the present leader has acknowledged.
#[derive(Default)]
struct AcknowledgedReports {
    fingerprint: Option<NodeFingerprint>,
    states: BTreeMap<WorkId, Arc<AllocationState>>,
    volumes: Option<Arc<VolumeReport>>,
}

impl AgentLink {
    /// Runs until it is dropped.
    pub async fn run(&self) {
        futures::join!(self.beat(), self.follow());
    }

    async fn beat(&self) {
        let (mut fingerprint, mut states) = (self.agent.fingerprint(), self.agent.states());
        let (mut volumes, mut takes_volumes) = (self.agent.volumes(), false);
        let mut known = AcknowledgedReports::default();
        let (mut target, mut attempts, mut pauses) = (None, 0, Backoff::new(LEADER_POLL_INTERVAL, SILENCE_MIN / 4));
        loop {
            let Some(to) = target.or_else(|| self.guess(attempts)) else {
                pauses.wait().await;
                continue;
            };
            let (mut heartbeat, is_cut) =
                known.difference(&fingerprint.borrow_and_update(), &states.borrow_and_update());
            // After the states, so that the leader learns of no task before its volumes.
            let report = volumes.borrow_and_update().clone().filter(|_| takes_volumes);
            known.volumes.take_if(|known| Some(&*known) != report.as_ref());
            heartbeat.volumes = report.filter(|_| known.volumes.is_none());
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
            let mut has_more = is_cut && !answer.is_unstored || answer.needs_fingerprint;
            has_more |= std::mem::replace(&mut takes_volumes, answer.takes_volumes) != answer.takes_volumes;
            self.is_leader_upgraded
                .fetch_or(answer.takes_volumes, Ordering::Relaxed);
            let leader = Some(AnsweringLeader {
                node: to,
                epoch: answer.epoch,
            });
            if self
                .leader
                .send_if_modified(|last| std::mem::replace(last, leader) != leader)
            {
                (known, has_more) = (AcknowledgedReports::default(), true);
            }
            known.acknowledge(heartbeat, &answer);
            if !has_more {
                tokio::select! {
                    () = tokio::time::sleep(Duration::from_millis(answer.interval_ms)) => {}
                    () = self.wants_lease.notified() => {}
                    Ok(()) = states.changed() => {}
                    Ok(()) = fingerprint.changed() => {}
                    Ok(()) = volumes.changed() => {}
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
            if let Some(assignment) = stream.read(&mut received)? {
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

impl AcknowledgedReports {
    /// Returns the heartbeat with what the leader lacks, and true if that has no room for all of it. Its contents count as
    /// unknown until they are acknowledged: the leader may commit a heartbeat whose answer never arrives.
    fn difference(
        &mut self,
        fingerprint: &NodeFingerprint,
        states: &BTreeMap<WorkId, Arc<AllocationState>>,
    ) -> (Heartbeat, bool) {
        self.states.retain(|id, _| states.contains_key(id));
        let is_known = |id, state| {
            self.states
                .get(id)
                .is_some_and(|known| Arc::ptr_eq(known, state) || known == state)
        };
        let (mut heartbeat, mut bytes, mut is_cut) = (Heartbeat::default(), 0, false);
        for (id, state) in states.iter().filter(|(id, state)| !is_known(*id, *state)) {
            is_cut = heartbeat.states.len() == HEARTBEAT_STATES_MAX || bytes >= HEARTBEAT_FULL_BYTES;
            if is_cut {
                break;
            }
            bytes += encode(state).len();
            heartbeat.states.insert(*id, state.clone());
        }
        self.states.retain(|id, _| !heartbeat.states.contains_key(id));
        self.fingerprint.take_if(|known| known != fingerprint);
        heartbeat.fingerprint = self.fingerprint.is_none().then(|| fingerprint.clone());
        (heartbeat, is_cut)
    }

    /// Takes note of what the leader has stored of a heartbeat.
    fn acknowledge(&mut self, heartbeat: Heartbeat, answer: &HeartbeatAnswer) {
        if answer.needs_fingerprint {
            (self.fingerprint, self.volumes) = (None, None);
        } else if !answer.is_unstored {
            self.states.extend(heartbeat.states);
            self.volumes = heartbeat
                .volumes
                .or(self.volumes.take())
                .filter(|_| answer.takes_volumes);
            self.fingerprint = heartbeat.fingerprint.or(self.fingerprint.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(count: u128, description: &str) -> BTreeMap<WorkId, Arc<AllocationState>> {
        let state = Arc::new(AllocationState {
            description: description.to_owned(),
            ..AllocationState::default()
        });
        (0..count).map(|id| (WorkId(id), state.clone())).collect()
    }

    #[test]
    fn a_state_is_sent_until_the_leader_is_known_to_have_it() {
        let (mut known, stored) = (AcknowledgedReports::default(), HeartbeatAnswer::default());
        let unstored = HeartbeatAnswer {
            is_unstored: true,
            ..HeartbeatAnswer::default()
        };
        for (step, (description, answer, sent)) in [
            ("ready", Some(&unstored), 1),
            ("ready", Some(&stored), 1),
            ("ready", Some(&stored), 0),
            ("not ready", None, 1),
            ("ready", Some(&stored), 1),
        ]
        .into_iter()
        .enumerate()
        {
            let (heartbeat, _) = known.difference(&NodeFingerprint::default(), &states(1, description));
            assert_eq!(heartbeat.states.len(), sent, "step {step}");
            answer.inspect(|answer| known.acknowledge(heartbeat, answer));
        }
    }

    #[test]
    fn large_states_take_several_heartbeats() {
        let (mut known, states) = (AcknowledgedReports::default(), states(3, &"x".repeat(100_000)));
        for expected in [(2, true), (1, false), (0, false)] {
            let (heartbeat, is_cut) = known.difference(&NodeFingerprint::default(), &states);
            assert_eq!((heartbeat.states.len(), is_cut), expected);
            known.acknowledge(heartbeat, &HeartbeatAnswer::default());
        }
    }
}
