//! The file by which a node knows whether its last process has failed.
//!
//! A process creates it, and deletes it when it stops on request. So a first start finds none, and neither does one after
//! `systemctl restart`, an orderly reboot or a rollout. The downtime before such a start does not count as flapping.

use std::fs;
use std::path::{Path, PathBuf};

use revoada_system::durable_file::{self, FileReaders};

pub(super) const RUNNING_FILE: &str = "running";

/// The mark of this process. An error of the disk only miscounts one failure, so it is logged.
pub(super) struct RunningMark {
    path: PathBuf,
    /// The last process has left its mark.
    pub follows_failure: bool,
}

impl RunningMark {
    pub fn set(folder: &Path) -> Self {
        let path = folder.join(RUNNING_FILE);
        let follows_failure = path.exists();
        if !follows_failure && let Err(error) = durable_file::write(&path, b"", FileReaders::Owner) {
            tracing::debug!(path = %path.display(), %error, "cannot record that this node runs");
        }
        Self { path, follows_failure }
    }

    pub fn clear(self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(path = %self.path.display(), %error, "cannot record that this node has stopped");
        }
    }
}
