//! Backups of a whole cluster in a restic repository: its snapshot, volumes, host paths, pushed images and pinned files.
//!
//! The leader makes each backup. It has every trusted node store its own volumes, so their data never passes through the cluster.
//! Those of untrusted nodes pass through the leader. It then stores the images and files, and last the cluster's snapshot, whose
//! tags name all other parts. So a backup exists completely or not at all, and the repository alone is enough to list and to
//! restore it.
//!
//! The repository's credentials are in a key that no snapshot holds and no API reads. That is why a restored cluster writes to no
//! repository before its own setup.

#![warn(clippy::unwrap_used)]

mod archive_relay;
mod catalog;
mod certificates;
mod check;
mod cluster_restore;
mod content;
mod error;
mod health;
mod host_path_restore;
mod host_paths;
mod job_backup;
mod job_restore;
mod job_restore_plan;
mod listing;
mod locks;
mod messages;
mod node;
mod node_probe;
mod records;
mod retention;
mod routes;
mod run;
mod service;
mod setup;
mod stopped_jobs;
mod volume_backup;
mod volume_restore;

pub use error::BackupFailure;
pub use messages::*;
pub use node::BackupParts;
pub use revoada_jobs::CopyMethod;
pub use revoada_restic::ResticRepository;
pub use service::BackupService;
