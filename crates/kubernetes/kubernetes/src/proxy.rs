//! The local endpoint of the Kubernetes API: forwards connections to an API server that is ready, on any node.
//!
//! Clients do not have to know the control-plane nodes. The proxy does not look into the connections, so a client uses
//! TLS with the API server itself, which also sends it elsewhere, in order, when it stops. The proxy closes a
//! connection only if the server cannot do that any more, because its node is down or it was killed, and if
//! its user loses a permission ([`crate::users::connections`]). Rejected: an HTTP proxy. It would need keys that clients
//! trust, and would have to know whose credentials it may forward.
//!
//! Nodes on the same machine share the address (`SO_REUSEPORT`, socket(7)): the kernel gives each connection to a live
//! one.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use revoada_core::limits;
use revoada_net::listener::{Connections, PlacedConnection};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1_024;
/// Pause before the next attempt, if no server accepted a connection although some are reported as ready.
const AGAIN: Duration = Duration::from_millis(100);

/// Serves a new connection to its end if it is a user's connection to Kubernetes; returns any other one unread.
pub type KubernetesUserProxy = Arc<dyn Fn(TcpStream) -> BoxFuture<'static, Option<TcpStream>> + Send + Sync>;

/// The API servers of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ApiServerAddresses {
    /// Servers that accept connections.
    pub ready: BTreeSet<SocketAddr>,
    /// Servers that only keep their existing connections.
    pub others: BTreeSet<SocketAddr>,
}

impl ApiServerAddresses {
    /// Resolves when a server is no longer listed. Cancel-safe.
    pub async fn end_of(servers: &mut watch::Receiver<Self>, address: SocketAddr) {
        let is_gone = |servers: &Self| !servers.ready.contains(&address) && !servers.others.contains(&address);
        drop(servers.wait_for(is_gone).await);
    }
}

/// Binds an address that other nodes on this machine may have as well.
pub(super) fn bind_shared(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Forwards connections until `stop`.
pub(super) async fn serve(
    listener: TcpListener,
    servers: watch::Receiver<ApiServerAddresses>,
    for_users: KubernetesUserProxy,
    stop: CancellationToken,
) {
    let mut connections = Connections::new(listener, limits::KUBERNETES_CONNECTIONS_MAX, stop.clone());
    let mut turn = 0_usize;
    while let Some(PlacedConnection { accepted, place }) = connections.next().await {
        let (client, _) = accepted;
        let (other, servers) = (for_users(client), servers.clone());
        let passing = stop.clone().run_until_cancelled_owned(async move {
            if let Some(client) = other.await {
                pass(client, servers, turn).await;
            }
        });
        tokio::spawn(async move {
            let _place = place;
            passing.await;
        });
        turn = turn.wrapping_add(1);
    }
}

/// Forwards one connection to its end.
pub(super) async fn pass(mut client: TcpStream, mut servers: watch::Receiver<ApiServerAddresses>, turn: usize) {
    let found = timeout(limits::KUBERNETES_READY_TIMEOUT, connect(&mut servers, turn)).await;
    // If there is no server in time, the connection is closed.
    let Ok(Some(ConnectedApiServer {
        stream: mut server,
        address,
    })) = found
    else {
        return;
    };
    // Answers are small and are waited for.
    drop(client.set_nodelay(true));
    drop(server.set_nodelay(true));
    tokio::select! {
        // Whichever side broke it, both have noticed.
        _ = copy_bidirectional(&mut client, &mut server) => {}
        () = ApiServerAddresses::end_of(&mut servers, address) => {}
    }
}

/// A connection to an API server that is ready.
pub(super) struct ConnectedApiServer {
    /// The connection, without TLS.
    pub stream: TcpStream,
    /// The address of the server.
    pub address: SocketAddr,
}

/// Connects to a server that is ready, starting with another one for each `turn`. Waits until there is one.
pub(super) async fn connect(
    servers: &mut watch::Receiver<ApiServerAddresses>,
    turn: usize,
) -> Option<ConnectedApiServer> {
    loop {
        let ready: Vec<SocketAddr> = servers.borrow_and_update().ready.iter().copied().collect();
        let first = turn.checked_rem(ready.len()).unwrap_or_default();
        for address in ready[first..].iter().chain(&ready[..first]) {
            if let Ok(Ok(server)) = timeout(limits::KUBERNETES_CONNECT_MAX, TcpStream::connect(address)).await {
                return Some(ConnectedApiServer {
                    stream: server,
                    address: *address,
                });
            }
        }
        tokio::select! {
            changed = servers.changed() => changed.ok()?,
            () = sleep(AGAIN), if !ready.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const SOON: Duration = Duration::from_secs(30);

    /// A server that greets with its name and then echoes its input.
    async fn server(name: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    stream.write_all(name.as_bytes()).await.unwrap();
                    let (mut read, mut write) = stream.split();
                    // The other side may go at any moment.
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        address
    }

    async fn greeting(address: SocketAddr) -> (String, TcpStream) {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut name = [0; 1];
        timeout(SOON, stream.read_exact(&mut name)).await.unwrap().unwrap();
        (String::from_utf8_lossy(&name).into_owned(), stream)
    }

    #[tokio::test]
    async fn connections_go_to_ready_servers_and_close_when_their_server_is_removed() {
        let [a, b] = [server("a").await, server("b").await];
        let listener = bind_shared("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, servers) = watch::channel(ApiServerAddresses::default());
        let stop = CancellationToken::new();
        let no_users: KubernetesUserProxy = Arc::new(|client| Box::pin(async { Some(client) }));
        let serving = tokio::spawn(serve(listener, servers, no_users, stop.clone()));

        // One that comes too early waits.
        let early = tokio::spawn(greeting(address));
        tokio::task::yield_now().await;
        sender.send_replace(ApiServerAddresses {
            ready: [a].into(),
            others: BTreeSet::new(),
        });
        let (name, mut kept) = early.await.unwrap();
        assert_eq!(name, "a");

        sender.send_replace(ApiServerAddresses {
            ready: [b].into(),
            others: [a].into(),
        });
        for _ in 0..3 {
            assert_eq!(greeting(address).await.0, "b");
        }
        kept.write_all(b"x").await.unwrap();
        assert_eq!(kept.read_u8().await.unwrap(), b'x');

        sender.send_replace(ApiServerAddresses {
            ready: [b].into(),
            others: BTreeSet::new(),
        });
        let end = timeout(SOON, kept.read(&mut [0; 1])).await.expect("it stays");
        assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
        stop.cancel();
        serving.await.unwrap();
    }

    #[tokio::test]
    async fn nodes_of_one_machine_share_the_address() {
        let first = bind_shared("127.0.0.1:0".parse().unwrap()).unwrap();
        let second = bind_shared(first.local_addr().unwrap()).unwrap();
        assert_eq!(first.local_addr().unwrap(), second.local_addr().unwrap());
    }
}
