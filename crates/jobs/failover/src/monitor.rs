//! The leader's decisions about nodes that fall silent.
//!
//! Silence alone cannot tell a process that restarts from a machine that is off, so the leader then connects to the node's
//! port. A machine that answers, also with a refusal, still runs the tasks, until their supervisors stop them. Rejected:
//! gossip's verdict, which does not tell the two apart either, and which does not cover untrusted nodes.
//!
//! A frozen process accepts no connection, so its kernel queues them, and drops further ones once the queue is full. The
//! machine then looks as if it were off. So a machine that has accepted a connection counts as running for the rest of that
//! silence.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_attest::planted::{Bug, is_planted};
use revoada_core::fencing::FenceTiming;
use revoada_scheduler::limits::TASKS_OUTLIVE_NODE;
use revoada_scheduler::{ClientStatus, VolumeCommand, WorkCommand, WorkId, WorkNode, WorkNodeStatus, WorkState};

use crate::limits::{FROZEN_AFTER, SILENCE_MIN};
use crate::timing::HeartbeatTiming;
use crate::writers::{self, DelayedDrops};

/// The answer of a machine to a connection to its node's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineAnswer {
    /// The process exists, and may be busy or frozen.
    Accepted,
    /// The machine runs without the process.
    Refused,
    /// The machine is off or cut off, or the queue of its port is full.
    Nothing,
}

/// The work that is due for silent nodes.
#[derive(Debug, Default)]
pub struct LivenessOrders {
    /// The commands for the scheduler. They have to be executed before any other.
    pub commands: Vec<WorkCommand>,
    /// The nodes to probe. [`NodeMonitor::judge`] has to get the answer of each.
    pub probes: Vec<WorkId>,
}

#[derive(Debug, Clone, Copy, Default)]
enum ProbeState {
    #[default]
    None,
    Began(Duration),
    Ended(Duration),
}

#[derive(Debug, Clone, Copy, Default)]
struct MonitoredNode {
    /// The arrival of its last heartbeat; the start of the term without one.
    heard: Duration,
    probe: ProbeState,
    /// The answer that counted at the last probe of the present silence.
    answer: Option<MachineAnswer>,
}

/// The liveness of all nodes during one term of a leader.
///
/// Each `now` is the time since the start of the term, on a clock that is never set. To ensure correctness, the term starts
/// after the leader has [taken the records](crate::WorkStorage::take): no other leader grants a lease after that.
#[derive(Debug)]
pub struct NodeMonitor {
    election_timeout: Duration,
    /// The deadlines of the longest lease that any leader may have granted.
    longest: FenceTiming,
    nodes: BTreeMap<WorkId, MonitoredNode>,
    drops: DelayedDrops,
}

impl NodeMonitor {
    /// Creates the monitor of a term. `hold` is [the longest lease](crate::WorkStorage::hold) of any leader.
    pub fn new(election_timeout: Duration, hold: Duration) -> Self {
        Self {
            election_timeout,
            longest: FenceTiming::with_hold(hold),
            nodes: BTreeMap::new(),
            drops: DelayedDrops::default(),
        }
    }

    /// Returns the timing of heartbeats for the nodes of a state.
    pub fn timing(&self, state: &WorkState) -> HeartbeatTiming {
        HeartbeatTiming::of(state.all::<WorkNode>().len(), self.election_timeout)
    }

    /// Returns the silence after which no lease of any leader is valid on a node.
    pub fn fence_silence(&self) -> Duration {
        if is_planted(Bug::FencesJobsEarly) {
            return self.longest.kill;
        }
        self.longest.silence()
    }

    /// Records the arrival of a heartbeat.
    pub fn heard(&mut self, node: WorkId, now: Duration) {
        let node = self.nodes.entry(node).or_default();
        (node.heard, node.answer) = (node.heard.max(now), None);
    }

    /// Returns the time since a node's last heartbeat, or since the start of the term.
    pub fn silence_of(&self, node: WorkId, now: Duration) -> Duration {
        now.saturating_sub(self.nodes.get(&node).map_or(Duration::ZERO, |node| node.heard))
    }

