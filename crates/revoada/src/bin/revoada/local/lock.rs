//! One `up` at a time in one folder.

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
        let failed = |error: &std::io::Error| CliError::file(format!("cannot lock {}", path.display()), error);
        let file = LockedFile::open(&path).map_err(|refusal| match refusal {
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
}
