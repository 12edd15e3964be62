//! The audit logs of a node: who did what, from where, and through which API.
//!
//! With `audit: true` a node writes the *full log*: every operation, in one file that only grows, and no change is
//! acknowledged without its line. Every other node writes the *log of changes*: what people change, and what they are
//! refused. That log deletes its oldest files, and its failure stops no request. In both, BLAKE3 chains the lines, so that
//! a changed, missing or moved line shows.
//!
//! Rejected: one file for both. Rotation would delete the lines of the full log once it is turned off. Also
//! rejected: lines in the Raft log, which cannot record anything without a majority.

mod backend;
mod file;
mod line;
mod log;
#[cfg(test)]
mod pinned;
mod reader;
mod record;
mod rotation;
#[cfg(test)]
mod tests;
mod trail;

pub use crate::clock::MillisClock;
pub use backend::AuditedBackend;
pub use file::OpenAuditError;
pub use line::{AuditLine, AuditProblem, AuditVerified, NOTHING_BEFORE, verify, verify_each};
pub(crate) use log::WeakAuditLog;
pub use log::{AuditLog, AuditLogFailed};
pub use reader::{AuditCursor, AuditLogKind, AuditPage, AuditQuery, read_page};
pub(crate) use record::AuditActor;
pub use rotation::log_files;
pub use trail::{AuditTrail, BegunAuditedRequest};

/// The file of the full log, in a node's folder.
pub const FULL_LOG_FILE: &str = "audit.log";
/// The folder of the log of changes, in a node's folder.
pub const CHANGES_LOG_FOLDER: &str = "audit";
