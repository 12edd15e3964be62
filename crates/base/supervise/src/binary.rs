//! The binary of a component, which the supervisor looks up before each start.

use std::path::PathBuf;
use std::sync::Arc;

/// Finds the binary of a component, or returns the reason why none can be used. It may block.
pub type FindBinary = Arc<dyn Fn() -> Result<FoundBinary, String> + Send + Sync>;

/// A binary that can be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundBinary {
    /// Its file.
    pub file: PathBuf,
    /// Its version, without spaces.
    pub version: String,
}