    /// Returns the probes that are due, and the commands for nodes whose leases or promises have run out.
    pub fn check(&mut self, state: &WorkState, now: Duration) -> LivenessOrders {
        let (timing, mut orders) = (self.timing(state), LivenessOrders::default());
        for node in state.all::<WorkNode>() {
            let silent = self.silence_of(node.id, now);
            if node.status == WorkNodeStatus::Down {
                let mut allocations = state.allocations_of_node(node.id);
                if silent >= self.fence_silence()
                    && allocations.any(|one| one.exclusive && !one.fenced && one.state.status == ClientStatus::Lost)
                {
                    orders.commands.push(WorkCommand::FenceNode(node.id));
                }
            } else if silent >= timing.silence {
                let probe = &mut self.nodes.entry(node.id).or_default().probe;
                let is_due = match *probe {
                    ProbeState::None => true,
                    ProbeState::Began(_) => false,
                    ProbeState::Ended(ended) => now.saturating_sub(ended) >= timing.interval,
                };
                if is_due {
                    *probe = ProbeState::Began(now);
                    orders.probes.push(node.id);
                }
            }
        }
        let mut drops = std::mem::take(&mut self.drops);
        let silence_of = |node| self.silence_of(node, now);
        let of_mirrors = drops
            .check(state.lapsed_promises(), timing, &silence_of, now)
            .into_iter();
        let of_mirrors = of_mirrors.chain(writers::stopped_writers(state, &silence_of));
        (orders.commands).extend(of_mirrors.map(|command| WorkCommand::Volume(VolumeCommand::Mirror(command))));
        self.drops = drops;
        orders
    }

