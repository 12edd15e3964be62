//! One request to upstream, or to a host that upstream names.
//!
//! Each request has its own connection. Rejected: kept connections. Pulls are minutes apart, and one that a router has
//! forgotten looks like an upstream that hangs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{CONTENT_LENGTH, HOST, USER_AGENT};
use hyper::{HeaderMap, Method, Request, StatusCode, Uri};
use revoada_core::error::ErrorChain;
use revoada_core::host_port::HostAndPort;
use revoada_net::byte_stream::ByteStream;
use revoada_net::http_body::{BodyError, read_within};
use revoada_net::http_client::{self, SentBody};
use revoada_net::outbound_url::{OutboundHostError, absolute_url, leads_to_loopback, resolve};
use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
use revoada_net::{dial, handshake};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::failure::UpstreamError;
use super::limits::{CONNECT_TIME_MAX, LONG_WAIT};

/// A URL of upstream, of its token server or of its CDN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UpstreamUrl {
    pub has_tls: bool,
    /// The host with an optional port, as the URL has them: a signature may cover the header `Host`.
    pub authority: String,
    /// The path and the query.
    pub target: String,
}

impl UpstreamUrl {
    /// Returns the URL that a redirect or a challenge names. It never leads from TLS to plain HTTP.
    pub fn join(&self, location: &str) -> Result<Self, UpstreamError> {
        let invalid = || UpstreamError::Unusable(format!("{} points to a URL that is not valid", self.authority));
        let authority = &self.authority;
        let url = absolute_url(self.has_tls, authority, &self.target, location);
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(invalid)?;
        let has_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") if !self.has_tls => false,
            Some("http") => {
                let reason = format!("{authority} has TLS, but points to {host} without it; correct its external URL");
                return Err(UpstreamError::Unusable(reason));
            }
            _ => return Err(invalid()),
        };
        let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Self {
            has_tls,
            authority: format!("{host}{port}"),
            target: format!("{}{query}", uri.path()),
        })
    }

    /// Returns true if both have the same scheme, host and port.
    pub fn has_origin_of(&self, other: &Self) -> bool {
        let ((host, port), (other_host, other_port)) = (self.host_and_port(), other.host_and_port());
        self.has_tls == other.has_tls && port == other_port && host.eq_ignore_ascii_case(other_host)
    }

    fn host_and_port(&self) -> (&str, u16) {
        let address = HostAndPort::split(&self.authority).unwrap_or(HostAndPort {
            host: &self.authority,
            port: if self.has_tls { 443 } else { 80 },
        });
        (address.bare_host(), address.port)
    }
}

/// An answer whose body is not read yet. Dropping it closes its connection.
pub(super) struct UpstreamAnswer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// The server is on this machine.
    pub is_local: bool,
    body: Incoming,
    _connection: DropGuard,
}

impl UpstreamAnswer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub fn size_bytes(&self) -> Option<u64> {
        self.header(CONTENT_LENGTH.as_str())?.parse().ok()
    }

    /// Reads the whole body.
    pub async fn bytes(self, bytes_max: usize, wait: Duration) -> Result<Bytes, UpstreamError> {
        let read = read_within(self.body, bytes_max, wait).await;
        read.map_err(|error| match error {
            BodyError::TooLarge(_) => {
                UpstreamError::Unusable(format!("the answer is larger than {} KiB", bytes_max >> 10))
            }
            BodyError::TooSlow(_) => silent(wait),
            BodyError::Broken(source) => UpstreamError::down(&*source),
        })
    }

    /// Reads the next bytes of the body; none at its end.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        let frame = timeout(LONG_WAIT, self.body.frame()).await;
        let frame = frame.map_err(|_| silent(LONG_WAIT))?.transpose();
        let frame = frame.map_err(|error| UpstreamError::down(&error))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

fn silent(wait: Duration) -> UpstreamError {
    UpstreamError::Down(format!("no answer within {} s", wait.as_secs()))
}

/// Opens the connections of a node.
#[derive(Default)]
pub(super) struct UpstreamConnector {
    /// The settings with the system's CAs, which are read for the first connection with TLS.
    pub tls: OnceCell<Arc<ClientConfig>>,
}

impl UpstreamConnector {
    /// Sends one request, and waits for the head of its answer.
    pub async fn send(
        &self,
        method: &Method,
        url: &UpstreamUrl,
        headers: HeaderMap,
        allows_loopback: bool,
        wait: Duration,
    ) -> Result<UpstreamAnswer, UpstreamError> {
        let request = Request::builder().method(method).uri(&url.target);
        let request = request.header(HOST, &url.authority).header(USER_AGENT, "revoada");
        let request = request.body(SentBody::empty());
        let mut request = request.map_err(|_| UpstreamError::Unusable("its URL is not valid".to_owned()))?;
        request.headers_mut().extend(headers);
        let tls = if url.has_tls { Some(self.tls().await?) } else { None };
        let end = CancellationToken::new();
        let connection = end.clone().drop_guard();
        let exchange = async {
            let opened = timeout(CONNECT_TIME_MAX, open(url, tls, allows_loopback, end)).await;
            let (mut sender, is_local) = opened.map_err(|_| silent(CONNECT_TIME_MAX))??;
            let answer = sender.send_request(request).await;
            let (head, body) = answer.map_err(|error| UpstreamError::down(&error))?.into_parts();
            Ok(UpstreamAnswer {
                status: head.status,
                headers: head.headers,
                is_local,
                body,
                _connection: connection,
            })
        };
        timeout(wait, Box::pin(exchange)).await.map_err(|_| silent(wait))?
    }

