//! The nodes that run on this machine: its own (`machine`), those of the cluster of `up` (`trial`), and what both need.

pub mod machine;
pub mod ports;
#[expect(
    unsafe_code,
    reason = "a process is waited for by its descriptor, which tokio takes on trust"
)]
pub mod process;
#[expect(
    unsafe_code,
    reason = "what runs between fork and exec cannot be checked by the compiler"
)]
pub mod spawn;
pub mod tasks;
pub mod trial;

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::failure::CliError;

/// Returns the absolute path of the folder `dir`, which need not exist.
fn absolute_folder(dir: &Path) -> Result<PathBuf, CliError> {
    let found = match fs::canonicalize(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => std::path::absolute(dir),
        found => found,
    };
    found.map_err(|error| CliError::file(format!("cannot use the folder {}", dir.display()), &error))
}
