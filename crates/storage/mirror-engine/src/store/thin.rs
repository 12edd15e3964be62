//! The space of a thin copy: its measurement, its ballast and its journal.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use revoada_mirror::{DiskSpace, Extent};
use rustix::fs::FallocateFlags;

use super::image::Image;
use crate::buffers::BLOCK_BYTES;
use crate::{ext4, folder};

/// The reserve is a twentieth of the disk, within these limits.
const RESERVE_BYTES_MIN: u64 = 128 << 20;
const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// Enough for the writes that were on their way when the disk filled, and for deleting files.
const BALLAST_BYTES: u64 = 32 << 20;
/// Smaller changes are not worth a message.
const STEP_BYTES: u64 = 1 << 20;
pub(super) const FIRST_BLOCK: Extent = Extent {
    offset: 0,
    length: BLOCK_BYTES as u64,
};

fn allocated_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.blocks() * 512)
}

/// Measures the copy in a folder, and gives it a ballast if it has none and the disk has room for one.
pub(crate) fn tend_space(folder: &Path) -> io::Result<DiskSpace> {
    let disk = rustix::fs::statvfs(folder)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    let reserve_bytes = (disk.f_blocks.saturating_mul(disk.f_frsize) / 20).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX);
    let ballast = folder.join(folder::BALLAST);
    if free_bytes >= reserve_bytes && !ballast.exists() {
        // A file system that cannot reserve keeps an empty one.
        let fill = |file| rustix::fs::fallocate(file, FallocateFlags::empty(), 0, BALLAST_BYTES);
        drop(File::create(ballast).map(fill));
    }
    let used_bytes = allocated_bytes(&folder::image_path(folder)) + allocated_bytes(&folder.join(folder::UNDO));
    Ok(DiskSpace {
        used_bytes: used_bytes - used_bytes % STEP_BYTES,
        free_bytes: free_bytes - free_bytes % STEP_BYTES,
        reserve_bytes,
    })
}

/// Returns false if the ballast was gone already.
pub(super) fn release_ballast(folder: &Path) -> bool {
    fs::remove_file(folder.join(folder::BALLAST)).is_ok()
}

/// Gives the whole journal its blocks, so that deleting a file needs no new space.
pub(super) fn allocate_journal(image: &Image) -> io::Result<()> {
    let extents = ext4::journal_extents(&image.read(FIRST_BLOCK)?);
    extents.into_iter().try_for_each(|extent| image.allocate(extent))
}
