//! HTTP requests to one endpoint, over connections that are kept and used again.
//!
//! Connecting and answering have a time limit each: a connection that took too long means that nothing was sent, and an
//! answer that took too long is an unknown outcome. Rejected: one limit for both, which could not tell them apart.

use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, RANGE};
use hyper::{Method, Request, Response, StatusCode};
use revoada_net::http_client::{self, AnswerHead, HttpFailure, KeptConnections, OpenedConnection, SentBody};
use serde::de::DeserializeOwned;
use tokio::time::error::Elapsed;

use super::endpoint::Endpoint;
use super::error::{Cause, ClientError};
use super::failure::FailureBody;
use super::transport::{EndpointTransport, refused_certificate};

/// The most idle connections that a client keeps.
const IDLE_CONNECTIONS_MAX: usize = 64;
/// The largest answer that is read whole, in bytes; snapshots and watches are not.
const ANSWER_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The timeouts of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientOptions {
    /// For a connection, TLS included.
    pub connect_timeout: Duration,
    /// For a whole answer.
    pub answer_timeout: Duration,
    /// For an answer to what may take long: a change of a role that is waited for, a snapshot, a restore.
    pub long_answer_timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(3),
            answer_timeout: Duration::from_secs(30),
            long_answer_timeout: Duration::from_secs(600),
        }
    }
}

/// A client of one node. Cloning it is cheap, and all clones share their connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<HttpClientState>,
    /// Time limit for the answer to a change.
    change_timeout: Duration,
}

struct HttpClientState {
    transport: EndpointTransport,
    options: ClientOptions,
    connections: KeptConnections,
}

/// An answer that was read to its end.
pub(super) struct BufferedAnswer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub bytes: Bytes,
}

/// A request that is to be sent.
pub(super) struct OutgoingRequest {
    pub method: Method,
    pub path: String,
    pub content_type: Option<&'static str>,
    /// The first byte of the answer that is wanted, for the header `range`; 0 for all.
    pub first_byte: u64,
    pub body: SentBody,
    /// The request changes something.
    pub mutation: bool,
    /// Time limit for the head of the answer; for the whole answer if it is read whole.
    pub timeout: Duration,
}

/// A request that got no response. The caller adds the endpoint to the error.
enum SendError {
    Connect(ClientError),
    Http(HttpFailure),
}

impl From<HttpFailure> for SendError {
    fn from(failure: HttpFailure) -> Self {
        Self::Http(failure)
    }
}

impl Client {
    /// A client of the node at `endpoint`. Connects to nothing yet, and only reads the CA file of an https endpoint.
    pub fn new(endpoint: Endpoint, options: ClientOptions) -> Result<Self, ClientError> {
        let transport = EndpointTransport::new(endpoint, options.connect_timeout)?;
        Ok(Self {
            shared: Arc::new(HttpClientState {
                transport,
                options,
                connections: KeptConnections::new(IDLE_CONNECTIONS_MAX),
            }),
            change_timeout: options.answer_timeout,
        })
    }

    /// Returns the client with the long timeout for every change. For a cluster whose resources are stored in another
    /// system: there, the deletion of a Pod takes its grace period.
    #[must_use]
    pub fn patient(mut self) -> Self {
        self.change_timeout = self.shared.options.long_answer_timeout;
        self
    }

    /// Returns the endpoint that it calls.
    pub fn endpoint(&self) -> &Endpoint {
        self.shared.transport.endpoint()
    }

    /// Returns its timeouts.
    pub fn options(&self) -> ClientOptions {
        self.shared.options
    }

    pub(super) fn transport(&self) -> &EndpointTransport {
        &self.shared.transport
    }

    /// A request without a body that changes nothing.
    pub(super) fn read(&self, path: impl Into<String>) -> OutgoingRequest {
        OutgoingRequest {
            method: Method::GET,
            path: path.into(),
            content_type: None,
            first_byte: 0,
            body: SentBody::empty(),
            mutation: false,
            timeout: self.shared.options.answer_timeout,
        }
    }

    /// A request without a body that changes something.
    pub(super) fn change(&self, method: Method, path: impl Into<String>) -> OutgoingRequest {
        OutgoingRequest {
            method,
            mutation: true,
            timeout: self.change_timeout,
            ..self.read(path)
        }
    }

    /// Sends a request and reads its whole answer as JSON.
    pub(super) async fn json<T: DeserializeOwned>(&self, request: OutgoingRequest) -> Result<T, ClientError> {
        let mutation = request.mutation;
        let bytes = self.bytes(request).await?.bytes;
        self.parse(&bytes, mutation)
    }

