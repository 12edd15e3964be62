//! A mounted thin volume: the limit of its free space, and the return of deleted space to the disks.
//!
//! The file system is as large as a disk. ext4 keeps `reserved_clusters` from everybody, also from root, so that number
//! makes its free space the room that the copies' disks really have.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::buffers::BLOCK_BYTES;
use crate::control::{Request, ask};
use crate::error::Doing as _;
use crate::{folder, system};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The kernel's own reserve, for the metadata of writes that it has accepted.
const RESERVED_BLOCKS_MIN: u64 = 4096;
/// The range that is trimmed at once. An unmount or a resync does not have to wait for more.
const TRIM_STEP_BYTES: u64 = 4 << 30;
/// The room below which every deleted MiB is returned at once.
const SHORT_ROOM_BYTES: u64 = 1 << 30;

/// The open root of a mounted volume. It keeps the volume mounted, so it is short-lived.
struct MountedRoot {
    root: File,
    /// The folder of its settings in sysfs.
    settings: PathBuf,
}

impl MountedRoot {
    /// Fails if nothing is mounted: the folder beneath the mount belongs to the node's own file system.
    fn open(folder: &Path) -> io::Result<Self> {
        let root = File::open(folder.join(folder::MOUNT))?;
        let device = root.metadata()?.dev();
        if device == folder.metadata()?.dev() {
            return Err(io::Error::other("the volume is not mounted"));
        }
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let block_device = fs::read_link(format!("/sys/dev/block/{major}:{minor}"))?;
        let settings = Path::new("/sys/fs/ext4").join(block_device.file_name().ok_or(io::ErrorKind::NotFound)?);
        Ok(Self { root, settings })
    }
}

/// Limits the free space of a mounted volume to the room of its copies. It does not wait for the volume.
///
/// Returns the bytes that the volume has written to its device. `written_before` is the result of the last call.
pub(crate) fn limit(folder: &Path, room_bytes: u64, written_before: Option<u64>) -> io::Result<u64> {
    let set = || -> io::Result<u64> {
        let MountedRoot { root, settings } = MountedRoot::open(folder)?;
        let unwritten = fs::read_to_string(settings.join("delayed_allocation_blocks"))?;
        let unwritten: u64 = unwritten.trim().parse().map_err(io::Error::other)?;
        let volume = rustix::fs::fstatvfs(&root)?;
        let written_bytes = (volume.f_blocks - volume.f_bfree).saturating_sub(unwritten) * BLOCK;
        // The volume counts unwritten data as used already, but the disks do not. Their last measurement may also lack the
        // newest writes.
        let unmeasured_bytes = written_before.map_or(0, |before| written_bytes.saturating_sub(before));
        let room = (room_bytes.saturating_sub(unmeasured_bytes) / BLOCK).saturating_sub(unwritten);
        let reserved = volume.f_bfree.saturating_sub(room).max(RESERVED_BLOCKS_MIN);
        fs::write(settings.join("reserved_clusters"), reserved.to_string())?;
        Ok(written_bytes)
    };
    set().doing("limit the free space of a volume without a size, which needs a writable /sys")
}

/// Discards the free blocks of a mounted volume. It stops for a resync, whose undo log would keep them.
pub(crate) fn trim(folder: &Path) -> io::Result<()> {
    // Blocks are free only once the journal has committed their release.
    rustix::fs::syncfs(MountedRoot::open(folder)?.root)?;
    for offset in (0..).map(|step| step * TRIM_STEP_BYTES) {
        let (status, _) = ask(folder, &Request::Status)?;
        if !status.report.resyncs.is_empty() {
            return Err(io::Error::other("a copy is joining"));
        }
        if offset >= status.mounted_size_bytes {
            break;
        }
        match system::trim(&MountedRoot::open(folder)?.root, offset, TRIM_STEP_BYTES) {
            // The file system ends before its device.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => break,
            trimmed => trimmed.doing("trim the volume")?,
        }
    }
    Ok(())
}

/// Returns true if a trim is worth its cost. `deleted_bytes` is the growth, since the last one, of the space that the image
/// takes beyond the volume's files.
pub(crate) fn is_trim_due(since_last: Duration, deleted_bytes: i64, room_bytes: u64, lacks_a_copy: bool) -> bool {
    // A copy may be absent because the data does not fit.
    let is_urgent = room_bytes < SHORT_ROOM_BYTES || lacks_a_copy;
    let (seconds, deleted_mib) = (since_last.as_secs(), deleted_bytes >> 20);
    seconds >= 3_600 || (seconds >= 60 && deleted_mib >= 64) || (is_urgent && seconds >= 3 && deleted_mib >= 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_beneath_the_mount_is_never_limited() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join(folder::MOUNT)).unwrap();
        let error = MountedRoot::open(folder.path()).err().unwrap();
        assert_eq!(error.to_string(), "the volume is not mounted");
    }

    #[test]
    fn deleted_space_is_returned_sooner_when_it_is_needed() {
        let is_due = |seconds, deleted_mib: i64, room_gib: u64, lacks_a_copy| {
            is_trim_due(
                Duration::from_secs(seconds),
                deleted_mib << 20,
                room_gib << 30,
                lacks_a_copy,
            )
        };
        assert!(is_due(3_600, 0, 9, false) && is_due(60, 64, 9, false));
        assert!(!is_due(59, 64, 9, false) && !is_due(60, 63, 9, false) && !is_due(60, 0, 0, true));
        assert!(is_due(3, 4, 0, false) && is_due(3, 4, 9, true));
    }
}
