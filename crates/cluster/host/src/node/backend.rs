//! Opens the backend of a node, with its audit log.

use std::sync::{Arc, OnceLock};

use axum::Router;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::BackendConfig;
use revoada_mesh::keyspace::{RAFT_CAPABILITIES, RaftKeyspace};
use revoada_node::backend_health::check_reachability;
use revoada_store::audit::{AuditLog, AuditedBackend, CHANGES_LOG_FOLDER, FULL_LOG_FILE};
use revoada_store::{FolderBackend, FolderConfig, KeyspaceBackend, MemoryBackend, StoreBackend};

use crate::backends::OpenedBackend;
use crate::boot::BootError;
use crate::options::NodeOptions;
use crate::served::unserved;

/// The file in a node's folder that holds the audit log of `audit: true`.
pub(super) const AUDIT_LOG: &str = FULL_LOG_FILE;

/// The backend of a running node, and its audit log.
pub(super) struct NodeBackend {
    /// The resources, for the APIs, which record their callers themselves.
    pub plain: Arc<dyn StoreBackend>,
    /// The resources, for the node itself and the program that embeds it.
    pub store: Arc<dyn StoreBackend>,
    pub routes: Router,
    pub audit: AuditLog,
}

/// The backend `memory` of a node. It outlives restarts of the node's services, as after a change of the declaration.
pub(super) type KeptMemory = OnceLock<Arc<MemoryBackend>>;

/// Opens the declared backend, or uses the one that several nodes share.
pub(super) async fn open(
    options: &NodeOptions,
    cluster_file: &ClusterFile,
    keyspace: Arc<RaftKeyspace>,
    memory: &KeptMemory,
) -> Result<NodeBackend, BootError> {
    let declaration = cluster_file.declaration();
    let opened = match &options.store {
        Some(store) => OpenedBackend::plain(store.clone()),
        None => open_declared(options, cluster_file, keyspace, memory).await?,
    };
    if declaration.backend().kind().is_foreign() {
        let seen = check_reachability(&*opened.store).await;
        if !seen.ok {
            tracing::warn!(
                backend = seen.name,
                why = seen.detail,
                "the backend is unreachable: this node keeps trying to connect"
            );
        }
    }
    let clock = options.clock_ms.clone();
    if !declaration.audit() {
        return Ok(NodeBackend {
            plain: opened.store.clone(),
            store: opened.store,
            routes: opened.routes,
            audit: AuditLog::of_changes(&options.config.folder.join(CHANGES_LOG_FOLDER), clock),
        });
    }
    let path = options.config.folder.join(AUDIT_LOG);
    let log = tokio::task::spawn_blocking(move || AuditLog::open(path, clock))
        .await
        .map_err(|error| BootError::Backend(error.into()))?
        .map_err(|error| BootError::Backend(error.into()))?;
    Ok(NodeBackend {
        plain: opened.store.clone(),
        audit: log.clone(),
        routes: opened.routes,
        store: Arc::new(AuditedBackend::new(opened.store, log, &options.config.name)),
    })
}

async fn open_declared(
    options: &NodeOptions,
    cluster_file: &ClusterFile,
    keyspace: Arc<RaftKeyspace>,
    memory: &KeptMemory,
) -> Result<OpenedBackend, BootError> {
    let declaration = cluster_file.declaration();
    if let Some(what) = unserved(declaration, cluster_file.initial_members().len()) {
        return Err(BootError::Unsupported { what });
    }
    let store: Arc<dyn StoreBackend> = match &declaration.backend().config {
        BackendConfig::Openraft => Arc::new(KeyspaceBackend::on("openraft", RAFT_CAPABILITIES, keyspace)),
        BackendConfig::Memory => memory.get_or_init(|| Arc::new(MemoryBackend::new())).clone(),
        BackendConfig::Folder { path } => {
            let path = options.config.folder.join(path);
            let opened = tokio::task::spawn_blocking(move || FolderBackend::open(&FolderConfig { path }))
                .await
                .map_err(|error| BootError::Backend(error.into()))?;
            Arc::new(opened.map_err(|error| BootError::Backend(error.into()))?)
        }
        BackendConfig::KubeApiserver { .. }
        | BackendConfig::NomadHttp { .. }
        | BackendConfig::SystemdDbus { .. }
        | BackendConfig::SupervisedSystemd { .. }
        | BackendConfig::Etcd { .. } => {
            let opened = options.backends.open(declaration, &options.backend_place()).await;
            return opened.map_err(BootError::Backend);
        }
    };
    Ok(OpenedBackend::plain(store))
}
