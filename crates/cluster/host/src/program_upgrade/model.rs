//! The record of a rollout, the messages between nodes, and those of the native API.
//!
//! Two versions exchange all of them during each rollout, so a later version may only add fields with defaults.

use std::time::Duration;

use revoada_attest::NodeId;
use revoada_content::{BlobInfo, ContentAddress, ContentError};
use revoada_core::error::ErrorKind;
use serde::{Deserialize, Serialize};

use super::limits::TEXT_CHARS_MAX;

/// The name of the record among those of the content service.
pub(super) const RECORD: &str = "rollout";

/// The beginning of the reason of a node that has failed to go back. A further state would stop a leader of 0.8.0.
pub(super) const CANNOT_GO_BACK: &str = "its previous program cannot start";

/// The addition to the reason for a refusal that leaves a completed rollout in force.
const STAYS_IN_FORCE: &str =
    "; the last completed rollout stays in force: to roll it back, first repeat it with `revoada upgrade --to`";

/// The body of `POST /v1/rollout`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutRequest {
    /// The program, which was added as a file.
    pub address: ContentAddress,
    /// The text of its signature file.
    pub signature: String,
    /// The time for which a node has to serve with it.
    pub trial_ms: u64,
    /// Nodes take it even if they run a newer version.
    #[serde(default)]
    pub allow_older: bool,
}

/// The output of `revoada node --check -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramDescription {
    /// The version of the program.
    pub version: String,
    /// The highest feature level that it supports.
    pub feature_level: u32,
}

/// The program of one rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SignedRelease {
    /// The number of the rollout: the time of its start in milliseconds, and higher than the one before.
    pub id: u64,
    pub program: BlobInfo,
    pub signature: String,
    pub trial_ms: u64,
    pub allow_older: bool,
}

impl SignedRelease {
    pub fn trial(&self) -> Duration {
        Duration::from_millis(self.trial_ms)
    }
}

/// The phase of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutPhase {
    /// The nodes fetch and check the program.
    Preparing,
    /// One node tries it.
    Trial,
    /// The other nodes switch.
    Spreading,
    /// All trusted nodes that were up have switched. Others follow when they appear.
    Done,
    /// The nodes go back.
    Reverting,
    /// All trusted nodes that were up have gone back. Others follow when they appear.
    Reverted,
}

impl RolloutPhase {
    /// Returns true if the rollout has ended, one way or the other.
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Reverted)
    }

    /// Returns true if the nodes have to run their former programs.
    pub const fn is_backward(self) -> bool {
        matches!(self, Self::Reverting | Self::Reverted)
    }
}

/// The reason why a rollout was stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutFailure {
    /// The node that failed; none if an operator stopped it.
    pub node: Option<String>,
    /// The reason.
    pub why: String,
}

/// A rollout that was stopped before any node had a turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RefusedRollout {
    pub id: u64,
    pub address: ContentAddress,
    pub trial_ms: u64,
    pub failure: RolloutFailure,
}

impl RefusedRollout {
    /// Turns the status of the rollout in force into that of this one, which its command waits for.
    ///
    /// Turns and trials of late nodes stay, because they hold up `upgrade finish`.
    pub fn show_in(mut self, status: &mut RolloutStatus) {
        let late_failure = status.nodes.iter().find_map(|node| match &node.state {
            RolloutNodeState::Failed { why } => Some(format!("; {} failed to upgrade: {why}", node.name)),
            _ => None,
        });
        for node in &mut status.nodes {
            node.state = match &node.state {
                RolloutNodeState::Trying { .. } if !node.untrusted => continue,
                _ if self.failure.node.as_ref() == Some(&node.name) => RolloutNodeState::Failed {
                    why: self.failure.why.clone(),
                },
                _ => RolloutNodeState::Waiting,
            };
        }
        if status.phase == RolloutPhase::Done {
            self.failure.why.push_str(STAYS_IN_FORCE);
            self.failure.why.extend(late_failure);
        }
        (status.id, status.address, status.trial_ms) = (self.id, self.address, self.trial_ms);
        (status.phase, status.failure) = (RolloutPhase::Reverted, Some(self.failure));
        status.version.clear();
    }
}

