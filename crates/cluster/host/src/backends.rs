//! The port through which a node opens backends that are external systems.
//!
//! This crate opens Raft, memory and folders. Everything else is a bridge, which it must not depend on: the composition
//! root opens it through [`Backends`], as it builds the APIs through [`crate::NodeApis`]. Rejected: passing in a backend
//! that is open already. A node that starts its services again has to open it again, and its caller does not know when
//! that is.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use revoada_core::declaration::ClusterDeclaration;
use revoada_mesh::keyspace::WallClock;
use revoada_store::StoreBackend;

/// The error of a backend that could not be opened.
pub type BackendFailure = Box<dyn std::error::Error + Send + Sync>;

/// The node that a backend is opened for.
#[derive(Clone)]
pub struct BackendPlace {
    /// Its name.
    pub node: String,
    /// Its data folder, against which relative paths of a declaration are resolved.
    pub folder: PathBuf,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
}

/// A backend that was opened.
#[derive(Clone)]
pub struct OpenedBackend {
    /// The resources.
    pub store: Arc<dyn StoreBackend>,
    /// Routes of the backend besides the resource API, for example for the logs of a Pod. Each request below
    /// `/v1/pods` carries the `AuditTrail` as an extension, and the backend records the request before it acts.
    pub routes: Router,
}

impl OpenedBackend {
    /// A backend without routes of its own.
    pub fn plain(store: Arc<dyn StoreBackend>) -> Self {
        Self {
            store,
            routes: Router::new(),
        }
    }
}

/// Opens backends that are external systems.
#[async_trait]
pub trait Backends: Send + Sync + 'static {
    /// Opens the external system that `declaration` names ([`BackendKind::is_foreign`]). If it cannot be reached and
    /// the declaration is `patient`, the backend is opened all the same and keeps trying to connect.
    ///
    /// # Errors
    /// The declaration can never work, or the system does not answer and the declaration is not `patient`.
    async fn open(
        &self,
        declaration: &ClusterDeclaration,
        place: &BackendPlace,
    ) -> Result<OpenedBackend, BackendFailure>;

    /// Releases what the backend holds of its machine for the node in `folder`. The node no longer serves, though its
    /// process may keep running.
    async fn close(&self, folder: &Path) {
        let _ = folder;
    }
}
