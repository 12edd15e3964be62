//! Listeners of a node's Kubernetes: the socket for its API server, and the local endpoint of the API.
//!
//! Both are opened as soon as that is possible. If another program has the address, clients on this machine cannot use
//! the API, but nothing else is affected: the node, its data and its role do not wait for it.

use std::error::Error;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use futures::future::BoxFuture;
use revoada_core::limits;
use revoada_store::admin::kubernetes::KUBERNETES_ASIDE_PATH;
use revoada_supervise::RetryBackoff;
use revoada_system::socket_table::port_owner;
use serde_json::{Value, json};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::flags::ETCD_SOCKET;
use super::proxy::{self, ApiServerAddresses};
use super::{KubernetesHost, KubernetesUserProxy, in_full};

/// Names of the conditions that report them while they are not open.
const API_ADDRESS: &str = "api-address";
const API_STORE: &str = "api-store";

/// The etcd API of a node, on a socket for its API server.
pub struct EtcdSocket {
    /// Opens the socket, for the node's own user and root.
    pub bind: BindSocket,
    /// Serves it until the token is cancelled.
    pub serve: ServeEtcdSocket,
}

/// Opens a Unix socket for the node's own user and root, in the place of one on which nobody listens.
pub type BindSocket = fn(&Path) -> Result<UnixListener, Box<dyn Error + Send + Sync>>;

/// Serves the etcd API on a socket.
pub type ServeEtcdSocket = Box<dyn FnOnce(UnixListener, CancellationToken) -> BoxFuture<'static, ()> + Send>;

/// Serves the etcd API to this node's API server, until `stop`.
pub(super) async fn serve_etcd(host: Arc<KubernetesHost>, etcd: EtcdSocket, stop: CancellationToken) {
    let EtcdSocket { bind, serve } = etcd;
    let socket = open(&host, API_STORE, || bind_etcd(&host, bind)).await;
    serve(socket, stop).await;
}

/// Forwards connections to API servers, until `stop`.
pub(super) async fn serve_api(
    host: Arc<KubernetesHost>,
    servers: watch::Receiver<ApiServerAddresses>,
    for_users: KubernetesUserProxy,
    stop: CancellationToken,
) {
    loop {
        let listener = open(&host, API_ADDRESS, || bind_api(host.place.api)).await;
        tokio::select! {
            () = proxy::serve(listener, servers.clone(), for_users.clone(), stop.clone()) => return,
            () = host.aside.asked.notified() => {}
        }
        host.aside.done.notify_one();
        sleep(limits::KUBERNETES_LISTENER_PAUSE).await;
    }
}

/// Makes a node that is about to be paused leave the local endpoint to the other nodes of its machine, because the
/// kernel would still give it connections. The node listens again after a moment, which passes only when it is resumed.
#[derive(Default)]
pub(super) struct EndpointHandover {
    asked: Notify,
    done: Notify,
}

pub(super) fn routes() -> Router<Arc<KubernetesHost>> {
    Router::new().route(KUBERNETES_ASIDE_PATH, post(step_aside))
}

async fn step_aside(State(host): State<Arc<KubernetesHost>>) -> Json<Value> {
    host.aside.asked.notify_one();
    host.aside.done.notified().await;
    Json(json!({}))
}

/// Opens a listener as soon as that is possible, and reports the reason why it is not until then.
pub(super) async fn open<T>(host: &KubernetesHost, part: &'static str, attempt: impl Fn() -> Result<T, String>) -> T {
    let mut retry = RetryBackoff::default();
    loop {
        match attempt() {
            Ok(opened) => {
                host.conditions.works(part);
                return opened;
            }
            Err(why) => host.conditions.fails(part, &why),
        }
        tokio::time::sleep(retry.failed()).await;
    }
}

fn bind_etcd(host: &KubernetesHost, bind: BindSocket) -> Result<UnixListener, String> {
    let path = host.folder.join(ETCD_SOCKET);
    let made = fs::create_dir_all(&host.folder).map_err(|error| in_full(&error));
    let bound = made.and_then(|()| bind(&path).map_err(|error| in_full(&*error)));
    bound.map_err(|error| {
        format!(
            "this node's API server cannot reach its data: {}: {error}",
            path.display()
        )
    })
}

fn bind_api(address: SocketAddr) -> Result<TcpListener, String> {
    let bound = proxy::bind_shared(address);
    bound.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => {
            let holder = port_owner(address).unwrap_or_else(|| "another program".to_owned());
            format!(
                "{holder} uses {address}, the local address of the Kubernetes API: stop it, or set another \
                 kubernetes.address in this node's configuration"
            )
        }
        _ => format!("cannot listen on {address}, the local address of the Kubernetes API: {error}"),
    })
}