    /// Takes the answer to a probe. Returns the node's new status; none if it stays.
    pub fn judge(
        &mut self,
        state: &WorkState,
        node: WorkId,
        answer: MachineAnswer,
        now: Duration,
    ) -> Option<WorkNodeStatus> {
        // The process may have stopped just before its next heartbeat.
        let tasks_end = TASKS_OUTLIVE_NODE + self.timing(state).interval.max(SILENCE_MIN);
        let silence_of = |node| self.silence_of(node, now);
        let is_busy = writers::is_only_busy(node, state.nodes_that_hear(node), self.timing(state), &silence_of);
        let monitored = self.nodes.get_mut(&node)?;
        let probe = std::mem::replace(&mut monitored.probe, ProbeState::Ended(now));
        let is_still_silent = matches!(probe, ProbeState::Began(began) if monitored.heard < began);
        let known = state.get::<WorkNode>(&node).filter(|_| is_still_silent)?.status;
        let may_be_frozen = match monitored.answer {
            Some(earlier) => earlier == MachineAnswer::Accepted,
            // An earlier leader has reached the machine.
            None => known == WorkNodeStatus::Disconnected,
        };
        let answer = match answer {
            MachineAnswer::Nothing if may_be_frozen => MachineAnswer::Accepted,
            answer => answer,
        };
        monitored.answer = Some(answer);
        let silent = now.saturating_sub(monitored.heard);
        let status = match answer {
            MachineAnswer::Nothing if is_busy => WorkNodeStatus::Ready,
            MachineAnswer::Nothing => WorkNodeStatus::Down,
            _ if silent >= tasks_end => WorkNodeStatus::Down,
            MachineAnswer::Accepted if silent < FROZEN_AFTER => WorkNodeStatus::Ready,
            MachineAnswer::Accepted | MachineAnswer::Refused => WorkNodeStatus::Disconnected,
        };
        (status > known).then_some(status)
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::NodeFingerprint;

    use super::MachineAnswer::{Accepted, Nothing, Refused};
    use super::*;

    const NODE: WorkId = WorkId(1);
    const HOLD: Duration = Duration::from_secs(20);
    const ELECTION: Duration = Duration::from_millis(150);

    fn cluster() -> WorkState {
        let mut state = WorkState::default();
        let join = WorkCommand::RegisterNode {
            node: NODE,
            name: "n1".to_owned(),
            trusted: true,
            fingerprint: NodeFingerprint::default(),
        };
        state.execute(join, 1).unwrap();
        state
    }

    /// Probes the node at each of these seconds, and returns the second at which it is down.
    fn down_at(
        (monitor, state): (&mut NodeMonitor, &mut WorkState),
        seconds: std::ops::RangeInclusive<u64>,
        answer_at: impl Fn(u64) -> MachineAnswer,
    ) -> Option<u64> {
        seconds.into_iter().find(|second| {
            let now = Duration::from_secs(*second);
            let is_probed = monitor.check(state, now).probes == [NODE];
            let status = is_probed.then(|| monitor.judge(state, NODE, answer_at(*second), now));
            if let Some(Some(status)) = status {
                let command = WorkCommand::SetNodeStatus { node: NODE, status };
                state.execute(command, 1).unwrap();
            }
            status == Some(Some(WorkNodeStatus::Down))
        })
    }

    fn status_of(state: &WorkState) -> WorkNodeStatus {
        state.get::<WorkNode>(&NODE).unwrap().status
    }

    #[test]
    fn a_node_is_down_when_its_machine_is_off_or_its_supervisors_have_stopped_its_tasks() {
        // The answers before the third second and from then on.
        for (first, later, second) in [
            (Nothing, Nothing, 1),
            (Refused, Refused, 31),
            (Accepted, Accepted, 31),
            // A frozen process whose queue has filled.
            (Accepted, Nothing, 31),
            // A machine that shuts down.
            (Refused, Nothing, 3),
        ] {
            let (mut monitor, mut state) = (NodeMonitor::new(ELECTION, HOLD), cluster());
            let answer_at = |second| if second < 3 { first } else { later };
            let down = down_at((&mut monitor, &mut state), 0..=60, answer_at);
            assert_eq!(down, Some(second), "{first:?}, then {later:?}");
        }
    }

    #[test]
    fn a_node_gets_no_new_work_once_its_process_is_gone_or_frozen() {
        for (answer, seconds, status) in [
            (Refused, 1, WorkNodeStatus::Disconnected),
            (Accepted, 4, WorkNodeStatus::Ready),
            (Accepted, 5, WorkNodeStatus::Disconnected),
        ] {
            let (mut monitor, mut state) = (NodeMonitor::new(ELECTION, HOLD), cluster());
            assert_eq!(down_at((&mut monitor, &mut state), 0..=seconds, |_| answer), None);
            assert_eq!(status_of(&state), status, "{answer:?} for {seconds} s");
        }
    }

    #[test]
    fn a_new_leader_waits_for_a_frozen_node_whose_queue_is_full() {
        let (mut first, mut state) = (NodeMonitor::new(ELECTION, HOLD), cluster());
        assert_eq!(down_at((&mut first, &mut state), 0..=6, |_| Accepted), None);
        let mut second = NodeMonitor::new(ELECTION, HOLD);
        assert_eq!(down_at((&mut second, &mut state), 0..=60, |_| Nothing), Some(31));
    }

    #[test]
    fn an_answer_counts_only_for_its_own_silence() {
        let (mut monitor, mut state) = (NodeMonitor::new(ELECTION, HOLD), cluster());
        assert_eq!(down_at((&mut monitor, &mut state), 0..=2, |_| Accepted), None);
        monitor.heard(NODE, Duration::from_secs(3));
        assert_eq!(down_at((&mut monitor, &mut state), 3..=60, |_| Nothing), Some(4));
    }

    #[test]
    fn a_heartbeat_during_a_probe_overrules_it() {
        let (mut monitor, state) = (NodeMonitor::new(ELECTION, HOLD), cluster());
        assert_eq!(monitor.check(&state, Duration::from_secs(2)).probes, [NODE]);
        assert!(monitor.check(&state, Duration::from_secs(3)).probes.is_empty());
        monitor.heard(NODE, Duration::from_secs(3));
        assert_eq!(monitor.judge(&state, NODE, Nothing, Duration::from_secs(9)), None);
    }

    #[test]
    fn rare_heartbeats_lengthen_the_wait_for_the_tasks_of_a_frozen_node() {
        let (mut monitor, mut state) = (NodeMonitor::new(Duration::from_secs(5), HOLD), cluster());
        assert_eq!(down_at((&mut monitor, &mut state), 16..=60, |_| Accepted), Some(36));
    }

    #[test]
    fn heartbeats_slow_down_in_large_clusters_and_slow_networks() {
        let interval = |nodes, election_ms| HeartbeatTiming::of(nodes, Duration::from_millis(election_ms)).interval;
        assert_eq!(
            [interval(5, 150), interval(1_000, 150), interval(5, 1_000)].map(|one| one.as_millis()),
            [333, 500, 1_000]
        );
    }
}
