//! The place of a web page in a node: the facts that it reads, and its paths on the HTTPS listener.
//!
//! A browser has no bearer token, so requests for the page go to a service of their own, before the listener asks for a
//! credential. Rejected: letting them into the API's service without a caller, where one forgotten check would open it.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use revoada_core::genesis::Genesis;
use revoada_core::roles::Roles;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::{EntropySource, WallClock};
use revoada_mesh::membership::GossipView;
use revoada_node::member::ClusterMember;
use tokio::sync::watch;
use tower::ServiceExt as _;

use crate::node::NodeOptions;

/// Facts of a node for its web page, besides those of the API. The functions read this node's memory only.
pub struct PageContext {
    /// The node's name.
    pub name: String,
    /// The address of its HTTPS listener, if it has one.
    pub address: Option<SocketAddr>,
    /// The cluster file, with the declaration that the node runs.
    pub genesis: Arc<Genesis>,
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

impl PageContext {
    pub(crate) fn of(
        options: &NodeOptions,
        genesis: &Arc<Genesis>,
        member: &ClusterMember,
        view: watch::Receiver<GossipView>,
    ) -> Self {
        let [for_roles, for_digest, for_revision] = [(); 3].map(|()| member.consensus().clone());
        let reachable = |address: SocketAddr| match address.ip().is_unspecified() {
            true => SocketAddr::new(member.address().get().ip(), address.port()),
            false => address,
        };
        Self {
            name: options.config.name.clone(),
            address: options.config.https_address().map(reachable),
            genesis: genesis.clone(),
            roles: Arc::new(move || for_roles.read(|state| state.roles().clone())),
            nodes_digest: Arc::new(move || nodes_digest(&for_digest, &view)),
            revision: Arc::new(move || for_revision.read(|state| state.keyspace().revision())),
            clock_ms: options.clock_ms.clone(),
            entropy: options.entropy.clone(),
        }
    }
}

fn nodes_digest(consensus: &Consensus, view: &watch::Receiver<GossipView>) -> u64 {
    let mut hasher = DefaultHasher::new();
    let raft = consensus.view();
    (raft.term, raft.leader, raft.voters, raft.learners).hash(&mut hasher);
    let (roles, blocks) = consensus.read(|state| (state.roles().clone(), state.chain().len()));
    blocks.hash(&mut hasher);
    for record in roles.members() {
        (record.state(), record.lost_since_ms).hash(&mut hasher);
    }
    for peer in view.borrow().values() {
        peer.membership.hash(&mut hasher);
    }
    hasher.finish()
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
