//! The port through which a node serves its APIs. This crate implements none of them; the composition root does.

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use revoada_core::keyspace::KeyspaceView;
use revoada_mesh::keyspace::{EntropySource, WallClock};
use revoada_store::access::CallerBackends;
use revoada_store::{ClusterAdmin, Keyspace, KeyspaceRoom, RaftGroup};
use tokio::sync::watch;

use crate::config::EtcdBounds;
use crate::listen::EtcdRequestHandler;
use crate::page::PageContext;

/// Services of a node, for the implementation of its APIs.
pub struct ApiContext {
    /// The resources, as each caller may use them.
    pub backends: CallerBackends,
    /// The cluster.
    pub admin: Arc<dyn ClusterAdmin>,
    /// The text of `/metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// Becomes true when the node stops; streams must end then.
    pub stopping: watch::Receiver<bool>,
    /// A folder for temporary data that does not fit into memory.
    pub spool: PathBuf,
    /// Further routes: those of the backend, of Kubernetes and of the etcd API.
    pub routes: Router,
}

/// Services of a node, for the implementation of the etcd API.
pub struct EtcdApiContext {
    /// Its quota and its compaction rule.
    pub bounds: EtcdBounds,
    /// The keys.
    pub keyspace: Arc<dyn Keyspace>,
    /// The members.
    pub group: Arc<dyn RaftGroup>,
    /// The time, in milliseconds since 1970, by which logins expire.
    pub clock_ms: WallClock,
    /// Random bytes.
    pub entropy: EntropySource,
    /// The text of `/metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// Becomes true when the node stops; streams must end then.
    pub stopping: watch::Receiver<bool>,
}

/// The services of a running node.
pub struct NodeRouters {
    /// The API, as [`NodeApis::serve`] returns it.
    pub api: Router,
    /// The web page. The HTTPS listener passes it all requests for `/` and `/ui`, without a caller and from any origin: it
    /// authenticates them itself.
    pub page: Option<Router>,
}

/// Builds the services that answer requests.
pub trait NodeApis: Send + Sync + 'static {
    /// Returns the service of a running node. Requests carry an [`AuthenticatedCaller`](revoada_store::access::AuthenticatedCaller) in their extensions,
    /// whose permissions the service has to check, for [`ApiContext::routes`] too.
    fn serve(&self, parts: ApiContext) -> Router;

    /// As [`Self::serve`], with a web page. By default there is none.
    fn serve_with_page(&self, parts: ApiContext, _: PageContext) -> NodeRouters {
        NodeRouters {
            api: self.serve(parts),
            page: None,
        }
    }

    /// Returns the service of the etcd API, on a node that serves it.
    fn serve_etcd(&self, parts: EtcdApiContext) -> EtcdRequestHandler;

    /// Returns true if the leader has to compact the history by itself. It does not if the etcd API compacts by a
    /// configured rule and has a quota for the rest.
    fn bounds_history(&self, bounds: &EtcdBounds) -> bool;

    /// Returns the size of the keyspace in relation to the quota of an etcd API with these bounds.
    fn room(&self, bounds: &EtcdBounds, keys: &KeyspaceView) -> KeyspaceRoom;

    /// Returns the service of a node that is not running: it answers every request with `what` and its causes.
    fn unavailable(&self, what: &str, causes: Vec<String>) -> Router;
}
