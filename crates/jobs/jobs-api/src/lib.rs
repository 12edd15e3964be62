//! Nomad's HTTP API, as far as its command and the common tools use it.
//!
//! The leader answers every request from a snapshot of the scheduler's state, and the other nodes forward to it, as Nomad's
//! servers do. Requests about the files and processes of an allocation go on to the agent of its node, once the leader has
//! checked the caller's permissions. Rejected: a copy of the state on every node. Most workers receive no log.

#![warn(clippy::unwrap_used)]

#[macro_use]
mod json;

mod acl;
mod agent;
mod allocations;
mod call;
mod client;
mod cluster;
mod deployments;
mod event_stream;
mod events;
mod filter;
mod host_access;
mod job_changes;
mod jobs;
mod limits;
mod listing;
mod machine_checks;
mod mirror_questions;
mod mirrors;
mod namespaces;
mod network;
mod nodes;
mod one_off;
mod permission;
mod query;
mod read;
mod refusal;
mod render;
mod reports;
mod routes;
mod search;
mod streams;
mod submission;
#[cfg(test)]
mod tests;
mod transfer_runner;
mod transfers;
mod variables;
mod volumes;

pub use cluster::{JobsCluster, JobsMember, JobsUnavailable, WorkFailure};
pub use routes::NomadApi;
pub use variables::{PrivilegedReader, reader_with_host_options};
