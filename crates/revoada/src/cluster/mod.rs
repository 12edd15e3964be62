//! A cluster inside a program: real nodes with real keys, logs and loopback connections, each on a thread of its own.
//!
//! The nodes are the same as `revoada node` runs. Calls are carried out on a node's own runtime, so a program may use
//! whatever runtime it likes. Nodes as tasks of the caller's runtime were rejected: a caller that blocks it would look
//! like a dead cluster.

mod builder;
mod error;
mod nodes;

use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::declaration::ClusterDeclaration;
use revoada_core::resource::{Resource, ResourceRef};
use revoada_core::topology::TopologyStrategy;
use revoada_store::admin::{ClusterStatus, GrantedRoleRequest, HealthReport, RoleRequest};
use revoada_store::{
    ApplyRequest, ApplyResult, DeleteResult, KindFilter, ListRequest, ReadOptions, ResourcePage, RestoreResult,
    SnapshotResult, StoreBackend, StoredResource, WatchRequest, WatchStream,
};

pub use builder::{ClusterBackend, ClusterBuilder};
pub use error::ClusterRuntimeError;
use nodes::EmbeddedNodes;

/// Time limit for [`Cluster::start`], until the cluster accepts writes.
const START_SECONDS: u64 = 60;

/// A cluster that this program embeds. Dropping it stops its nodes.
pub struct Cluster {
    declaration: ClusterDeclaration,
    topology: Option<Arc<dyn TopologyStrategy>>,
    store: Option<Arc<dyn StoreBackend>>,
    folder: Option<PathBuf>,
    nodes: usize,
    running: Mutex<ClusterRunState>,
}

enum ClusterRunState {
    Stopped,
    Starting,
    Running(Arc<EmbeddedNodes>),
}

type Result<T, E = ClusterRuntimeError> = std::result::Result<T, E>;

