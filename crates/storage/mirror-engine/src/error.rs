//! The errors of an engine and of its helpers.

use std::io;

/// The reason why an operation on a copy has failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The machine lacks something that mirrored volumes need.
    #[error("mirrored volumes need {need}; {remedy}")]
    Unsupported {
        /// The thing that is missing.
        need: &'static str,
        /// The step that provides it.
        remedy: &'static str,
    },
    /// The engine does not run, or does not answer. [`crate::CopyEngine::ensure`] starts one that has exited.
    #[error("the engine of the copy is not responding")]
    Unreachable(#[source] io::Error),
    /// The engine or a helper has reported a failure.
    #[error("{0}")]
    Failed(String),
    /// A system call has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Adds the action to the message of an I/O error, and keeps its kind.
pub(crate) trait Doing<T> {
    /// `action` completes "cannot …".
    fn doing(self, action: impl std::fmt::Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Doing<T> for Result<T, E> {
    fn doing(self, action: impl std::fmt::Display) -> io::Result<T> {
        self.map_err(|error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("cannot {action}: {error}"))
        })
    }
}
