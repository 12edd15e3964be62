//! The file by which a fenced node remembers its session.
//!
//! It exists from the moment before the node asks for its first session until it is released. While it exists, the node
//! gives its machine no work before the leader has agreed: after a boot, that work may run elsewhere by now.

use std::io::{self, ErrorKind};
use std::path::Path;

use revoada_mesh::files::{NodeFileSystem, read_whole, replace_durably};
use serde::{Deserialize, Serialize};

/// Its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FenceNote {
    /// Identifies the boot of the machine in which the session began. Nothing of it runs after another boot.
    pub boot: String,
    /// The session; none before the leader has granted the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<u64>,
    /// The node has asked the leader to release it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
}

/// Reads the file; none if there is none.
pub(super) fn read(files: &dyn NodeFileSystem, path: &Path) -> io::Result<Option<FenceNote>> {
    match read_whole(files, path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
    }
}

/// Writes the file durably, or removes it. Blocks.
pub(super) fn write(files: &dyn NodeFileSystem, path: &Path, note: Option<&FenceNote>) -> io::Result<()> {
    match note {
        Some(note) => replace_durably(files, path, &serde_json::to_vec(note)?),
        // If it comes back after a crash, the node asks for a session and is released again.
        None => files.remove(path),
    }
}
