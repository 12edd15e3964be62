//! The state of a copy, as its node reports it to the leader.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::header::CopyHeader;
use crate::ids::CopyId;
use crate::record::Proposal;

/// The state of a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyReport {
    /// Its stored header.
    pub header: CopyHeader,
    /// The epoch of the newest record that its engine has received.
    pub record_epoch: u64,
    /// Its present role.
    pub role: CopyRole,
    /// A change that the leader should apply at once, because flushes may wait for it. It stays here until the engine
    /// receives a newer record.
    pub proposal: Option<Proposal>,
    /// On the writer: the copies that it is bringing up to date.
    pub resyncs: BTreeMap<CopyId, ResyncProgress>,
    /// On the writer: the bytes in which each member differed in the last periodic comparison. Any but 0 mean damage.
    pub differing_bytes: BTreeMap<CopyId, u64>,
    /// The last failure of this copy, as a sentence for people. It is cleared when the copy works again.
    pub problem: Option<String>,
    /// The writer's questions still arrive at this copy: the last one less than half a promise ago.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hears_writer: bool,
    /// On the writer: the copies that its proposal drops only because they have fallen silent. The leader delays such a
    /// drop, because the fault may be the writer's own.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lapsing: BTreeSet<CopyId>,
    /// A request has waited 30 s for this copy's disk, and none has completed meanwhile.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_stalled: bool,
}

impl CopyReport {
    /// Returns the report of a copy whose engine does not run.
    pub fn of_header(header: CopyHeader) -> Self {
        Self {
            header,
            ..Self::default()
        }
    }
}

/// The role of a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyRole {
    /// No writer is connected.
    #[default]
    Idle,
    /// It receives the stream of a writer.
    Replica,
    /// It was asked to mount the volume, and waits for the record, its disk or the other members.
    Opening,
    /// It is the writer, but fewer than `min_copies` copies are in sync. A mount and all flushes wait.
    WaitingForCopies,
    /// It is the writer.
    Writer,
    /// It is stopping cleanly as the writer.
    Closing,
}

/// The progress of a resync.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResyncProgress {
    /// The bytes that are compared or sent.
    pub done_bytes: u64,
    /// The size of the volume, or of the changed ranges after a short absence.
    pub total_bytes: u64,
    /// The bytes that were sent.
    pub sent_bytes: u64,
}
