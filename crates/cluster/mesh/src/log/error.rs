//! Errors of the log, one enum per operation.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use revoada_core::error::ErrorKind;

/// Corruption: bytes that were durable differ from what was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {offset}: {what}", file.display())]
pub struct LogCorruption {
    /// The segment.
    pub file: PathBuf,
    /// Offset in the segment, in bytes.
    pub offset: u64,
    /// Description of the damage.
    pub what: &'static str,
}

impl LogCorruption {
    /// Wraps the error in an `io::Error` that can be downcast to it.
    pub(super) fn into_io(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }

    /// Returns the kind for callers that branch: only another copy of the data helps.
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Unavailable
    }
}

/// A log folder cannot be used. Nothing in it was changed, unless [`LogOpenError::Full`] or [`OpenError::Io`] occurred
/// while a torn tail was cut off.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    /// Another process has the log open, or another engine of this process.
    #[error("the log folder {} is in use{}", folder.display(), owner_of(*owner))]
    Locked {
        /// The folder.
        folder: PathBuf,
        /// The process that wrote the lock file, where it could be read.
        owner: Option<u32>,
    },
    /// The system denies write access.
    #[error("{} is not writable", path.display())]
    ReadOnly {
        /// The file or folder.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// The disk has no room for a segment.
    #[error("no space left for {}", path.display())]
    Full {
        /// The file that could not be created.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// A file has a segment's name and is not a segment.
    #[error("{} is not a log segment", file.display())]
    WrongFormat {
        /// The file.
        file: PathBuf,
    },
    /// A segment was written by a newer build.
    #[error("{} has log format {found}, and this version of revoada reads up to {supported}: use a newer version", file.display())]
    NewerFormat {
        /// The segment.
        file: PathBuf,
        /// Its format version.
        found: u32,
        /// The newest that this build reads.
        supported: u32,
    },
    /// A segment belongs to another log.
    #[error("{} belongs to log {found:016x}, not to {expected:016x}", file.display())]
    Foreign {
        /// The segment.
        file: PathBuf,
        /// The identity of the opened log: `LogOptions::identity`.
        expected: u64,
        /// The identity in the segment.
        found: u64,
    },
    /// A segment is missing, in the middle or at the beginning of the log.
    #[error("the log segment {} is missing", file.display())]
    Missing {
        /// The segment.
        file: PathBuf,
    },
    /// Acknowledged bytes are damaged.
    #[error(transparent)]
    Rot(#[from] LogCorruption),
    /// Any other error of the system.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The failed action, as a verb.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}

fn owner_of(owner: Option<u32>) -> String {
    owner.map_or_else(String::new, |pid| format!(" by process {pid}"))
}

impl LogOpenError {
    /// For callers that branch.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Locked { .. } | Self::Missing { .. } | Self::Rot(_) | Self::Io { .. } => ErrorKind::Unavailable,
            Self::ReadOnly { .. } => ErrorKind::Denied,
            Self::Full { .. } => ErrorKind::Exhausted,
            Self::WrongFormat { .. } | Self::Foreign { .. } => ErrorKind::Invalid,
            Self::NewerFormat { .. } => ErrorKind::Unsupported,
        }
    }

    /// Maps an error of the system to the variant for its kind.
    pub(super) fn of(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        let path = path.into();
        match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => Self::ReadOnly { path, source },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { path, source },
            _ => Self::Io { action, path, source },
        }
    }
}

/// A write or a sync failed, so the engine has stopped for good.
///
/// After a failed sync the content of the disk is unknown, and the kernel reports the failure only once, so a retry
/// could acknowledge lost data. The node has to stop; recovery then reads what is on the disk.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the log has stopped: cannot {action} {}", path.display())]
pub struct LogFailed {
    /// The failed action, as a verb.
    pub action: &'static str,
    /// On what.
    pub path: PathBuf,
    /// The system's error.
    #[source]
    pub source: Arc<io::Error>,
}

impl LogFailed {
    /// For callers that branch.
    pub fn kind(&self) -> ErrorKind {
        match self.source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
                ErrorKind::Exhausted
            }
            _ => ErrorKind::Unavailable,
        }
    }

    /// Wraps the error in an `io::Error` of the same `io::ErrorKind` that can be downcast to it.
    pub(super) fn to_io(&self) -> io::Error {
        io::Error::new(self.source.kind(), self.clone())
    }
}

/// The log refused a request and changed nothing. It continues to work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogRequestRefused {
    /// An entry's index does not follow the one before it.
    #[error("entry {found} does not follow the log, which continues at {expected}")]
    Gap {
        /// The next index that the log accepts.
        expected: u64,
        /// The index of the refused entry.
        found: u64,
    },
    /// An entry or a metadata value is too large.
    #[error("{bytes} bytes exceed the limit of {bytes_max} bytes")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// Too much waits for the disk: wait for `LogEngine::when_writable` first.
    #[error("{pending_bytes} bytes are already waiting for the disk")]
    Busy {
        /// Number of accepted bytes that are not durable yet.
        pending_bytes: usize,
    },
    /// The engine was closed.
    #[error("the log is closed")]
    Closed,
}

impl LogRequestRefused {
    /// For callers that branch.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Gap { .. } => ErrorKind::Conflict,
            Self::TooLarge { .. } => ErrorKind::Invalid,
            Self::Busy { .. } => ErrorKind::Exhausted,
            Self::Closed => ErrorKind::Unavailable,
        }
    }

    pub(super) fn into_io(self) -> io::Error {
        let kind = match self {
            Self::Gap { .. } | Self::TooLarge { .. } => io::ErrorKind::InvalidInput,
            Self::Busy { .. } => io::ErrorKind::WouldBlock,
            Self::Closed => io::ErrorKind::BrokenPipe,
        };
        io::Error::new(kind, self)
    }
}
