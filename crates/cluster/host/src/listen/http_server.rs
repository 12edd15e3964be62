//! The HTTP server of every listener: one set of limits, and one way to end a connection.
//!
//! A connection of HTTP/1.1 is idle between two requests, and may be that for as long as its listener has places. hyper's
//! own time limit for a header also runs while a connection is idle, so the time is taken here, from the first byte of a
//! request. Rejected: a longer time limit. A client cannot know it, and sends its next request into a closed connection.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{Request, StatusCode, Version};
use axum::response::Response;
use futures::future::BoxFuture;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use revoada_core::limits;
use revoada_net::byte_stream::ByteStream;
use revoada_net::listener::{ConnectionActivity, ConnectionPlace};
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tower::ServiceExt as _;

/// The first bytes of a connection of HTTP/2 (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns an HTTP server with the limits of all API listeners.
fn server() -> auto::Builder<TokioExecutor> {
    let mut server = auto::Builder::new(TokioExecutor::new());
    // The header's time is taken by `RequestStream`.
    server.http1().timer(TokioTimer::new()).header_read_timeout(None);
    let ping = Duration::from_millis(limits::HTTP2_PING_MS);
    server
        .http2()
        // gRPC has no use for it, and small answers are half as large without.
        .auto_date_header(false)
        .timer(TokioTimer::new())
        .initial_stream_window_size(limits::HTTP2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::HTTP2_CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits::HTTP2_STREAMS_MAX)
        .max_pending_accept_reset_streams(limits::HTTP2_CANCELLED_STREAMS_MAX)
        .max_local_error_reset_streams(limits::HTTP2_REFUSED_STREAMS_MAX)
        .keep_alive_interval(Some(ping))
        .keep_alive_timeout(ping);
    server
}

/// The service of one connection.
type ConnectionService = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Result<Response, Infallible>> + Send>;

/// Serves a connection until it ends, until `stop`, or until its listener needs the place of an idle one. Requests in
/// progress are answered first.
pub(crate) fn serve<I, S, F>(
    io: I,
    place: ConnectionPlace,
    service: S,
    stop: CancellationToken,
) -> BoxFuture<'static, ()>
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Result<Response, Infallible>> + Send + 'static,
{
    let service: ConnectionService = Box::new(move |request| Box::pin(service(request)));
    Box::pin(serve_any(Box::new(io), None, place, service, stop))
}

/// As [`serve`], for a Unix socket. After `stop`, a client cannot send a request that nobody reads: the system tells it so.
/// `open` is dropped with the connection, also if that was upgraded to another protocol.
pub(super) fn serve_local<S, F>(
    io: UnixStream,
    open: TaskTrackerToken,
    place: ConnectionPlace,
    service: S,
    stop: CancellationToken,
) -> BoxFuture<'static, ()>
where
    S: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Result<Response, Infallible>> + Send + 'static,
{
    let service: ConnectionService = Box::new(move |request| Box::pin(service(request)));
    // The connection owns the stream by then. Without a free descriptor, it ends as one of TCP does.
    let read_end = io.as_fd().try_clone_to_owned().ok();
    Box::pin(serve_any(Box::new(io), Some((read_end, open)), place, service, stop))
}

/// As [`serve`]. HTTP is compiled once for all kinds of streams and services.
async fn serve_any(
    io: Box<dyn ByteStream>,
    local: Option<(Option<OwnedFd>, TaskTrackerToken)>,
    place: ConnectionPlace,
    service: ConnectionService,
    stop: CancellationToken,
) {
    let requests = Arc::new(RequestActivity::new(place.activity().clone()));
    let (read_end, open) = local.unzip();
    let stream = RequestStream::new(io, requests.clone(), open);
    let answers = requests.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let request_ends = (request.version() < Version::HTTP_2).then(|| answers.begin());
        let answer = service(request);
        async move {
            let response = answer.await?;
            Ok::<_, Infallible>(match request_ends {
                Some(ends) => ends.after(response),
                None => response,
            })
        }
    });
    let server = server();
    let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let goodbye = Duration::from_millis(limits::CONNECTION_CLOSE_MS_MAX);
    tokio::select! {
        result = connection.as_mut() => {
            if let Err(error) = result {
                tracing::debug!(error, "an HTTP connection failed");
            }
            return;
        }
        () = stop.cancelled() => {
            if let Some(read_end) = read_end.flatten() {
                requests.refuse_more();
                // It fails only if the client has gone.
                let _ = shutdown(read_end, Shutdown::Read);
                tokio::select! {
                    _ = connection.as_mut() => return,
                    () = requests.all_read.notified() => {}
                    () = tokio::time::sleep(goodbye) => {}
                }
            }
            connection.as_mut().graceful_shutdown();
        }
        () = place.activity().place_is_needed() => {
            connection.as_mut().graceful_shutdown();
            // A client may have sent a request in the same moment.
            while !stop.is_cancelled() {
                tokio::select! {
                    _ = connection.as_mut() => return,
                    () = stop.cancelled() => {}
                    () = tokio::time::sleep(goodbye), if !requests.are_served() => return,
                }
            }
        }
    }
    drop(tokio::time::timeout(goodbye, connection).await);
}

