//! Requests between nodes that are not about jobs, on the only protocol that an untrusted node may use.
//!
//! The host registers a handler for a prefix of paths, and any node can ask a trusted one. These requests have a connection of
//! their own, so a download holds up neither heartbeats nor logs. Rejected: opening further protocols to untrusted nodes, each
//! of which would need its own gate and limits.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::limits::{EXTENSION_NODES_TRIED_MAX, EXTENSION_REQUESTS_MAX, FAILED_NODE_PAUSE};
use crate::links::{WorkLane, WorkLinks};
use crate::roster::WorkStanding;

/// Marks the answer of a handler. A node without that handler, such as an older one, answers without it.
const HANDLED_HEADER: &str = "x-revoada-handled";

/// A node of the cluster that has sent a request.
#[derive(Debug, Clone)]
pub struct AskingNode {
    /// Its key, which the connection has proved.
    pub id: NodeId,
    /// Its place in the cluster.
    pub standing: WorkStanding,
}

/// Answers the requests below a prefix, which stays in their paths. The sender may be untrusted: limit the body that you read.
/// After the status 503 it asks another node.
pub type ExtensionHandler = Arc<dyn Fn(AskingNode, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The handlers of a node, and its turns among the trusted nodes.
#[derive(Default)]
pub(crate) struct WorkExtensions {
    handlers: Mutex<Vec<(&'static str, ExtensionHandler)>>,
    /// The free places of each node with requests in progress.
    places: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
    turn: AtomicUsize,
    /// The time at which a node last failed to answer.
    failed: Mutex<BTreeMap<NodeId, Instant>>,
}

impl WorkExtensions {
    pub fn register(&self, prefix: &'static str, handler: ExtensionHandler) {
        self.handlers.lock().push((prefix, handler));
    }

    pub fn handler(&self, path: &str) -> Option<ExtensionHandler> {
        let handlers = self.handlers.lock();
        let found = handlers.iter().find(|(prefix, _)| path.starts_with(prefix));
        found.map(|(_, handler)| handler.clone())
    }

    /// Drops the handlers, which may own the service.
    pub fn clear(&self) {
        self.handlers.lock().clear();
    }

    /// Answers a request, which keeps its place until its answer has been sent.
    pub async fn answer(&self, handler: ExtensionHandler, node: AskingNode, request: Request) -> Response {
        let Some(place) = self.place(node.id) else {
            return StatusCode::TOO_MANY_REQUESTS.into_response();
        };
        let mut response = handler(node, request).await;
        let headers = response.headers_mut();
        headers.insert(HANDLED_HEADER, HeaderValue::from_static("true"));
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = &place;
                frame
            }))
        })
    }

    /// Sends a repeatable request to `nodes` in turn, until the handler of one answers with another status than 503.
    pub async fn ask(
        &self,
        links: &WorkLinks,
        nodes: Vec<NodeId>,
        request: &mut (dyn FnMut() -> Request + Send),
    ) -> io::Result<Response> {
        let mut unavailable = None;
        let mut failure = io::Error::other("no trusted node is known");
        for node in self.order(links.me(), nodes) {
            match links.send_on(WorkLane::Extensions, node, request()).await {
                Ok(mut response) => match (response.headers_mut().remove(HANDLED_HEADER), response.status()) {
                    (Some(_), StatusCode::SERVICE_UNAVAILABLE) => unavailable = Some(response),
                    (Some(_), _) => return Ok(response),
                    (None, status) => failure = io::Error::other(format!("a trusted node answered {status}")),
                },
                Err(error) => failure = error.into(),
            }
            self.failed.lock().insert(node, Instant::now());
        }
        unavailable.ok_or(failure)
    }

    fn place(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let mut places = self.places.lock();
        places.retain(|_, free| Arc::strong_count(free) > 1);
        let new = || Arc::new(Semaphore::new(EXTENSION_REQUESTS_MAX));
        places.entry(node).or_insert_with(new).clone().try_acquire_owned().ok()
    }

    /// Returns the nodes to ask: each call begins with the next one, and those that have just failed come last.
    fn order(&self, me: NodeId, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let first = turn.wrapping_add(usize::from(me.as_bytes()[0])) % nodes.len().max(1);
        nodes.rotate_left(first);
        let mut failed = self.failed.lock();
        failed.retain(|_, time| time.elapsed() < FAILED_NODE_PAUSE);
        nodes.sort_by_key(|node| failed.contains_key(node));
        nodes.truncate(EXTENSION_NODES_TRIED_MAX);
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        revoada_attest::NodeKey::from_seed([number; 32]).id()
    }

    #[tokio::test]
    async fn a_node_with_too_many_unread_answers_is_refused_and_no_other() {
        let extensions = WorkExtensions::default();
        let handler: ExtensionHandler = Arc::new(|_, _| Box::pin(async { "a layer".into_response() }));
        let ask = async |number| {
            let standing = WorkStanding {
                name: String::new(),
                trusted: false,
                cordoned: false,
            };
            let id = node(number);
            let request = Request::new(Body::empty());
            let asking = AskingNode { id, standing };
            extensions.answer(handler.clone(), asking, request).await
        };
        let mut unread = Vec::new();
        for _ in 0..EXTENSION_REQUESTS_MAX {
            unread.push(ask(1).await);
        }
        assert_eq!(ask(1).await.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(ask(2).await.status(), StatusCode::OK);
        unread.pop();
        assert_eq!(ask(1).await.status(), StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn the_nodes_take_turns_and_one_that_has_failed_comes_last_for_a_while() {
        let (extensions, nodes) = (WorkExtensions::default(), vec![node(1), node(2), node(3)]);
        let first = || -> Vec<NodeId> { (0..3).map(|_| extensions.order(node(9), nodes.clone())[0]).collect() };
        assert!(nodes.iter().all(|node| first().contains(node)));
        extensions.failed.lock().insert(node(2), Instant::now());
        assert!(!first().contains(&node(2)));
        tokio::time::advance(FAILED_NODE_PAUSE).await;
        assert!(first().contains(&node(2)));
    }
}
