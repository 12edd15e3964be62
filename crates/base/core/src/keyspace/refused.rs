//! The errors of operations and reads. A refusal changes nothing and takes no revision.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::{LeaseId, Revision};
use crate::error::ErrorKind;

/// The requested history has been compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("the history before revision {oldest} was compacted")]
pub struct HistoryCompacted {
    /// For a read: the oldest revision that can be read. For events: the oldest revision whose events are complete, so
    /// that `oldest - 1` is the lowest position to watch from. After a restore that is one above the current revision.
    pub oldest: Revision,
}

impl HistoryCompacted {
    /// Returns [`ErrorKind::HistoryCompacted`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Compacted
    }
}

/// A revision that cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum RevisionReadError {
    /// It was compacted.
    #[error("revision {asked} was compacted; the oldest is {oldest}")]
    Compacted {
        /// The revision asked for.
        asked: Revision,
        /// The oldest that can be read.
        oldest: Revision,
    },
    /// It is above the newest one.
    #[error("revision {asked} is in the future; the newest is {current}")]
    Future {
        /// The revision asked for.
        asked: Revision,
        /// The newest.
        current: Revision,
    },
}

impl RevisionReadError {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Compacted { .. } => ErrorKind::Compacted,
            Self::Future { .. } => ErrorKind::Invalid,
        }
    }
}

/// The reason why an operation was refused; nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum OperationRefused {
    /// The lease does not exist, or has expired.
    #[error("lease {id} does not exist")]
    LeaseNotFound {
        /// The lease.
        id: LeaseId,
    },
    /// The lease exists already.
    #[error("lease {id} already exists")]
    LeaseExists {
        /// The lease.
        id: LeaseId,
    },
    /// 0 is not the id of a lease.
    #[error("a lease cannot have the id 0")]
    LeaseIdZero,
    /// The TTL of a lease is out of bounds.
    #[error("a lease's TTL must be 1 to {max} ms, not {ttl_ms}")]
    LeaseTime {
        /// The given TTL.
        ttl_ms: u64,
        /// The longest.
        max: u64,
    },
    /// The maximum number of leases is reached.
    #[error("there are {max} leases already")]
    TooManyLeases {
        /// The largest number.
        max: usize,
    },
    /// The revision to compact or to read was compacted already.
    #[error("revision {asked} was compacted; the oldest is {oldest}")]
    Compacted {
        /// The revision asked for.
        asked: Revision,
        /// The oldest that can be read.
        oldest: Revision,
    },
    /// The revision to compact or to read is above the newest one.
    #[error("revision {asked} is in the future; the newest is {current}")]
    Future {
        /// The revision asked for.
        asked: Revision,
        /// The newest.
        current: Revision,
    },
    /// A restore can keep revisions only if nothing was ever written.
    #[error("revisions can be kept only in a new cluster, and this one is at revision {revision}")]
    NotNew {
        /// The newest revision.
        revision: Revision,
    },
    /// The revisions of a restored entry are inconsistent.
    #[error("the revisions of the entry {} are inconsistent", key.escape_ascii())]
    EntryNumbers {
        /// Its key.
        key: Bytes,
    },
    /// No revision is left above the given one.
    #[error("there is no revision above {revision}")]
    NoRevisionLeft {
        /// The revision given.
        revision: Revision,
    },
    /// One transaction puts a key twice, or puts and deletes it.
    #[error("the key {} is changed twice in one transaction", key.escape_ascii())]
    DuplicateKey {
        /// The key.
        key: Bytes,
    },
    /// A put asks to keep the value or the lease of a key that does not exist.
    #[error("the key {} does not exist, so its value or lease cannot be kept", key.escape_ascii())]
    KeyNotFound {
        /// The key.
        key: Bytes,
    },
    /// The key is empty.
    #[error("a key cannot be empty")]
    EmptyKey,
    /// The key is too long.
    #[error("a key of {bytes} bytes is longer than {max}")]
    KeyTooLong {
        /// Its length.
        bytes: usize,
        /// The longest.
        max: usize,
    },
    /// The value is too long.
    #[error("a value of {bytes} bytes is longer than {max}")]
    ValueTooLong {
        /// Its length.
        bytes: usize,
        /// The longest.
        max: usize,
    },
    /// A put asks to keep the value, and gives one.
    #[error("a put with ignore_value must not provide a value")]
    ValueGiven,
    /// A put asks to keep the lease, and gives one.
    #[error("a put with ignore_lease must not provide a lease")]
    LeaseGiven,
    /// More compares or operations than one list of a transaction, or all lists together, may have.
    #[error("a transaction has more than {max} compares or operations")]
    TooManyOps {
        /// The largest number.
        max: usize,
    },
    /// Transactions are nested too deeply.
    #[error("transactions nest at most {max} deep")]
    TooDeep {
        /// The greatest depth.
        max: usize,
    },
    /// The key of a restored entry is not under the prefix.
    #[error("the key {} is not under the prefix that is restored", key.escape_ascii())]
    OutsidePrefix {
        /// The key.
        key: Bytes,
    },
}

impl OperationRefused {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::LeaseNotFound { .. } | Self::KeyNotFound { .. } => ErrorKind::NotFound,
            Self::LeaseExists { .. } => ErrorKind::AlreadyExists,
            Self::NotNew { .. } => ErrorKind::Conflict,
            Self::TooManyLeases { .. } | Self::NoRevisionLeft { .. } => ErrorKind::Exhausted,
            Self::Compacted { .. } => ErrorKind::Compacted,
            Self::LeaseIdZero
            | Self::LeaseTime { .. }
            | Self::Future { .. }
            | Self::DuplicateKey { .. }
            | Self::EmptyKey
            | Self::KeyTooLong { .. }
            | Self::ValueTooLong { .. }
            | Self::ValueGiven
            | Self::LeaseGiven
            | Self::TooManyOps { .. }
            | Self::TooDeep { .. }
            | Self::EntryNumbers { .. }
            | Self::OutsidePrefix { .. } => ErrorKind::Invalid,
        }
    }
}

impl From<RevisionReadError> for OperationRefused {
    fn from(error: RevisionReadError) -> Self {
        match error {
            RevisionReadError::Compacted { asked, oldest } => Self::Compacted { asked, oldest },
            RevisionReadError::Future { asked, current } => Self::Future { asked, current },
        }
    }
}
