//! The error of all operations on content.

use std::io;

use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_store::{KeyspaceError, StoreError};

/// An operation on content failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ContentError {
    /// The condition. A full disk and a blob above the limit are `Exhausted`; a digest that does not match is `Invalid`.
    pub kind: ErrorKind,
    /// The problem, with its causes and the next step.
    pub message: String,
}

impl ContentError {
    /// Makes an error.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// Makes the error of this node's disk. `action` completes "cannot …".
    pub fn of_disk(action: &str, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::new(
                ErrorKind::Exhausted,
                format!("cannot {action}: the node's disk is full; free some space, and try again"),
            ),
            _ => Self::new(
                ErrorKind::Unavailable,
                format!("cannot {action}: {}", ErrorChain(error)),
            ),
        }
    }
}

impl From<KeyspaceError> for ContentError {
    fn from(error: KeyspaceError) -> Self {
        Self::new(error.kind(), ErrorChain(&error).to_string())
    }
}

impl From<StoreError> for ContentError {
    fn from(error: StoreError) -> Self {
        Self::new(error.kind(), ErrorChain(&error).to_string())
    }
}
