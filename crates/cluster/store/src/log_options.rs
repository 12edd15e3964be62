//! The lines of a log that a caller asks for.
//!
//! A client sends them to a node and needs no containers itself, so they are part of every build.

/// Selection of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOptions {
    /// Continue with new lines until the container ends.
    pub follow: bool,
    /// Start with the newest lines, at most this many.
    pub tail: Option<usize>,
    /// Prefix each line with its time.
    pub timestamps: bool,
}