/// The replicated state of the last rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RolloutRecord {
    /// The blobs that the collector has to keep.
    pub keeps: Vec<ContentAddress>,
    pub release: SignedRelease,
    /// The number of the completed rollout of the same program that this one continues, for the nodes that lack it.
    pub continues: Option<u64>,
    pub phase: RolloutPhase,
    /// The cluster's feature level at the start. The former programs may support no higher one.
    pub feature_level: u32,
    /// The version of the program, once a node has reported it.
    pub version: String,
    /// The trusted nodes that may restart now.
    pub turns: Vec<NodeId>,
    pub failure: Option<RolloutFailure>,
    /// The rollout before, which resumes if this one is stopped while the nodes still check the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<Box<RolloutRecord>>,
    /// The later rollout after whose refusal this one has resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedRollout>,
}

impl RolloutRecord {
    /// Continues `before` if that has brought the same program to the cluster, so that a rollback undoes both.
    /// Otherwise suspends it.
    pub fn follow_on(&mut self, before: Self) {
        if before.phase == RolloutPhase::Done && before.release.program.address == self.release.program.address {
            self.continues = Some(before.continues.unwrap_or(before.release.id));
            self.phase = RolloutPhase::Spreading;
            (self.feature_level, self.version) = (before.feature_level, before.version);
        } else {
            self.keeps.extend_from_slice(&before.keeps);
            self.suspended = Some(Box::new(before));
        }
    }

    /// Returns the number of the last rollout, refused or not.
    pub fn last_id(&self) -> u64 {
        self.refused.as_ref().map_or(self.release.id, |refused| refused.id)
    }

    /// Returns the state of a node in this rollout.
    pub fn state_of(&self, report: RolloutReport) -> RolloutNodeState {
        let RolloutReport { rollout, state, chosen } = report;
        if let Some(chosen) = chosen.filter(|_| rollout != self.release.id) {
            return self.state_of(*chosen);
        }
        let is_continued = self
            .continues
            .is_some_and(|first| (first..self.release.id).contains(&rollout));
        let still_holds = is_continued && (state.has_switched() || self.phase.is_backward());
        match rollout == self.release.id || still_holds {
            true => state.bounded(),
            false => RolloutNodeState::Waiting,
        }
    }

    /// Sends the nodes back, or resumes the suspended rollout.
    pub fn revert(&mut self, failure: RolloutFailure) {
        if let Some(mut suspended) = self.suspended.take() {
            suspended.refused = Some(RefusedRollout {
                id: self.release.id,
                address: self.release.program.address,
                trial_ms: self.release.trial_ms,
                failure,
            });
            *self = *suspended;
        } else {
            self.phase = RolloutPhase::Reverting;
            (self.failure, self.refused) = (Some(failure), None);
        }
        self.turns.clear();
    }
}

/// The state of one node in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum RolloutNodeState {
    /// The leader has no report of it.
    Unknown,
    /// It has not begun.
    Waiting,
    /// It fetches or checks the program.
    Fetching,
    /// It has verified the program, and waits for its turn.
    Ready {
        /// The version of the program.
        version: String,
    },
    /// It runs the program on trial.
    Trying {
        /// The time for which it has served.
        served_ms: u64,
    },
    /// It runs the program, which has passed its trial.
    Upgraded,
    /// It has refused the program, or has gone back by itself.
    Failed {
        /// The reason.
        why: String,
    },
    /// It has gone back because the rollout was stopped.
    Reverted,
    /// It runs a program that was installed on its machine afterwards.
    Replaced,
}

impl RolloutNodeState {
    /// Returns true if the node runs the program of the rollout.
    pub const fn has_switched(&self) -> bool {
        matches!(self, Self::Trying { .. } | Self::Upgraded)
    }

