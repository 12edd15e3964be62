//! The lock of a log folder: one owner at a time.

use std::path::Path;

use revoada_store::locked_file::{LockRefusal, LockedFile};

use super::error::LogOpenError;

/// Locks the folder until the result is dropped.
pub(super) fn lock_folder(folder: &Path) -> Result<LockedFile, LogOpenError> {
    let path = folder.join("LOCK");
    let failed = |source| LogOpenError::of("lock", &path, source);
    let lock = LockedFile::open(&path).map_err(|refusal| match refusal {
        LockRefusal::Held { owner } => LogOpenError::Locked {
            folder: folder.to_owned(),
            owner: owner.parse().ok(),
        },
        LockRefusal::Failed(source) => failed(source),
    })?;
    lock.write_owner(&std::process::id().to_string()).map_err(failed)?;
    Ok(lock)
}
