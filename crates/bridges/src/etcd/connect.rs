//! Connections to etcd: HTTP/2 over TCP, TLS, or a stream that the caller has opened.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::header::HeaderValue;
use hyper::{Request, Response, Uri};
use revoada_core::host_port::HostAndPort;
use revoada_net::http_client::{Http2Settings, SentBody, open_http2};
use revoada_net::tls::{ClientTls, TlsError};
use revoada_net::{dial, handshake};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tower::Service;

/// Time limit for connecting.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// One response may fill the whole window of its connection.
const HTTP2: Http2Settings = Http2Settings {
    ping: Duration::from_secs(10),
    stream_window_bytes: 8 << 20,
    connection_window_bytes: 8 << 20,
};

/// Error of connecting.
#[derive(Debug, thiserror::Error)]
pub enum EtcdConnectError {
    /// The address is not valid.
    #[error("{given} is not a valid etcd address: use HOST:PORT")]
    Address {
        /// Address that was given.
        given: String,
    },
    /// The TLS files cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No etcd answers at the address.
    #[error("cannot connect to etcd at {address}")]
    Unreachable {
        /// The address.
        address: String,
        /// Cause of the failure.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Address of a member, with its TLS configuration.
#[derive(Clone)]
pub struct EtcdAddress {
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
}

impl fmt::Display for EtcdAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, port) = (&self.host, self.port);
        HostAndPort { host, port }.fmt(f)
    }
}

impl EtcdAddress {
    /// Parses a list of addresses, `HOST:PORT[,HOST:PORT]…`; all use the same TLS settings, if any.
    ///
    /// # Errors
    /// Fails if an address is not valid, or the TLS files cannot be used.
    pub fn several(given: &str, tls: Option<&ClientTls>) -> Result<Vec<Self>, EtcdConnectError> {
        let tls = tls.map(connector).transpose()?;
        given.split(',').map(|given| Self::one(given, tls.clone())).collect()
    }

    /// Parses one address, `HOST:PORT`.
    ///
    /// # Errors
    /// Fails if the address is not valid.
    pub(super) fn one(given: &str, tls: Option<TlsConnector>) -> Result<Self, EtcdConnectError> {
        let address = HostAndPort::split(given.trim().trim_end_matches('/'));
        let address = address.filter(|address| !address.bare_host().is_empty());
        let address = address.ok_or_else(|| EtcdConnectError::Address {
            given: given.to_owned(),
        })?;
        Ok(Self {
            host: address.bare_host().to_owned(),
            port: address.port,
            tls,
        })
    }

    /// Connects to the member.
    ///
    /// # Errors
    /// Fails if no etcd answers within five seconds.
    pub async fn connect(&self) -> Result<EtcdChannel, EtcdConnectError> {
        let unreachable = |source| EtcdConnectError::Unreachable {
            address: self.to_string(),
            source,
        };
        match tokio::time::timeout(CONNECT_LIMIT, self.open()).await {
            Ok(opened) => opened.map_err(unreachable),
            Err(elapsed) => Err(unreachable(elapsed.into())),
        }
    }

    async fn open(&self) -> Result<EtcdChannel, Box<dyn std::error::Error + Send + Sync>> {
        let stream = dial::connect_to((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return EtcdChannel::over(stream, &format!("http://{self}")).await;
        };
        let name = ServerName::try_from(self.host.clone())?;
        let stream = handshake::connect(tls, name, stream).await?;
        EtcdChannel::over(stream, &format!("https://{self}")).await
    }
}

/// Returns a TLS connector that offers HTTP/2.
pub(super) fn connector(tls: &ClientTls) -> Result<TlsConnector, TlsError> {
    tls.config(&[b"h2"]).map(TlsConnector::from)
}

/// A connection, which many calls share.
#[derive(Clone)]
pub struct EtcdChannel {
    sender: http2::SendRequest<SentBody>,
    origin: Uri,
    /// Token of the user, after a login.
    pub(super) token: Option<HeaderValue>,
}

impl EtcdChannel {
    /// Starts HTTP/2 on `stream`; `origin` is the base URL of the calls.
    ///
    /// # Errors
    /// Fails if the other side does not speak HTTP/2, or `origin` is not a URL.
    pub async fn over<S>(stream: S, origin: &str) -> Result<Self, Box<dyn std::error::Error + Send + Sync>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let origin = origin.parse()?;
        let sender = open_http2(stream, HTTP2).await?;
        Ok(Self {
            sender,
            origin,
            token: None,
        })
    }

    /// Returns true if the connection has ended, so that new calls cannot be sent.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Returns the base URL of the calls.
    pub(super) fn origin(&self) -> Uri {
        self.origin.clone()
    }
}

/// Error of a call whose connection had already ended.
#[derive(Debug, thiserror::Error)]
#[error("{NOT_SENT}")]
struct NotSent;

/// Text of that error, by which it is recognized in other errors.
pub(super) const NOT_SENT: &str = "the connection had ended before anything was sent";

impl Service<Request<Body>> for EtcdChannel {
    type Response = Response<Incoming>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // The reason does not matter: nothing was sent.
        self.sender.poll_ready(cx).map_err(|_| NotSent.into())
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        let sent = self.sender.try_send_request(request.map(SentBody::new));
        Box::pin(async move {
            sent.await.map_err(|mut failed| match failed.take_message() {
                Some(_) => NotSent.into(),
                None => failed.into_error().into(),
            })
        })
    }
}
