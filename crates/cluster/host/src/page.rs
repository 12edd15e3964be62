//! The place of a web page in a node: the facts that it reads, and its paths on the HTTPS listener.
//!
//! A browser has no bearer token, so requests for the page go to a service of their own, before the listener asks for a
//! credential. Rejected: letting them into the API's service without a caller, where one forgotten check would open it.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::roles::Roles;
use revoada_mesh::keyspace::{EntropySource, WallClock};
use tower::ServiceExt as _;

/// Facts of a node for its web page, besides those of the API. The functions read this node's memory only.
pub struct PageContext {
    /// The node's name.
    pub name: String,
    /// The address of its HTTPS listener, if it has one.
    pub address: Option<SocketAddr>,
    /// The cluster file, with the declaration that the node runs.
    pub genesis: Arc<ClusterFile>,
    /// Returns the committed roles.
    pub roles: Arc<dyn Fn() -> Arc<Roles> + Send + Sync>,
    /// Returns a number that changes with the roles, the leader and the liveness of any node.
    pub nodes_digest: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Returns the keyspace's revision.
    pub revision: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
    /// Random bytes.
    pub entropy: EntropySource,
}

type ListenerAnswer = BoxFuture<'static, Result<Response, Infallible>>;

/// The service of the web page, once the node has built it.
#[derive(Clone, Default)]
pub(crate) struct PageSlot(Arc<OnceLock<Option<Router>>>);

impl PageSlot {
    pub fn fill(&self, page: Option<Router>) {
        self.0.get_or_init(|| page);
    }

    /// Returns a service that passes the page's requests to the page, and all others to `api`.
    pub fn before(
        self,
        api: impl Fn(Request<Incoming>) -> ListenerAnswer + Send + 'static,
    ) -> impl Fn(Request<Incoming>) -> ListenerAnswer + Send + 'static {
        move |request| {
            let path = request.uri().path();
            let is_page = matches!(path, "/" | "/ui") || path.starts_with("/ui/");
            match self.0.get() {
                Some(Some(page)) if is_page => Box::pin(page.clone().oneshot(request.map(Body::new))),
                _ => api(request),
            }
        }
    }
}
