//! The network of a cluster: node identity, transport, membership, consensus.
//!
//! Every link between nodes is TLS 1.3 by the nodes' own keys (`transport`); gossip and Raft ride on it (`membership`,
//! `consensus`). Nothing here decides about roles; that is `revoada_core::policy`.

#![warn(clippy::unwrap_used)]

pub mod addresses;
pub mod consensus;
pub mod disk_id;
pub mod failpoints;
pub mod files;
pub mod identity;
pub mod keyspace;
pub mod log;
pub mod membership;
#[cfg(test)]
mod pinned_file;
pub mod runtime;
pub mod transport;
