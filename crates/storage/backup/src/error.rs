//! The error of all operations, in the form of the native API.

use std::io;

use revoada_content::ContentError;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_jobs::WorkFailure;
use revoada_node::leadership::TermWriteError;
use revoada_restic::ResticError;
use revoada_scheduler::WorkRefused;
use revoada_store::{KeyspaceError, StoreError};
use serde::{Deserialize, Serialize};

/// The reason why an operation has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct BackupFailure {
    /// The condition. A lock in the repository is `Conflict`.
    pub kind: ErrorKind,
    /// The problem, with its causes and the next step. It has no credentials.
    pub message: String,
}

impl BackupFailure {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn deposed() -> Self {
        Self::unavailable("the cluster's leader has changed meanwhile; run the command again")
    }

    /// Puts the subject of the failure before its message.
    pub(crate) fn about(self, subject: &str) -> Self {
        Self::new(self.kind, format!("{subject}: {}", self.message))
    }
}

impl From<ResticError> for BackupFailure {
    fn from(error: ResticError) -> Self {
        Self::new(error.kind(), error.message)
    }
}

impl From<ContentError> for BackupFailure {
    fn from(error: ContentError) -> Self {
        Self::new(error.kind, error.message)
    }
}

impl From<StoreError> for BackupFailure {
    fn from(error: StoreError) -> Self {
        Self::new(error.kind(), ErrorChain(&error).to_string())
    }
}

impl From<KeyspaceError> for BackupFailure {
    fn from(error: KeyspaceError) -> Self {
        StoreError::from(error).into()
    }
}

impl From<TermWriteError> for BackupFailure {
    fn from(error: TermWriteError) -> Self {
        match error {
            TermWriteError::Deposed => Self::deposed(),
            TermWriteError::Keyspace(error) => error.into(),
        }
    }
}

impl From<WorkRefused> for BackupFailure {
    fn from(refusal: WorkRefused) -> Self {
        let kind = match refusal {
            WorkRefused::NotFound(_) => ErrorKind::NotFound,
            WorkRefused::Conflict(_) => ErrorKind::Conflict,
            _ => ErrorKind::Invalid,
        };
        Self::new(kind, refusal.to_string())
    }
}

impl From<WorkFailure> for BackupFailure {
    fn from(failure: WorkFailure) -> Self {
        match failure {
            WorkFailure::Refused(refusal) => refusal.into(),
            WorkFailure::OutcomeUnknown => Self::new(ErrorKind::OutcomeUnknown, failure.to_string()),
            _ => Self::unavailable(failure.to_string()),
        }
    }
}

impl From<io::Error> for BackupFailure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull => Self::new(ErrorKind::Exhausted, "the leader's disk is full"),
            _ => Self::unavailable(ErrorChain(&error).to_string()),
        }
    }
}

/// Encodes a message or a record.
pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_else(|_| unreachable!("all keys of maps are strings"))
}
