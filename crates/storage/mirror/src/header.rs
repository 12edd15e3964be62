//! The header that a copy stores beside its image.

use serde::{Deserialize, Serialize};

use crate::ids::{CopyId, ImageId, VolumeId};
use crate::record::Members;

/// The durable state of a copy. It is replaced atomically.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyHeader {
    /// The volume.
    pub volume: VolumeId,
    /// The copy.
    pub copy: CopyId,
    /// Its image.
    pub image: ImageId,
    /// The space that the image has reserved.
    pub size_bytes: u64,
    /// The highest epoch that the copy has accepted. It refuses lower ones.
    pub epoch: u64,
    /// The writer of that epoch.
    pub writer: Option<CopyId>,
    /// Every copy that may be in sync in that epoch.
    pub members: Members,
    /// The content of the image.
    pub state: CopyState,
    /// The image is exactly the volume at this position. A clean stop stores it, and the next write erases it first.
    pub token: Option<StreamPosition>,
    /// The longest promise that the copy may have given. None until the volume uses promises, and never afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promise_ms: Option<u64>,
    /// The image is sparse, and `size_bytes` is not reserved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_thin: bool,
}

/// The content of an image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyState {
    /// It was just created, and has never held data. Only such an image is formatted.
    #[default]
    Blank,
    /// It is a state of the volume, as a power loss could have left it. That state may be old.
    Whole {
        /// The epoch of that state.
        epoch: u64,
    },
    /// A resync is overwriting it.
    Joining {
        /// The epoch of its former state, if it keeps the overwritten blocks and so can return to that.
        undo_epoch: Option<u64>,
    },
}

impl CopyState {
    /// Returns the epoch of the state that the copy could serve; none if it has no usable state.
    pub fn usable_epoch(self) -> Option<u64> {
        match self {
            Self::Blank => None,
            Self::Whole { epoch } => Some(epoch),
            Self::Joining { undo_epoch } => undo_epoch,
        }
    }

    /// Returns true for [`Self::Whole`].
    pub fn is_whole(self) -> bool {
        matches!(self, Self::Whole { .. })
    }
}

/// A point in the history of a volume. One process writes each epoch, so equal positions mean equal images.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition {
    /// The epoch.
    pub epoch: u64,
    /// The number of writes in that epoch.
    pub sequence: u64,
}
