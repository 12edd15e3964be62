//! The failure detector: phi-accrual (Hayashibara et al. 2004) as in chitchat, combined with a minimum silence.
//!
//! Phi is the time since the last heartbeat in units of the mean interval between heartbeats. It does no I/O and gets
//! `now` as an argument, so production and simulation use the same code. Rejected: chitchat's own verdict, which reads
//! the system clock and exists only for real gossip.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;

use crate::runtime::Instant;

/// Number of intervals kept for each node.
const SAMPLES: usize = 200;
/// Weight of the expected interval, in samples, so that the first few samples do not decide alone.
const PRIOR_WEIGHT: f64 = 5.0;
/// Number of gossip intervals that the first contact and two heartbeats take.
const WARM_UP_INTERVALS: u32 = 3;
/// The longest warm-up. Requests wait for its end, so it is shorter than a client's timeout.
const WARM_UP_MAX: Duration = Duration::from_secs(20);

/// The thresholds of a detector.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DetectorThresholds {
    /// The gossip interval, within which a heartbeat is expected.
    pub interval: Duration,
    /// Longer intervals are not sampled, because the node was down or unreachable.
    pub interval_max: Duration,
    /// The suspicion level (phi) above which a node is no longer alive.
    pub phi_threshold: f64,
    /// The shortest silence after which a node may be judged dead.
    pub silence_min: Duration,
}

impl DetectorThresholds {
    /// Returns the time after a node's start in which its view may still lack or suspect nodes that are alive.
    pub fn warm_up(&self) -> Duration {
        (self.interval * WARM_UP_INTERVALS).clamp(Duration::from_millis(limits::FIRST_CONTACT_GRACE_MS), WARM_UP_MAX)
    }
}

/// The failure detector; see the module.
#[derive(Debug)]
pub struct FailureDetector<I> {
    judgement: DetectorThresholds,
    histories: BTreeMap<NodeId, HeartbeatHistory<I>>,
}

#[derive(Debug)]
struct HeartbeatHistory<I> {
    generation: u64,
    heartbeat: u64,
    at: I,
    intervals: VecDeque<f64>,
    sum: f64,
}

impl<I: Instant> FailureDetector<I> {
    /// Makes a detector without samples.
    pub fn new(judgement: DetectorThresholds) -> Self {
        Self {
            judgement,
            histories: BTreeMap::new(),
        }
    }

    /// Records the newest known heartbeat of `node`, which may be the same as before.
    ///
    /// Another generation is another process, so the samples of the one before are dropped.
    pub fn record(&mut self, node: NodeId, generation: u64, heartbeat: u64, now: I) {
        let fresh = || HeartbeatHistory {
            generation,
            heartbeat,
            at: now,
            intervals: VecDeque::new(),
            sum: 0.0,
        };
        let history = self.histories.entry(node).or_insert_with(fresh);
        if history.generation != generation {
            *history = fresh();
        }
        if history.heartbeat == heartbeat {
            return;
        }
        let interval = now.saturating_duration_since(history.at);
        if interval <= self.judgement.interval_max {
            if history.intervals.len() == SAMPLES {
                history.sum -= history.intervals.pop_front().unwrap_or_default();
            }
            history.intervals.push_back(interval.as_secs_f64());
            history.sum += interval.as_secs_f64();
        }
        history.heartbeat = heartbeat;
        history.at = now;
    }

    /// Judges the present state of `node`. It is dead if both phi and its silence exceed their thresholds; one alone
    /// makes it suspect.
    pub fn judge(&mut self, node: &NodeId, now: I) -> MemberLiveness {
        let Some(history) = self.histories.get_mut(node) else {
            return MemberLiveness::Dead;
        };
        let silence = now.saturating_duration_since(history.at);
        let expected = PRIOR_WEIGHT * self.judgement.interval.as_secs_f64();
        let mean = (history.sum + expected) / (history.intervals.len() as f64 + PRIOR_WEIGHT);
        // A single heartbeat may be an old one that another node forwarded.
        let alive = !history.intervals.is_empty() && silence.as_secs_f64() / mean <= self.judgement.phi_threshold;
        if !alive {
            // A node that returns starts with new samples.
            history.intervals.clear();
            history.sum = 0.0;
        }
        match (alive, silence >= self.judgement.silence_min) {
            (true, false) => MemberLiveness::Alive,
            (true, true) | (false, false) => MemberLiveness::Suspect,
            (false, true) => MemberLiveness::Dead,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant as Clock;

    use super::*;

    const TICK: Duration = Duration::from_millis(50);

    fn judgement() -> DetectorThresholds {
        DetectorThresholds {
            interval: Duration::from_millis(100),
            interval_max: Duration::from_secs(5),
            phi_threshold: 8.0,
            silence_min: Duration::from_millis(500),
        }
    }

    fn node() -> NodeId {
        NodeId::from_bytes([1; 32])
    }

    /// A detector that has received a heartbeat each tick, and the time of the last.
    fn steady(ticks: u64) -> (FailureDetector<Clock>, Clock) {
        let mut detector = FailureDetector::new(judgement());
        let mut now = Clock::now();
        for heartbeat in 1..=ticks {
            now += TICK;
            detector.record(node(), 1, heartbeat, now);
        }
        (detector, now)
    }

    #[test]
    fn a_silent_node_is_suspect_first_and_dead_when_phi_and_silence_agree() {
        let (mut detector, last) = steady(100);
        let judged: Vec<_> = [0, 300, 450, 499, 500, 2_000]
            .into_iter()
            .map(|ms| detector.judge(&node(), last + Duration::from_millis(ms)))
            .collect();
        use MemberLiveness::{Alive, Dead, Suspect};
        assert_eq!(judged, [Alive, Alive, Suspect, Suspect, Dead, Dead]);
    }

    #[test]
    fn a_pause_after_slow_heartbeats_makes_a_node_suspect_and_not_dead() {
        let mut detector = FailureDetector::new(judgement());
        let mut now = Clock::now();
        for heartbeat in 0..50 {
            now += Duration::from_millis(400);
            detector.record(node(), 1, heartbeat, now);
        }
        let judged = detector.judge(&node(), now + Duration::from_millis(1_000));
        assert_eq!(judged, MemberLiveness::Suspect);
    }

    #[test]
    fn a_node_is_alive_only_after_two_heartbeats_of_the_same_process() {
        let (mut detector, last) = steady(1);
        assert_eq!(detector.judge(&node(), last), MemberLiveness::Suspect);
        detector.record(node(), 1, 2, last + TICK);
        assert_eq!(detector.judge(&node(), last + TICK), MemberLiveness::Alive);
        detector.record(node(), 2, 1, last + 2 * TICK);
        assert_eq!(detector.judge(&node(), last + 2 * TICK), MemberLiveness::Suspect);
    }

    #[test]
    fn a_dead_node_is_alive_again_after_two_heartbeats() {
        let (mut detector, last) = steady(100);
        let back = last + Duration::from_secs(60);
        assert_eq!(detector.judge(&node(), back), MemberLiveness::Dead);
        detector.record(node(), 1, 101, back);
        detector.record(node(), 1, 102, back + TICK);
        assert_eq!(detector.judge(&node(), back + TICK), MemberLiveness::Alive);
    }
}
