//! Errors of opening a folder.

use std::io;
use std::path::PathBuf;

use revoada_core::error::ErrorKind;

use crate::error::BoxedCause;

/// Error of opening a folder. Nothing in the folder was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenFolderError {
    /// A file or folder cannot be used.
    #[error("{} cannot be {did}", path.display())]
    File {
        /// The file or folder.
        path: PathBuf,
        /// The attempted operation as a participle: `opened`, `read`, `written`, …
        did: &'static str,
        /// Error of that operation.
        #[source]
        source: io::Error,
    },
    /// Another process uses the folder.
    #[error("{} is in use by {owner}", path.display())]
    InUse {
        /// The folder.
        path: PathBuf,
        /// The process that uses it: `process 4711`.
        owner: String,
    },
    /// The folder belongs to another user.
    #[error("{} belongs to user {owner}, and this process runs as user {user}", path.display())]
    OtherUser {
        /// The folder.
        path: PathBuf,
        /// The user id of its owner.
        owner: u32,
        /// The user id of this process.
        user: u32,
    },
    /// The folder contains other files.
    #[error("{} is not empty and holds no revoada resources; use an empty folder, or a new one", path.display())]
    NotOurs {
        /// The folder.
        path: PathBuf,
    },
    /// A newer version of revoada wrote the folder.
    #[error("{} has format {found}, and this version of revoada reads up to {known}; use a newer one", path.display())]
    NewerFormat {
        /// The folder.
        path: PathBuf,
        /// Its format.
        found: u64,
        /// The newest format that this version reads.
        known: u64,
    },
    /// A file or folder was changed or damaged.
    #[error("{} is damaged, or was edited: {what}; undo the edit, or restore a backup", path.display())]
    Damaged {
        /// The file or folder.
        path: PathBuf,
        /// The difference that was found.
        what: String,
        /// Error of the component that found it, if another one did.
        #[source]
        source: Option<BoxedCause>,
    },
    /// A symlink, a pipe or a device is where a file or folder is expected.
    #[error("{} is a symlink, a pipe or a device instead of a plain file or folder; remove it", path.display())]
    NotPlain {
        /// The file or folder.
        path: PathBuf,
    },
}

impl OpenFolderError {
    /// Returns the condition, for callers that branch.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::File { source, .. } => match source.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::Exhausted,
                io::ErrorKind::PermissionDenied => ErrorKind::Denied,
                _ => ErrorKind::Unavailable,
            },
            Self::InUse { .. } => ErrorKind::Unavailable,
            Self::OtherUser { .. } => ErrorKind::Denied,
            Self::NotOurs { .. } | Self::Damaged { .. } | Self::NotPlain { .. } => ErrorKind::Invalid,
            Self::NewerFormat { .. } => ErrorKind::Unsupported,
        }
    }
}
