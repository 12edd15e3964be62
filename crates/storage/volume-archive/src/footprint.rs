//! Counts the inodes and blocks that the files of a volume need on ext4, whatever file system they are on now.
//!
//! The result is a lower bound: it leaves out the blocks of long lists of names, and those of large extended attributes.

use std::collections::BTreeSet;
use std::ffi::CStr;
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{self, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::error::ArchiveError;
use crate::pack::{data_extents, reopen};
use crate::survey::{open_root, walk};

/// The size of a block of ext4.
const EXT4_BLOCK_BYTES: u64 = 4096;
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;
/// The longest target of a symbolic link that ext4 stores in the inode.
const INLINE_TARGET_BYTES_MAX: u64 = 59;

/// The room that files need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesFootprint {
    /// Number of files, folders and symbolic links. The names of one file count once.
    pub inodes: u64,
    /// Number of blocks of 4 KiB, without holes.
    pub blocks: u64,
}

/// Measures the files below a folder without reading them. They may change meanwhile.
///
/// # Errors
/// A folder cannot be read.
pub fn footprint(root: &Path) -> Result<FilesFootprint, ArchiveError> {
    let (mut footprint, mut linked) = (FilesFootprint::default(), BTreeSet::new());
    walk(open_root(root)?, b".", 0, &[], &mut |folder, name, stat| {
        let kind = FileType::from_raw_mode(stat.st_mode);
        if !kind.is_dir() && stat.st_nlink > 1 && !linked.insert((stat.st_dev, stat.st_ino)) {
            return Ok(());
        }
        footprint.blocks += match kind {
            FileType::RegularFile => data_blocks(folder, name, stat)?,
            FileType::Directory => 1,
            FileType::Symlink => u64::from(stat.st_size.cast_unsigned() > INLINE_TARGET_BYTES_MAX),
            FileType::Fifo => 0,
            _ => return Ok(()),
        };
        footprint.inodes += 1;
        Ok(())
    })?;
    Ok(footprint)
}

fn data_blocks(folder: BorrowedFd<'_>, name: &CStr, stat: &Stat) -> Result<u64, Errno> {
    let size = stat.st_size.cast_unsigned();
    let stored_bytes = u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(SECTOR_BYTES);
    if stored_bytes >= size {
        return Ok(size.div_ceil(EXT4_BLOCK_BYTES));
    }
    // It has holes, or its file system compresses it. A container may have replaced it by a device meanwhile.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = fs::openat(folder, name, flags, Mode::empty())?;
    if !FileType::from_raw_mode(fs::fstat(&handle)?.st_mode).is_file() {
        return Ok(0);
    }
    let extents = data_extents(&File::from(reopen(&handle)?), size)?;
    let lengths = extents.iter().map(|extent| extent.end - extent.start);
    Ok(lengths.map(|length| length.div_ceil(EXT4_BLOCK_BYTES)).sum())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn small_files_take_whole_blocks_and_holes_and_further_names_take_none() {
        let volume = tempfile::tempdir().unwrap();
        let at = |name: &str| volume.path().join(name);
        std::fs::create_dir(at("below")).unwrap();
        std::fs::write(at("empty"), "").unwrap();
        std::fs::write(at("byte"), "x").unwrap();
        std::fs::write(at("below/two-blocks"), [1; 4097]).unwrap();
        std::fs::hard_link(at("below/two-blocks"), at("again")).unwrap();
        File::create(at("hole")).unwrap().set_len(1 << 30).unwrap();
        symlink("byte", at("short")).unwrap();
        symlink("x".repeat(60), at("long")).unwrap();
        assert_eq!(
            footprint(volume.path()).unwrap(),
            FilesFootprint { inodes: 7, blocks: 5 }
        );
    }
}
