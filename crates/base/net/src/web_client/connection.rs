//! The connection for one request: TCP, the tunnel through a proxy (RFC 9110, section 9.3.6), and TLS.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::Request;
use hyper::header::{HOST, PROXY_AUTHORIZATION, USER_AGENT};
use hyper_util::rt::TokioIo;
use revoada_system::task;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::{WebClient, WebError, WebRoute};
use crate::byte_stream::ByteStream;
use crate::http_client::{self, HttpCause, SentBody};
use crate::outbound_url::{InvalidUrl, WebUrl, leads_to_loopback};
use crate::proxy_settings::ProxyServer;
use crate::tls::{ClientTls, TlsRules};

/// The longest time for a TCP connection.
const DIAL_TIME_MAX: Duration = Duration::from_secs(10);

/// A connection that is ready for HTTP.
pub(super) struct WebConnection {
    pub stream: Box<dyn ByteStream>,
    /// The proxy at its other end, for plain HTTP. HTTPS has a tunnel to its server instead.
    pub relay: Option<ProxyServer>,
    /// The server is on this machine's loopback. A proxy there does not count.
    pub is_local: bool,
}

impl WebClient {
    /// Returns the settings of TLS, and reads the trusted CAs if that has not succeeded yet.
    pub(super) async fn tls(&self) -> Result<&TlsConnector, WebError> {
        let read = || {
            let settings = ClientTls {
                shown: None,
                trust: self.trust.clone(),
                rules: TlsRules::default(),
            };
            task::blocking(move || settings.config(&[b"http/1.1"]).map(TlsConnector::from))
        };
        self.tls.get_or_try_init(read).await.map_err(WebError::Authorities)
    }

    /// Connects along a route. A tunnel that is still being opened is given up at `end`.
    pub(super) async fn connect(
        &self,
        url: &WebUrl,
        route: WebRoute,
        end: &CancellationToken,
    ) -> Result<WebConnection, WebError> {
        let (mut relay, mut is_local) = (None, false);
        let stream: Box<dyn ByteStream> = match route {
            WebRoute::Direct(addresses) => {
                let has_loopback = addresses.iter().any(|address| leads_to_loopback(address.ip()));
                let socket = self.dial_within_limit(addresses).await;
                let socket = socket.map_err(|source| WebError::Connect {
                    server: url.authority.clone(),
                    source,
                })?;
                // A name may have other addresses beside loopback.
                is_local = has_loopback && socket.peer_addr().is_ok_and(|peer| leads_to_loopback(peer.ip()));
                Box::new(socket)
            }
            WebRoute::Proxy(proxy) => {
                let stream = self.connect_to_proxy(&proxy).await?;
                if url.has_tls {
                    tunnel(stream, &proxy, url, end.clone()).await?
                } else {
                    relay = Some(proxy);
                    stream
                }
            }
        };
        Ok(WebConnection {
            stream: self.secure(stream, url).await?,
            relay,
            is_local,
        })
    }

    /// Connects to a proxy. The operator has chosen it, so it may have any address.
    async fn connect_to_proxy(&self, proxy: &ProxyServer) -> Result<Box<dyn ByteStream>, WebError> {
        let (host, port) = proxy.url.host_and_port();
        let addresses = (self.lookup)(host.to_owned(), port).await;
        let addresses = addresses.map_err(|error| proxy_failed(proxy, error))?;
        let socket = self.dial_within_limit(addresses).await;
        let socket = socket.map_err(|error| proxy_failed(proxy, error))?;
        let secured = self.secure(Box::new(socket), &proxy.url).await;
        secured.map_err(|error| proxy_failed(proxy, error))
    }

    async fn dial_within_limit(&self, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
        let connected = timeout(DIAL_TIME_MAX, (self.dial)(addresses)).await;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Starts TLS with the host of a URL that has it.
    async fn secure(&self, stream: Box<dyn ByteStream>, url: &WebUrl) -> Result<Box<dyn ByteStream>, WebError> {
        if !url.has_tls {
            return Ok(stream);
        }
        let name = ServerName::try_from(url.host_and_port().0.to_owned()).map_err(|_| InvalidUrl)?;
        let secured = self.tls().await?.connect(name, stream).await;
        Ok(Box::new(secured.map_err(|source| WebError::Handshake {
            server: url.authority.clone(),
            source,
        })?))
    }
}

/// Asks the proxy at the other end of a stream for a connection to the host of a URL.
async fn tunnel(
    stream: Box<dyn ByteStream>,
    proxy: &ProxyServer,
    url: &WebUrl,
    end: CancellationToken,
) -> Result<Box<dyn ByteStream>, WebError> {
    let target = match url.host_and_port() {
        (host, port) if host.contains(':') => format!("[{host}]:{port}"),
        (host, port) => format!("{host}:{port}"),
    };
    let mut request = Request::connect(target.as_str())
        .header(HOST, target.as_str())
        .header(USER_AGENT, "revoada")
        .body(SentBody::empty())
        .map_err(|_| InvalidUrl)?;
    if let Some(authorization) = &proxy.authorization {
        request.headers_mut().insert(PROXY_AUTHORIZATION, authorization.clone());
    }
    let broken = |error: hyper::Error| proxy_failed(proxy, error);
    let mut sender = http_client::open(stream, end.cancelled_owned()).await.map_err(broken)?;
    let answer = sender.send_request(request).await.map_err(broken)?;
    if !answer.status().is_success() {
        return Err(WebError::refused_by(proxy, url, answer.status()));
    }
    let upgraded = hyper::upgrade::on(answer).await.map_err(broken)?;
    Ok(Box::new(TokioIo::new(upgraded)))
}

fn proxy_failed(proxy: &ProxyServer, cause: impl Into<HttpCause>) -> WebError {
    WebError::ProxyUnreachable {
        proxy: proxy.url.authority.clone(),
        source: cause.into(),
    }
}