/// Answers one request of HTTP/1.1, and closes the connection.
pub(crate) async fn serve_once(io: Box<dyn ByteStream>, router: Router) {
    let service = move |request: Request<Incoming>| router.clone().oneshot(request.map(Body::new));
    // Not `server()`, which would compile HTTP/2 once more.
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .header_read_timeout(Duration::from_millis(limits::HEADER_MS_MAX))
        .serve_connection(TokioIo::new(io), service_fn(service));
    if let Err(error) = connection.await {
        tracing::debug!(error = &error as &dyn std::error::Error, "an HTTP connection failed");
    }
}

/// The requests of a connection of HTTP/1.1, one after the other.
struct RequestActivity {
    /// The number of requests that began and of those that ended: odd while one is served.
    turns: AtomicU64,
    connection: ConnectionActivity,
    /// The server reads what has arrived, and nothing after that.
    refuses_more: AtomicBool,
    /// All of that was read.
    all_read: Notify,
}

impl RequestActivity {
    /// A new connection, which is idle.
    fn new(connection: ConnectionActivity) -> Self {
        connection.idle();
        Self {
            turns: AtomicU64::new(0),
            connection,
            refuses_more: AtomicBool::new(false),
            all_read: Notify::new(),
        }
    }

    fn refuse_more(&self) {
        self.refuses_more.store(true, Ordering::Relaxed);
    }

    fn turn(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }

    fn are_served(&self) -> bool {
        self.turn() % 2 == 1
    }

    fn begin(self: &Arc<Self>) -> RequestInProgress {
        self.turns.fetch_add(1, Ordering::Relaxed);
        self.connection.busy();
        RequestInProgress(Some(self.clone()))
    }
}

/// A request that is served until this is dropped.
struct RequestInProgress(Option<Arc<RequestActivity>>);

impl RequestInProgress {
    /// Ends the request when its response was written.
    fn after(mut self, response: Response) -> Response {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // What follows is not HTTP, and never idle.
            self.0 = None;
            return response;
        }
        response.map(|body| {
            let request = self;
            Body::new(ResponseBody {
                body,
                _request: request,
            })
        })
    }
}

impl Drop for RequestInProgress {
    fn drop(&mut self) {
        if let Some(requests) = self.0.take() {
            requests.turns.fetch_add(1, Ordering::Relaxed);
            requests.connection.idle();
        }
    }
}

/// The body of a response, which ends its request.
struct ResponseBody {
    body: Body,
    _request: RequestInProgress,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A connection that fails if the header of a request of HTTP/1.1 takes too long after its first byte.
struct RequestStream<I> {
    io: I,
    requests: Arc<RequestActivity>,
    version: StreamVersion,
    /// The turn of the header that is being read, and the end of its time.
    header: Option<(u64, Pin<Box<Sleep>>)>,
    /// Its listener waits until this is dropped.
    _open: Option<TaskTrackerToken>,
}

/// The version of HTTP of a connection, as far as its first bytes show it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamVersion {
    /// All bytes are those of [`PREFACE`], of which this many were read.
    Open(usize),
    Http1,
    Http2,
}

impl<I> RequestStream<I> {
    fn new(io: I, requests: Arc<RequestActivity>, open: Option<TaskTrackerToken>) -> Self {
        let (version, header) = (StreamVersion::Open(0), None);
        Self {
            io,
            requests,
            version,
            header,
            _open: open,
        }
    }

    /// Notes what was read.
    fn read(&mut self, bytes: &[u8]) {
        if let StreamVersion::Open(read) = self.version {
            let rest = &PREFACE[read..];
            self.version = if bytes.starts_with(rest) {
                StreamVersion::Http2
            } else if rest.starts_with(bytes) {
                StreamVersion::Open(read + bytes.len())
            } else {
                StreamVersion::Http1
            };
        }
        let turn = self.requests.turn();
        let begun = self.header.as_ref().is_some_and(|(header, _)| *header == turn);
        if self.version == StreamVersion::Http2 {
            self.header = None;
            self.requests.connection.busy();
        } else if !bytes.is_empty() && !begun && !self.requests.are_served() {
            let limit = Duration::from_millis(limits::HEADER_MS_MAX);
            self.header = Some((turn, Box::pin(tokio::time::sleep(limit))));
            self.requests.connection.busy();
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for RequestStream<I> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = into.filled().len();
        let polled = Pin::new(&mut this.io).poll_read(context, into);
        if this.version == StreamVersion::Http2 {
            return polled;
        }
        let is_end = polled.is_ready() && into.filled().len() == before;
        if is_end && this.requests.refuses_more.load(Ordering::Relaxed) {
            // It is not the client that has ended the connection: it still waits for its answer.
            this.requests.all_read.notify_one();
            return Poll::Pending;
        }
        if polled.is_ready() {
            this.read(&into.filled()[before..]);
            return polled;
        }
        let turn = this.requests.turn();
        if let Some((_, time)) = this.header.as_mut().filter(|(header, _)| *header == turn) {
            ready!(time.as_mut().poll(context));
            let why = "timed out reading the client's request headers";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
        }
        Poll::Pending
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for RequestStream<I> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests;
