//! Backends that a machine has only once, although several nodes may run there: its systemd.
//!
//! Two writers of the same units would undo each other's work, and compare-and-set could not hold. So one node per
//! machine serves them, under a lock that the kernel releases with its process. The others report which node that is,
//! and the first of them that gets the lock takes over. Nodes on separate machines each serve their own. Rejected:
//! names with a mark of each node. A unit has the name that it has, and `web.service` would exist once for each node or
//! not at all.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use revoada_core::declaration::BackendKind;
use revoada_core::resource::{KindSelector, ResourceRef};
use revoada_host::BackendFailure;
use revoada_store::locked_file::{LockRefusal, LockedFile};
use revoada_store::{
    ApplyRequest, ApplyResult, BackendHealth, Capabilities, DeleteResult, HealthCheck, ListRequest, ReadOptions,
    ResourcePage, RestoreResult, SnapshotResult, StoreBackend, StoreError, StoredResource, WatchRequest, WatchStream,
};
use tokio::task::AbortHandle;

use crate::system;

/// Interval at which a waiting node tries to take the machine's lock.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Opens the backend, once this node has the lock.
pub type BackendOpener<B> = Box<dyn Fn() -> BoxFuture<'static, Result<Arc<B>, BackendFailure>> + Send + Sync>;

/// The backend of a machine, served by this node or by another one there.
pub struct MachineBackend<B> {
    kind: BackendKind,
    state: Arc<RwLock<MachineBackendState<B>>>,
    /// The task that waits for the lock.
    waits: Option<AbortHandle>,
}

enum MachineBackendState<B> {
    /// Another node serves it, or it could not be opened; the reason.
    Elsewhere(String),
    /// This node serves it, as long as it holds the file.
    Here { backend: Arc<B>, _lock: LockedFile },
}

impl<B: StoreBackend + 'static> MachineBackend<B> {
    /// Opens the backend, if no other node on this machine serves it. Otherwise, with `waits`, keeps trying in the
    /// background.
    ///
    /// # Errors
    /// The error of `open`, a lock that cannot be created, and, without `waits`, another node that serves the backend.
    pub async fn open(
        kind: BackendKind,
        lock: &Path,
        node: &str,
        waits: bool,
        open: BackendOpener<B>,
    ) -> Result<Self, BackendFailure> {
        let owner = match take(lock, node)? {
            MachineLockAttempt::Ours(lock) => {
                let backend = open().await?;
                return Ok(Self {
                    kind,
                    state: Arc::new(RwLock::new(MachineBackendState::Here { backend, _lock: lock })),
                    waits: None,
                });
            }
            MachineLockAttempt::Theirs(owner) => owner,
        };
        if !waits {
            return Err(elsewhere(kind, &owner).into());
        }
        tracing::info!(%kind, owner, "another node serves this machine's units; this one takes over when it stops");
        let state = Arc::new(RwLock::new(MachineBackendState::Elsewhere(elsewhere(kind, &owner))));
        let waiting = wait(kind, lock.to_owned(), node.to_owned(), open, Arc::clone(&state));
        Ok(Self {
            kind,
            state,
            waits: Some(tokio::spawn(waiting).abort_handle()),
        })
    }

    /// The backend, where this node serves it.
    ///
    /// # Errors
    /// `Unavailable`, with the name of the node that serves it.
    pub fn here(&self) -> Result<Arc<B>, StoreError> {
        match &*self.state.read() {
            MachineBackendState::Here { backend, .. } => Ok(Arc::clone(backend)),
            MachineBackendState::Elsewhere(why) => Err(StoreError::unavailable(why)),
        }
    }
}

impl<B> Drop for MachineBackend<B> {
    fn drop(&mut self) {
        if let Some(waits) = &self.waits {
            waits.abort();
        }
    }
}

fn elsewhere(kind: BackendKind, owner: &str) -> String {
    format!("the backend {kind} of this machine is served by {owner}: use that node")
}

async fn wait<B: StoreBackend>(
    kind: BackendKind,
    path: PathBuf,
    node: String,
    open: BackendOpener<B>,
    state: Arc<RwLock<MachineBackendState<B>>>,
) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let why = match take(&path, &node) {
            Ok(MachineLockAttempt::Theirs(owner)) => elsewhere(kind, &owner),
            Ok(MachineLockAttempt::Ours(lock)) => {
                // Callers are not sent to the node that has exited.
                *state.write() = MachineBackendState::Elsewhere(format!(
                    "this node is taking over the backend {kind} of this machine"
                ));
                match open().await {
                    Ok(backend) => {
                        tracing::info!(%kind, "this node serves this machine's units now");
                        *state.write() = MachineBackendState::Here { backend, _lock: lock };
                        return;
                    }
                    Err(error) => format!("the backend {kind} cannot be opened: {error}"),
                }
            }
            Err(error) => error.to_string(),
        };
        *state.write() = MachineBackendState::Elsewhere(why);
    }
}

