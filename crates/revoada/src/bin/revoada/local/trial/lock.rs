//! One `up` at a time in one folder.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use revoada_core::error::ErrorKind;
use revoada_store::locked_file::{LockRefusal, LockedFile};

use super::folder::LocalClusterFolder;
use crate::failure::CliError;

/// Held while an `up` runs; the system lets go of it when the process ends, however it ends.
#[derive(Debug)]
pub struct UpLock {
    _file: LockedFile,
}

impl UpLock {
    /// Takes the lock; the error names the process that has it.
    pub fn take(folder: &LocalClusterFolder) -> Result<Self, CliError> {
        let path = folder.lock();
        let failed = |error: &io::Error| CliError::file(format!("cannot lock {}", path.display()), error);
        let file = open_privately(&path).map_err(|error| failed(&error))?;
        let file = LockedFile::take(file).map_err(|refusal| match refusal {
            LockRefusal::Held { owner } => {
                let holder = match owner.as_str() {
                    "" => String::new(),
                    pid => format!(" (process {pid})"),
                };
                CliError::new(
                    ErrorKind::Conflict,
                    format!("another `revoada up` is running in {}{holder}", folder.root().display()),
                )
                .hint(
                    "if it runs in a terminal, press Ctrl-C there and run this command again: the data stays; \
                     `revoada apply -f FILE` changes the declaration while it runs",
                )
            }
            LockRefusal::Failed(error) => failed(&error),
        })?;
        let written = file.write_owner(&std::process::id().to_string());
        written.map_err(|error| failed(&error))?;
        Ok(Self { _file: file })
    }
}

/// Opens a file that only its owner can open: whoever can read a file can also hold its lock (flock(2)).
fn open_privately(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(path)?;
    // Earlier versions created it for all to read. Some file systems have no modes, and `up` works there too.
    drop(file.set_permissions(Permissions::from_mode(0o600)));
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_up_fails_with_the_pid_of_the_lock_holder_until_the_lock_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let folder = LocalClusterFolder::new(dir.path()).unwrap();
        let held = UpLock::take(&folder).unwrap();
        let error = UpLock::take(&folder).unwrap_err();
        assert_eq!(error.code(), 6);
        assert!(
            error.failure.message.contains(&std::process::id().to_string()),
            "{error:?}"
        );
        drop(held);
        UpLock::take(&folder).unwrap();
    }

    #[test]
    fn only_the_owner_can_open_the_lock_even_if_an_earlier_version_created_it() {
        let dir = tempfile::tempdir().unwrap();
        let folder = LocalClusterFolder::new(dir.path()).unwrap();
        for _ in ["a new file", "a file for all to read"] {
            UpLock::take(&folder).unwrap();
            assert_eq!(folder.lock().metadata().unwrap().permissions().mode() & 0o777, 0o600);
            std::fs::set_permissions(folder.lock(), Permissions::from_mode(0o644)).unwrap();
        }
    }
}