    /// Sends a request and reads its whole answer.
    pub(super) fn bytes(&self, request: OutgoingRequest) -> BoxFuture<'_, Result<BufferedAnswer, ClientError>> {
        Box::pin(async move {
            let (mutation, timeout) = (request.mutation, request.timeout);
            let answered = self.send(request).await?;
            let answer = self.whole(answered, mutation, timeout).await?;
            if answer.status.is_success() {
                Ok(answer)
            } else {
                Err(self.refused(answer.status, &answer.bytes, mutation))
            }
        })
    }

    /// Sends a request and returns the head of its answer, if it is no error.
    pub(super) fn streamed(&self, request: OutgoingRequest) -> BoxFuture<'_, Result<Response<Incoming>, ClientError>> {
        Box::pin(async move {
            let (mutation, timeout) = (request.mutation, request.timeout);
            let answered = self.send(request).await?;
            if answered.response.status().is_success() {
                return Ok(answered.response);
            }
            let BufferedAnswer { status, bytes, .. } = self.whole(answered, mutation, timeout).await?;
            Err(self.refused(status, &bytes, mutation))
        })
    }

    /// Sends a request and waits for the head of the answer, whatever its status.
    pub(super) async fn send(&self, request: OutgoingRequest) -> Result<AnswerHead, ClientError> {
        let OutgoingRequest {
            method,
            path,
            content_type,
            first_byte,
            body,
            mutation,
            timeout,
        } = request;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .body(body)
            .map_err(|error| ClientError::Request(error.into()))?;
        self.sign(request.headers_mut())?;
        if let Some(content_type) = content_type {
            request
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        if first_byte > 0
            && let Ok(range) = HeaderValue::try_from(format!("bytes={first_byte}-"))
        {
            request.headers_mut().insert(RANGE, range);
        }
        // A read can simply be made once more; a dry run is none, because it has a body.
        let repeat =
            |request: &Request<SentBody>| (request.method() == Method::GET).then(|| copy_without_body(request));
        let connections = &self.shared.connections;
        let sent = connections
            .send_authorized(request, timeout, repeat, || self.connect())
            .await;
        sent.map_err(|error| match error {
            SendError::Connect(error) => error,
            SendError::Http(HttpFailure::NotSent(source)) => self.not_sent(source),
            SendError::Http(HttpFailure::NotAnswered(source)) if source.is::<Elapsed>() => {
                self.too_late(mutation, timeout)
            }
            SendError::Http(HttpFailure::NotAnswered(source)) => self.no_answer(mutation, source),
        })
    }

    /// Reads the rest of an answer, and keeps its connection for the next request.
    pub(super) async fn whole(
        &self,
        answered: AnswerHead,
        mutation: bool,
        timeout: Duration,
    ) -> Result<BufferedAnswer, ClientError> {
        let AnswerHead {
            response,
            connection,
            deadline,
        } = answered;
        let (head, body) = response.into_parts();
        match tokio::time::timeout_at(deadline, Limited::new(body, ANSWER_BYTES_MAX).collect()).await {
            Ok(Ok(body)) => {
                self.shared.connections.keep(connection);
                Ok(BufferedAnswer {
                    status: head.status,
                    headers: head.headers,
                    bytes: body.to_bytes(),
                })
            }
            Ok(Err(source)) => Err(self.no_answer(mutation, source)),
            Err(_) => Err(self.too_late(mutation, timeout)),
        }
    }

    /// Adds the headers that every request has.
    pub(super) fn sign(&self, headers: &mut HeaderMap) -> Result<(), ClientError> {
        let value = |text: String| HeaderValue::try_from(text).map_err(|error| ClientError::Request(error.into()));
        headers.insert(HOST, value(self.endpoint().host_header())?);
        if let Some(authorization) = self.endpoint().authorization() {
            let mut authorization = value(authorization)?;
            authorization.set_sensitive(true);
            headers.insert(AUTHORIZATION, authorization);
        }
        Ok(())
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, bytes: &[u8], mutation: bool) -> Result<T, ClientError> {
        serde_json::from_slice(bytes).map_err(|error| self.bad_answer(mutation, error.to_string()))
    }

    /// The error that a body with an error status holds.
    pub(super) fn refused(&self, status: StatusCode, body: &[u8], mutation: bool) -> ClientError {
        match serde_json::from_slice::<FailureBody>(body) {
            Ok(FailureBody { error }) => ClientError::Refused(error),
            Err(_) => self.bad_answer(mutation, format!("status {status} without an error in JSON")),
        }
    }

    pub(super) fn bad_answer(&self, mutation: bool, what: String) -> ClientError {
        ClientError::BadAnswer {
            endpoint: self.endpoint().to_string(),
            mutation,
            what,
        }
    }

    pub(super) fn no_answer(&self, mutation: bool, source: impl Into<Cause>) -> ClientError {
        let source = source.into();
        refused_certificate(&*source).unwrap_or_else(|| ClientError::NoAnswer {
            endpoint: self.endpoint().to_string(),
            mutation,
            source,
        })
    }

    fn not_sent(&self, source: impl Into<Cause>) -> ClientError {
        let source = source.into();
        refused_certificate(&*source).unwrap_or_else(|| ClientError::NotSent {
            endpoint: self.endpoint().to_string(),
            source,
        })
    }

    pub(super) fn too_late(&self, mutation: bool, after: Duration) -> ClientError {
        ClientError::NoAnswerInTime {
            endpoint: self.endpoint().to_string(),
            mutation,
            after,
        }
    }

    async fn connect(&self) -> Result<OpenedConnection, SendError> {
        let mut stream = self.transport().connect().await.map_err(SendError::Connect)?;
        let signature = self.transport().sign(&mut stream).await.map_err(SendError::Connect)?;
        let opened = http_client::open(stream, std::future::pending()).await;
        let connection = opened.map_err(|error| {
            SendError::Connect(ClientError::Connect {
                endpoint: self.endpoint().to_string(),
                source: error.into(),
            })
        })?;
        Ok(OpenedConnection {
            connection,
            authorization: signature,
        })
    }
}

/// The same request again, for one whose body is empty.
fn copy_without_body(request: &Request<SentBody>) -> Request<SentBody> {
    let mut copy = Request::new(SentBody::empty());
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    copy.headers_mut().clone_from(request.headers());
    copy
}
