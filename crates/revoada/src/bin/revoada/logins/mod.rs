//! Saved logins, which users know as contexts, and the choice of a command's cluster.
//!
//! Each context is a file of its own, and another file names the current one. Rejected: one file for all, where a command
//! that refreshes its endpoints could undo a login in another terminal.

mod active;
mod auth_files;
mod choice;
mod credential;
mod engines;
mod folder;

pub use active::ActiveLogin;
pub use choice::{ClusterChoice, ClusterSource, ClusterVariables, TargetFlags};
pub use credential::{SavedCredential, SshKeySource, read_token};
pub use engines::{EngineSetUp, forget_engine_logins, set_up_engines};
pub use folder::{ContextFolder, SavedContext, is_name_character};

/// Returns an environment variable, unless it is empty.
fn variable(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}
