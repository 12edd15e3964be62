//! The agent's side of heartbeats: each one has what the present leader is not known to have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_scheduler::{
    Allocation, AllocationState, ClientStatus, DesiredStatus, MirrorReport, NodeFingerprint, TaskPhase, VolumeReport,
    WorkId,
};

use crate::heartbeat::{Heartbeat, HeartbeatAnswer};
use crate::limits::{HEARTBEAT_FULL_BYTES, HEARTBEAT_STATES_MAX};

/// The leader that answered the last heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnsweringLeader {
    /// Its key.
    pub node: NodeId,
    epoch: u64,
}

/// Makes the heartbeats of one agent, one at a time.
#[derive(Default)]
pub struct HeartbeatReporter {
    known: AcknowledgedReports,
    leader: Option<AnsweringLeader>,
    /// The last heartbeat had no room for all states.
    is_cut: bool,
}

/// The reports that the present leader has acknowledged.
#[derive(Default)]
struct AcknowledgedReports {
    fingerprint: Option<NodeFingerprint>,
    states: BTreeMap<WorkId, Arc<AllocationState>>,
    volumes: Option<Arc<VolumeReport>>,
    mirrors: Option<Arc<MirrorReport>>,
}

impl HeartbeatReporter {
    /// Returns the next heartbeat of an agent with this machine, these allocations and these volumes.
    pub fn next_heartbeat(
        &mut self,
        fingerprint: &NodeFingerprint,
        states: &BTreeMap<WorkId, Arc<AllocationState>>,
        volumes: Option<Arc<VolumeReport>>,
    ) -> Heartbeat {
        let (mut heartbeat, is_cut) = self.known.difference(fingerprint, states);
        self.known.volumes.take_if(|known| Some(&*known) != volumes.as_ref());
        heartbeat.volumes = volumes.filter(|_| self.known.volumes.is_none());
        self.is_cut = is_cut;
        heartbeat
    }

    /// Adds the agent's copies of mirrored volumes to that heartbeat, unless the leader has them.
    pub fn add_mirrors(&mut self, heartbeat: &mut Heartbeat, mirrors: Option<Arc<MirrorReport>>) {
        self.known.mirrors.take_if(|known| Some(&*known) != mirrors.as_ref());
        heartbeat.mirrors = mirrors.filter(|_| self.known.mirrors.is_none());
    }

    /// Returns the volumes that the leader has stored; an empty report before the first, and none until a leader has answered.
    pub fn stored_volumes(&self) -> Option<Arc<VolumeReport>> {
        self.leader.map(|_| self.known.volumes.clone().unwrap_or_default())
    }

    /// Takes the answer of `node` to the last heartbeat. Returns the longest pause before the next one; none if the leader
    /// still lacks something.
    pub fn answered(&mut self, node: NodeId, heartbeat: Heartbeat, answer: &HeartbeatAnswer) -> Option<Duration> {
        let mut has_more = self.is_cut && !answer.is_unstored || answer.needs_fingerprint;
        let leader = AnsweringLeader {
            node,
            epoch: answer.epoch,
        };
        if self.leader.replace(leader) != Some(leader) {
            (self.known, has_more) = (AcknowledgedReports::default(), true);
        }
        self.known.acknowledge(heartbeat, answer);
        (!has_more).then(|| Duration::from_millis(answer.interval_ms))
    }

    /// Returns the leader that answered last. The agent takes assignments from no other.
    pub const fn leader(&self) -> Option<AnsweringLeader> {
        self.leader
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
            bytes += serde_json::to_vec(state).map_or(0, |json| json.len());
            heartbeat.states.insert(*id, state.clone());
        }
        if is_planted(Bug::DropsUnansweredReports) {
            self.states.extend(heartbeat.states.clone());
        } else {
            self.states.retain(|id, _| !heartbeat.states.contains_key(id));
        }
        self.fingerprint.take_if(|known| known != fingerprint);
        heartbeat.fingerprint = self.fingerprint.is_none().then(|| fingerprint.clone());
        (heartbeat, is_cut)
    }

    /// Takes note of what the leader has stored of a heartbeat.
    fn acknowledge(&mut self, heartbeat: Heartbeat, answer: &HeartbeatAnswer) {
        if answer.needs_fingerprint {
            (self.fingerprint, self.volumes, self.mirrors) = (None, None, None);
        } else if !answer.is_unstored {
            self.states.extend(heartbeat.states);
            if answer.takes_volumes {
                self.volumes = heartbeat.volumes.or(self.volumes.take());
                self.mirrors = heartbeat.mirrors.or(self.mirrors.take());
            }
            self.fingerprint = heartbeat.fingerprint.or(self.fingerprint.take());
        }
    }
}

/// Returns the state of an allocation that its agent does not have and never starts; none if it should start.
pub fn state_without_runner(allocation: &Allocation) -> Option<AllocationState> {
    let status = match allocation.state.status {
        status if status.is_terminal() => status,
        _ if allocation.desired == DesiredStatus::Stop => ClientStatus::Complete,
        _ => return None,
    };
    let mut state = AllocationState {
        status,
        description: allocation.state.description.clone(),
        tasks: allocation.state.tasks.clone(),
        health: allocation.state.health.clone(),
        ..AllocationState::default()
    };
    if allocation.desired == DesiredStatus::Stop && !state.description.ends_with(AllocationState::INTERRUPTED) {
        state.description += AllocationState::INTERRUPTED;
    }
    state.tasks.values_mut().for_each(|task| task.phase = TaskPhase::Dead);
    Some(state)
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
    fn volumes_are_sent_from_the_first_heartbeat_until_a_leader_takes_them() {
        let (mut reporter, report) = (HeartbeatReporter::default(), Arc::new(VolumeReport::default()));
        for (takes_volumes, is_sent) in [(false, true), (true, true), (true, false)] {
            let heartbeat =
                reporter.next_heartbeat(&NodeFingerprint::default(), &BTreeMap::new(), Some(report.clone()));
            assert_eq!(heartbeat.volumes.is_some(), is_sent);
            let answer = HeartbeatAnswer {
                takes_volumes,
                ..HeartbeatAnswer::default()
            };
            reporter.known.acknowledge(heartbeat, &answer);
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