    async fn tls(&self) -> Result<TlsConnector, UpstreamError> {
        let read = || async {
            let settings = ClientTls {
                shown: None,
                trust: ServerTrust::System,
                rules: TlsRules::default(),
            };
            let config = tokio::task::spawn_blocking(move || settings.config(&[b"http/1.1"])).await;
            let config = config.map_err(|error| UpstreamError::down(&error))?;
            config.map_err(|error| UpstreamError::Unusable(format!("{} in SSL_CERT_FILE", ErrorChain(&error))))
        };
        Ok(self.tls.get_or_try_init(read).await?.clone().into())
    }
}

/// Opens a connection that lasts until `end`. Returns true with it if the server is on this machine.
async fn open(
    url: &UpstreamUrl,
    tls: Option<TlsConnector>,
    allows_loopback: bool,
    end: CancellationToken,
) -> Result<(SendRequest<SentBody>, bool), UpstreamError> {
    let (host, port) = url.host_and_port();
    let unreachable = |error: io::Error| UpstreamError::Down(format!("cannot connect to {}: {error}", url.authority));
    let found = resolve(host, port, allows_loopback)
        .await
        .map_err(|error| match error {
            OutboundHostError::Lookup(error) => unreachable(error),
            OutboundHostError::Loopback(address) | OutboundHostError::Metadata(address) => UpstreamError::Unusable(
                format!("{host} resolves to {address}, a local address that the mirror does not connect to"),
            ),
        })?;
    let socket = dial::connect(found).await.map_err(unreachable)?;
    let is_local = leads_to_loopback(socket.peer_addr().map_err(unreachable)?.ip());
    let stream: Box<dyn ByteStream> = match tls {
        Some(tls) => {
            let name = ServerName::try_from(host.to_owned());
            let name = name.map_err(|_| UpstreamError::Unusable(format!("{host} is not a host name")))?;
            let secured = handshake::connect(&tls, name, socket).await;
            secured.map_err(|error| handshake_failed(&url.authority, &error))?
        }
        None => Box::new(socket),
    };
    let sender = http_client::open(stream, end.cancelled_owned()).await;
    Ok((sender.map_err(|error| UpstreamError::down(&error))?, is_local))
}

fn handshake_failed(authority: &str, error: &io::Error) -> UpstreamError {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        None | Some(rustls::Error::AlertReceived(rustls::AlertDescription::InternalError)) => {
            UpstreamError::Down(format!("cannot connect to {authority}: {error}"))
        }
        Some(rustls::Error::InvalidMessage(_)) => UpstreamError::Unusable(format!(
            "{authority} does not speak TLS; if that is intended, declare it as http://{authority}"
        )),
        Some(cause) => UpstreamError::Unusable(format!(
            "TLS with {authority} failed: {cause}; for a private CA, add it to the machine's CAs or to SSL_CERT_FILE, \
             and restart the node"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> UpstreamUrl {
        UpstreamUrl {
            has_tls: true,
            authority: "hub.test".to_owned(),
            target: "/v2/a/blobs/x?y".to_owned(),
        }
    }

    #[test]
    fn a_location_is_relative_to_its_request_and_keeps_tls() {
        for (location, expected, is_same) in [
            ("/b?c=%2F", "hub.test /b?c=%2F", true),
            ("z", "hub.test /v2/a/blobs/z", true),
            ("?z", "hub.test /v2/a/blobs/x?z", true),
            ("https://HUB.test:443", "HUB.test:443 /", true),
            ("https://hub.test:444/b", "hub.test:444 /b", false),
            ("//cdn.test/b", "cdn.test /b", false),
            ("https://hub.test@cdn.test/b", "cdn.test /b", false),
            ("https://[2001:db8::1]/b", "[2001:db8::1] /b", false),
        ] {
            let url = start().join(location).unwrap();
            assert_eq!(format!("{} {}", url.authority, url.target), expected);
            assert_eq!(url.has_origin_of(&start()), is_same, "{location}");
        }
        let address = start().join("https://[2001:db8::1]/b").unwrap();
        assert_eq!(address.host_and_port(), ("2001:db8::1", 443));
        for location in ["http://hub.test/token", "ftp://hub.test/b", "https:///b", "/a b"] {
            assert!(start().join(location).is_err(), "{location}");
        }
    }
}
