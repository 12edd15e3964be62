//! Listeners for clients: the control socket, which authenticates them by the kernel's peer credentials, and the service
//! that it shares with [`crate::https`], which requires a credential.

mod authority;
mod credentials;
mod etcd;
pub(crate) mod http_server;
mod origin;
#[cfg(any(feature = "content", feature = "jobs"))]
mod shared;

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_net::listener::{Connections, PlacedConnection};
use revoada_store::StoreError;
use revoada_store::access::AuthenticatedCaller;
use revoada_system::unix_socket::ShortSocketPath;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use crate::boot::BootError;
pub(crate) use credentials::ConnectionCredentials;
pub(crate) use etcd::EtcdListener;
#[cfg(feature = "kubernetes")]
pub(crate) use etcd::serve_socket as serve_etcd_socket;
pub use etcd::{EtcdListen, EtcdListenAddress, EtcdRequestHandler, EtcdServes, PeerCertificate};
pub(crate) use origin::{ListenerOrigins, ServedChain};
#[cfg(any(feature = "content", feature = "jobs"))]
pub(crate) use shared::take_over;

/// The longest time for a TLS handshake.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_millis(limits::HANDSHAKE_MS_MAX);

/// The error of a listener that could not be opened.
pub type ListenError = BootError;

/// Path of the etcd API on the control socket, over HTTP/2.
pub const ETCD_PATH: &str = "/v1/etcd";

/// The service that answers requests now. It changes while the node starts.
pub(crate) type ServiceSlot = Arc<RwLock<Router>>;

/// Opens the control socket: a Unix socket of mode 0600, for the node's own user and root.
pub(crate) fn bind_control(path: &Path) -> Result<UnixListener, BootError> {
    // Until the mode is set other users could connect, if the folder let them; peer credentials are checked in any case.
    let listener = bind_socket(path)?;
    let private = std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600));
    private.map_err(|source| BootError::Control {
        path: path.to_owned(),
        source,
    })?;
    Ok(listener)
}

/// Opens a Unix socket, in the place of one on which no process listens any more.
fn bind_socket(path: &Path) -> Result<UnixListener, BootError> {
    let failed = |source| BootError::Control {
        path: path.to_owned(),
        source,
    };
    let short = ShortSocketPath::of(path).map_err(failed)?;
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error)),
        Ok(found) if !found.file_type().is_socket() => {
            let what = "the file there is not a socket: delete it, or choose another path";
            return Err(failed(io::Error::new(io::ErrorKind::AlreadyExists, what)));
        }
        // This node holds the folder's lock, but the socket may be elsewhere and belong to another node.
        Ok(_) if std::os::unix::net::UnixStream::connect(short.path()).is_ok() => {
            return Err(failed(io::Error::new(
                io::ErrorKind::AddrInUse,
                "another process is listening there",
            )));
        }
        Ok(_) => std::fs::remove_file(path).map_err(failed)?,
    }
    UnixListener::bind(short.path()).map_err(failed)
}

/// The control socket while it is served.
#[derive(Default)]
pub(crate) struct ControlSocket {
    stop: CancellationToken,
    connections: TaskTracker,
}

impl ControlSocket {
    /// Serves the socket with the service in `slot`, until it is closed.
    pub fn serve(listener: UnixListener, slot: ServiceSlot, origins: ListenerOrigins) -> Self {
        let (stop, connections) = (CancellationToken::new(), TaskTracker::new());
        connections.spawn(serve_control(
            listener,
            slot,
            origins,
            (stop.clone(), connections.clone()),
        ));
        Self { stop, connections }
    }

    /// Accepts no more requests, and waits for a limited time for the answers to those that have arrived.
    pub async fn close(&self) {
        self.stop.cancel();
        self.connections.close();
        let goodbye = Duration::from_millis(limits::CONNECTION_CLOSE_MS_MAX);
        drop(tokio::time::timeout(goodbye, self.connections.wait()).await);
    }
}

async fn serve_control(
    listener: UnixListener,
    slot: ServiceSlot,
    origins: ListenerOrigins,
    (stop, tasks): (CancellationToken, TaskTracker),
) {
    let mut connections = Connections::new(listener, limits::CONNECTIONS_MAX, stop.clone());
    while let Some(PlacedConnection {
        accepted: stream,
        place,
    }) = connections.next().await.or_else(|| connections.last())
    {
        let caller = who_calls(&stream);
        let (slot, origins, stop) = (slot.clone(), origins.clone(), stop.clone());
        let open = tasks.token();
        tokio::spawn(async move {
            let caller = ListenerCaller::Local(caller);
            http_server::serve_local(stream, open, place, answer(slot, origins, caller), stop).await;
        });
    }
}

/// Authenticates the client of a Unix socket by its peer credentials, or returns the reason for refusing it.
fn who_calls(stream: &UnixStream) -> Result<AuthenticatedCaller, String> {
    let me = rustix::process::geteuid().as_raw();
    match stream.peer_cred() {
        Ok(peer) if peer.uid() == me || peer.uid() == 0 => Ok(AuthenticatedCaller::local(peer.uid())),
        Ok(peer) => Err(format!(
            "the control socket serves the node's own user and root only, not uid {}",
            peer.uid()
        )),
        Err(error) => Err(format!("the kernel does not report the client's user: {error}")),
    }
}

