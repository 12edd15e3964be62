//! The identity of a node's disk: a random number, drawn once when the node's folder is created.
//!
//! A key can be copied and a disk can be wiped, and the node looks the same, but the votes that it stored on the first
//! disk are not on the second. So a voter is a key *and* a disk. A restored backup of a disk has the same number:
//! nothing stored on a disk can reveal that the disk was rolled back.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies one disk of one node. Zero means none: a node presents it before its disk has an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DiskId(u64);

impl DiskId {
    /// Makes an id from eight random bytes.
    pub const fn of(random: [u8; 8]) -> Self {
        // Never zero, which is none.
        Self(u64::from_le_bytes(random) | 1)
    }
}

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The disk that a node presents in each hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PresentedDisk {
    /// The id of the disk.
    pub disk: DiskId,
    /// A majority of the other initial members has recorded this as the first disk of its node. No other disk can be
    /// recorded as well, so this one may vote in a membership that names no disks yet.
    #[serde(rename = "vouched")]
    pub confirmed: bool,
}
