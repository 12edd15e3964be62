//! A mirrored volume, as the API, the commands and the web page show it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{CopyId, WorkId};

/// The part of a resync that is done, in percent, by the id of the copy that receives it.
pub type ResyncPercents = BTreeMap<CopyId, u8>;

/// The numbers of mirrored volumes with each kind of problem. The fields are part of the answer to a heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TroubledMirrors {
    /// They have fewer copies in sync than they should.
    #[serde(rename = "degraded_mirrors", skip_serializing_if = "is_zero")]
    pub degraded: u32,
    /// Their writers cannot mount them.
    #[serde(rename = "unmountable_mirrors", skip_serializing_if = "is_zero")]
    pub unmountable: u32,
    /// The engines or the disks of their writers do not answer.
    #[serde(rename = "stalled_mirrors", skip_serializing_if = "is_zero")]
    pub stalled: u32,
    /// Their users hold the leader's lease without having asked for it.
    #[serde(rename = "leased_mirrors", skip_serializing_if = "is_zero")]
    pub leased: u32,
    /// Their users would find no room after a failover.
    #[serde(rename = "cramped_mirrors", skip_serializing_if = "is_zero")]
    pub cramped: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// The copies of a mirrored volume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorSummary {
    /// The size of its file system.
    pub size_bytes: u64,
    /// The number of copies that the cluster keeps.
    pub copies_wanted: u32,
    /// With fewer copies in sync, writes wait.
    pub min_copies: u32,
    /// Its copies, also those that are not in sync.
    pub copies: Vec<CopySummary>,
    /// The name of the node to which it is being moved.
    pub moving_to: Option<String>,
    /// The reason why its last move was given up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_failure: Option<String>,
    /// Its writer cannot mount or fill it. `problem` has the reason.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_mount: bool,
    /// It is being switched to promises.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_upgrading: bool,
    /// The reason why its services fail over slowly, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_failover: Option<String>,
    /// The reason why it cannot be used or lacks copies, with the remedy.
    pub problem: Option<String>,
}

/// One copy of a mirrored volume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopySummary {
    /// Its id, which is the name of its folder.
    pub id: CopyId,
    /// The name of its node.
    pub node: String,
    /// The id of its node.
    pub node_id: WorkId,
    /// Its state.
    pub state: CopyCondition,
    /// Its node mounts the volume.
    pub is_writer: bool,
    /// The part of its resync that is done; none if the writer does not send to it now.
    pub resync_percent: Option<u8>,
    /// The error that its node reports.
    pub problem: Option<String>,
}

/// The state of a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyCondition {
    /// It has everything that `fsync` has acknowledged.
    InSync,
    /// It has all of that, and its node does not answer.
    InSyncUnreachable,
    /// It lacks data, which the writer sends.
    #[default]
    Resyncing,
    /// It lacks data, and its node does not answer.
    Absent,
    /// Its node cannot create or write it.
    Failed,
    /// The cluster was restored or recovered, and does not know yet whether the copy is current.
    Unverified,
    /// It was given up for another copy, and is kept unchanged.
    SetAside,
}

impl CopySummary {
    /// Returns true if it has everything that `fsync` has acknowledged.
    pub const fn is_in_sync(&self) -> bool {
        matches!(self.state, CopyCondition::InSync | CopyCondition::InSyncUnreachable)
    }

    /// Returns its state in words, such as `resyncing 40%`.
    pub fn state_text(&self) -> String {
        match (self.state, self.resync_percent) {
            (CopyCondition::InSync, _) => "in sync",
            (CopyCondition::InSyncUnreachable, _) => "in sync, unreachable",
            (CopyCondition::Resyncing, Some(percent)) => return format!("resyncing {percent}%"),
            (CopyCondition::Resyncing, None) => "resyncing",
            (CopyCondition::Absent, _) => "absent",
            (CopyCondition::Failed, _) => "failed",
            (CopyCondition::Unverified, _) => "unverified",
            (CopyCondition::SetAside, _) => "set aside",
        }
        .to_owned()
    }
}

impl MirrorSummary {
    /// Returns the copies that are in sync, and whose nodes answer.
    pub fn usable_copies(&self) -> impl Iterator<Item = &CopySummary> {
        self.copies.iter().filter(|copy| copy.state == CopyCondition::InSync)
    }

    /// Returns true if it has fewer usable copies than it should.
    pub fn is_degraded(&self) -> bool {
        self.usable_copies().count() < self.copies_wanted as usize
    }
}
