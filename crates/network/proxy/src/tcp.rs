//! Forwards a TCP connection to a replica.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::ip_range::any_contains;
use crate::proxy_protocol;
use crate::routing::ForwardedPort;
use crate::state::ProxyState;
use crate::upstream::dialer::ConnectionUse;
use crate::upstream::exchange::Caller;
use crate::upstream::service::ReplicaSearch;

/// Time for which a header of the PROXY protocol is awaited. Without one, the client may be waiting for the server's greeting.
const HEADER_TIME: Duration = Duration::from_secs(1);
/// The buffer of each direction.
const BUFFER_BYTES: usize = 16 << 10;

/// Serves a connection until it ends.
pub async fn serve(state: &ProxyState, caller: Caller, mut stream: TcpStream, port: &ForwardedPort) {
    port.counters.count_request();
    if forward(state, caller, &mut stream, port).await.is_err() {
        // The client sees a reset, and so does not take the end for a complete answer.
        let _ = rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO));
    }
}

async fn forward(
    state: &ProxyState,
    mut caller: Caller,
    client: &mut TcpStream,
    port: &ForwardedPort,
) -> io::Result<()> {
    let mut received = Vec::new();
    if any_contains(&state.routing().proxy_protocol_from, caller.addresses.client.ip())
        && let Ok(addresses) = timeout(HEADER_TIME, proxy_protocol::read(client, &mut received)).await
    {
        caller.addresses = addresses?.unwrap_or(caller.addresses);
    }
    let mut search = ReplicaSearch::new(&port.service, &state.limits);
    let (lease, mut replica) = loop {
        let Ok(lease) = search.next().await else {
            port.counters.count_failure();
            return Err(io::ErrorKind::NotConnected.into());
        };
        match caller.connect(&lease, ConnectionUse::Stream).await {
            Ok(stream) => break (lease, stream),
            Err(error) => search.unreachable(lease, &error),
        }
    };
    lease.note_reached();
    replica.write_all(&received).await?;
    let copy = copy_bidirectional_with_sizes(client, &mut replica, BUFFER_BYTES, BUFFER_BYTES);
    let copied = lease.abort.child_token().run_until_cancelled(copy).await;
    copied.ok_or(io::ErrorKind::ConnectionAborted)?.map(drop)
}
