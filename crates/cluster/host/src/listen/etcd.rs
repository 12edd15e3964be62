//! Listeners of the etcd API: HTTP/2 for gRPC and HTTP/1.1 for the rest on one port, over TLS or in plaintext.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{self, Extensions, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, ready};
use hyper::body::Incoming;
use revoada_core::limits;
use revoada_net::handshake;
use revoada_net::listener::{ConnectionPlace, Connections, PlacedConnection};
use revoada_net::tls::{CertificateFiles, ServerTls, TlsRules};
use revoada_store::TrafficCounters;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::authority::LenientConnection;
use super::{HANDSHAKE_MAX, ListenerOrigins, bind_socket, http_server, who_calls};
use crate::bind::bind_etcd;
use crate::boot::BootError;
use crate::config::EtcdApiConfig;

/// The service of the etcd API. It is not a router: for small reads, boxes and routes would cost as much as the
/// answers.
pub type EtcdRequestHandler = Arc<dyn Fn(Request) -> BoxFuture<'static, Result<Response, Infallible>> + Send + Sync>;

/// The requests that a listener of the etcd API accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EtcdServes {
    /// All requests.
    All,
    /// gRPC.
    Grpc,
    /// All requests but gRPC.
    Http,
    /// Metrics and health checks.
    Metrics,
}

/// The address of a listener of the etcd API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdListenAddress {
    /// An address and a port. An unspecified address stands for all addresses of the machine, IPv4 and IPv6, as in etcd.
    Tcp(SocketAddr),
    /// The path of a Unix socket, which the listener creates with the permissions that the umask leaves, as in etcd.
    Unix(PathBuf),
}

/// Settings of one listener of the etcd API.
#[derive(Debug, Clone)]
pub struct EtcdListen {
    /// The address to listen on.
    pub address: EtcdListenAddress,
    /// Its certificates; plaintext without them.
    pub tls: Option<ServerTls>,
    /// The requests that it accepts.
    pub serves: EtcdServes,
}

/// A client's certificate, in DER. It is in the extensions of each request of its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCertificate(pub Arc<[u8]>);

/// ALPN names of the protocols over TLS.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Paths of metrics and health checks.
const METRICS: [&str; 4] = ["/metrics", "/health", "/livez", "/readyz"];

impl EtcdListen {
    /// Reads the settings from a configuration. A listener that other machines can reach must have certificates.
    pub(crate) fn of(config: &EtcdApiConfig) -> Result<Self, BootError> {
        let address = config.listen;
        if config.tls.is_none() && !address.ip().is_loopback() {
            return Err(BootError::Unsupported {
                what: format!(
                    "other machines could reach the etcd API on {address}, which has no certificate: set etcd.tls.cert \
                     and etcd.tls.key in the configuration, or listen on a loopback address"
                ),
            });
        }
        let tls = config.tls.as_ref().map(|tls| ServerTls {
            shown: CertificateFiles {
                cert: tls.cert.clone(),
                key: tls.key.clone(),
            },
            client_ca: tls.client_ca.clone(),
            revoked: None,
            rules: TlsRules::default(),
        });
        Ok(Self {
            address: EtcdListenAddress::Tcp(address),
            tls,
            serves: EtcdServes::All,
        })
    }
}

impl EtcdServes {
    fn takes<B>(self, request: &http::Request<B>) -> bool {
        if self == Self::All {
            return true;
        }
        let kind = request.headers().get(header::CONTENT_TYPE);
        let grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        match self {
            Self::All => true,
            Self::Grpc => grpc,
            Self::Http => !grpc,
            Self::Metrics => !grpc && METRICS.iter().any(|path| request.uri().path().starts_with(path)),
        }
    }
}

/// The service of a listener, with the requests and the web pages that it is for.
#[derive(Clone)]
struct EtcdServing {
    service: EtcdRequestHandler,
    serves: EtcdServes,
    origins: ListenerOrigins,
    traffic: Arc<TrafficCounters>,
}

