//! What agents observe about running tasks: the changes of their checks, and the CPU and memory that they use.
//!
//! The changes of checks are task events, and reach the log. Measurements stay in the memory of their node, and the leader
//! asks for them when a user does.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::WorkId;

/// The kind of the task event of a check that has begun to fail.
pub const CHECK_FAILED_EVENT: &str = "Check Failed";
/// The kind of the task event of a check that passes after it has failed.
pub const CHECK_PASSED_EVENT: &str = "Check Passed";
/// The detail of both events that has the check's id.
pub const CHECK_ID_DETAIL: &str = "check_id";

/// The kind of the task event of a container that waits for its turn to start. The wait ends with the next event.
pub const QUEUED_EVENT: &str = "Queued";
/// The kind of the task event of a task that has ended because a helper of its node, or the container engine, has failed.
pub const INTERRUPTED_EVENT: &str = "Interrupted";

/// The time that one sample of a history covers.
pub const USAGE_STEP: Duration = Duration::from_secs(15);
/// The most samples of a history.
pub const USAGE_STEPS_KEPT: usize = 60;

/// The CPU and memory in use at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageSample {
    /// CPU time, in thousandths of one core.
    pub millicores: u64,
    /// Resident memory.
    pub memory_bytes: u64,
}

impl UsageSample {
    /// Returns the sum of two samples.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            millicores: self.millicores.saturating_add(other.millicores),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
        }
    }
}

/// The measurements of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeasuredTask {
    /// Its allocation.
    pub allocation: WorkId,
    /// Its name.
    pub task: String,
    /// The newest sample; none unless it runs.
    pub current: Option<UsageSample>,
    /// One sample for each [`USAGE_STEP`] until now, oldest first; empty unless it was requested.
    pub history: Vec<UsageSample>,
}

/// The measurements of a whole machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeasuredMachine {
    /// The share of the time in which its cores were busy, in thousandths.
    pub busy_permille: u64,
    /// The memory that is not available to new programs.
    pub memory_used_bytes: u64,
    /// All its memory.
    pub memory_total_bytes: u64,
}
