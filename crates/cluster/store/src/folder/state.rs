//! `folder.json`: the format of a folder, its current generation, and a revision that it reached.

use serde::{Deserialize, Serialize};

use super::disk::{FolderHandle, WriteFailed};

/// The format that this version writes, and the newest that it reads.
pub(super) const FORMAT: u64 = 1;
/// The file.
pub(super) const FILE: &str = "folder.json";
/// The file while it is being written.
pub(super) const FILE_TEMPORARY: &str = "folder.json.tmp";
/// Prefix of the name of a generation's folder.
pub(super) const RESOURCES: &str = "resources-";

/// Content of `folder.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FolderState {
    /// The format of the whole folder.
    pub(super) format: u64,
    /// The current generation of files; every other is a leftover.
    pub(super) generation: u64,
    /// A revision that was reached; the files may contain a later one.
    pub(super) revision: u64,
}

impl FolderState {
    /// The state of a new folder.
    pub(super) const NEW: Self = Self {
        format: FORMAT,
        generation: 1,
        revision: revoada_core::keyspace::FIRST_REVISION,
    };

    /// Returns the name of the current generation's folder.
    pub(super) fn resources(&self) -> String {
        format!("{RESOURCES}{}", self.generation)
    }

    /// Replaces the file durably.
    pub(super) fn write(&self, root: &FolderHandle) -> Result<(), WriteFailed> {
        let mut bytes = serde_json::to_vec(self).expect("numbers always have a JSON form");
        bytes.push(b'\n');
        root.replace(FILE, FILE_TEMPORARY, &bytes)
    }
}
