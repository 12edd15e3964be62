//! Durations of production's operations: computed by its own code where possible, otherwise measured on real processes.
//!
//! The measurements are in docs/benchmarks.md, with five nodes on one machine. Rejected: drawing these times at random.
//! They are fractions of a second, and the drawn times beside them are hours.
//!
//! By default a silent node counts as dead after 0.5 s and an election takes 340 ms; both follow the declared timeouts.
//! A change of voters takes 249 ms and the start of a node 660 ms. The 1.5 s for a learner to catch up are assumed.

use std::time::{Duration, Instant};

use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::roles::MemberLiveness;
use revoada_core::timestamp::milliseconds;
use revoada_mesh::consensus::election_ms_max;
use revoada_mesh::membership::{DetectorThresholds, FailureDetector};
use revoada_node::member::judgement;

/// Time from the votes of an election to the first acknowledged write. Measured: the write gap of `revoada drill
/// kill-leader` is 340 ms at the median, of which the lease and the longest drawn timeout are 332.
const ELECTED_MS: u64 = 8;
/// Time from the detection of a dead voter until its successor votes. Measured: `revoada drill kill-control-plane`
/// restores full redundancy after 749 ms at the median, of which the detector takes 500.
const CHANGE_MS: u64 = 249;
/// Time from the start of a node until it serves. Measured: 0.66 s with 100,000 resources of 1 KiB.
const STARTS_MS: u64 = 660;
/// Time that an empty learner needs to catch up. Assumed to be as long as a node needs to read as much from its disk: a
/// network of 1 Gbit/s carries 100 MB in 0.8 s.
const CATCHES_UP_MS: u64 = 1_500;
/// Time until a person notices that a majority is lost for good, and recovers the cluster. Assumed.
const OPERATOR_MS: u64 = 4 * 3_600_000;
/// Updates of the membership view per gossip interval, the same as in `membership`.
const LOOKS_PER_CADENCE: u32 = 2;

/// The durations of a declaration, see the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timing {
    /// Time from the last heartbeat of a node until it is declared dead.
    pub(super) dead_ms: u64,
    /// Time from the first heartbeat of a node until it is declared alive.
    pub(super) alive_ms: u64,
    /// Time from the failure of a leader until the first write of the next one.
    pub(super) election_ms: u64,
    pub(super) change_ms: u64,
    pub(super) starts_ms: u64,
    pub(super) catches_up_ms: u64,
    pub(super) operator_ms: u64,
    /// Interval of the driver.
    pub(super) tick_ms: u64,
}

impl Timing {
    pub(super) fn of(cluster_file: &ClusterFile) -> Self {
        let strategy = cluster_file.declaration().strategy();
        // The lease of the failed leader has to expire, and then a timeout is drawn.
        let longest_ms = election_ms_max(milliseconds(strategy.consensus.election_timeout));
        let (dead, alive) = detection(judgement(cluster_file));
        Self {
            dead_ms: milliseconds(dead),
            alive_ms: milliseconds(alive),
            election_ms: 2 * longest_ms + ELECTED_MS,
            change_ms: CHANGE_MS,
            starts_ms: STARTS_MS,
            catches_up_ms: CATCHES_UP_MS,
            operator_ms: OPERATOR_MS,
            tick_ms: milliseconds(strategy.reconciliation).max(1),
        }
    }
}

/// Measures how long production's detector needs to call a node dead that was heard of at each update, and alive again.
fn detection(judgement: DetectorThresholds) -> (Duration, Duration) {
    let look = (judgement.interval / LOOKS_PER_CADENCE).max(Duration::from_millis(1));
    let node = NodeId::from_bytes([1; 32]);
    let mut detector = FailureDetector::new(judgement);
    // Only differences to it are used.
    let mut now = Instant::now();
    for heartbeat in 0..1_000 {
        now += look;
        detector.record(node, 1, heartbeat, now);
    }
    let heard = now;
    // No node is dead before that silence, so it is one step.
    now += look * u32::try_from(judgement.silence_min.as_nanos().div_ceil(look.as_nanos())).unwrap_or(u32::MAX);
    while detector.judge(&node, now) != MemberLiveness::Dead {
        now += look;
    }
    let dead = now - heard;
    now += 2 * judgement.interval_max;
    let back = now;
    for heartbeat in 1_000.. {
        detector.record(node, 1, heartbeat, now);
        if detector.judge(&node, now) == MemberLiveness::Alive {
            break;
        }
        now += look;
    }
    (dead, now - back)
}

#[cfg(test)]
mod tests {
    use revoada_core::declaration::{ClusterDeclaration, prescribed_for};

    use super::*;

    #[test]
    fn the_prescribed_cluster_takes_as_long_as_was_measured() {
        let draft = prescribed_for("cluster-3m-nw", 5).expect("it is prescribed");
        let declaration = ClusterDeclaration::validate(draft).expect("it is valid");
        let cluster_file = super::super::cluster_file_of(&declaration, 5, 0).expect("five nodes are enough");
        let timing = Timing::of(&cluster_file);
        // docs/benchmarks.md: kill-leader, write gap p50; kill-control-plane, p50.
        assert_eq!(timing.election_ms, 340);
        assert_eq!(timing.dead_ms + timing.change_ms, 749);
        assert!(timing.alive_ms <= 200, "{}", timing.alive_ms);
    }
}
