//! The retries of a node that has failed: it waits for what may pass, and exits otherwise.
//!
//! A node whose disk is full or fails has left its cluster, and returns once it can write again. It checks that before
//! it joins, so the other nodes see one failure however often it tries. Rejected: exiting in each case. A supervisor
//! restarts the process at once, so it joins and fails again and again, and nobody can ask it for the reason.

use std::error::Error;
use std::io;
use std::time::Duration;

use axum::Router;
use revoada_core::error::{ErrorChain, causes};
use revoada_core::limits;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::log::check_disk;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::boot::BootError;
use crate::faces::NodeApis;
use crate::listen::ServiceSlot;
use crate::options::NodeOptions;

/// Failure of a node that was running.
#[derive(Debug)]
pub(super) struct ServicesFailure {
    /// The reason.
    pub why: String,
    /// The node could not read or write its files, so it may work again later.
    may_pass: bool,
}

impl ServicesFailure {
    /// Consensus has stopped.
    pub fn of_consensus(why: String, consensus: &Consensus) -> Self {
        Self {
            why,
            may_pass: consensus.has_storage_failed(),
        }
    }

    /// A task has panicked.
    pub fn of_task(error: &JoinError) -> Self {
        Self {
            why: format!("a task of this node has panicked: {error}"),
            may_pass: false,
        }
    }

    /// Returns the service that reports the failure.
    pub fn service(&self, apis: &dyn NodeApis) -> Router {
        let next = match self.may_pass {
            true => vec![self.why.clone(), retries()],
            false => vec![self.why.clone()],
        };
        apis.unavailable("this node has failed", next)
    }
}

/// The attempts of a node to start.
pub(super) struct NodeRetry<'a> {
    options: &'a NodeOptions,
    slot: &'a ServiceSlot,
    /// The reason of the last failure; none since the node has started.
    reported: Option<String>,
}

impl<'a> NodeRetry<'a> {
    pub fn new(options: &'a NodeOptions, slot: &'a ServiceSlot) -> Self {
        Self {
            options,
            slot,
            reported: None,
        }
    }

    /// Returns an error while the disk of a node that has failed cannot hold its log.
    pub async fn check_disk(&self) -> Result<(), BootError> {
        if self.reported.is_none() {
            return Ok(());
        }
        let (folder, log) = (self.options.config.folder.join("log"), self.options.log.clone());
        let checked = tokio::task::spawn_blocking(move || check_disk(&folder, &log)).await;
        checked
            .map_err(|error| BootError::Backend(error.into()))?
            .map_err(BootError::Disk)
    }

    /// The node has started.
    pub fn succeeded(&mut self) {
        if self.reported.take().is_some() {
            tracing::warn!("this node can start again, and is rejoining its cluster");
        }
    }

    /// Reports the error and waits until the next attempt is due. Returns false if there must be none.
    pub async fn after_boot_error(&mut self, error: &BootError, stop: &CancellationToken) -> bool {
        let may_pass = self.options.as_member.is_none() && may_pass(error);
        let mut reasons: Vec<String> = causes(error).map(ToString::to_string).collect();
        reasons.extend(may_pass.then(retries));
        *self.slot.write() = self
            .options
            .faces
            .unavailable(&format!("this node could not start: {error}"), reasons);
        let why = ErrorChain(error).to_string();
        self.wait(why, may_pass, stop).await
    }

    /// Reports the failure and waits until the next attempt is due. Returns false if there must be none.
    pub async fn after_failure(&mut self, failure: &ServicesFailure, stop: &CancellationToken) -> bool {
        let may_pass = self.options.as_member.is_none() && failure.may_pass;
        self.wait(failure.why.clone(), may_pass, stop).await
    }

    async fn wait(&mut self, why: String, may_pass: bool, stop: &CancellationToken) -> bool {
        if !may_pass {
            return false;
        }
        if self.reported.as_ref() != Some(&why) {
            tracing::error!(why, "this node cannot run, and {}", retries());
            self.reported = Some(why);
        } else {
            tracing::info!(why, "this node still cannot start");
        }
        let pause = tokio::time::sleep(Duration::from_millis(limits::NODE_RETRY_MS));
        stop.run_until_cancelled(pause).await.is_some()
    }
}

fn retries() -> String {
    let pause = Duration::from_millis(limits::NODE_RETRY_MS);
    format!("retries every {}", humantime::format_duration(pause))
}

/// Returns true if the node may start later without a restart or another configuration: the disk has room again, another
/// process releases the port, or an external backend answers.
fn may_pass(error: &BootError) -> bool {
    match error {
        BootError::Backend(source) => !source.is::<JoinError>(),
        BootError::Listen { source, .. } => {
            matches!(
                source.kind(),
                io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable
            )
        }
        error => causes(error).any(is_of_disk),
    }
}

/// Returns true if the file system is full, read-only, or fails.
pub(super) fn is_of_disk(error: &(dyn Error + 'static)) -> bool {
    let Some(error) = error.downcast_ref::<io::Error>() else {
        return false;
    };
    let is_device = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    is_device
        || matches!(
            error.kind(),
            io::ErrorKind::StorageFull
                | io::ErrorKind::QuotaExceeded
                | io::ErrorKind::ReadOnlyFilesystem
                | io::ErrorKind::StaleNetworkFileHandle
        )
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn folder(source: io::Error) -> BootError {
        BootError::Folder {
            verb: "write",
            path: PathBuf::from("/data"),
            source,
        }
    }

    #[test]
    fn a_node_waits_for_its_disk_and_for_nothing_that_an_operator_has_to_change() {
        let passing = [28, 5, 30, 122].map(|number| folder(io::Error::from_raw_os_error(number)));
        assert!(passing.iter().all(may_pass), "{passing:?}");
        let lasting = [
            folder(io::ErrorKind::NotFound.into()),
            folder(io::ErrorKind::PermissionDenied.into()),
            BootError::Unsupported {
                what: "a setting".to_owned(),
            },
        ];
        assert!(!lasting.iter().any(may_pass), "{lasting:?}");
    }
}
