//! Resources and files: storing, reading and copying them.

pub mod apply;
pub mod backend_gaps;
pub mod content;
pub mod delete;
pub mod files;
pub mod get;
pub mod history;
pub mod kinds;
pub mod list;
pub mod migrate;
pub mod recognize;
pub mod target;
pub mod undo;
pub mod watch;