enum MachineLockAttempt {
    Ours(LockedFile),
    /// The node that holds the lock, as it wrote itself into the file.
    Theirs(String),
}

/// The lock of the machine cannot be created, taken or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot lock {}, which decides which node serves this machine", path.display())]
struct LockError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

fn take(path: &Path, node: &str) -> Result<MachineLockAttempt, LockError> {
    let failed = |source| LockError {
        path: path.to_owned(),
        source,
    };
    if let Some(folder) = path.parent() {
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.map_err(failed)?;
    }
    match LockedFile::open(path) {
        Ok(lock) => {
            let owner = format!("{node} (process {})", std::process::id());
            lock.write_owner(&owner).map_err(failed)?;
            Ok(MachineLockAttempt::Ours(lock))
        }
        Err(LockRefusal::Held { owner }) if owner.is_empty() => {
            Ok(MachineLockAttempt::Theirs("another node".to_owned()))
        }
        Err(LockRefusal::Held { owner }) => Ok(MachineLockAttempt::Theirs(owner)),
        Err(LockRefusal::Failed(source)) => Err(failed(source)),
    }
}

/// Returns the lock file by which the nodes of this machine agree on the one that serves `what`.
pub fn lock_of(what: &str) -> PathBuf {
    let folder = if rustix::process::geteuid().is_root() {
        PathBuf::from("/run")
    } else {
        system::user_folder()
    };
    folder.join("revoada").join(format!("{what}.lock"))
}

#[async_trait]
impl<B: StoreBackend + 'static> StoreBackend for MachineBackend<B> {
    fn name(&self) -> &str {
        self.kind.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.here().map(|backend| backend.capabilities()).unwrap_or_default()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        self.here()?.apply(request).await
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.here()?.get(reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.here()?.list(request).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.here()?.kinds(read).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.here()?.delete(reference, if_revision).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.here()?.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        self.here()?.snapshot(sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.here()?.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        match self.here() {
            Ok(backend) => backend.health().await,
            Err(error) => BackendHealth {
                checks: vec![HealthCheck {
                    name: "machine".to_owned(),
                    ok: false,
                    detail: error.to_string(),
                }],
                resource_count: 0,
                subscriber_count: 0,
                freshness_ms: 0,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_store::MemoryBackend;

    use super::*;

    fn memory() -> BackendOpener<MemoryBackend> {
        Box::new(|| Box::pin(async { Ok(Arc::new(MemoryBackend::new())) }))
    }

    async fn open(lock: &Path, node: &str, waits: bool) -> Result<MachineBackend<MemoryBackend>, BackendFailure> {
        MachineBackend::open(BackendKind::SystemdDbus, lock, node, waits, memory()).await
    }

    #[tokio::test]
    async fn one_node_serves_a_machine_and_another_takes_over_when_it_stops() {
        let folder = tempfile::tempdir().unwrap();
        let lock = folder.path().join("run/systemd.lock");
        let first = open(&lock, "node-1", true).await.unwrap();
        assert!(first.here().is_ok());
        let hurried = open(&lock, "node-2", false).await.err().unwrap().to_string();
        assert!(hurried.contains("served by node-1 (process"), "{hurried}");

        let second = open(&lock, "node-2", true).await.unwrap();
        let health = second.health().await;
        assert!(
            !health.is_healthy() && health.checks[0].detail.contains("node-1"),
            "{health:?}"
        );
        let refused = second.list(ListRequest::default()).await.unwrap_err();
        assert!(matches!(refused, StoreError::Unavailable(_)), "{refused}");

        drop(first);
        let takes_over = async {
            while second.here().is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), takes_over).await.unwrap();
        assert!(second.list(ListRequest::default()).await.is_ok());
    }

    #[tokio::test]
    async fn a_node_reports_that_it_is_taking_over_while_it_opens_the_backend() {
        let folder = tempfile::tempdir().unwrap();
        let lock = folder.path().join("systemd.lock");
        let first = open(&lock, "node-1", true).await.unwrap();
        let slow: BackendOpener<MemoryBackend> = Box::new(|| Box::pin(std::future::pending()));
        let second = MachineBackend::open(BackendKind::SystemdDbus, &lock, "node-2", true, slow);
        let second = second.await.unwrap();
        drop(first);
        let says_so = async {
            while !second
                .here()
                .err()
                .unwrap()
                .to_string()
                .contains("this node is taking over")
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), says_so).await.unwrap();
    }
}
