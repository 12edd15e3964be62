//! Lifecycle of a node: lock the folder, open the control socket, start, serve, stop; and start again after a recovery.

mod backend;
mod etcd_api;
mod first_start;
mod folder;
mod listeners;
mod opened;
mod page_context;
#[cfg(test)]
mod pinned;
mod retry;
mod running_mark;
mod services;
mod start_log;
mod trial;
mod untrusted;
#[cfg(feature = "jobs")]
mod untrusted_work;
mod working;

use futures::future::BoxFuture;
use std::fs;
use std::sync::Arc;

use parking_lot::RwLock;
use revoada_store::locked_file::LockedFile;
use revoada_store::{ClusterAdmin, StoreBackend};
use revoada_system::durable_file::{self, FileReaders};
use tokio_util::sync::CancellationToken;

use backend::KeptMemory;
pub use first_start::{BOOTSTRAPPED_FILE, has_lost_first_data};
pub use folder::is_node_entry;
use folder::{close_to_others, lock, note_removal};
use retry::{NodeRetry, ServicesFailure};
use running_mark::RunningMark;
use services::NodeServices;
pub use start_log::START_LOG_TARGET;
use trial::AlternateStarts;
use untrusted::UntrustedOutcome;

use crate::boot::BootError;
use crate::listen::{self, ControlSocket, ServiceSlot};
use crate::options::NodeOptions;

/// The file in a node's folder that says that the node was removed from its cluster. Its key is refused from then on.
pub const REMOVED_FILE: &str = "removed";

/// Outcome of running a node.
#[derive(Debug)]
pub enum NodeOutcome {
    /// It was asked to stop.
    Asked,
    /// It could not start. It was asked to stop while it retried, or a retry cannot help.
    NeverBooted(BootError),
    /// It has failed for this reason. It was asked to stop while it waited for its disk, or only a restart can help.
    Failed(String),
    /// It was removed from its group.
    Removed,
}

/// Access to a running node, for the program that started it.
#[derive(Clone)]
pub struct RunningNode {
    /// The resources.
    pub store: Arc<dyn StoreBackend>,
    /// The cluster.
    pub admin: Arc<dyn ClusterAdmin>,
}

/// A node.
pub struct ClusterNode {
    options: NodeOptions,
    control: tokio::net::UnixListener,
    /// Held for the node's whole life: the folder is ours.
    _lock: LockedFile,
}

impl ClusterNode {
    /// Locks the folder and opens the control socket. Reads no data and contacts no other node.
    pub fn prepare(options: NodeOptions) -> Result<Self, BootError> {
        let config = &options.config;
        let folder = &config.folder;
        durable_file::create_folder(folder, FileReaders::Owner).map_err(|source| BootError::Folder {
            verb: "create",
            path: folder.clone(),
            source,
        })?;
        let lock = lock(folder)?;
        close_to_others(folder)?;
        let control = listen::bind_control(&config.control_socket())?;
        Ok(Self {
            options,
            control,
            _lock: lock,
        })
    }

    /// Runs until `stop` is cancelled or an operator stops the node through its control socket.
    ///
    /// `started` is called each time that the node has started as a member. A node that cannot start or write for a reason that may
    /// pass, such as a full disk, leaves the cluster and retries; its control socket reports the reason meanwhile. It
    /// returns for any other reason. A member in the sense of etcd never retries, as its supervisor expects.
    pub async fn run(self, stop: CancellationToken, mut started: impl Send + FnMut(RunningNode)) -> NodeOutcome {
        self.running(stop, &mut started).await
    }

