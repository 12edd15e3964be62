//! The properties by which a reader notices that a file was changed or replaced.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

/// Identifies the version of a file. Its modification time alone does not: a rename keeps it, and reproducible packages
/// have the same one for all files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    /// Time of its last modification.
    pub modified: SystemTime,
    /// Its length.
    pub bytes: u64,
    /// Its number in the file system.
    pub inode: u64,
}

impl FileStamp {
    /// Reads the stamp of a file.
    ///
    /// # Errors
    /// The file's metadata cannot be read.
    pub fn of(file: &Path) -> io::Result<Self> {
        let found = fs::metadata(file)?;
        Ok(Self {
            modified: found.modified()?,
            bytes: found.len(),
            inode: found.ino(),
        })
    }
}
