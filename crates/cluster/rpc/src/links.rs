//! HTTP/2 over the connections between nodes: opened when they are needed, to each node that this one asks.
//!
//! Heartbeats and assignments have a connection of their own. On a shared one, many or stalled streams of users would hold them
//! up, and the node would lose its work.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Version;
use axum::response::Response;
use futures::future::BoxFuture;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_mesh::transport::{FramedStream, NodeConnection, NodeProtocol, NodeTransport};
use revoada_net::http_client::{Http2Settings, SentBody, open_http2};
use tokio_util::sync::CancellationToken;

use crate::frame_bytes::FrameBytes;
use crate::limits::{
    CONNECT_WAIT_MAX, CONNECTION_WINDOW_BYTES, PING_AFTER, STREAM_WINDOW_BYTES, TRUSTED_STREAMS_MAX,
    UNTRUSTED_STREAMS_MAX, UNTRUSTED_WINDOW_DIVISOR,
};
use crate::roster::NodeRoster;

const CLIENT_SETTINGS: Http2Settings = Http2Settings {
    ping: PING_AFTER,
    stream_window_bytes: STREAM_WINDOW_BYTES,
    connection_window_bytes: CONNECTION_WINDOW_BYTES,
};

/// The address from which a request of another node has come, among its extensions.
#[derive(Debug, Clone, Copy)]
pub struct RequestSource(pub IpAddr);

/// A request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// It was never sent.
    #[error("the node cannot be reached")]
    NotSent(#[source] io::Error),
    /// It may have arrived.
    #[error("the connection to the node was lost")]
    Broken(#[source] hyper::Error),
    /// It may have arrived at a former leader.
    #[error("another node has become the leader")]
    Replaced,
}

impl From<RpcError> for io::Error {
    fn from(error: RpcError) -> Self {
        Self::other(revoada_core::error::ErrorChain(&error).to_string())
    }
}

/// One of the connections to a node. Stalled streams hold up only the requests of their own lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RpcLane {
    /// The heartbeats and assignments of jobs.
    Heartbeats,
    /// The requests of users and of their tasks, which may stream for hours.
    Users,
    /// The requests of all other subsystems.
    Subsystems,
}

type SharedSender = Arc<tokio::sync::Mutex<Option<SendRequest<SentBody>>>>;

/// The connections of one node.
pub(crate) struct RpcLinks {
    transport: Arc<NodeTransport>,
    roster: Arc<dyn NodeRoster>,
    senders: Mutex<BTreeMap<(NodeId, RpcLane), SharedSender>>,
    stop: CancellationToken,
}

impl RpcLinks {
    pub fn new(transport: Arc<NodeTransport>, roster: Arc<dyn NodeRoster>) -> Self {
        Self {
            transport,
            roster,
            senders: Mutex::default(),
            stop: CancellationToken::new(),
        }
    }

    pub fn me(&self) -> NodeId {
        self.transport.id()
    }

    /// Ends all connections, also those that are opened later.
    pub fn close(&self) {
        self.stop.cancel();
    }

    /// Sends a request to another node.
    pub async fn send(&self, lane: RpcLane, to: NodeId, mut request: Request) -> Result<Response, RpcError> {
        let mut sender = self.sender(to, lane).await.map_err(RpcError::NotSent)?;
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = format!("http://node{path}").parse().unwrap_or_default();
        *request.version_mut() = Version::HTTP_2;
        match sender.try_send_request(request.map(SentBody::new)).await {
            Ok(response) => {
                let mut response = response.map(Body::new);
                *response.version_mut() = Version::default();
                Ok(response)
            }
            Err(error) if error.message().is_some() => Err(RpcError::NotSent(io::Error::other(error.into_error()))),
            Err(error) => Err(RpcError::Broken(error.into_error())),
        }
    }

    async fn sender(&self, to: NodeId, lane: RpcLane) -> io::Result<SendRequest<SentBody>> {
        let shared = self.senders.lock().entry((to, lane)).or_default().clone();
        // Callers do not queue up behind one failing attempt after the other.
        let mut slot = tokio::time::timeout(2 * CONNECT_WAIT_MAX, shared.lock()).await?;
        if let Some(sender) = slot.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let address = self.roster.address(&to);
        let address = address.ok_or_else(|| io::Error::other("its address is not known"))?;
        let connected = self
            .transport
            .connect(address, Some(to), NodeProtocol::Work, CONNECT_WAIT_MAX);
        let NodeConnection { frames, held, .. } = Box::pin(connected).await.map_err(io::Error::other)?;
        let stream = self.bytes_of(Box::new(frames), Box::pin(async move { held.ended().await }));
        let sender = open_http2(stream, CLIENT_SETTINGS).await.map_err(io::Error::other)?;
        Ok(slot.insert(sender).clone())
    }

    /// Serves the requests of another node until its connection ends.
    pub async fn serve(
        &self,
        connection: NodeConnection,
        handler: impl Fn(NodeId, Request) -> BoxFuture<'static, Response>,
    ) {
        let NodeConnection {
            peer, address, frames, ..
        } = connection;
        let (streams_max, divisor) = match self.roster.standing(&peer) {
            Some(standing) if standing.trusted => (TRUSTED_STREAMS_MAX, 1),
            _ => (UNTRUSTED_STREAMS_MAX, UNTRUSTED_WINDOW_DIVISOR),
        };
        let service = hyper::service::service_fn(move |mut request: Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(RequestSource(address.ip()));
            let answer = handler(peer, request.map(Body::new));
            async move { Ok::<_, Infallible>(answer.await) }
        });
        let stream = self.bytes_of(Box::new(frames), Box::pin(std::future::pending()));
        let served = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(4 * PING_AFTER)
            .keep_alive_timeout(PING_AFTER)
            .max_concurrent_streams(streams_max)
            .max_pending_accept_reset_streams(streams_max as usize)
            .initial_stream_window_size(STREAM_WINDOW_BYTES / divisor)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES / divisor)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = served.await {
            tracing::debug!(peer = %peer.short(), %error, "a connection for calls between nodes failed");
        }
    }

    fn bytes_of(&self, frames: Box<dyn FramedStream>, ended: BoxFuture<'static, ()>) -> FrameBytes {
        let stopped = Box::pin(self.stop.clone().cancelled_owned());
        let ended = async move {
            futures::future::select(ended, stopped).await;
        };
        FrameBytes::new(frames, Box::pin(ended))
    }
}
