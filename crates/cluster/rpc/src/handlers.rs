//! The handlers of a node, and the choice of the trusted node that a request goes to.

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

use crate::limits::{FAILED_NODE_PAUSE, NODES_TRIED_MAX, REQUESTS_PER_NODE_MAX};
use crate::links::RpcError;
use crate::roster::NodeStanding;

/// Marks the answer of a handler. A node without that handler, such as an older one, answers without it.
const HANDLED_HEADER: &str = "x-revoada-handled";

/// A node of the cluster that has sent a request.
#[derive(Debug, Clone)]
pub struct AskingNode {
    /// Its key, which the connection has proved.
    pub id: NodeId,
    /// Its place in the cluster.
    pub standing: NodeStanding,
}

/// Answers the requests below a prefix, which stays in their paths. The sender may be untrusted: limit the body that you read.
/// After the status 503 it asks another node.
pub type RpcHandler = Arc<dyn Fn(AskingNode, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The handlers of a node, and its turns among the trusted nodes.
#[derive(Default)]
pub(crate) struct RpcHandlers {
    handlers: Mutex<Vec<(&'static str, RpcHandler)>>,
    /// The free places of each node with requests in progress.
    places: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
    turn: AtomicUsize,
    /// The time at which a node last failed to answer.
    failed: Mutex<BTreeMap<NodeId, Instant>>,
}

impl RpcHandlers {
    pub fn register(&self, prefix: &'static str, handler: RpcHandler) {
        self.handlers.lock().push((prefix, handler));
    }

    pub fn handler(&self, path: &str) -> Option<RpcHandler> {
        let handlers = self.handlers.lock();
        let found = handlers.iter().find(|(prefix, _)| path.starts_with(prefix));
        found.map(|(_, handler)| handler.clone())
    }

    pub fn clear(&self) {
        self.handlers.lock().clear();
    }

    /// Answers a request, which keeps its place until its answer has been sent.
    pub async fn answer(&self, handler: RpcHandler, node: AskingNode, request: Request) -> Response {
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
    pub async fn ask<F: Future<Output = Result<Response, RpcError>>>(
        &self,
        me: NodeId,
        nodes: Vec<NodeId>,
        mut send: impl FnMut(NodeId) -> F,
    ) -> io::Result<Response> {
        let mut unavailable = None;
        let mut failure = io::Error::other("no trusted node is known");
        for node in self.order(me, nodes) {
            match send(node).await {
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
        let new = || Arc::new(Semaphore::new(REQUESTS_PER_NODE_MAX));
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
        nodes.truncate(NODES_TRIED_MAX);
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
        let handlers = RpcHandlers::default();
        let handler: RpcHandler = Arc::new(|_, _| Box::pin(async { "a layer".into_response() }));
        let ask = async |number| {
            let standing = NodeStanding {
                name: String::new(),
                trusted: false,
                cordoned: false,
            };
            let id = node(number);
            let request = Request::new(Body::empty());
            let asking = AskingNode { id, standing };
            handlers.answer(handler.clone(), asking, request).await
        };
        let mut unread = Vec::new();
        for _ in 0..REQUESTS_PER_NODE_MAX {
            unread.push(ask(1).await);
        }
        assert_eq!(ask(1).await.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(ask(2).await.status(), StatusCode::OK);
        unread.pop();
        assert_eq!(ask(1).await.status(), StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn the_nodes_take_turns_and_one_that_has_failed_comes_last_for_a_while() {
        let (handlers, nodes) = (RpcHandlers::default(), vec![node(1), node(2), node(3)]);
        let first = || -> Vec<NodeId> { (0..3).map(|_| handlers.order(node(9), nodes.clone())[0]).collect() };
        assert!(nodes.iter().all(|node| first().contains(node)));
        handlers.failed.lock().insert(node(2), Instant::now());
        assert!(!first().contains(&node(2)));
        tokio::time::advance(FAILED_NODE_PAUSE).await;
        assert!(first().contains(&node(2)));
    }
}
