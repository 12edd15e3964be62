//! The calls of one node: those that it makes, and those that it answers.

use std::io;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_mesh::transport::{ConnectionHandler, NodeTransport};

use crate::handlers::{AskingNode, RpcHandler, RpcHandlers};
use crate::links::{RpcError, RpcLane, RpcLinks};
use crate::roster::NodeRoster;

/// Answers the request of a node that the roster may not know yet.
pub type PeerHandler = Arc<dyn Fn(NodeId, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The calls of a node. Cloning it is cheap.
#[derive(Clone)]
pub struct NodeRpc(Arc<SharedRpc>);

struct SharedRpc {
    links: RpcLinks,
    roster: Arc<dyn NodeRoster>,
    handlers: RpcHandlers,
    fallback: Mutex<Option<PeerHandler>>,
}

impl NodeRpc {
    /// Creates it without handlers. Connections are opened when a call needs them.
    pub fn new(transport: Arc<NodeTransport>, roster: Arc<dyn NodeRoster>) -> Self {
        Self(Arc::new(SharedRpc {
            links: RpcLinks::new(transport, roster.clone()),
            roster,
            handlers: RpcHandlers::default(),
            fallback: Mutex::default(),
        }))
    }

    /// Returns the id of this node.
    pub fn me(&self) -> NodeId {
        self.0.links.me()
    }

    /// Passes the requests whose paths begin with `prefix`, such as `/content/`, to a handler.
    pub fn route(&self, prefix: &'static str, handler: RpcHandler) {
        self.0.handlers.register(prefix, handler);
    }

    /// Passes all other requests to a handler, without a limit on their number. Jobs use it, whose paths have no common
    /// prefix.
    pub fn fallback(&self, handler: PeerHandler) {
        *self.0.fallback.lock() = Some(handler);
    }

    /// Sends a request to a node, which may be this one. Both bodies are streams.
    pub async fn send(&self, lane: RpcLane, to: NodeId, request: Request) -> Result<Response, RpcError> {
        if to == self.me() {
            return Ok(self.answer(to, request).await);
        }
        self.0.links.send(lane, to, request).await
    }

    /// Sends a request to the handler of a trusted node; from an untrusted node, to one that replicates the log. The nodes take
    /// turns, and the next one is asked after a failure, so the request has to be repeatable. The answer is a stream.
    ///
    /// # Errors
    /// No node has answered.
    pub async fn ask_trusted(&self, request: &mut (dyn FnMut() -> Request + Send)) -> io::Result<Response> {
        let send = |node| self.send(RpcLane::Subsystems, node, request());
        self.0.handlers.ask(self.me(), self.0.roster.trusted(), send).await
    }

    /// Returns the handler of the protocol `Work`.
    pub fn connection_handler(&self) -> ConnectionHandler {
        let rpc = self.clone();
        Arc::new(move |connection| {
            let rpc = rpc.clone();
            Box::pin(async move {
                let answer = |peer, request| rpc.answer(peer, request);
                rpc.0.links.serve(connection, answer).await;
            })
        })
    }

    /// Closes the connections and drops the handlers, which may own this value.
    pub fn close(&self) {
        self.0.links.close();
        self.0.handlers.clear();
        self.0.fallback.lock().take();
    }

    fn answer(&self, peer: NodeId, request: Request) -> BoxFuture<'static, Response> {
        let handler = self.0.handlers.handler(request.uri().path());
        if let Some((handler, standing)) = handler.and_then(|handler| Some((handler, self.0.roster.standing(&peer)?))) {
            let (rpc, node) = (self.clone(), AskingNode { id: peer, standing });
            return Box::pin(async move { rpc.0.handlers.answer(handler, node, request).await });
        }
        let fallback = self.0.fallback.lock().clone();
        match fallback {
            Some(fallback) => fallback(peer, request),
            None => Box::pin(async { StatusCode::NOT_FOUND.into_response() }),
        }
    }
}
