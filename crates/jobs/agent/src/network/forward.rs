//! The proxy for TCP connections of which one end has no address: an allocation that was placed before the cluster had
//! addresses, one on a machine that takes none, or a one-off command.
//!
//! A connection to another node travels in a request between the two agents, so it needs no published port and is encrypted
//! like all traffic of the cluster. It ends with either node's process.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use revoada_holder::protocol::HolderRequest;
use revoada_net::byte_stream::ByteStream;
use revoada_scheduler::WorkId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::service_rules::{ProxyTarget, ServiceDirectory};
use crate::duplex;
use crate::settings::PeerDialer;

/// The most connections from one allocation at a time. Further ones wait in the listener's queue.
const CONNECTIONS_MAX: usize = 1_024;
/// Time limit of the attempt to reach one replica.
pub(super) const DIAL_TIME: Duration = Duration::from_secs(5);
/// The most replicas that are tried for one connection.
const ATTEMPTS_MAX: usize = 4;
/// Time for which a connection outlasts the decision to stop the allocation at its other end.
const LAST_ANSWERS_TIME: Duration = Duration::from_secs(30);

/// The ways to other allocations.
#[derive(Clone)]
pub(super) struct PeerRoutes {
    /// The sockets of the holders on this node, by allocation.
    pub holders: Arc<Mutex<BTreeMap<WorkId, PathBuf>>>,
    /// The way to those on other nodes.
    pub dialer: PeerDialer,
}

/// The connections of an allocation. Dropping it closes them.
#[derive(Default)]
pub(super) struct PeerConnections {
    open: JoinSet<()>,
    /// Number of connections so far, by destination.
    turns: BTreeMap<Ipv4Addr, usize>,
}

impl PeerConnections {
    /// Forwards the connections of a listener until the future is dropped, which leaves them open.
    pub async fn serve(
        &mut self,
        routes: &PeerRoutes,
        mut listener: TcpListener,
        directory: &watch::Sender<Arc<ServiceDirectory>>,
    ) {
        loop {
            let client = tokio::select! {
                Some(_) = self.open.join_next() => continue,
                (client, _) = revoada_net::listener::accept(&mut listener), if self.open.len() < CONNECTIONS_MAX => client,
            };
            let Ok(destination) = rustix::net::sockopt::ip_original_dst(&client) else {
                continue;
            };
            let turn = self.turns.entry(*destination.ip()).or_default();
            *turn = turn.wrapping_add(1);
            let targets = directory.borrow().destinations(destination, *turn);
            let forwarding = forward(routes.clone(), client, targets, directory.subscribe());
            self.open.spawn(Box::pin(forwarding));
        }
    }
}

async fn forward(
    routes: PeerRoutes,
    mut client: TcpStream,
    targets: Vec<ProxyTarget>,
    mut directory: watch::Receiver<Arc<ServiceDirectory>>,
) {
    drop(client.set_nodelay(true));
    for ProxyTarget {
        allocation: target,
        port,
    } in targets.into_iter().take(ATTEMPTS_MAX)
    {
        let dialing = tokio::time::timeout(DIAL_TIME, dial(&routes, target, port));
        let mut server = match dialing.await.unwrap_or_else(|late| Err(late.into())) {
            Ok(server) => server,
            Err(error) => {
                tracing::debug!(%target, port, %error, "cannot connect to an allocation");
                continue;
            }
        };
        // A machine that has lost power closes nothing, so the end of its allocation has to.
        let ended = directory.wait_for(|services| !services.has_replica(target));
        let silent = async {
            drop(ended.await);
            tokio::time::sleep(LAST_ANSWERS_TIME).await;
        };
        tokio::select! {
            copied = tokio::io::copy_bidirectional(&mut client, &mut server) => if copied.is_ok() { return },
            () = silent => {}
        }
        break;
    }
    // The client sees a reset, and so does not take the end for a complete answer.
    let _ = rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO));
}

/// Connects to a port of an allocation on any node.
pub(super) async fn dial(routes: &PeerRoutes, target: WorkId, port: u16) -> io::Result<Box<dyn ByteStream>> {
    let local = routes.holders.lock().get(&target).cloned();
    if let Some(socket) = local {
        return connect_inside(&socket, port).await;
    }
    // The request's body is needed before the response's exists.
    let (give, take) = tokio::sync::oneshot::channel::<axum::body::Body>();
    let response_body = futures::stream::once(take).flat_map(|body| body.unwrap_or_default().into_data_stream());
    let duplex::BodyDuplex { stream, outgoing: body } = duplex::stream_of(axum::body::Body::from_stream(response_body));
    let request = axum::http::Request::post(format!("/v1/client/allocation/{target}/connect?port={port}"));
    let response = (routes.dialer)(request.body(body).map_err(io::Error::other)?).await?;
    if !response.status().is_success() {
        return Err(io::Error::other(format!("its node answered {}", response.status())));
    }
    drop(give.send(response.into_body()));
    Ok(Box::new(stream))
}

/// Connects to a port in the network whose holder has this socket.
pub(super) async fn connect_inside(holder: &Path, port: u16) -> io::Result<Box<dyn ByteStream>> {
    let socket = HolderRequest::Connect(port).send(holder).await?.into_socket()?;
    let stream = TcpStream::from_std(socket.into())?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}
