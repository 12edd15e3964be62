//! The limits and intervals of heartbeats.

use std::time::Duration;

/// The shortest silence of an agent after which the leader looks for its machine.
pub const SILENCE_MIN: Duration = Duration::from_secs(1);
/// The part of the interval between heartbeats that each node adds, so that the leader gets at most 2,000 in a second.
pub const HEARTBEAT_PER_NODE: Duration = Duration::from_micros(500);
/// The silence after which a node whose port accepts connections gets no new work. A busy machine answers earlier.
pub const FROZEN_AFTER: Duration = Duration::from_secs(5);
/// The longest wait for the answer to a heartbeat, which may have to be committed.
pub const HEARTBEAT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The most states of allocations in one heartbeat.
pub const HEARTBEAT_STATES_MAX: usize = 128;
/// The size at which a heartbeat takes no further state.
pub const HEARTBEAT_FULL_BYTES: usize = 128 << 10;
/// The interval at which the leader looks for silent nodes.
pub const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of heartbeats that a node may miss before the leader probes its machine.
pub const MISSED_HEARTBEATS_MAX: u32 = 3;
