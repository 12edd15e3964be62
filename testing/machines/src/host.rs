//! The machine on which the tests run: its programs, its user and its cache.

use std::path::PathBuf;

use anyhow::{Context, Result};

/// The user's cache folder of this project; not made yet.
pub fn cache() -> Result<PathBuf> {
    let base = match std::env::var_os("XDG_CACHE_HOME").filter(|value| !value.is_empty()) {
        Some(base) => PathBuf::from(base),
        None => {
            PathBuf::from(std::env::var_os("HOME").context("neither XDG_CACHE_HOME nor HOME is set")?).join(".cache")
        }
    };
    Ok(base.join("revoada"))
}

/// Returns true if a program is where root finds it.
pub fn is_there(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/lib/cni"].map(Into::into));
    folders.into_iter().any(|folder| folder.join(program).is_file())
}

/// Returns true if this process may change the machine.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
