//! A proxy in the test's runtime, replicas that describe the requests they get, and clients.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use revoada_net::byte_stream::ByteStream;
use test_machines::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::control::{ControlAnswer, ControlConnection, ControlRequest, ProcessReport};
use crate::limits::TimeLimits;
use crate::server::{ServerSettings, serve};
use crate::table::*;

pub const PATIENCE: Duration = Duration::from_secs(120);

/// Waits for a future, and fails the test if that takes very long.
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("it never happened")
}

pub struct TestProxy {
    pub control: ControlConnection,
    pub table: ProxyTable,
    pub http: SocketAddr,
    pub https: SocketAddr,
    pub folder: tempfile::TempDir,
    pub task: JoinHandle<std::io::Result<()>>,
}

/// Limits that an overloaded machine does not meet.
pub const PATIENT: TimeLimits = TimeLimits {
    head: PATIENCE,
    stall: PATIENCE,
    pause: PATIENCE,
    continue_wait: PATIENCE,
    replica_wait: PATIENCE,
    refused_wait: PATIENCE,
};

impl TestProxy {
    pub async fn start(routes: Vec<HttpRoute>) -> Self {
        Self::with_limits(routes, PATIENT).await
    }

    pub async fn with_limits(routes: Vec<HttpRoute>, limits: TimeLimits) -> Self {
        let (http, https) = (free_port(), free_port());
        let table = ProxyTable {
            http: Some(http.0),
            https: Some(https.0),
            routes,
            ..ProxyTable::default()
        };
        let mut proxy = Self::without_ports(table, limits).await;
        for (address, socket) in [http, https] {
            proxy.listen(ListenAddress::Tcp(address), &socket).await;
        }
        proxy
    }

    pub async fn without_ports(table: ProxyTable, limits: TimeLimits) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("control");
        let settings = ServerSettings {
            network_folder: folder.path().to_owned(),
            workers: 2,
            limits,
        };
        let task = tokio::spawn(serve(
            UnixListener::bind(&path).unwrap(),
            settings,
            std::future::pending(),
        ));
        let mut proxy = Self {
            control: ControlConnection::connect(&path).await.unwrap(),
            http: table.http.unwrap(),
            https: table.https.unwrap(),
            table,
            folder,
            task,
        };
        proxy.change(|_| {}).await;
        proxy
    }

    pub async fn listen(&mut self, address: ListenAddress, socket: &OwnedFd) {
        let request = ControlRequest::Listen(address);
        self.control.call(&request, Some(socket.as_fd())).await.unwrap();
    }

    pub async fn change(&mut self, change: impl FnOnce(&mut ProxyTable)) {
        change(&mut self.table);
        let request = ControlRequest::SetTable(Arc::new(self.table.clone()));
        self.control.call(&request, None).await.unwrap();
    }

    pub async fn report(&mut self) -> ProcessReport {
        match self.control.call(&ControlRequest::Report, None).await.unwrap().message {
            ControlAnswer::Report(report) => report,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a request with further header lines, and returns the response.
    pub fn get(&self, host: &str, path: &str, headers: &str) -> JoinHandle<String> {
        self.send(format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n"
        ))
    }

    pub fn post(&self, host: &str, path: &str) -> JoinHandle<String> {
        self.send(format!(
            "POST {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: 4\r\n\r\ndata"
        ))
    }

    /// Sends bytes to the HTTP port, and returns all that comes back.
    pub fn send(&self, bytes: impl Into<Vec<u8>>) -> JoinHandle<String> {
        let (address, bytes) = (self.http, bytes.into());
        tokio::spawn(async move { talk(TcpStream::connect(address).await.unwrap(), &bytes).await })
    }
}

pub async fn talk(mut stream: impl ByteStream, bytes: &[u8]) -> String {
    stream.write_all(bytes).await.unwrap();
    let mut received = Vec::new();
    drop(soon(stream.read_to_end(&mut received)).await);
    String::from_utf8_lossy(&received).into_owned()
}

/// Reads up to and including `end`.
pub async fn read_until(stream: &mut impl ByteStream, end: &str) -> String {
    let mut received = String::new();
    while !received.ends_with(end) {
        received.push(soon(stream.read_u8()).await.expect(&received).into());
    }
    received
}

