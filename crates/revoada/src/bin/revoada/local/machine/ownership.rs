//! The owner of a node's files. `init` and `join` run as root, but the unit may run the node as another user.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use crate::failure::CliError;

/// Gives root's files among `entries` to the owner of their folder.
pub fn give_to_folder_owner(folder: &Path, entries: &[PathBuf]) -> Result<(), CliError> {
    let Some(owner) = fs::metadata(folder).ok().filter(|found| found.uid() != 0) else {
        return Ok(());
    };
    for path in entries {
        give(path, &owner)
            .map_err(|error| CliError::file(format!("cannot change the owner of {}", path.display()), &error))?;
    }
    Ok(())
}

fn give(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    // The folder's owner can replace an entry at any time, and must not gain a file elsewhere through a link.
    let is_roots_file = |found: fs::Metadata| found.is_file() && found.uid() == 0 && found.nlink() == 1;
    if !fs::symlink_metadata(path).is_ok_and(is_roots_file) {
        return Ok(());
    }
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if is_roots_file(file.metadata()?) {
        fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        file.sync_all()?;
    }
    Ok(())
}
