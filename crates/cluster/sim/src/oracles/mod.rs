//! The oracles: one property per file, except for [`jobs`]. Those of Raft are checked while the cluster runs, those of
//! clients at the end.
//!
//! The simulation also checks that fenced work never runs on two machines at once, and runs again when the faults stop
//! (`crate::fencing`); that in the end every node runs with the acknowledged declaration; and that at most two nodes
//! try a declaration with which no node can start.

pub mod caught_up;
pub mod damping;
pub mod declared;
pub mod durable;
pub mod election_safety;
pub mod exactly_once;
pub mod exclusive;
pub mod jobs;
pub mod joined;
pub mod leader_completeness;
pub mod levels;
pub mod linearizable;
pub mod log_matching;
pub mod monotonic;
pub mod one_chain;
pub mod panics;
pub mod queues;
pub mod refused;
pub mod restored;
pub mod roles;
pub mod shape;
pub mod trusted;
pub mod watches;

/// The names of all oracles in reports. `state-machine-safety` is checked where the committed history is gathered
/// (`crate::ledger`).
pub const NAMES: [&str; 27] = [
    "caught-up",
    "damping",
    "declared",
    "durable",
    "election-safety",
    "exactly-once",
    "exclusive",
    "jobs-data",
    "jobs-declared",
    "jobs-once",
    "joined",
    "leader-completeness",
    "levels",
    "linearizable",
    "log-matching",
    "once",
    "one-chain",
    "panics",
    "queues",
    "refused",
    "restored",
    "revision-never-goes-back",
    "roles",
    "shape",
    "state-machine-safety",
    "trusted",
    "watches",
];

/// A violated property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of its oracle.
    pub oracle: &'static str,
    /// Description of the violation.
    pub what: String,
}

impl Violation {
    /// Creates a violation of this oracle.
    pub fn of(oracle: &'static str, what: String) -> Self {
        Self { oracle, what }
    }
}