    /// Returns true if the node still runs the program of the rollout, because it has failed to go back.
    pub fn is_stuck(&self) -> bool {
        matches!(self, Self::Failed { why } if why.starts_with(CANNOT_GO_BACK))
    }

    /// Returns true if the node has nothing left to do on the way forward.
    pub const fn is_settled(&self) -> bool {
        matches!(
            self,
            Self::Upgraded | Self::Failed { .. } | Self::Reverted | Self::Replaced
        )
    }

    /// Shortens the strings, which another node has sent.
    pub(super) fn bounded(mut self) -> Self {
        if let Self::Ready { version: text } | Self::Failed { why: text } = &mut self {
            *text = text.chars().take(TEXT_CHARS_MAX).collect();
        }
        self
    }
}

/// The answer of `GET /v1/rollout`, unless there never was one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// The number of the rollout.
    pub id: u64,
    /// The address of its program.
    pub address: ContentAddress,
    /// The version of that; empty until the nodes have checked it.
    pub version: String,
    /// Its phase.
    pub phase: RolloutPhase,
    /// The time for which a node has to serve with it.
    pub trial_ms: u64,
    /// The reason why it was stopped.
    pub failure: Option<RolloutFailure>,
    /// The reason why the next voter cannot restart.
    pub held_up: Option<String>,
    /// All nodes, trusted or not.
    pub nodes: Vec<RolloutNodeStatus>,
}

impl RolloutStatus {
    /// Returns true while a trusted node may go back to its former program. One that follows late has its trial after the end.
    pub fn is_unsettled(&self) -> bool {
        let is_switching = |node: &RolloutNodeStatus| {
            node.has_turn || (node.alive && !node.untrusted && matches!(node.state, RolloutNodeState::Trying { .. }))
        };
        !self.phase.has_ended() || self.nodes.iter().any(is_switching)
    }
}

/// One node of a [`RolloutStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutNodeStatus {
    /// Its name.
    pub name: String,
    /// It is up.
    pub alive: bool,
    /// It follows after the end, and nothing waits for it.
    pub untrusted: bool,
    /// It is its turn to restart.
    pub has_turn: bool,
    /// Its last report.
    #[serde(flatten)]
    pub state: RolloutNodeState,
}

/// A node's state in the last rollout that it knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RolloutReport {
    /// The number of that rollout; 0 if it knows none.
    pub rollout: u64,
    #[serde(flatten)]
    pub state: RolloutNodeState,
    /// Its state in the last rollout for which it has switched, if it was offered another one since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<Box<RolloutReport>>,
}

impl RolloutReport {
    pub const fn new(rollout: u64, state: RolloutNodeState) -> Self {
        Self {
            rollout,
            state,
            chosen: None,
        }
    }
}

/// The next step of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RolloutStep {
    /// Report no more until the leader asks.
    Rest,
    /// Report again.
    Wait,
    /// Fetch the program, and check it for a cluster of this feature level.
    Prepare { release: SignedRelease, feature_level: u32 },
    /// Restart with it.
    Switch,
    /// Restart with the former one.
    GoBack,
}

/// The leader's answer to a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RolloutOrder {
    pub step: RolloutStep,
    /// The pause before the next report.
    pub pause_ms: u64,
}

/// A request of one trusted node to another. All but `Wake` go to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RolloutCall {
    Wake,
    Report { node: NodeId, report: RolloutReport },
    Status,
    Start(RolloutRequest),
    Revert,
}

/// The answer to a [`RolloutCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RolloutAnswer {
    Woken,
    Order(RolloutOrder),
    Status(Option<RolloutStatus>),
    Refused { kind: ErrorKind, message: String },
}

impl From<ContentError> for RolloutAnswer {
    fn from(ContentError { kind, message }: ContentError) -> Self {
        Self::Refused { kind, message }
    }
}
