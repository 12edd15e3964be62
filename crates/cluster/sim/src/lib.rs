//! Simulated clusters: production's nodes on virtual time, with a network, disks and clocks that a seed controls.
//!
//! This crate has no copy of a node's logic. The driver, the policy, the keyspace, the log and openraft are those of
//! production on another runtime, and the network, the disk and the clock implement production's traits. [`fleet`]
//! simulates the policy alone: years instead of minutes, and a thousand nodes. Without the feature `clusters` the crate
//! contains nothing else.
//!
//! | real | simulated |
//! |---|---|
//! | tokio | one queue on virtual time, whose processes can be killed, stopped and slowed down |
//! | TCP and TLS | connections with delay, loss, resets and cuts in either direction; keys are not authenticated |
//! | file system | a disk that loses any unsynced sectors when the power fails |
//! | gossip (chitchat) | heartbeats that spread in the same way |
//! | the agent of jobs, and its tasks | a model, which follows production's rules for heartbeats and leases |
//! | sockets, HTTP, the audit log | nothing; clients call the store directly |

#![warn(clippy::unwrap_used)]

#[cfg(feature = "clusters")]
pub mod client_history;
#[cfg(feature = "clusters")]
pub mod cluster;
#[cfg(feature = "clusters")]
pub mod crowd;
#[cfg(feature = "clusters")]
pub mod disk;
pub mod entropy;
#[cfg(feature = "clusters")]
pub mod etcd_history;
#[cfg(feature = "clusters")]
pub mod executor;
#[cfg(feature = "clusters")]
pub mod faults;
#[cfg(feature = "clusters")]
pub mod fencing;
pub mod fleet;
#[cfg(feature = "clusters")]
pub mod gossip;
#[cfg(feature = "clusters")]
pub mod history;
#[cfg(feature = "clusters")]
pub mod jobs;
#[cfg(feature = "clusters")]
pub mod joining;
#[cfg(feature = "clusters")]
pub mod ledger;
#[cfg(feature = "clusters")]
pub mod oracles;
#[cfg(feature = "clusters")]
pub mod pace;
#[cfg(feature = "clusters")]
pub mod plan;
#[cfg(feature = "clusters")]
pub mod refusals;
#[cfg(feature = "clusters")]
pub mod run;
#[cfg(feature = "clusters")]
pub mod runtime;
#[cfg(feature = "clusters")]
pub mod trace;
#[cfg(feature = "clusters")]
pub mod untrusted;
#[cfg(feature = "clusters")]
pub mod wire;
#[cfg(feature = "clusters")]
pub mod workload;
