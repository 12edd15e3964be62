//! The pace of a cluster: the prescribed cadences are for machines that are close to each other, and other clusters
//! declare slower ones.
//!
//! One factor stretches the declared cadences (heartbeats, elections, gossip, the failsafe, reconciliation), the pauses
//! of clients, and the resolution of timers. Disks, the network and each fault keep their speed: a fault that ends
//! before it is noticed is as much a case as one that outlasts an election. With the factor 32 the election timeout is
//! 4.8 s, close to Consul's default (raft_multiplier 5, heartbeat and election timeouts of 5 s).
//!
//! Most seeds are slow because those cost less, and so more of them run: a cluster at rest does the same again and
//! again. Coarse timers make events coincide that otherwise never do. A slow cluster costs a tenth and finds nearly as
//! much.

use std::time::Duration;

use crate::entropy::SeededRng;

/// The factor of a cluster's cadences, see the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterPace(u32);

/// Distribution of the paces: the factor, and its weight out of 256.
const DRAWN: [(u32, u64); 6] = [(1, 1), (2, 1), (4, 2), (8, 4), (16, 16), (32, 232)];

impl ClusterPace {
    /// The prescribed cadences.
    pub const PRESCRIBED: Self = Self(1);

    /// The slowest cadences with which a lease of jobs still lasts its usual 20 s, so that it costs the least.
    pub const OF_JOBS: Self = Self(6);

    /// Draws the pace of a seed.
    pub fn of(seed: u64) -> Self {
        let mut left = SeededRng::of(seed, "pace").below(DRAWN.iter().map(|(_, weight)| weight).sum());
        for (slower, weight) in DRAWN {
            if left < weight {
                return Self(slower);
            }
            left -= weight;
        }
        Self::PRESCRIBED
    }

    /// Returns the factor by which the cluster is slower than prescribed.
    pub const fn slower(self) -> u32 {
        self.0
    }

    /// Stretches a duration.
    pub fn stretched(self, duration: Duration) -> Duration {
        duration * self.0
    }

    /// Stretches a duration in milliseconds.
    pub const fn stretched_ms(self, ms: u64) -> u64 {
        ms * self.0 as u64
    }

    /// Stretches the time between two faults, in milliseconds, which is `ms` at the prescribed pace: a slow cluster has
    /// to make some progress between them.
    pub const fn between_faults_ms(self, ms: u64) -> u64 {
        ms * (1 + self.0 as u64 / 16)
    }

    /// Returns the resolution of timers.
    pub fn resolution(self) -> Duration {
        match self.0 {
            1 => Duration::from_nanos(1),
            slower => Duration::from_micros(125) * slower,
        }
    }
}
