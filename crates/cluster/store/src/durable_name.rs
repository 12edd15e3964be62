//! Makes the name of a new file or folder durable.
//!
//! A name is stored in the parent folder, so a sync of the file does not cover it. Rejected:
//! `revoada_system::durable_file`, which would bring TLS and HTTP into this crate.

use std::fs::File;
use std::io;
use std::path::Path;

/// Syncs the folder that contains `path`.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."));
    File::open(folder)?.sync_all()
}