impl Cluster {
    /// Starts to build a cluster.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    fn new(
        declaration: ClusterDeclaration,
        topology: Option<Arc<dyn TopologyStrategy>>,
        store: Option<Arc<dyn StoreBackend>>,
        folder: Option<PathBuf>,
        nodes: usize,
    ) -> Self {
        Self {
            declaration,
            topology,
            store,
            folder,
            nodes,
            running: Mutex::new(ClusterRunState::Stopped),
        }
    }

    /// `FACE/STRATEGY/TOPOLOGY`.
    pub fn id(&self) -> String {
        self.declaration.id()
    }

    /// Returns the declaration of the cluster.
    pub fn declaration(&self) -> &ClusterDeclaration {
        &self.declaration
    }

    /// Returns true if the cluster was started, and not stopped since.
    pub fn is_running(&self) -> bool {
        matches!(*self.running.lock(), ClusterRunState::Running(_))
    }

    /// Starts the nodes, and returns when the cluster accepts writes, or an error after a minute. A cluster that was
    /// stopped can be started again. Dropping the future stops the nodes that it has started.
    pub async fn start(&self) -> Result<()> {
        {
            let mut running = self.running.lock();
            if !matches!(*running, ClusterRunState::Stopped) {
                return Err(ClusterRuntimeError::AlreadyRunning);
            }
            *running = ClusterRunState::Starting;
        }
        let starting = ClusterStartGuard(&self.running);
        let nodes = EmbeddedNodes::start(
            &self.declaration,
            self.topology.clone(),
            self.store.clone(),
            self.folder.clone(),
            self.nodes,
        )?;
        let nodes = Arc::new(nodes);
        nodes
            .wait_until_bootstrapped(Duration::from_secs(START_SECONDS))
            .await?;
        nodes.backend_read().await;
        *self.running.lock() = ClusterRunState::Running(nodes);
        std::mem::forget(starting);
        Ok(())
    }

    fn nodes(&self) -> Result<Arc<EmbeddedNodes>> {
        match &*self.running.lock() {
            ClusterRunState::Running(nodes) => Ok(nodes.clone()),
            ClusterRunState::Stopped | ClusterRunState::Starting => Err(ClusterRuntimeError::NotRunning),
        }
    }

    /// Stops the nodes and waits for them; what was acknowledged is on disk.
    pub async fn shutdown(&self) -> Result<()> {
        let nodes = {
            let mut running = self.running.lock();
            match std::mem::replace(&mut *running, ClusterRunState::Stopped) {
                ClusterRunState::Running(nodes) => nodes,
                other => {
                    *running = other;
                    return Err(ClusterRuntimeError::NotRunning);
                }
            }
        };
        nodes.stop().await;
        Ok(())
    }

    /// The backend behind a running cluster, for what the verbs here do not cover.
    pub fn backend(&self) -> Result<Arc<dyn StoreBackend>> {
        self.nodes()?.store()
    }

    /// Creates or updates resources, one after the other.
    pub async fn apply(&self, resources: Vec<Resource>) -> Result<Vec<ApplyResult>> {
        self.apply_with(ApplyRequest::many(resources)).await
    }

    /// The same with a condition, or as a dry run.
    pub async fn apply_with(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>> {
        self.nodes()?
            .call(move |node| async move { Ok(node.store.apply(request).await?) })
            .await
    }

    /// Reads the newest version of a resource.
    pub async fn get(&self, reference: &ResourceRef) -> Result<StoredResource> {
        self.get_with(reference, ReadOptions::LINEARIZABLE).await
    }

    /// Reads a resource, also at an older revision or stale.
    pub async fn get_with(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource> {
        let reference = reference.clone();
        self.nodes()?
            .call(move |node| async move { Ok(node.store.get(&reference, options).await?) })
            .await
    }

    /// Reads all resources of a kind, as of one revision.
    pub async fn list(&self, kind: &str) -> Result<ResourcePage> {
        self.list_with(ListRequest::of(KindFilter::named(kind))).await
    }

    /// The same with filters, or in pages.
    pub async fn list_with(&self, request: ListRequest) -> Result<ResourcePage> {
        self.nodes()?
            .call(move |node| async move { Ok(node.store.list(request).await?) })
            .await
    }

    /// Removes a resource.
    pub async fn delete(&self, reference: &ResourceRef) -> Result<DeleteResult> {
        self.delete_if(reference, None).await
    }

    /// Removes a resource if it is at a revision.
    pub async fn delete_if(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult> {
        let reference = reference.clone();
        self.nodes()?
            .call(move |node| async move { Ok(node.store.delete(&reference, if_revision).await?) })
            .await
    }

    /// Watches changes from now on, or from a revision on.
    pub async fn watch(&self, request: WatchRequest) -> Result<WatchStream> {
        self.nodes()?
            .call(move |node| async move { Ok(node.store.watch(request).await?) })
            .await
    }

    /// Writes a snapshot. It is gathered in memory first, because the sink is the caller's and may be slow.
    pub async fn snapshot(&self, sink: &mut (dyn Write + Send)) -> Result<SnapshotResult> {
        let (bytes, done) = self
            .nodes()?
            .call(|node| async move {
                let mut bytes = Vec::new();
                let done = node.store.snapshot(&mut bytes).await?;
                Ok((bytes, done))
            })
            .await?;
        let failed = |source| ClusterRuntimeError::Folder {
            path: "the snapshot's sink".into(),
            source,
        };
        sink.write_all(&bytes).map_err(failed)?;
        Ok(done)
    }

    /// Replaces all resources by a snapshot's.
    pub async fn restore(&self, source: &mut (dyn Read + Send)) -> Result<RestoreResult> {
        let mut bytes = Vec::new();
        let failed = |source| ClusterRuntimeError::Folder {
            path: "the snapshot's source".into(),
            source,
        };
        source.read_to_end(&mut bytes).map_err(failed)?;
        self.nodes()?
            .call(move |node| async move { Ok(node.store.restore(&mut &bytes[..]).await?) })
            .await
    }

    /// Checks the health of the cluster.
    pub async fn health(&self) -> Result<HealthReport> {
        self.nodes()?
            .call(|node| async move { Ok(node.admin.health().await?) })
            .await
    }

    /// Returns the status of the cluster and its nodes.
    pub async fn status(&self) -> Result<ClusterStatus> {
        self.nodes()?
            .call(|node| async move { Ok(node.admin.status().await?) })
            .await
    }

    /// Requests a change of a node's role, as an operator. Returns when it is committed; with `wait`, when it is done.
    pub async fn request_role(&self, node: &str, change: RoleRequest, wait: bool) -> Result<GrantedRoleRequest> {
        let nodes = self.nodes()?;
        let name = node.to_owned();
        let granted = nodes
            .call(move |node| async move { Ok(node.admin.role_wish(&name, change, wait).await?) })
            .await;
        // A drained node no longer stores the state.
        nodes.forget_holder();
        granted
    }
}

/// Puts a start that failed or was dropped back to stopped.
struct ClusterStartGuard<'a>(&'a Mutex<ClusterRunState>);

impl Drop for ClusterStartGuard<'_> {
    fn drop(&mut self) {
        *self.0.lock() = ClusterRunState::Stopped;
    }
}
