//! Backups: verified snapshots in a folder, of which a limited number is kept.
//!
//! A backup is a snapshot file. It is written under a temporary name, synced, read back from the disk and checked for
//! everything that a restore would refuse. Only then is it renamed, so each file with the name of a backup was valid
//! when it got that name, and only then are older backups deleted. Rejected: renaming it before the check. A process
//! that is killed in between would leave a file that looks like the newest backup and may not be one.
//!
//! Several writers may share a folder. The names of a writer's files contain the cluster's identity and its own name.
//! It looks at no other files, and so can neither count nor delete those of another writer.

mod name;
mod periodic;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use revoada_attest::Digest;
use revoada_core::error::ErrorKind;
use revoada_core::snapshot::SnapshotInspection;
use revoada_store::{StoreError, verify_snapshot};
use revoada_system::durable_file::{DurableFile, sync_folder};

pub use name::BackupName;
pub(crate) use periodic::keep_while_replicated;
pub(crate) use periodic::of;
pub use periodic::{BackupBackoff, BackupStatus, keep, next_due_ms};

/// Size of the buffer for writing and verifying a backup.
const BUFFER_BYTES: usize = 256 * 1024;

/// A backup could not be made. Existing backups are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The folder, or a file in it, cannot be used.
    #[error("cannot {verb} {}", path.display())]
    File {
        /// The operation, as a verb.
        verb: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The file system's error.
        #[source]
        source: io::Error,
    },
    /// The file that was read back from the disk would be refused by a restore.
    #[error("the backup that was written to {} cannot be restored, and was deleted", folder.display())]
    NotWhole {
        /// The folder.
        folder: PathBuf,
        /// The first problem with it.
        #[source]
        source: StoreError,
    },
    /// The cluster could not provide a snapshot.
    #[error("the cluster cannot provide a snapshot")]
    NoSnapshot(#[source] StoreError),
    /// The task that made the backup was cancelled or panicked.
    #[error("the backup was cancelled: {0}")]
    GivenUp(String),
}

impl BackupError {
    /// Classifies the error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::File { source, .. } => match source.kind() {
                io::ErrorKind::PermissionDenied => ErrorKind::Denied,
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::Exhausted,
                _ => ErrorKind::Unavailable,
            },
            Self::NotWhole { .. } | Self::GivenUp(_) => ErrorKind::Unavailable,
            Self::NoSnapshot(source) => source.kind(),
        }
    }

    /// Suggests a remedy, if one is known.
    pub fn hint(&self) -> Option<&'static str> {
        let Self::File { source, .. } = self else { return None };
        match source.kind() {
            io::ErrorKind::NotFound => Some("create it first (`mkdir -p`), or mount its disk"),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Some("free space on that disk, or keep fewer backups; the existing ones are unchanged")
            }
            _ => None,
        }
    }
}

/// Creates the folder at `path` if its parent exists. Returns true if the folder was missing. Call this before the
/// first backup and not before each: a folder that disappears later may be a disk that is not mounted.
///
/// # Errors
/// The parent does not exist, or the folder cannot be created.
pub fn make_folder(path: &Path) -> Result<bool, BackupError> {
    // Syncs the parent, so that a power failure cannot remove the folder together with the first backup.
    let made = fs::create_dir(path).and_then(|()| sync_folder(&path.join("..")));
    match made {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(source) => Err(BackupError::File {
            verb: "create",
            path: path.to_owned(),
            source,
        }),
    }
}

/// A folder of backups, as seen by one writer for one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFolder {
    path: PathBuf,
    prefix: String,
}

/// A backup that was written and verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The file.
    pub file: PathBuf,
    /// Time of the backup in milliseconds since 1970, rounded down to a second.
    pub taken_ms: u64,
    /// Summary of its contents.
    pub inspection: SnapshotInspection,
}

impl BackupFolder {
    /// Creates it for backups that `writer` makes of the cluster with this name and identity. Does not access the file
    /// system.
    pub fn new(path: impl Into<PathBuf>, cluster: &str, identity: &Digest, writer: &str) -> Self {
        Self {
            path: path.into(),
            prefix: name::prefix(cluster, identity, writer),
        }
    }

