//! The intervals of heartbeats, and the times that follow from them.

use std::time::Duration;

use revoada_core::timestamp::milliseconds;

use crate::limits::{HEARTBEAT_PER_NODE, MISSED_HEARTBEATS_MAX, SILENCE_MIN};

/// The timing of heartbeats in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatTiming {
    /// The interval between two heartbeats.
    pub interval: Duration,
    /// The silence after which a node is probed.
    pub silence: Duration,
}

impl HeartbeatTiming {
    /// Returns the timing for this many nodes. A slow network shows in the election timeout.
    pub(crate) fn of(nodes: usize, election_timeout: Duration) -> Self {
        let spread = HEARTBEAT_PER_NODE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
        let interval = (SILENCE_MIN / MISSED_HEARTBEATS_MAX).max(election_timeout).max(spread);
        Self {
            interval,
            silence: interval * MISSED_HEARTBEATS_MAX,
        }
    }

    /// Returns the duration of a promise between the copies of a mirrored volume.
    pub fn promise(&self) -> Duration {
        Duration::from_millis(milliseconds(self.silence * 3 / 2).next_multiple_of(100))
    }

    /// Returns the time limit of a probe.
    pub fn probe_limit(&self) -> Duration {
        self.silence * 3 / 4
    }
}
