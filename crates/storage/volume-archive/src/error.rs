//! The failures of packing and unpacking.

use std::error::Error as _;
use std::io;

use serde::{Deserialize, Serialize};

/// The most characters of a path in a message.
const PATH_CHARS_MAX: usize = 200;

/// The reason why a volume was not packed or unpacked. Messages quote paths, which containers and archives choose.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// An operation on a file of the volume failed.
    #[error("cannot {action} {path:?}")]
    File {
        /// The operation, as a verb.
        action: &'static str,
        /// The path from the volume's root.
        path: String,
        /// The system's reason.
        source: io::Error,
    },
    /// The file with this path changed or vanished.
    #[error("{0:?} changed or vanished while the volume was read")]
    Changed(String),
    /// A file changed before or after its own turn.
    #[error("files changed while the volume was read, so they may not fit together")]
    NoInstant,
    /// An entry of the archive is not accepted.
    #[error("the archive's entry {path:?} {reason}")]
    Refused {
        /// Its path.
        path: String,
        /// The rest of the sentence.
        reason: &'static str,
    },
    /// The bytes are not those of a tar archive.
    #[error("this is not a valid tar archive: {0}")]
    Invalid(&'static str),
    /// The archive is compressed by this program.
    #[error("the archive is compressed with {0}; pipe it through `{0} -d`")]
    Compressed(&'static str),
    /// The archive lacks its end.
    #[error("the archive ends early")]
    Truncated,
    /// The archive cannot be read or written.
    #[error("the transfer of the archive failed")]
    Stream(#[source] io::Error),
    /// The other end of a stream has failed.
    #[error(transparent)]
    Sender(ArchiveFailure),
    /// The digests of the original and the copy differ.
    #[error("the copy differs from the original; the file system may not store the same owners, modes or attributes")]
    Differs,
}

/// An [`ArchiveError`] with its causes, on its way to another process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ArchiveFailure {
    /// The error and its causes.
    pub message: String,
    /// The cause is a file that changed or vanished.
    pub is_change: bool,
}

impl From<ArchiveError> for ArchiveFailure {
    fn from(error: ArchiveError) -> Self {
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        Self {
            message: causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")),
            is_change: matches!(error, ArchiveError::Changed(_) | ArchiveError::NoInstant),
        }
    }
}

/// Returns a path for a message.
pub(crate) fn shown(path: &[u8]) -> String {
    let path = if path.is_empty() { b"." } else { path };
    String::from_utf8_lossy(path).chars().take(PATH_CHARS_MAX).collect()
}

/// Returns the conversion for the error of an operation on a file.
pub(crate) fn failed<E: Into<io::Error>>(action: &'static str, path: &[u8]) -> impl Fn(E) -> ArchiveError {
    move |source| ArchiveError::File {
        action,
        path: shown(path),
        source: source.into(),
    }
}

pub(crate) fn refused(path: &[u8], reason: &'static str) -> ArchiveError {
    let path = shown(path);
    ArchiveError::Refused { path, reason }
}

/// Converts the error of reading an archive.
pub(crate) fn unreadable(error: io::Error) -> ArchiveError {
    match error.downcast::<ArchiveFailure>() {
        Ok(failure) => ArchiveError::Sender(failure),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => ArchiveError::Truncated,
        Err(error) => ArchiveError::Stream(error),
    }
}
