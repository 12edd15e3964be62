//! Files that have one owner at a time.
//!
//! The kernel holds the lock (`flock`), and releases it however the process ends. A file may name its owner, but only for
//! people. Rejected: the process id as the lock. `kill -9` leaves it behind, and another process may have that id by then.

use std::fs::{File, TryLockError};
use std::io::{self, Read as _};
use std::ops::Deref;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The most bytes that are read of an owner's name.
const OWNER_BYTES_MAX: u64 = 512;

/// A file that is locked until this is dropped.
#[derive(Debug)]
pub struct LockedFile(File);

/// The reason that a file was not locked.
#[derive(Debug)]
pub enum LockRefusal {
    /// Another owner has it.
    Held {
        /// The first line of the file; empty if the owner has not written its name yet.
        owner: String,
    },
    /// It cannot be opened or locked.
    Failed(io::Error),
}

impl LockedFile {
    /// Opens or creates a file, and locks it without waiting.
    pub fn open(path: &Path) -> Result<Self, LockRefusal> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        Self::take(options.open(path).map_err(LockRefusal::Failed)?)
    }

    /// Locks a file that has just been opened, without waiting.
    pub fn take(file: File) -> Result<Self, LockRefusal> {
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::Error(error)) => Err(LockRefusal::Failed(error)),
            Err(TryLockError::WouldBlock) => {
                let mut text = String::new();
                file.take(OWNER_BYTES_MAX).read_to_string(&mut text).unwrap_or_default();
                let owner = text.lines().next().unwrap_or_default().trim().to_owned();
                Err(LockRefusal::Held { owner })
            }
        }
    }

    /// Replaces the content with the name of the owner.
    pub fn write_owner(&self, owner: &str) -> io::Result<()> {
        self.0.set_len(0)?;
        self.0.write_all_at(format!("{owner}\n").as_bytes(), 0)
    }
}

impl Deref for LockedFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread is starting shares the file until its `exec` (flock(2)).
        drop(self.0.unlock());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner_of(path: &Path) -> Option<String> {
        match LockedFile::open(path) {
            Ok(_) => None,
            Err(LockRefusal::Held { owner }) => Some(owner),
            Err(LockRefusal::Failed(error)) => panic!("{error}"),
        }
    }

    #[test]
    fn a_second_owner_is_refused_with_the_name_of_the_first() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        let lock = LockedFile::open(&path).unwrap();
        assert_eq!(owner_of(&path).unwrap(), "");
        lock.write_owner("a longer name").unwrap();
        lock.write_owner("17").unwrap();
        assert_eq!(owner_of(&path).unwrap(), "17");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "17\n");
    }

    #[test]
    fn a_dropped_lock_is_free_while_a_child_still_shares_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        let lock = LockedFile::open(&path).unwrap();
        let _as_after_a_fork = lock.try_clone().unwrap();
        drop(lock);
        assert_eq!(owner_of(&path), None);
    }
}
