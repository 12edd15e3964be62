//! Jobs on real nodes: Nomad's own command, failures of processes and machines, and containers.

mod containers;
mod exclusive;
mod nomad;
mod rig;
mod stale;
mod switching;
mod untrusted;

pub use rig::{JobsRig, raw_job};
