//! The limits and intervals between the leader and the agents.

use std::time::Duration;

pub use revoada_failover::limits::{HEARTBEAT_FULL_BYTES, HEARTBEAT_WAIT_MAX, LIVENESS_POLL_INTERVAL, SILENCE_MIN};

/// The wait for the answer to a heartbeat after which a node whose roster has another leader, or none, asks for the leader.
pub const LEADER_LOOKUP_AFTER: Duration = Duration::from_millis(300);
/// The interval at which a node looks for a new leader while it has none, or while it waits for one.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The longest wait of a request for a leader, as in Nomad.
pub const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval at which it compares its nodes and jobs with the cluster's members and resources.
pub const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a commit that failed.
pub const COMMIT_PAUSE: Duration = Duration::from_millis(200);
/// Time after which heartbeats no longer wait for the execution of a batch. It leaves them time within [`HEARTBEAT_WAIT_MAX`].
pub const LONG_BATCH_AFTER: Duration = Duration::from_secs(2);
/// The most commands in one commit.
pub const COMMANDS_PER_COMMIT_MAX: usize = 256;
/// The largest commit: the keyspace's limit, less room for the prefix of each key.
pub const COMMIT_BYTES_MAX: usize = revoada_core::limits::REQUEST_BYTES_MAX - (1 << 20);
/// The least size that a record counts with, so that a commit also keeps to the keyspace's limit of operations.
pub const RECORD_BYTES_MIN: usize = 1 << 10;
const _: () = assert!(COMMIT_BYTES_MAX / RECORD_BYTES_MIN < revoada_core::limits::TXN_OPS_TOTAL_MAX);
/// The most commands that wait for a commit; further callers wait for a place.
pub const COMMANDS_WAITING_MAX: usize = 2_048;
/// The longest body of a request that is read as a whole.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The most bytes of a longer body that are read, so that its sender gets the refusal.
pub const DISCARDED_BYTES_MAX: usize = 256 << 20;
/// The same for the heartbeat of an untrusted node.
pub const UNTRUSTED_HEARTBEAT_BYTES_MAX: usize = 2 << 20;
/// The same for a request with only an id.
pub const ID_BYTES_MAX: usize = 128;
/// The part of an untrusted node's share of the leader that each heartbeat takes, so that it has 20 in a second.
pub const UNTRUSTED_REQUEST_COST: Duration = Duration::from_millis(50);
/// The rate at which the leader takes the reports of an untrusted node.
pub const UNTRUSTED_BYTES_PER_SECOND: u32 = 512 << 10;
/// The time by which an untrusted node may be ahead of both rates.
pub const UNTRUSTED_BURST: Duration = Duration::from_secs(2);
/// The most bytes that are kept of an untrusted node's description of its machine.
pub const UNTRUSTED_FINGERPRINT_BYTES_MAX: usize = 32 << 10;
/// The most bytes that are kept of its report about one allocation.
pub const UNTRUSTED_STATE_BYTES_MAX: usize = 64 << 10;
/// The size of its reports about all its allocations above which events are dropped.
pub const UNTRUSTED_EVENTS_BYTES_MAX: usize = 4 << 20;
/// The size above which services and ports are dropped too. The commit that marks the node down has all of it.
pub const UNTRUSTED_STATES_BYTES_MAX: usize = 6 << 20;
/// The longest wait for the body of such a request.
pub const REQUEST_BODY_WAIT_MAX: Duration = Duration::from_secs(30);
/// The longest change of an assignment.
pub const ASSIGNMENT_BYTES_MAX: usize = 256 << 20;
/// The most allocations whose nodes are remembered for connections between allocations.
pub const LOCATIONS_MAX: usize = 4_096;
/// The most variables that are replaced in the name of an image.
pub const IMAGE_VARIABLES_MAX: usize = 32;
/// The longest name of an image while they are replaced.
pub const IMAGE_NAME_BYTES_MAX: usize = 2_048;
/// The time for which a node without a leader keeps the jobs that it has loaded for a stale read.
pub const STALE_STATE_KEPT: Duration = Duration::from_secs(10);
