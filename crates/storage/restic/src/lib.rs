//! The program `restic`: its repositories, its processes, and the meaning of its output.
//!
//! It works with restic 0.14 and later. Credentials reach restic only in its environment, which other users cannot read, and
//! they are removed from its messages.

#![warn(clippy::unwrap_used)]

mod commands;
mod error;
mod process;
mod repository;

pub use commands::{BackupRun, ResticLock, ResticSnapshot, SavedSnapshot};
pub use error::{DESTINATION_FULL, ResticError, ResticFault};
pub use process::{Restic, ResticLauncher, ResticProcess};
pub use repository::ResticRepository;
