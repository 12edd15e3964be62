//! The decisions of revoada, without I/O: resources, declarations, topologies, roles, policy, the keyspace.
//!
//! Nothing here awaits, reads a clock, opens a file or a socket, draws a random number, or iterates an unordered map:
//! the same inputs give the same outputs, byte for byte (invariant 1 of ARCHITECTURE.md). Time is an argument.

#![warn(clippy::unwrap_used)]

pub mod access;
pub mod cidr;
pub mod cluster_file;
pub mod declaration;
pub mod error;
pub mod feature_level;
pub mod fencing;
pub mod go_syntax;
pub mod host_port;
pub mod image_name;
pub mod joining;
pub mod keyspace;
pub mod limits;
mod location;
pub mod machine;
pub mod name_order;
pub mod payloads;
#[cfg(test)]
mod pinned_file;
pub mod placement;
pub mod policy;
pub mod quantity;
pub mod resource;
pub mod roles;
pub mod roster;
pub mod snapshot;
pub mod systemd_syntax;
#[cfg(test)]
mod testing;
pub mod text;
pub mod timestamp;
pub mod topology;
pub mod untrusted;
pub mod versions;

pub use feature_level::FeatureLevel;
// The types that core shares with the chain, so that crates above need only core.
pub use revoada_attest::planted;
pub use revoada_attest::{Digest, NodeId, Role, Signature, Transition, TransitionKind};
