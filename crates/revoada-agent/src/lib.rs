//! The agent of a node: compares the allocations that are committed for it with what runs, and reports their states.
//!
//! Each task is the child of a supervisor process of its own, which writes its logs and outlives the node's process for a
//! while. The agent knows neither the leader nor the network: it receives assignments and leases, and offers states and HTTP
//! routes. Rejected: tasks as children of the node, which every upgrade would restart.

#![cfg_attr(not(test), warn(clippy::unwrap_used))]

mod agent;
mod artifacts;
mod checks;
mod confined;
mod containers;
mod driver;
mod duplex;
mod encoding;
#[cfg(test)]
mod fixtures;
mod outbound;
mod routes;
mod subprocess;
mod task;
mod task_paths;
mod templates;

pub use agent::{AgentSettings, NodeAgent, TaskLease, helper_main, kill_tasks};
pub use duplex::{body_of, stream_of};
