//! HTTP/1.1 client for one agent, with complete and with streamed responses.
//!
//! After a failure, the caller needs to know if anything was sent: after the first sent byte the agent may have acted.
//! A call needs a permit, and opens a connection only if none is idle, so the permits limit all connections.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::host_port::{HostAndPort, without_brackets};
use revoada_net::http_client::{self, AnswerHead, HttpCause, HttpFailure, KeptConnections, SentBody};
use revoada_net::tls::{ClientTls, ServerTrust, TlsError, TlsRules};
use revoada_net::{dial, handshake};
use rustls::pki_types::ServerName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::limits::{HTTP_CONNECTIONS_MAX, NOMAD_BODY_BYTES_MAX, NOMAD_CALL_MAX, NOMAD_CONNECT_MAX};

/// Reason why no response arrived.
#[derive(Debug, thiserror::Error)]
pub(super) enum HttpError {
    /// Nothing was sent.
    #[error("cannot connect to the agent at {address}: {why}")]
    NotSent {
        /// Address of the agent.
        address: String,
        /// Cause of the failure.
        why: String,
    },
    /// The request was sent, and its outcome is unknown.
    #[error("the agent at {address} did not respond to the request: {why}")]
    NotAnswered {
        /// Address of the agent.
        address: String,
        /// Cause of the failure.
        why: String,
    },
}

/// Response of the agent.
#[derive(Debug)]
pub(super) struct NomadResponse {
    pub(super) status: StatusCode,
    /// Index of the data (`X-Nomad-Index`), 0 if there is none.
    pub(super) index: u64,
    pub(super) body: Bytes,
}

/// A request to the agent.
#[derive(Debug, Clone)]
pub(super) struct NomadHttpRequest {
    pub(super) method: Method,
    /// Encoded path and query.
    pub(super) target: String,
    pub(super) body: Bytes,
    /// Token of the request.
    pub(super) token: Option<HeaderValue>,
    pub(super) within: Duration,
}

/// A response whose body is still arriving.
pub(super) struct NomadResponseStream {
    /// The response.
    pub response: Response<Incoming>,
    /// Counts the call as running. It has to be kept as long as the response.
    pub permit: OwnedSemaphorePermit,
}

/// Client for one agent.
pub(super) struct NomadHttpClient {
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
    connections: KeptConnections,
    permits: Arc<Semaphore>,
    token_file: Option<PathBuf>,
    token: Mutex<Option<HeaderValue>>,
}

impl NomadHttpClient {
    /// Returns a client for the URL `address`; none if that is not a valid URL of an agent.
    pub(super) fn at(address: &str, tls: Option<TlsConnector>, token_file: Option<PathBuf>) -> Option<Self> {
        let url: Uri = address.trim().parse().ok()?;
        let port = match url.scheme_str()? {
            "http" => 80,
            "https" => 443,
            _ => return None,
        };
        if !matches!(url.path(), "" | "/") || url.query().is_some() {
            return None;
        }
        // Credentials are not allowed in the address, which appears in messages.
        if url.authority()?.as_str().contains('@') {
            return None;
        }
        Some(Self {
            host: without_brackets(url.host()?).to_owned(),
            port: url.port_u16().unwrap_or(port),
            tls,
            connections: KeptConnections::new(HTTP_CONNECTIONS_MAX),
            permits: Arc::new(Semaphore::new(HTTP_CONNECTIONS_MAX)),
            token_file,
            token: Mutex::default(),
        })
    }

