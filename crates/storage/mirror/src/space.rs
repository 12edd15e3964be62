//! The space on the disk of a thin copy, and the moments at which it leaves and returns (ADR 0023).

/// The space of a thin copy and of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The space that the image and its undo log take.
    pub used_bytes: u64,
    /// The free space of the disk.
    pub free_bytes: u64,
    /// The part of the disk that volumes leave free for the node and for their own overshoot.
    pub reserve_bytes: u64,
}

impl DiskSpace {
    /// Returns the space by which the volume may grow.
    pub(crate) fn room_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }

    /// Returns true if half of the reserve is gone, so that the copy should leave.
    pub(crate) fn is_short(self) -> bool {
        self.free_bytes < self.reserve_bytes / 2
    }

    /// Returns true if the disk has room for an image of this size. That allows for a volume that has overshot its limit a
    /// little, but not for so much that the copy would leave again.
    pub(crate) fn fits(self, used_bytes: u64) -> bool {
        used_bytes.saturating_add(self.reserve_bytes / 4 * 3) <= self.used_bytes + self.free_bytes
    }

    /// Returns the free space at which a resync that begins now gives up. One that begins on a short disk will release
    /// space, but may have to write a little first.
    pub(crate) fn resync_floor_bytes(self) -> u64 {
        (self.free_bytes.saturating_sub(self.reserve_bytes / 4)).min(self.reserve_bytes / 2)
    }

    /// Returns the problem of a copy that leaves.
    pub(crate) fn shortage(self) -> String {
        format!(
            "its disk has only {} MiB free; free some space there",
            self.free_bytes >> 20
        )
    }
}
