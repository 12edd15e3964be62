//! The two small files by which a node and its guard talk: the lease, and the guard's report.
//!
//! Both are JSON, so that `cat` shows what a machine may run. They name the boot of the machine, because their times mean
//! nothing after the next one. A guard outlives upgrades of its node, so a later version has to write the lease that the
//! running guard reads; the report names that version.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BootTime, FenceLease, FenceTiming, GuardState};
use crate::limits;
use crate::timestamp::milliseconds;

/// The version of the lease file that this version's guard reads.
pub const LEASE_VERSION: u32 = 1;

/// The reason why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FenceFileError {
    /// It is not the JSON of this version.
    #[error("the file cannot be parsed")]
    Malformed(#[from] serde_json::Error),
    /// A later version of revoada has written it.
    #[error("it has version {found}, and this guard reads version {LEASE_VERSION}")]
    Version {
        /// The version of the file.
        found: u32,
    },
    /// The lease is too short for a guard to act in time.
    #[error("a lease of {hold_ms} ms is too short")]
    TooShort {
        /// [`FenceTiming::hold`], in milliseconds.
        hold_ms: u64,
    },
}

#[derive(Serialize, Deserialize)]
struct LeaseFile {
    version: u32,
    boot: String,
    session: u64,
    sent_ms: u64,
    hold_ms: u64,
}

#[derive(Deserialize)]
struct FileVersion {
    version: u32,
}

impl FenceLease {
    /// Returns the content of the lease file. `boot` identifies the boot of this machine.
    pub fn to_json(&self, boot: &str) -> String {
        let file = LeaseFile {
            version: LEASE_VERSION,
            boot: boot.to_owned(),
            session: self.session,
            // Rounded down, which makes the lease end earlier.
            sent_ms: milliseconds(self.sent.0),
            hold_ms: self.timing.hold_ms(),
        };
        text(&file)
    }

    /// Parses a lease file. Returns none for a lease of another boot, whose work cannot run any more.
    pub fn parse(json: &str, boot: &str) -> Result<Option<Self>, FenceFileError> {
        let FileVersion { version } = serde_json::from_str(json)?;
        if version != LEASE_VERSION {
            return Err(FenceFileError::Version { found: version });
        }
        let file: LeaseFile = serde_json::from_str(json)?;
        let (hold, hold_ms) = (Duration::from_millis(file.hold_ms), file.hold_ms);
        if hold < limits::FENCE_HOLD_SHORTEST {
            return Err(FenceFileError::TooShort { hold_ms });
        }
        let lease = Self {
            session: file.session,
            sent: BootTime(Duration::from_millis(file.sent_ms)),
            timing: FenceTiming::with_hold(hold),
        };
        Ok((file.boot == boot).then_some(lease))
    }
}

/// The report that a guard writes after each check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardReport {
    /// The version of the lease file that it reads.
    pub lease_version: u32,
    /// Time of the check. A report that is older than [`limits::GUARD_REPORT_MAX`] means that the guard has exited or
    /// hangs.
    pub looked: BootTime,
    /// Its state.
    pub state: GuardState,
    /// The newest session that it has seen.
    pub session: Option<u64>,
    /// Number of processes that its last kill has left; none while it kills nothing.
    pub left: Option<usize>,
    /// The reason why it could not read the lease, or kill.
    pub problem: Option<String>,
    /// The protections that the kernel refused to the guard when it started, each with the reason. Without them it may not
    /// act in time when memory is short or a disk hangs.
    pub unprotected: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct ReportFile {
    lease_version: u32,
    boot: String,
    looked_ms: u64,
    state: GuardState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    left: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unprotected: Vec<String>,
}

impl GuardReport {
    /// Returns the content of the report's file. `boot` identifies the boot of this machine.
    pub fn to_json(&self, boot: &str) -> String {
        let file = ReportFile {
            lease_version: self.lease_version,
            boot: boot.to_owned(),
            looked_ms: milliseconds(self.looked.0),
            state: self.state,
            session: self.session,
            left: self.left,
            problem: self.problem.clone(),
            unprotected: self.unprotected.clone(),
        };
        text(&file)
    }

    /// Parses a report. Returns none for one of another boot.
    pub fn parse(json: &str, boot: &str) -> Result<Option<Self>, FenceFileError> {
        let file: ReportFile = serde_json::from_str(json)?;
        let report = Self {
            lease_version: file.lease_version,
            looked: BootTime(Duration::from_millis(file.looked_ms)),
            state: file.state,
            session: file.session,
            left: file.left,
            problem: file.problem,
            unprotected: file.unprotected,
        };
        Ok((file.boot == boot).then_some(report))
    }

    /// Returns the session that the guard has ended, if its current one is over.
    pub fn ended(&self) -> Option<u64> {
        self.session.filter(|_| self.state.is_over())
    }
}

fn text(file: &impl Serialize) -> String {
    let mut text = serde_json::to_string(file).expect("numbers and texts can be written");
    text.push('\n');
    text
}
