//! The cluster of an old version, whose feature level is below [`FeatureLevel::OLDEST_SERVED`].
//!
//! Its leader raises the level, and appends no other command before that is applied. So no subsystem has to ask for the
//! level, and an old program that is started again stops at that entry before it can misread a later one. Unlike
//! `upgrade finish`, this waits for no member: one that runs an old program cannot connect anyway.

use std::time::Duration;

use revoada_attest::planted::{Bug, is_planted};
use revoada_core::machine::{ClusterCommand, ReplicatedState};
use revoada_core::{FeatureLevel, limits};

use super::Consensus;
use super::propose::{AppendAttempt, append_at_any_level};
use crate::runtime::Runtime;

/// The longest time between two looks at the level and at the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns true if a leader with this state appends no command yet.
pub(super) fn awaits_raise(state: &ReplicatedState) -> bool {
    state.feature_level() < FeatureLevel::OLDEST_SERVED && !is_planted(Bug::WritesBelowOldestLevel)
}

impl<R: Runtime> Consensus<R> {
    /// Returns the feature level with which this node works: the committed one, and at least the oldest one that it
    /// serves. A node that receives no log never sees the level rise.
    pub fn feature_level(&self) -> FeatureLevel {
        self.read(ReplicatedState::feature_level)
            .max(FeatureLevel::OLDEST_SERVED)
    }

    /// Raises the level to [`FeatureLevel::OLDEST_SERVED`] when this node leads. Returns once this node has applied that
    /// level, or has stopped.
    pub async fn raise_to_oldest_served(&self) {
        while self.read(awaits_raise) {
            let (changes, raft) = (self.changes(), self.view());
            if raft.stopped.is_some() {
                return;
            }
            // A new leader first applies what its predecessors have committed.
            if raft.leads && self.newest().await.is_ok() && self.read(awaits_raise) {
                self.raise().await;
            }
            R::timeout(POLL_INTERVAL, changes).await.unwrap_or_default();
        }
    }

    async fn raise(&self) {
        let batch = ClusterCommand::encode_batch(&[ClusterCommand::RaiseLevel(FeatureLevel::OLDEST_SERVED)]);
        let limit = Duration::from_millis(limits::WRITE_TIMEOUT_MS);
        if let Ok(AppendAttempt::Done(_)) = R::timeout(limit, append_at_any_level(&self.raft, batch)).await {
            let level = FeatureLevel::OLDEST_SERVED.number();
            tracing::info!(level, "the feature level of this old cluster was raised");
        }
    }
}
