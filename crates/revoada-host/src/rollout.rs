//! Rollouts: a signed program goes to one node, then to all, and back if it fails (`revoada upgrade --to`).
//!
//! The leader keeps one small record: the program, the phase, and the nodes whose turn it is. Each node reports its state to
//! the leader and gets its next step, until there is nothing to do; the leader wakes it for the next rollout. A node trusts
//! nobody about the program: it verifies the signature itself, and the program before stays its parent during the trial.
//! Rejected: a key for each node's state. Most workers do not receive the log, and a thousand of them would fill it.

#[cfg(not(feature = "content"))]
mod absent;
#[cfg(feature = "content")]
mod choice;
#[cfg(feature = "content")]
mod follower;
#[cfg(feature = "content")]
mod leader;
#[cfg(feature = "content")]
mod limits;
#[cfg(feature = "content")]
mod model;
#[cfg(test)]
#[cfg(feature = "content")]
mod pinned;
#[cfg(feature = "content")]
mod plan;
#[cfg(feature = "content")]
mod prepare;
#[cfg(feature = "content")]
mod service;
#[cfg(feature = "content")]
mod signature;
#[cfg(all(feature = "content", feature = "jobs"))]
mod untrusted;

use std::sync::Arc;

use axum::Router;
use futures::future::BoxFuture;
use revoada_node::hooks::SupervisedComponents;

use revoada_node::member::ClusterMember;
use revoada_store::ClusterAdmin;

#[cfg(not(feature = "content"))]
pub(crate) use absent::NoRollout as NodeRollout;
#[cfg(feature = "content")]
pub(crate) use service::NodeRollout;
#[cfg(all(feature = "content", feature = "jobs"))]
pub(crate) use untrusted::follow as follow_untrusted;
#[cfg(feature = "content")]
pub use {
    choice::{ChoiceStage, ProgramChoice, ProgramFolder, ProgramLauncher, address_of, provide_launcher},
    limits::{SIGNATURE_BYTES_MAX, TRIAL_MAX, TRIAL_MIN, silence_max, trial_time_max},
    model::{
        ProgramDescription, RolloutFailure, RolloutNodeState, RolloutNodeStatus, RolloutPhase, RolloutRequest,
        RolloutStatus,
    },
    prepare::version_order,
    signature::{ReleaseSignatureError, verify_release},
};

use crate::content::NodeContent;
use crate::jobs::NodeJobs;
use crate::options::NodeOptions;

/// The folder of the programs that rollouts have brought, in a node's folder.
pub(crate) const PROGRAMS_FOLDER: &str = "programs";

/// Parts of a trusted node that rollouts use.
#[cfg_attr(
    not(all(feature = "content", feature = "jobs")),
    expect(dead_code, reason = "nothing uses them")
)]
pub(crate) struct RolloutDependencies<'a> {
    pub options: &'a NodeOptions,
    pub member: &'a ClusterMember,
    pub admin: Arc<dyn ClusterAdmin>,
    pub content: Option<&'a NodeContent>,
    pub jobs: Option<&'a NodeJobs>,
    pub components: SupervisedComponents,
}

/// The part of a trusted node in rollouts.
pub(crate) struct StartedRollout {
    /// The routes below `/v1/rollout` of the native API.
    pub routes: Router,
    /// Its task, which runs until it is dropped.
    pub task: BoxFuture<'static, ()>,
}

/// Returns at once: an untrusted node of this build takes part in no rollout.
#[cfg(not(all(feature = "content", feature = "jobs")))]
pub(crate) fn follow_untrusted(
    _: &NodeOptions,
    _: &revoada_core::cluster_file::ClusterFile,
    _: &NodeJobs,
) -> BoxFuture<'static, ()> {
    Box::pin(async {})
}