    /// Boxed, so that this crate compiles a node once and not every program again.
    fn running<'a>(
        self,
        stop: CancellationToken,
        started: &'a mut (dyn Send + FnMut(RunningNode)),
    ) -> BoxFuture<'a, NodeOutcome> {
        Box::pin(async move {
            let Self {
                options,
                control,
                _lock,
            } = self;
            let slot: ServiceSlot = Arc::new(RwLock::new(
                options
                    .faces
                    .unavailable("this node is starting: try again in a moment", Vec::new()),
            ));
            let mut control = ControlSocket::serve(control, slot.clone(), options.listener_origins());
            let mark = RunningMark::set(&options.config.folder);
            let mut reason = match mark.follows_failure {
                true => NodeStartReason::Failed,
                false => NodeStartReason::Planned,
            };
            let mut retry = NodeRetry::new(&options, &slot);
            let mut starts = AlternateStarts::default();
            let memory = KeptMemory::new();
            let stopped = loop {
                // Not a failure: a supervisor must not start it again and again.
                if options.config.folder.join(REMOVED_FILE).exists() {
                    // Again, in case a kill interrupted it.
                    note_removal(&options.config.folder);
                    break NodeOutcome::Removed;
                }
                if untrusted::is_untrusted(&options) {
                    match Box::pin(untrusted::run(&options, &slot, &stop)).await {
                        Ok(UntrustedOutcome::Trusted) => {
                            let why = "this node was trusted, and is restarting as a member: try again in a moment";
                            tracing::info!("{why}");
                            *slot.write() = options.faces.unavailable(why, Vec::new());
                        }
                        Ok(UntrustedOutcome::Removed) => {
                            note_removal(&options.config.folder);
                            break NodeOutcome::Removed;
                        }
                        Ok(UntrustedOutcome::Failed(failure)) => break NodeOutcome::Failed(failure.why),
                        Ok(UntrustedOutcome::Asked) => break NodeOutcome::Asked,
                        Err(error) if retry.after_boot_error(&error, &stop).await => {}
                        Err(error) => break NodeOutcome::NeverBooted(error),
                    }
                    continue;
                }
                let booted = match retry.check_disk().await {
                    Ok(()) => NodeServices::boot(&options, &slot, &reason, &memory).await,
                    Err(error) => Err(error),
                };
                let services = match booted {
                    Ok(services) => services,
                    Err(error) => {
                        options.backends.close(&options.config.folder).await;
                        if starts.is_next(&options, &error).await || retry.after_boot_error(&error, &stop).await {
                            continue;
                        }
                        break NodeOutcome::NeverBooted(error);
                    }
                };
                reason = NodeStartReason::Failed;
                retry.succeeded();
                starts.succeeded(&services.directory).await;
                started(services.running.clone());
                match services.run(&stop, &slot, &*options.faces, &control).await {
                    ServicesOutcome::Asked => break NodeOutcome::Asked,
                    ServicesOutcome::Removed => {
                        if options.as_member.is_none() {
                            note_removal(&options.config.folder);
                        }
                        break NodeOutcome::Removed;
                    }
                    ServicesOutcome::Failed(failure) => {
                        options.backends.close(&options.config.folder).await;
                        if retry.after_failure(&failure, &stop).await {
                            continue;
                        }
                        break NodeOutcome::Failed(failure.why);
                    }
                    ServicesOutcome::Recover(why) => {
                        *slot.write() = options.faces.unavailable("this node is being recovered", Vec::new());
                        reason = NodeStartReason::Recovered(why);
                    }
                    ServicesOutcome::Redeclared => {
                        let why = "this node is restarting with the changed declaration: try again in a moment";
                        *slot.write() = options.faces.unavailable(why, Vec::new());
                        options.backends.close(&options.config.folder).await;
                        // It was closed as in any clean stop, so that no request went unanswered.
                        control = match listen::bind_control(&options.config.control_socket()) {
                            Ok(listener) => ControlSocket::serve(listener, slot.clone(), options.listener_origins()),
                            Err(error) => break NodeOutcome::NeverBooted(error),
                        };
                        reason = NodeStartReason::Planned;
                    }
                }
            };
            if matches!(stopped, NodeOutcome::Asked | NodeOutcome::Removed) {
                mark.clear();
            }
            control.close().await;
            let socket = options.config.control_socket();
            if let Err(error) = fs::remove_file(&socket) {
                tracing::debug!(path = %socket.display(), %error, "cannot delete the control socket");
            }
            stopped
        })
    }
}

enum ServicesOutcome {
    Asked,
    Removed,
    Failed(ServicesFailure),
    Recover(String),
    Redeclared,
}

/// The reason why the services of a node start.
#[derive(Debug, Clone, PartialEq, Eq)]
enum NodeStartReason {
    /// Its last process has failed, or its services have.
    Failed,
    /// An operator has made it the only voter, for this reason.
    Recovered(String),
    /// It starts for the first time, after a stop on request, or with a changed declaration.
    Planned,
}

impl NodeStartReason {
    fn recovery(&self) -> Option<String> {
        match self {
            Self::Recovered(why) => Some(why.clone()),
            Self::Failed | Self::Planned => None,
        }
    }
}

#[cfg(test)]
mod tests;
