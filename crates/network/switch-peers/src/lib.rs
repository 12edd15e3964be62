//! The network between the containers of a revoada cluster: each node's switch, its keys and its checks.
//!
//! The agent gives the switch its ports and its table. This subsystem gives it everything that involves other nodes: their
//! keys and addresses, and a way to them where UDP is blocked. All of that goes from node to node, so it needs neither a
//! leader nor a majority. A node calls no other one until it has containers with addresses, or is asked for a check.

#![warn(clippy::unwrap_used)]

mod calls;
mod check;
mod keys;
mod node;
#[cfg(test)]
mod pinned;
#[cfg(test)]
mod pinned_file;
mod problems;
mod relay;
mod service;

pub use check::PortChecks;
pub use node::{NetworkSettings, peer_id};
pub use revoada_switch::{FOLDER_NAME, SwitchHandle, SwitchSettings};
pub use service::NodeNetwork;
