//! The group of cgroup v2 that holds all processes of a machine with a systemd.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result};

use crate::wait_until;

const END_LIMIT: Duration = Duration::from_secs(90);

/// Returns the group that a machine's script has named in the machine's folder.
pub fn named_in(folder: &Path) -> Result<PathBuf> {
    let name = fs::read_to_string(folder.join("cgroup")).context("the machine has no control group")?;
    Ok(PathBuf::from(name.trim()))
}

/// Kills all processes of a group at once, and removes it and those below it when they have ended.
pub fn kill_and_remove(group: &Path) -> Result<()> {
    // It may be gone, after an earlier boot.
    drop(fs::write(group.join("cgroup.kill"), "1"));
    wait_until(&format!("{} is removed", group.display()), END_LIMIT, || {
        if group.exists() {
            remove(group)?;
        }
        Ok(())
    })
}

fn remove(group: &Path) -> io::Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    fs::remove_dir(group)
}
