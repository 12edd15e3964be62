//! HTTP as a client: one exchange on a stream, HTTP/1.1 connections that are kept for the next request, and HTTP/2.
//!
//! A caller has to know one thing of a request that failed: if any of it was sent. hyper returns a request of which
//! nothing was written; it goes out again on a new connection if the old one had only been closed while it was idle, and
//! otherwise it counts as not sent. So does a request that the server refused to read to its end. Everything
//! else may have happened. Rejected: a client library with a pool, which retries by its own rules and does not say what
//! it did. Only the Kubernetes bridge has such a pool, below the library `kube`.
//!
//! Streams, bodies and the futures that drive a connection are boxed, so that only this crate compiles hyper's client.

use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::client::conn::http2;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::byte_stream::ByteStream;

/// The longest time that a kept connection may take until it is ready. One whose server does not read is given up.
const READY_MAX: Duration = Duration::from_secs(3);

/// A time limit that nobody reaches: thirty years, which can still be added to the time of any clock.
const NO_LIMIT: Duration = Duration::from_secs(60 * 60 * 24 * 365 * 30);

/// Any error below a failed request.
pub type HttpCause = Box<dyn Error + Send + Sync>;

/// A request without an answer.
#[derive(Debug, thiserror::Error)]
pub enum HttpFailure {
    /// Nothing was sent.
    #[error("the request was not sent")]
    NotSent(#[source] HttpCause),
    /// Something was sent: the server may have acted on it.
    #[error("the request was not answered")]
    NotAnswered(#[source] HttpCause),
}

impl HttpFailure {
    /// Returns the failure of a request that was being sent. A server that is stopping refuses the rest of it, or all of
    /// it, and cannot act on a part.
    fn of(error: hyper::Error) -> Self {
        let mut source = error.source();
        while let Some(cause) = source {
            let broken = cause.downcast_ref::<io::Error>();
            if broken.is_some_and(|broken| broken.kind() == io::ErrorKind::BrokenPipe) {
                return Self::NotSent(error.into());
            }
            source = cause.source();
        }
        Self::NotAnswered(error.into())
    }

    /// Returns the error of the connection, for callers to whom it does not matter if anything was sent.
    pub fn into_cause(self) -> HttpCause {
        match self {
            Self::NotSent(cause) | Self::NotAnswered(cause) => cause,
        }
    }
}

/// The body of a request: bytes, or a stream.
#[derive(Debug)]
pub struct SentBody(UnsyncBoxBody<Bytes, HttpCause>);

impl SentBody {
    /// Wraps a body of any type.
    pub fn new<B>(body: B) -> Self
    where
        B: Body<Data = Bytes, Error: Into<HttpCause>> + Send + 'static,
    {
        Self(body.map_err(Into::<HttpCause>::into).boxed_unsync())
    }

    /// Returns a body of these bytes.
    pub fn whole(bytes: Bytes) -> Self {
        Self::new(Full::new(bytes))
    }

    /// Returns an empty body.
    pub fn empty() -> Self {
        Self::whole(Bytes::new())
    }
}

impl Body for SentBody {
    type Data = Bytes;
    type Error = HttpCause;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpCause>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// Sends one request on a stream and reads the whole answer, of at most `bytes_max` bytes. The connection ends with it.
///
/// # Errors
/// The connection failed, or the answer is longer.
pub fn exchange<B>(
    stream: impl ByteStream + 'static,
    request: Request<B>,
    bytes_max: usize,
) -> BoxFuture<'static, Result<Response<Bytes>, HttpCause>>
where
    B: Body<Data = Bytes, Error: Into<HttpCause>> + Send + 'static,
{
    exchange_boxed(Box::new(stream), request.map(SentBody::new), bytes_max)
}

fn exchange_boxed(
    stream: Box<dyn ByteStream>,
    request: Request<SentBody>,
    bytes_max: usize,
) -> BoxFuture<'static, Result<Response<Bytes>, HttpCause>> {
    Box::pin(async move {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let answer = async {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, bytes_max).collect().await?.to_bytes();
            Ok::<_, HttpCause>(Response::from_parts(head, body))
        };
        let mut answer = std::pin::pin!(answer);
        // The connection ends when the sender is dropped, or with the answer.
        tokio::select! {
            biased;
            answer = answer.as_mut() => answer,
            ended = connection => {
                ended?;
                answer.await
            }
        }
    })
}

/// Starts HTTP/1.1 on a stream. A task drives the connection until its sender is dropped, until `end`, or until an
/// answer upgrades it to another protocol: then `hyper::upgrade::on` returns the stream.
///
/// # Errors
/// The handshake failed.
pub fn open(
    stream: impl ByteStream + 'static,
    end: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, hyper::Result<SendRequest<SentBody>>> {
    open_boxed(Box::new(stream), Box::pin(end))
}

fn open_boxed(
    stream: Box<dyn ByteStream>,
    end: BoxFuture<'static, ()>,
) -> BoxFuture<'static, hyper::Result<SendRequest<SentBody>>> {
    Box::pin(async move {
        let (sender, connection) = http1::handshake::<_, SentBody>(TokioIo::new(stream)).await?;
        tokio::spawn(async move {
            tokio::select! {
                ended = connection.with_upgrades() => log_end(ended),
                () = end => {}
            }
        });
        Ok(sender)
    })
}

/// The settings of an HTTP/2 connection.
#[derive(Debug, Clone, Copy)]
pub struct Http2Settings {
    /// The silence after which a connection with open requests is pinged, and the time limit for the answer.
    pub ping: Duration,
    /// The flow-control window of each answer.
    pub stream_window_bytes: u32,
    /// The flow-control window of all answers together.
    pub connection_window_bytes: u32,
}

/// Starts HTTP/2 on a stream. A task drives the connection until all clones of its sender and all answers are dropped.
///
/// # Errors
/// The handshake failed.
pub fn open_http2(
    stream: impl ByteStream + 'static,
    settings: Http2Settings,
) -> BoxFuture<'static, hyper::Result<http2::SendRequest<SentBody>>> {
    open_http2_boxed(Box::new(stream), settings)
}

