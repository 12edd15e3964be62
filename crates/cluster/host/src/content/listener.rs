//! The listener of the registry: plain HTTP on loopback, which the nodes of one machine take over from each other.
//!
//! `localhost` has two addresses, and clients try `::1` first. The node that gets `127.0.0.1` listens there too, so that no other
//! user of the machine can, and collect logins. Rejected: one socket for both families, which cannot be limited to loopback.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use futures::future::BoxFuture;
use revoada_core::{Digest, limits};
use revoada_net::listener::{Connections, PlacedConnection};
use revoada_system::{socket_table, task};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::listen::{ListenerOrigins, http_server, take_over};
/// The header by which agents distinguish their cluster's registry from another cluster's on the same machine.
const CLUSTER_HEADER: HeaderName = HeaderName::from_static("x-revoada-cluster");

/// The other end of a connection.
#[derive(Clone)]
pub(super) struct LoopbackClient {
    pub address: Arc<str>,
    /// It is root or the node's user, who can read all images from the node's folder anyway.
    pub is_own_account: bool,
}

impl LoopbackClient {
    /// Asks the kernel for the user of a connection. An unknown one counts as another account.
    async fn of(client: SocketAddr, server: Option<SocketAddr>) -> Self {
        let user = task::blocking(move || socket_table::user_of_client(client, server?)).await;
        Self {
            address: client.to_string().into(),
            is_own_account: user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw()),
        }
    }
}

/// Answers the request of a client.
pub(super) type RegistryHandler = Arc<dyn Fn(LoopbackClient, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// Serves the registry as soon as its address is free, until `stop`.
pub(super) async fn serve(
    address: SocketAddr,
    cluster: Digest,
    origins: &ListenerOrigins,
    answer: RegistryHandler,
    stop: CancellationToken,
) {
    let waits = |error: &io::Error| {
        tracing::info!(%error, "this node will serve the registry on {address} once the address is free");
    };
    let Some(listener) = stop.run_until_cancelled(take_over(address, waits)).await else {
        return;
    };
    let answer = naming_cluster(answer, cluster);
    let second = SocketAddr::new(Ipv6Addr::LOCALHOST.into(), address.port());
    let on_ipv6 = async {
        if let Some(listener) = stop.run_until_cancelled(bind_ipv6(second)).await.flatten() {
            accept(listener, origins.on(second, None), &answer, &stop).await;
        }
    };
    futures::join!(on_ipv6, accept(listener, origins.on(address, None), &answer, &stop));
}

/// Returns a handler whose answers name the cluster.
fn naming_cluster(answer: RegistryHandler, cluster: Digest) -> RegistryHandler {
    let name = HeaderValue::try_from(cluster.to_string()).ok();
    Arc::new(move |client, request| {
        let (answer, name) = (answer(client, request), name.clone());
        Box::pin(async move {
            let mut response = answer.await;
            if let Some(name) = name {
                response.headers_mut().insert(CLUSTER_HEADER, name);
            }
            response
        })
    })
}

/// Listens on the address of IPv6 as soon as it is free. Returns none on a machine without IPv6.
async fn bind_ipv6(address: SocketAddr) -> Option<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let waits = |_: &io::Error| {
                tracing::warn!(
                    "another process listens on {address}, and gets the pulls and logins that are meant for the registry: \
                     stop it, or change `registry.port`"
                );
            };
            Some(take_over(address, waits).await)
        }
        bound => bound.ok(),
    }
}

async fn accept(listener: TcpListener, origins: ListenerOrigins, answer: &RegistryHandler, stop: &CancellationToken) {
    let mut connections = Connections::new(listener, limits::CONNECTIONS_MAX, stop.clone());
    while let Some(PlacedConnection { accepted, place }) = connections.next().await {
        let (stream, client) = accepted;
        // The head and the body of an answer are two writes. A socket that refuses the option is only slower.
        drop(stream.set_nodelay(true));
        let (origins, answer, stop) = (origins.clone(), answer.clone(), stop.clone());
        let server = stream.local_addr().ok();
        tokio::spawn(async move {
            let client = LoopbackClient::of(client, server).await;
            let service = move |request: Request<_>| {
                let checked = origins.check(&request);
                let answer =
                    checked.map(|cors| (cors.unwrap_or_default(), answer(client.clone(), request.map(Body::new))));
                async move {
                    Ok::<_, Infallible>(match answer {
                        Ok((cors, answer)) => cors.on(answer.await),
                        Err(refusal) => refusal,
                    })
                }
            };
            http_server::serve(stream, place, service, stop).await
        });
    }
}
