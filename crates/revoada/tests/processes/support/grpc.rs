//! gRPC to the etcd API of one node, over a connection that is opened where the node is: on this host, or in its
//! namespace.
//!
//! Rejected: tonic's own transport. It reconnects by itself, and then nobody knows which process got a request.

use std::io;
use std::net::{SocketAddr, TcpStream as StdStream};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use revoada_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::etcdserverpb::watch_client::WatchClient;
use test_machines::NetworkNamespace;
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response, Uri};

/// Time limit for a connection.
const CONNECT: Duration = Duration::from_secs(1);
/// The largest answer that is taken: one of large transactions with what was there before.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The address of a node's etcd API.
#[derive(Debug, Clone)]
pub struct EtcdEndpoint {
    pub address: SocketAddr,
    /// The network namespace in which that address is.
    pub namespace: Option<String>,
}

/// One connection.
#[derive(Clone)]
pub struct Channel {
    sender: SendRequest<Body>,
    origin: Uri,
}

impl EtcdEndpoint {
    pub async fn connect(&self) -> io::Result<Channel> {
        let stream = match &self.namespace {
            None => tokio::time::timeout(CONNECT, TcpStream::connect(self.address)).await??,
            Some(name) => TcpStream::from_std(connect_in(name, self.address).await?)?,
        };
        stream.set_nodelay(true)?;
        let shaken = handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (sender, connection) = tokio::time::timeout(CONNECT, shaken).await?.map_err(io::Error::other)?;
        // The requests on it report how it ends.
        tokio::spawn(async move { drop(connection.await) });
        let origin = format!("http://{}", self.address).parse().unwrap();
        Ok(Channel { sender, origin })
    }
}

async fn connect_in(namespace: &str, address: SocketAddr) -> io::Result<StdStream> {
    let network = NetworkNamespace::named(namespace);
    let (done, opened) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let connect = || {
            let _entered = network.enter()?;
            let stream = StdStream::connect_timeout(&address, CONNECT)?;
            stream.set_nonblocking(true)?;
            Ok(stream)
        };
        // Nobody waits any longer where this fails.
        drop(done.send(connect()));
    });
    opened.await.map_err(io::Error::other)?
}

impl Channel {
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub fn kv(&self) -> KvClient<Self> {
        KvClient::with_origin(self.clone(), self.origin.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub fn lease(&self) -> LeaseClient<Self> {
        LeaseClient::with_origin(self.clone(), self.origin.clone())
    }

    pub fn cluster(&self) -> ClusterClient<Self> {
        ClusterClient::with_origin(self.clone(), self.origin.clone())
    }

    pub fn maintenance(&self) -> MaintenanceClient<Self> {
        MaintenanceClient::with_origin(self.clone(), self.origin.clone())
    }

    pub fn watch(&self) -> WatchClient<Self> {
        WatchClient::with_origin(self.clone(), self.origin.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.sender.send_request(request))
    }
}