    /// Returns the agent's address, for messages.
    pub(super) fn address(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.authority())
    }

    /// Returns the token that was last read.
    pub(super) fn token(&self) -> Option<HeaderValue> {
        self.token.lock().clone()
    }

    /// Reads the token again from its file.
    pub(super) async fn renew_token(&self) -> std::io::Result<()> {
        let Some(file) = &self.token_file else { return Ok(()) };
        let token = tokio::fs::read_to_string(file).await?;
        let no_header = |_| std::io::Error::new(std::io::ErrorKind::InvalidData, "it contains no token");
        let mut token = HeaderValue::from_str(token.trim()).map_err(no_header)?;
        token.set_sensitive(true);
        *self.token.lock() = Some(token);
        Ok(())
    }

    /// Makes a call, and reads the complete response.
    pub(super) async fn call(&self, call: &NomadHttpRequest) -> Result<NomadResponse, HttpError> {
        let _permit = self.permit().await?;
        let answered = async {
            let AnswerHead {
                response, connection, ..
            } = self.send(call).await?;
            let (status, index) = (response.status(), index(&response));
            let body = Limited::new(response.into_body(), NOMAD_BODY_BYTES_MAX).collect().await;
            let body = body
                .map_err(|error| self.not_answered(ErrorChain(&*error).to_string()))?
                .to_bytes();
            self.connections.keep(connection);
            Ok(NomadResponse { status, index, body })
        };
        match timeout(call.within, answered).await {
            Ok(answer) => answer,
            Err(_) => Err(self.not_answered(format!("timed out after {} s", call.within.as_secs()))),
        }
    }

    /// Makes a call with a streamed response; `within` limits the time until its head.
    pub(super) async fn stream(&self, call: &NomadHttpRequest) -> Result<NomadResponseStream, HttpError> {
        let permit = self.permit().await?;
        match timeout(call.within, self.send(call)).await {
            Ok(sent) => sent.map(|AnswerHead { response, .. }| NomadResponseStream { response, permit }),
            Err(_) => Err(self.not_answered(format!("timed out after {} s", call.within.as_secs()))),
        }
    }

    /// Waits until this call may have a connection.
    async fn permit(&self) -> Result<OwnedSemaphorePermit, HttpError> {
        let permit = timeout(NOMAD_CALL_MAX, Arc::clone(&self.permits).acquire_owned()).await;
        // The semaphore is never closed.
        let permit = permit.ok().and_then(Result::ok);
        permit.ok_or_else(|| self.not_sent(format!("all {HTTP_CONNECTIONS_MAX} connections are in use")))
    }

    async fn send(&self, call: &NomadHttpRequest) -> Result<AnswerHead, HttpError> {
        let request = self.request(call)?;
        // A call is never made twice: most of them change something.
        let sent = self.connections.send(request, |_| None, || self.connect()).await;
        sent.map_err(|failure: HttpFailure| match failure {
            HttpFailure::NotSent(cause) => self.not_sent(ErrorChain(&*cause).to_string()),
            HttpFailure::NotAnswered(cause) => self.not_answered(ErrorChain(&*cause).to_string()),
        })
    }

    fn request(&self, call: &NomadHttpRequest) -> Result<Request<SentBody>, HttpError> {
        let mut request = Request::builder()
            .method(call.method.clone())
            .uri(&*call.target)
            .header(HOST, self.authority())
            .header(CONTENT_TYPE, "application/json");
        if let Some(token) = &call.token {
            request = request.header("X-Nomad-Token", token.clone());
        }
        let request = request.body(SentBody::whole(call.body.clone()));
        request.map_err(|error| self.not_sent(error.to_string()))
    }

    async fn connect(&self) -> Result<SendRequest<SentBody>, HttpFailure> {
        let opened = timeout(NOMAD_CONNECT_MAX, self.open()).await;
        let late = |_| Err(format!("the connection timed out after {} s", NOMAD_CONNECT_MAX.as_secs()).into());
        opened.unwrap_or_else(late).map_err(HttpFailure::NotSent)
    }

    async fn open(&self) -> Result<SendRequest<SentBody>, HttpCause> {
        let stream = dial::connect_to((&*self.host, self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            None => http_client::open(stream, std::future::pending()).await?,
            Some(tls) => {
                let name = ServerName::try_from(self.host.clone())?;
                http_client::open(handshake::connect(tls, name, stream).await?, std::future::pending()).await?
            }
        })
    }

    fn authority(&self) -> String {
        let (host, port) = (&self.host, self.port);
        HostAndPort { host, port }.to_string()
    }

    fn not_sent(&self, why: String) -> HttpError {
        let address = self.address();
        HttpError::NotSent { address, why }
    }

    fn not_answered(&self, why: String) -> HttpError {
        let address = self.address();
        HttpError::NotAnswered { address, why }
    }
}

fn index(response: &Response<Incoming>) -> u64 {
    let index = response.headers().get("X-Nomad-Index");
    index.and_then(|index| index.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// Returns a TLS connector that trusts `ca`, or the machine's CAs.
pub(super) fn connector(ca: Option<PathBuf>) -> Result<TlsConnector, TlsError> {
    let tls = ClientTls {
        shown: None,
        trust: ca.map_or(ServerTrust::System, ServerTrust::Roots),
        rules: TlsRules::default(),
    };
    tls.config(&[b"http/1.1"]).map(TlsConnector::from)
}
