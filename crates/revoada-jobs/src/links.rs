//! HTTP/2 over the connections between nodes: opened when they are needed, to each node that this one asks.
//!
//! Heartbeats and assignments have a connection of their own. On a shared one, many or stalled streams of users would hold them
//! up, and the node would lose its work.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::Request;
use axum::http::Version;
use axum::response::Response;
use bytes::{Buf as _, Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _};
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_mesh::transport::{FramedStream, NodeConnection, NodeProtocol, NodeTransport};
use revoada_net::byte_stream::ByteStream;
use revoada_net::http_client::{Http2Settings, SentBody, open_http2};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use crate::limits::{
    CONNECT_WAIT_MAX, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, PING_AFTER, STREAM_WINDOW_BYTES, TRUSTED_STREAMS_MAX,
    UNTRUSTED_STREAMS_MAX, UNTRUSTED_WINDOW_DIVISOR,
};
use crate::message::{path, reroot};
use crate::roster::WorkRoster;

const CLIENT_SETTINGS: Http2Settings = Http2Settings {
    ping: PING_AFTER,
    stream_window_bytes: STREAM_WINDOW_BYTES,
    connection_window_bytes: CONNECTION_WINDOW_BYTES,
};

/// Answers the request of a node, which may be this one.
pub type WorkHandler = Arc<dyn Fn(NodeId, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The address from which a request of another node has come, among its extensions.
#[derive(Debug, Clone, Copy)]
pub struct RequestSource(pub IpAddr);

/// A request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum WorkLinkError {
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

impl From<WorkLinkError> for io::Error {
    fn from(error: WorkLinkError) -> Self {
        Self::other(revoada_core::error::ErrorChain(&error).to_string())
    }
}

/// One of the connections to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkLane {
    Heartbeats,
    Users,
    Extensions,
}

type SharedSender = Arc<tokio::sync::Mutex<Option<SendRequest<SentBody>>>>;

/// The connections of one node.
pub struct WorkLinks {
    transport: Arc<NodeTransport>,
    roster: Arc<dyn WorkRoster>,
    handler: WorkHandler,
    senders: Mutex<BTreeMap<(NodeId, WorkLane), SharedSender>>,
    stop: CancellationToken,
}

impl WorkLinks {
    pub fn new(
        transport: Arc<NodeTransport>,
        roster: Arc<dyn WorkRoster>,
        handler: WorkHandler,
        stop: CancellationToken,
    ) -> Self {
        Self {
            transport,
            roster,
            handler,
            senders: Mutex::default(),
            stop,
        }
    }

    pub fn me(&self) -> NodeId {
        self.transport.id()
    }

    /// Sends a request. Both bodies are streams.
    pub async fn send(&self, to: NodeId, request: Request) -> Result<Response, WorkLinkError> {
        let lane = match request.uri().path() {
            path::HEARTBEAT | path::ASSIGNMENT | path::LEADER => WorkLane::Heartbeats,
            _ => WorkLane::Users,
        };
        self.send_on(lane, to, request).await
    }

    /// Sends a request on the given connection.
    pub async fn send_on(&self, lane: WorkLane, to: NodeId, mut request: Request) -> Result<Response, WorkLinkError> {
        if to == self.me() {
            return Ok((self.handler)(to, request).await);
        }
        let mut sender = self.sender(to, lane).await.map_err(WorkLinkError::NotSent)?;
        *request.uri_mut() = reroot(request.uri(), "", "http://node");
        *request.version_mut() = Version::HTTP_2;
        match sender.try_send_request(request.map(SentBody::new)).await {
            Ok(response) => {
                let mut response = response.map(Body::new);
                *response.version_mut() = Version::default();
                Ok(response)
            }
            Err(error) if error.message().is_some() => {
                Err(WorkLinkError::NotSent(io::Error::other(error.into_error())))
            }
            Err(error) => Err(WorkLinkError::Broken(error.into_error())),
        }
    }

    async fn sender(&self, to: NodeId, lane: WorkLane) -> io::Result<SendRequest<SentBody>> {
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
    pub async fn serve(&self, connection: NodeConnection) {
        let NodeConnection {
            peer, address, frames, ..
        } = connection;
        let (streams_max, divisor) = match self.roster.standing(&peer) {
            Some(standing) if standing.trusted => (TRUSTED_STREAMS_MAX, 1),
            _ => (UNTRUSTED_STREAMS_MAX, UNTRUSTED_WINDOW_DIVISOR),
        };
        let handler = self.handler.clone();
        let service = hyper::service::service_fn(move |mut request: Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(RequestSource(address.ip()));
            let answer = handler(peer, request.map(Body::new));
            async move { Ok::<_, Infallible>(answer.await) }
        });
        // The same type of stream as the client has, so that both share the compiled framing of HTTP/2.
        let stream: Box<dyn ByteStream> = Box::new(self.bytes_of(Box::new(frames), Box::pin(std::future::pending())));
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
            tracing::debug!(peer = %peer.short(), %error, "a connection for jobs failed");
        }
    }

    fn bytes_of(&self, mut frames: Box<dyn FramedStream>, ended: BoxFuture<'static, ()>) -> FrameBytes {
        frames.allow(FRAME_BYTES_MAX);
        let stopped = Box::pin(self.stop.clone().cancelled_owned());
        FrameBytes {
            frames,
            unread: BytesMut::new(),
            ended: Some(Box::pin(async move {
                futures::future::select(ended, stopped).await;
            })),
        }
    }
}

/// The frames of a connection as a stream of bytes.
struct FrameBytes {
    frames: Box<dyn FramedStream>,
    unread: BytesMut,
    /// Resolves when the connection has to end. HTTP/2 runs it on a task of its own, which only an error ends.
    ended: Option<BoxFuture<'static, ()>>,
}

impl AsyncRead for FrameBytes {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.ended.take_if(|ended| ended.as_mut().poll(context).is_ready());
        if self.ended.is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        while self.unread.is_empty() {
            match ready!(self.frames.poll_next_unpin(context)) {
                Some(frame) => self.unread = frame?,
                None => return Poll::Ready(Ok(())),
            }
        }
        let count = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread[..count]);
        self.unread.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FrameBytes {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.frames.poll_ready_unpin(context))?;
        let frame = &bytes[..bytes.len().min(FRAME_BYTES_MAX)];
        self.frames.start_send_unpin(Bytes::copy_from_slice(frame))?;
        Poll::Ready(Ok(frame.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.frames.poll_flush_unpin(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.frames.poll_close_unpin(context)
    }
}