/// Serves a webhook that only an API server calls, until `stop`. Requests of all web pages are refused.
#[cfg(feature = "kubernetes")]
pub(crate) fn serve_webhook(
    listener: tokio::net::TcpListener,
    acceptor: tokio_rustls::TlsAcceptor,
    router: Router,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let router = router.layer(axum::middleware::from_fn(ListenerOrigins::refuse_pages));
    let mut connections = Connections::new(listener, limits::CONNECTIONS_MAX, stop.clone());
    Box::pin(async move {
        while let Some(PlacedConnection { accepted, place }) = connections.next().await {
            let (stream, client) = accepted;
            drop(stream.set_nodelay(true));
            let (acceptor, router, stop) = (acceptor.clone(), router.clone(), stop.clone());
            tokio::spawn(async move {
                if let Some(tls) = revoada_net::handshake::accept(&acceptor, stream, client, HANDSHAKE_MAX).await {
                    let service = move |request: Request<_>| router.clone().oneshot(request.map(Body::new));
                    http_server::serve(tls, place, service, stop).await;
                }
            });
        }
    })
}

/// The source of the callers of a connection.
#[derive(Clone)]
pub(crate) enum ListenerCaller {
    /// The peer of a Unix socket, or the reason for refusing it.
    Local(Result<AuthenticatedCaller, String>),
    /// Each request has its own.
    Remote(Arc<ConnectionCredentials>),
}

/// Returns the service of a connection: the one in `slot`, for callers that are authenticated.
pub(crate) fn answer(
    slot: ServiceSlot,
    origins: ListenerOrigins,
    callers: ListenerCaller,
) -> impl Fn(Request<hyper::body::Incoming>) -> BoxFuture<'static, Result<Response, Infallible>> + Send + 'static {
    move |request| {
        let checked = origins.check(&request);
        let (callers, router) = (callers.clone(), slot.read().clone());
        Box::pin(async move {
            let cors = match checked {
                Ok(cors) => cors.unwrap_or_default(),
                Err(answer) => return Ok(answer),
            };
            let mut request = request.map(Body::new);
            let caller = match callers {
                ListenerCaller::Local(peer) => peer.map_err(|why| refused(&StoreError::denied(why))),
                ListenerCaller::Remote(credentials) => {
                    credentials.authenticate(request.headers()).await.map_err(|error| {
                        ([(header::WWW_AUTHENTICATE, credentials.challenge())], refused(&error)).into_response()
                    })
                }
            };
            match caller {
                Ok(caller) => drop(request.extensions_mut().insert(caller)),
                Err(refusal) => return Ok(cors.on(refusal)),
            }
            cors.later(router.oneshot(request)).await
        })
    }
}

fn refused(error: &StoreError) -> Response {
    error_response(error.kind(), &error.to_string())
}

/// Returns an error as the native API does.
pub(crate) fn error_response(kind: ErrorKind, message: &str) -> Response {
    let status = StatusCode::from_u16(kind.http_status()).unwrap_or(StatusCode::FORBIDDEN);
    let body = serde_json::json!({"error": {"kind": kind.name(), "message": message, "causes": []}});
    (status, axum::Json(body)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_control_socket_has_mode_0600_and_replaces_a_stale_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("control.sock");
        let listener = bind_control(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let error = bind_control(&path).unwrap_err();
        assert!(matches!(&error, BootError::Control { source, .. } if source.kind() == io::ErrorKind::AddrInUse));
        // The process is gone, its socket is still there.
        drop(listener);
        bind_control(&path).unwrap();
    }

    #[tokio::test]
    async fn the_control_socket_may_have_a_long_path() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("deep".repeat(40));
        std::fs::create_dir(&folder).unwrap();
        let path = folder.join("control.sock");
        let listener = bind_control(&path).unwrap();
        revoada_system::unix_socket::connect(&path).await.unwrap();
        let error = bind_control(&path).unwrap_err();
        assert!(matches!(&error, BootError::Control { source, .. } if source.kind() == io::ErrorKind::AddrInUse));
        drop(listener);
        bind_control(&path).unwrap();
    }

    #[tokio::test]
    async fn a_file_at_the_control_sockets_path_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notes.txt");
        std::fs::write(&path, "mine").unwrap();
        let error = bind_control(&path).unwrap_err();
        assert!(error.to_string().contains("notes.txt"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
    }

    #[cfg(feature = "kubernetes")]
    #[tokio::test]
    async fn a_webhook_answers_programs_and_refuses_web_pages() {
        use revoada_net::tls::{CertificateFiles, ClientTls, ServerTls, ServerTrust, TlsRules};
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let dir = tempfile::tempdir().unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = ServerTls {
            shown: CertificateFiles {
                cert: dir.path().join("crt"),
                key: dir.path().join("key"),
            },
            client_ca: None,
            revoked: None,
            rules: TlsRules::default(),
        };
        server.shown.self_sign(vec!["localhost".to_owned()], None).unwrap();
        let acceptor = server.config(&[]).unwrap().into();
        let router = Router::new().route("/", axum::routing::post(async || "reviewed"));
        let stop = CancellationToken::new();
        let served = tokio::spawn(serve_webhook(listener, acceptor, router, stop.clone()));
        let client = ClientTls {
            shown: None,
            trust: ServerTrust::Roots(server.shown.cert),
            rules: TlsRules::default(),
        };
        let connector = tokio_rustls::TlsConnector::from(client.config(&[]).unwrap());
        for (origin, status) in [
            ("", b"HTTP/1.1 200"),
            ("Origin: https://page.example\r\n", b"HTTP/1.1 403"),
        ] {
            let tcp = tokio::net::TcpStream::connect(address).await.unwrap();
            let mut tls = connector.connect("localhost".try_into().unwrap(), tcp).await.unwrap();
            let request = format!("POST / HTTP/1.1\r\nHost: localhost\r\n{origin}Content-Length: 0\r\n\r\n");
            tls.write_all(request.as_bytes()).await.unwrap();
            let mut head = [0; 12];
            tls.read_exact(&mut head).await.unwrap();
            assert_eq!(&head, status, "{origin}");
        }
        stop.cancel();
        served.await.unwrap();
    }
}