fn open_http2_boxed(
    stream: Box<dyn ByteStream>,
    settings: Http2Settings,
) -> BoxFuture<'static, hyper::Result<http2::SendRequest<SentBody>>> {
    Box::pin(async move {
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(settings.ping)
            .keep_alive_timeout(settings.ping)
            .initial_stream_window_size(settings.stream_window_bytes)
            .initial_connection_window_size(settings.connection_window_bytes)
            .handshake::<_, SentBody>(TokioIo::new(stream))
            .await?;
        tokio::spawn(async move { log_end(connection.await) });
        Ok(sender)
    })
}

/// Logs the error of a connection. A waiting caller receives it too, so this only helps with idle connections.
fn log_end(ended: hyper::Result<()>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection ended");
    }
}

/// The head of an answer. Its body comes over the same connection.
#[derive(Debug)]
pub struct AnswerHead {
    /// The answer, whose body is not read yet.
    pub response: Response<Incoming>,
    /// The connection, which can be kept once the body was read.
    pub connection: SendRequest<SentBody>,
    /// The end of the time for the answer.
    pub deadline: Instant,
}

/// A new connection for [`KeptConnections::send_authorized`].
#[derive(Debug)]
pub struct OpenedConnection {
    /// The connection, which has not carried a request yet.
    pub connection: SendRequest<SentBody>,
    /// The `Authorization` header for its first request.
    pub authorization: Option<HeaderValue>,
}

/// Idle connections to one server.
#[derive(Debug)]
pub struct KeptConnections {
    idle: Mutex<Vec<SendRequest<SentBody>>>,
    most: usize,
}

impl KeptConnections {
    /// Keeps at most `most` idle connections.
    pub const fn new(most: usize) -> Self {
        Self {
            idle: Mutex::new(Vec::new()),
            most,
        }
    }

    /// Does the same as [`Self::send_within`], without a time limit.
    ///
    /// # Errors
    /// The error of `connect`, or that of the request.
    pub async fn send<E, C>(
        &self,
        request: Request<SentBody>,
        repeat: impl Fn(&Request<SentBody>) -> Option<Request<SentBody>>,
        connect: impl Fn() -> C,
    ) -> Result<AnswerHead, E>
    where
        E: From<HttpFailure>,
        C: Future<Output = Result<SendRequest<SentBody>, E>>,
    {
        self.send_within(request, NO_LIMIT, repeat, connect).await
    }

    /// Sends a request on a kept connection, or on a new one by `connect`, and waits for the head of the answer. `repeat`
    /// returns the request once more if it may be sent twice.
    ///
    /// The time `within` begins when there is a connection, so that `connect` can have its own limit.
    ///
    /// # Errors
    /// The error of `connect`, or that of the request: `NotAnswered` because of [`tokio::time::error::Elapsed`] if the
    /// time is over.
    pub async fn send_within<E, C>(
        &self,
        request: Request<SentBody>,
        within: Duration,
        repeat: impl Fn(&Request<SentBody>) -> Option<Request<SentBody>>,
        connect: impl Fn() -> C,
    ) -> Result<AnswerHead, E>
    where
        E: From<HttpFailure>,
        C: Future<Output = Result<SendRequest<SentBody>, E>>,
    {
        let connect = || {
            let connecting = connect();
            async move {
                connecting.await.map(|connection| OpenedConnection {
                    connection,
                    authorization: None,
                })
            }
        };
        self.send_authorized(request, within, repeat, connect).await
    }

