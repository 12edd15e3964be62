//! Rollouts: a signed program goes to one node, then to all, and back if it fails (`revoada upgrade --to`).
//!
//! The leader keeps one small record: the program, the phase, and the nodes whose turn it is. Each node reports its state to
//! the leader and gets its next step, until there is nothing to do; the leader wakes it for the next rollout. A node trusts
//! nobody about the program: it verifies the signature itself, and the program before stays its parent during the trial.
//! Rejected: a key for each node's state. Most workers do not receive the log, and a thousand of them would fill it.

mod choice;
mod follower;
mod leader;
mod limits;
mod model;
mod old_cluster;
#[cfg(test)]
mod pinned;
mod plan;
mod prepare;
mod records;
mod service;
mod signature;
#[cfg(feature = "jobs")]
mod untrusted;

pub use choice::{ChoiceStage, ProgramChoice, ProgramFolder, ProgramLauncher, address_of, provide_launcher};
pub use limits::{SIGNATURE_BYTES_MAX, TRIAL_MAX, TRIAL_MIN, silence_max, trial_time_max};
pub use model::{
    ProgramDescription, RolloutFailure, RolloutNodeState, RolloutNodeStatus, RolloutPhase, RolloutRequest,
    RolloutStatus,
};
pub use old_cluster::fails_trial_at_once;
pub(crate) use old_cluster::is_on_trial;
pub(crate) use service::NodeRollout;
pub use signature::{ReleaseSignatureError, verify_release};
#[cfg(feature = "jobs")]
pub(crate) use untrusted::follow as follow_untrusted;