/// Asserts the status of a response and some of its text, and returns it.
pub async fn expect(response: JoinHandle<String>, status: u16, parts: &[&str]) -> String {
    let response = response.await.unwrap();
    assert_eq!(response.get(9..12), Some(&*status.to_string()), "{response}");
    for part in parts {
        assert!(response.contains(part), "no {part:?} in {response}");
    }
    response
}

pub fn free_port() -> (SocketAddr, OwnedFd) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    (listener.local_addr().unwrap(), listener.into())
}

/// Returns a replica that refuses connections as long as the socket exists.
pub fn refusing_replica() -> (Replica, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (replica_at("refusing", socket.local_addr().unwrap()), socket)
}

pub fn replica_at(id: &str, address: SocketAddr) -> Replica {
    Replica {
        id: id.to_owned(),
        address: ReplicaAddress::Host(address),
    }
}

/// Starts a replica that serves each connection with a function.
pub async fn raw_replica<F>(id: &str, serve: impl Fn(TcpStream) -> F + Send + 'static) -> Replica
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let replica = replica_at(id, listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    replica
}

pub fn backend(replicas: &[&Replica]) -> Backend {
    Backend {
        replicas: replicas.iter().copied().cloned().collect(),
        ..Backend::default()
    }
}

pub fn route(host: &str, prefix: &str, middlewares: Vec<Middleware>, backend: Backend) -> HttpRoute {
    HttpRoute {
        id: format!("{host}{prefix}"),
        host: Some(host.to_owned()),
        path: PathMatch::Prefix(prefix.to_owned()),
        priority: 0,
        matcher: None,
        rank: None,
        http: PlainHttp::Serve,
        https: true,
        action: RouteAction::Forward { middlewares, backend },
    }
}

pub fn route_to(host: &str, replicas: &[&Replica]) -> HttpRoute {
    route(host, "/", Vec::new(), backend(replicas))
}

/// A replica that answers with its name, the request's line and headers, and its body.
///
/// It holds a request for `/hold` until `release` has a permit, and streams the body of one for `/echo` back.
pub struct EchoReplica {
    pub replica: Replica,
    pub connections: Arc<AtomicUsize>,
    pub requests: Arc<AtomicUsize>,
    pub release: Arc<Semaphore>,
}

impl EchoReplica {
    pub async fn start(id: &'static str) -> Self {
        let (connections, requests) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let release = Arc::new(Semaphore::new(0));
        let shared = (connections.clone(), requests.clone(), release.clone());
        let serve = move |stream| {
            let (connections, requests, release) = shared.clone();
            connections.fetch_add(1, SeqCst);
            let service = service_fn(move |request| {
                requests.fetch_add(1, SeqCst);
                echo(id, request, release.clone())
            });
            async move {
                let builder = auto::Builder::new(TokioExecutor::new());
                drop(builder.serve_connection(TokioIo::new(stream), service).await);
            }
        };
        Self {
            replica: raw_replica(id, serve).await,
            connections,
            requests,
            release,
        }
    }

    pub async fn has_requests(&self, count: usize) {
        until("the requests have arrived", PATIENCE, async || {
            self.requests.load(SeqCst) >= count
        })
        .await;
    }
}

type EchoBody = Either<Full<Bytes>, Incoming>;

async fn echo(id: &str, request: Request<Incoming>, release: Arc<Semaphore>) -> Result<Response<EchoBody>, Infallible> {
    let (head, body) = request.into_parts();
    match head.uri.path() {
        "/echo" => return Ok(Response::new(Either::Right(body))),
        "/hold" => release.acquire().await.unwrap().forget(),
        _ => {}
    }
    let mut text = format!("{id} got {} {} {:?}\n", head.method, head.uri, head.version);
    for (name, value) in &head.headers {
        text += &format!("{name}: {}\n", String::from_utf8_lossy(value.as_bytes()));
    }
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    text += &format!("body: {}.", String::from_utf8_lossy(&body));
    Ok(Response::new(Either::Left(text.into())))
}
