//! Clusters of real processes, and what is done to them.
//!
//! A test holds the processes by their pids and speaks to them over their control sockets, as an operator would; it
//! never looks into them. Rejected: nodes on threads of the test, which cannot be killed, paused or cut off.

mod addresses;
mod caller;
mod cluster;
mod disk;
mod etcd;
mod grpc;
mod hosts;
mod load;
mod machines;
mod recorder;
mod site;
mod strace;
mod tools;
mod up_folder;
pub mod wire;

use std::time::Duration;

use revoada_mesh::failpoints::Failpoint;

pub use crate::ports::reserved_port;
pub use addresses::{free_address, own_loopback};
pub use caller::counted;
pub use cluster::{
    NodeProcess, TestCluster, config_map, patient, program, program_with_failpoints, slow_gossip, steady,
};
pub use disk::{OwnDisk, SLOW_WRITES_PER_SECOND};
pub use etcd::ETCD_QUOTA_BYTES;
pub use grpc::{Channel, EtcdEndpoint};
pub use hosts::Hosts;
pub use load::{Load, Written};
pub use machines::Machines;
pub use recorder::{Chance, Recorder};
pub use site::{Machine, Site};
pub use strace::{Strace, Sync};
pub use test_machines::{left_out, missing, not_run, peer, until};
pub use tools::{judged_by_porcupine, library_for_clocks};
pub use up_folder::UpTempDir;

/// Failpoints that every node reaches on any write, regardless of which node leads.
pub const WRITES: &[Failpoint] = &[
    Failpoint::BeforeAppend,
    Failpoint::AfterAppend,
    Failpoint::BeforeSync,
    Failpoint::AfterSync,
    Failpoint::AfterDurable,
    Failpoint::BeforeApply,
    Failpoint::AfterApply,
];

/// The time between two checks of a condition that is waited for.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// For anything that needs elections, replacements or restarts: they take about a second, and far longer on a machine
/// that runs other tests besides.
pub const PATIENCE: Duration = Duration::from_secs(30);
