//! Jobs, and the scheduler that places them on nodes.
//!
//! All of it is one pure state machine, [`WorkState`]. The leader executes [`WorkCommand`]s, lets the scheduler compare what
//! jobs ask for with what is allocated ([`WorkState::settle`]), and commits the records that changed. The terms and the
//! behaviour are Nomad's, so that its users and tools recognize them. Rejected: Nomad's queue of evaluations with optimistic
//! workers. One plan for a thousand nodes takes milliseconds, and a single writer has no conflicts to resolve.
//!
//! Like `revoada-core`, this crate awaits nothing, reads no clock and draws no random number: time is an argument.

#![warn(clippy::unwrap_used)]

mod agent;
mod backup;
mod bound_volume;
mod command;
mod id;
mod ingress;
pub mod limits;
mod machine_check;
mod mirror;
mod mirror_options;
mod mirror_summary;
mod monitoring;
mod network;
mod pods;
mod recorded_image;
mod records;
pub mod rollout_rules;
mod scheduler;
mod spec;
mod state;
mod transfer;
mod volume;

pub use agent::*;
pub use backup::*;
pub use bound_volume::*;
pub use command::*;
pub use id::*;
pub use ingress::*;
pub use machine_check::*;
pub use mirror::*;
pub use mirror_options::*;
pub use mirror_summary::*;
pub use monitoring::*;
pub use network::*;
pub use pods::*;
pub use recorded_image::*;
pub use records::*;
pub use scheduler::*;
pub use spec::*;
pub use state::*;
pub use transfer::*;
pub use volume::*;