    /// Does the same as [`Self::send_within`]. With a connection, `connect` may return the `Authorization` header for the
    /// first request on it.
    ///
    /// # Errors
    /// Those of [`Self::send_within`].
    pub async fn send_authorized<E, C>(
        &self,
        mut request: Request<SentBody>,
        within: Duration,
        repeat: impl Fn(&Request<SentBody>) -> Option<Request<SentBody>>,
        connect: impl Fn() -> C,
    ) -> Result<AnswerHead, E>
    where
        E: From<HttpFailure>,
        C: Future<Output = Result<OpenedConnection, E>>,
    {
        loop {
            let kept = self.take().await;
            let was_kept = kept.is_some();
            let mut connection = match kept {
                Some(connection) => connection,
                None => {
                    let opened = connect().await?;
                    if let Some(authorization) = opened.authorization {
                        request.headers_mut().insert(AUTHORIZATION, authorization);
                    }
                    opened.connection
                }
            };
            // The server may close a kept connection at the moment it is used again.
            let again = if was_kept { repeat(&request) } else { None };
            let deadline = Instant::now() + within;
            let mut failed = match timeout_at(deadline, connection.try_send_request(request)).await {
                Ok(Ok(response)) => {
                    return Ok(AnswerHead {
                        response,
                        connection,
                        deadline,
                    });
                }
                Ok(Err(failed)) => failed,
                Err(late) => return Err(HttpFailure::NotAnswered(late.into()).into()),
            };
            request = match (failed.take_message(), again) {
                (Some(unsent), _) if was_kept => unsent,
                (Some(_), _) => return Err(HttpFailure::NotSent(failed.into_error().into()).into()),
                (None, Some(again)) => again,
                (None, None) => return Err(HttpFailure::of(failed.into_error()).into()),
            };
        }
    }

    /// Keeps a connection for the next request, once the answer on it was read.
    pub fn keep(&self, connection: SendRequest<SentBody>) {
        let mut idle = self.idle.lock();
        if !connection.is_closed() && idle.len() < self.most {
            idle.push(connection);
        }
    }

    /// Takes a kept connection that is open and ready.
    async fn take(&self) -> Option<SendRequest<SentBody>> {
        loop {
            let mut connection = self.idle.lock().pop()?;
            if matches!(timeout(READY_MAX, connection.ready()).await, Ok(Ok(()))) {
                return Some(connection);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    fn request() -> Request<SentBody> {
        Request::builder().uri("/").body(SentBody::empty()).unwrap()
    }

    /// Opens a stream to a server that closes it after one answer.
    fn server() -> DuplexStream {
        let (here, mut there) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            let mut request = [0; 1024];
            assert_ne!(there.read(&mut request).await.unwrap(), 0);
            let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ntrue";
            there.write_all(answer).await.unwrap();
        });
        here
    }

    #[tokio::test]
    async fn an_answer_is_read_as_a_whole_or_not_at_all() {
        let answer = exchange(server(), request(), 4).await.unwrap();
        assert_eq!(answer.body(), "true");
        assert!(exchange(server(), request(), 3).await.is_err());
    }

    #[tokio::test]
    async fn an_upgraded_connection_carries_the_other_protocol() {
        let (here, mut there) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            assert_ne!(there.read(&mut [0; 1024]).await.unwrap(), 0);
            let answer = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\nhello";
            there.write_all(answer).await.unwrap();
        });
        let mut sender = open(here, std::future::pending()).await.unwrap();
        let answer = sender.send_request(request()).await.unwrap();
        let mut upgraded = TokioIo::new(hyper::upgrade::on(answer).await.unwrap());
        let mut received = String::new();
        upgraded.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "hello");
    }

    #[tokio::test]
    async fn a_request_uses_a_new_connection_if_the_pooled_one_was_closed() {
        let connections = KeptConnections::new(1);
        let opened = AtomicUsize::new(0);
        let connect = || async {
            opened.fetch_add(1, Ordering::Relaxed);
            let opened = open(server(), std::future::pending()).await;
            opened.map_err(|error| HttpFailure::NotSent(error.into()))
        };
        for _ in 0..2 {
            let sent = connections.send(request(), |_| Some(request()), connect).await;
            let head = sent.unwrap();
            let body = head.response.into_body().collect().await.unwrap();
            assert_eq!(body.to_bytes(), "true");
            connections.keep(head.connection);
        }
        assert_eq!(opened.load(Ordering::Relaxed), 2);
    }
}