/// An open listener of the etcd API.
pub(crate) struct EtcdListener {
    socket: EtcdOpenSocket,
    acceptor: Option<TlsAcceptor>,
    serves: EtcdServes,
    origins: ListenerOrigins,
}

enum EtcdOpenSocket {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
}

/// The file of a Unix socket, which is deleted when the listener closes.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // It may have been deleted before.
        drop(std::fs::remove_file(&self.0));
    }
}

impl EtcdListener {
    /// Binds the address.
    pub async fn bind(listen: &EtcdListen, origins: &ListenerOrigins) -> Result<Self, BootError> {
        let acceptor = match &listen.tls {
            Some(tls) => Some(TlsAcceptor::from(tls.config(&PROTOCOLS)?)),
            None => None,
        };
        let hint = "";
        let socket = match &listen.address {
            EtcdListenAddress::Tcp(address) => {
                let address = *address;
                let listener = bind_etcd(address).await;
                EtcdOpenSocket::Tcp(listener.map_err(|source| BootError::Listen { address, hint, source })?)
            }
            EtcdListenAddress::Unix(path) => EtcdOpenSocket::Unix(bind_socket(path)?, SocketFile(path.clone())),
        };
        Ok(Self {
            socket,
            acceptor,
            serves: listen.serves,
            origins: match &listen.address {
                EtcdListenAddress::Tcp(address) => {
                    origins.on(*address, listen.tls.as_ref().map(|tls| tls.shown.cert.clone()))
                }
                EtcdListenAddress::Unix(_) => origins.clone(),
            },
        })
    }

    /// Serves until `stop`, and counts the bytes of all connections in `traffic`. Clients on other machines get `remote`.
    pub async fn serve(
        self,
        service: EtcdRequestHandler,
        remote: EtcdRequestHandler,
        traffic: Arc<TrafficCounters>,
        stop: CancellationToken,
    ) {
        let acceptor = self.acceptor;
        let serving = EtcdServing {
            service,
            serves: self.serves,
            origins: self.origins,
            traffic,
        };
        match self.socket {
            EtcdOpenSocket::Tcp(listener) => {
                let mut connections = Connections::new(listener, limits::ETCD_CONNECTIONS_MAX, stop.clone());
                while let Some(PlacedConnection { accepted, place }) = connections.next().await {
                    let (stream, client) = accepted;
                    // Answers are small and are waited for.
                    drop(stream.set_nodelay(true));
                    let (acceptor, mut serving, stop) = (acceptor.clone(), serving.clone(), stop.clone());
                    if !stream.local_addr().is_ok_and(|own| is_same_machine(client, own)) {
                        serving.service = remote.clone();
                    }
                    tokio::spawn(async move {
                        let Some(acceptor) = acceptor else {
                            return connection(stream, place, serving, |_| {}, stop).await;
                        };
                        if let Some(tls) = handshake::accept(&acceptor, stream, client, HANDSHAKE_MAX).await {
                            over_tls(tls, place, serving, stop).await;
                        }
                    });
                }
            }
            EtcdOpenSocket::Unix(listener, file) => {
                let mut connections = Connections::new(listener, limits::ETCD_CONNECTIONS_MAX, stop.clone());
                let client = file.0.display().to_string();
                while let Some(PlacedConnection {
                    accepted: stream,
                    place,
                }) = connections.next().await
                {
                    let (acceptor, serving, stop) = (acceptor.clone(), serving.clone(), stop.clone());
                    let client = client.clone();
                    tokio::spawn(async move {
                        let Some(acceptor) = acceptor else {
                            return connection(stream, place, serving, |_| {}, stop).await;
                        };
                        if let Some(tls) = handshake::accept_any(&acceptor, stream, client, HANDSHAKE_MAX).await {
                            over_tls(tls, place, serving, stop).await;
                        }
                    });
                }
            }
        }
    }
}

