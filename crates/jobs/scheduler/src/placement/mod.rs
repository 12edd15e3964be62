//! The choice of a node for an allocation: constraints, ports and ranking.

pub(crate) mod constraints;
pub(crate) mod ports;
pub(crate) mod ranking;
pub(crate) mod relocation;
pub(crate) mod spreading;
pub(crate) mod untrusted;
pub(crate) mod version_ranges;
mod writers;