    /// Path of the folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Lists this writer's backups, the oldest first. Each was valid when it got its name.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn backups(&self) -> Result<Vec<BackupName>, BackupError> {
        let mut backups: Vec<_> = self.names()?.iter().filter_map(|name| self.parse(name)).collect();
        backups.sort();
        Ok(backups)
    }

    /// Path of a backup.
    pub fn file(&self, name: &BackupName) -> PathBuf {
        self.path.join(name.render(&self.prefix))
    }

    /// Begins a backup, and deletes unfinished files that dead processes of this writer left.
    ///
    /// # Errors
    /// The folder cannot be read or written to.
    pub fn begin(&self) -> Result<UnfinishedBackup, BackupError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        self.remove_abandoned()?;
        let failed = |source| BackupError::File {
            verb: "write to",
            path: self.path.clone(),
            source,
        };
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let part = format!(".{}{}-{number}{}", self.prefix, std::process::id(), name::PART);
            let path = self.path.join(part);
            let file = match options.open(&path) {
                // A process in another container can have the same id.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                opened => opened.map_err(failed)?,
            };
            // Locked while it is written: an unlocked file was left by a dead process. Until now, another process of
            // this writer could take this one for such a file, and delete it.
            match file.try_lock() {
                Ok(()) if is_at(&file, &path) => {
                    return Ok(UnfinishedBackup {
                        folder: self.clone(),
                        file: DurableFile::adopt(file, &path, &path).map_err(failed)?,
                    });
                }
                Ok(()) | Err(fs::TryLockError::WouldBlock) => {}
                Err(fs::TryLockError::Error(source)) => {
                    remove(&path)?;
                    return Err(failed(source));
                }
            }
        }
    }

    /// Deletes the oldest of this writer's backups until `keep` are left, at least one. Never deletes `newest`, which
    /// was verified just now, even if it is the oldest by name.
    ///
    /// # Errors
    /// A backup could not be deleted; those before it were.
    pub fn prune(&self, keep: usize, newest: &Backup) -> Result<Vec<PathBuf>, BackupError> {
        let backups = self.backups()?;
        let surplus = backups.len().saturating_sub(keep.max(1));
        let mut deleted = Vec::new();
        for name in backups.into_iter().take(surplus) {
            let file = self.file(&name);
            if file == newest.file {
                // If the clock was set back, the newest can be the oldest by name.
                continue;
            }
            remove(&file)?;
            deleted.push(file);
        }
        if !deleted.is_empty() {
            self.sync()?;
        }
        Ok(deleted)
    }

    fn names(&self) -> Result<Vec<String>, BackupError> {
        let failed = |source| BackupError::File {
            verb: "read",
            path: self.path.clone(),
            source,
        };
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(failed)? {
            // Names that are not UTF-8 are not ours.
            names.extend(entry.map_err(failed)?.file_name().into_string());
        }
        Ok(names)
    }

    fn parse(&self, name: &str) -> Option<BackupName> {
        BackupName::parse(name, &self.prefix)
    }

    fn remove_abandoned(&self) -> Result<(), BackupError> {
        let began = format!(".{}", self.prefix);
        for name in self.names()? {
            if !name.starts_with(&began) || !name.ends_with(name::PART) {
                continue;
            }
            let path = self.path.join(name);
            // Locked until it is deleted, so that no process can begin to write it meanwhile.
            if let Ok(file) = File::open(&path)
                && file.try_lock().is_ok()
            {
                remove(&path)?;
            }
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), BackupError> {
        sync_folder(&self.path).map_err(|source| BackupError::File {
            verb: "sync",
            path: self.path.clone(),
            source,
        })
    }
}

/// Returns true if `path` is still the name of this file.
fn is_at(file: &File, path: &Path) -> bool {
    let id = |found: fs::Metadata| (found.dev(), found.ino());
    let found = fs::metadata(path).map(id);
    found.is_ok_and(|found| file.metadata().map(id).is_ok_and(|own| own == found))
}

fn remove(path: &Path) -> Result<(), BackupError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(()),
        // Another process has deleted it first.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(BackupError::File {
            verb: "delete",
            path: path.to_owned(),
            source,
        }),
    }
}

/// A backup that is being written. Its file is deleted if it is dropped before [`Self::finish`]. A lock on the
/// file shows other processes that it is being written.
#[derive(Debug)]
pub struct UnfinishedBackup {
    folder: BackupFolder,
    file: DurableFile,
}

impl UnfinishedBackup {
    /// Syncs the file, reads it back, checks all of it, and gives it the name of a backup that was taken at `now_ms`.
    /// Blocks.
    ///
    /// # Errors
    /// The snapshot is not valid, or the disk failed. The file is deleted in both cases.
    pub fn finish(self, now_ms: u64) -> Result<Backup, BackupError> {
        let Self {
            folder,
            file: unfinished,
        } = self;
        let failed = |verb, source| BackupError::File {
            verb,
            path: folder.path.clone(),
            source,
        };
        unfinished
            .file()
            .sync_all()
            .map_err(|source| failed("write to", source))?;
        let written = File::open(unfinished.temporary_path()).map_err(|source| failed("read back from", source))?;
        // Drops the file from the page cache, so that it is read from the disk. On file systems without support for
        // that, it is read from memory.
        let _ = rustix::fs::fadvise(&written, 0, None, rustix::fs::Advice::DontNeed);
        let mut source = io::BufReader::with_capacity(BUFFER_BYTES, written);
        let verified = verify_snapshot(&mut source).map_err(|source| BackupError::NotWhole {
            folder: folder.path.clone(),
            source,
        })?;
        let inspection = verified.inspection;
        let name = BackupName::new(now_ms, inspection.revision);
        let file = folder.file(&name);
        unfinished
            .commit_as(&file)
            .map_err(|source| failed("write to", source))?;
        Ok(Backup {
            file,
            taken_ms: name.taken_ms(),
            inspection,
        })
    }
}

impl Write for UnfinishedBackup {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests;