/// Returns true if a connection to `own` comes from this machine, whose kernel gives it that address as its source.
fn is_same_machine(client: SocketAddr, own: SocketAddr) -> bool {
    let client = client.ip().to_canonical();
    client.is_loopback() || client == own.ip().to_canonical()
}

/// Serves a connection whose TLS handshake is complete.
async fn over_tls<I>(tls: TlsStream<I>, place: ConnectionPlace, serving: EtcdServing, stop: CancellationToken)
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let shown = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let shown = shown.map(|shown| PeerCertificate(shown.as_ref().into()));
    let know = move |call: &mut Extensions| drop(shown.clone().map(|shown| call.insert(shown)));
    connection(tls, place, serving, know, stop).await;
}

/// Serves all requests on a Unix socket until `stop`. Clients are those of the control socket, and have an operator's
/// rights.
#[cfg_attr(
    not(feature = "kubernetes"),
    expect(dead_code, reason = "only Kubernetes connects to it")
)]
pub(crate) async fn serve_socket(listener: UnixListener, service: EtcdRequestHandler, stop: CancellationToken) {
    let mut connections = Connections::new(listener, limits::ETCD_CONNECTIONS_MAX, stop.clone());
    while let Some(PlacedConnection {
        accepted: stream,
        place,
    }) = connections.next().await
    {
        let caller = match who_calls(&stream) {
            Ok(caller) => caller,
            Err(why) => {
                tracing::warn!(why, "refused a connection to the etcd API");
                continue;
            }
        };
        let know = move |call: &mut Extensions| drop(call.insert(caller.clone()));
        let serving = EtcdServing {
            service: service.clone(),
            serves: EtcdServes::All,
            origins: ListenerOrigins::default(),
            traffic: Arc::default(),
        };
        tokio::spawn(connection(stream, place, serving, know, stop.clone()));
    }
}

/// Serves a connection until `stop`. `know` adds the client's identity to each request.
async fn connection<I, K>(io: I, place: ConnectionPlace, serving: EtcdServing, know: K, stop: CancellationToken)
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    K: Fn(&mut Extensions) + Clone + Send + 'static,
{
    let io = LenientConnection::new(io, serving.traffic.clone());
    let service = move |mut request: http::Request<Incoming>| {
        if !serving.serves.takes(&request) {
            let refusal = (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
            return Either::Left(ready(Ok(refusal)));
        }
        let cors = match serving.origins.check(&request) {
            Ok(cors) => cors,
            Err(answer) => return Either::Left(ready(Ok(answer))),
        };
        know(request.extensions_mut());
        let answer = (serving.service)(request.map(Body::new));
        Either::Right(match cors {
            Some(cors) => cors.later(answer).boxed(),
            None => answer,
        })
    };
    http_server::serve(io, place, service, stop).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_on_this_machine_if_it_has_a_loopback_address_or_that_of_the_listener() {
        let own = "[::ffff:10.0.0.1]:2379".parse().unwrap();
        let clients = ["[::ffff:127.0.0.2]:1", "10.0.0.1:1", "10.0.0.2:1"];
        let found = clients.map(|client| is_same_machine(client.parse().unwrap(), own));
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn each_listener_accepts_only_its_kind_of_request() {
        let request = |path: &str, kind: &str| {
            let request = Request::builder().uri(path).header(header::CONTENT_TYPE, kind);
            request.body(Body::empty()).unwrap()
        };
        let grpc = request("/etcdserverpb.KV/Range", "application/grpc+proto");
        let version = request("/version", "");
        let metrics = request("/metrics", "");
        let takes = |serves: EtcdServes| [&grpc, &version, &metrics].map(|request| serves.takes(request));
        assert_eq!(takes(EtcdServes::All), [true, true, true]);
        assert_eq!(takes(EtcdServes::Grpc), [true, false, false]);
        assert_eq!(takes(EtcdServes::Http), [false, true, true]);
        assert_eq!(takes(EtcdServes::Metrics), [false, false, true]);
    }
}
