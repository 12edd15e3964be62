//! TCP connections to a host that has several addresses.
//!
//! Attempts overlap, as in RFC 8305: many machines have a route for IPv4 or IPv6 that drops every packet. The caller limits
//! the time.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};

/// The head start of each address over the next one, unless it fails sooner.
const HEAD_START: Duration = Duration::from_millis(250);
/// The most addresses of a host that are tried.
const ADDRESSES_MAX: usize = 8;

/// Resolves a host, and connects to the address that answers first, of its first eight. A caller that has to check the
/// addresses resolves the name itself, and calls [`connect`].
///
/// # Errors
/// The lookup fails, or no address accepts the connection. If there are several, the message names the one that failed last.
pub async fn connect_to(host: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = lookup_host(host).await?.collect();
    match addresses[..] {
        [only] => TcpStream::connect(only).await,
        _ => connect(addresses).await,
    }
}

/// Connects to the address that answers first. The second attempt uses the other version of IP, if the host has both.
///
/// # Errors
/// No address accepts the connection. The message names the one that failed last.
pub fn connect(mut addresses: Vec<SocketAddr>) -> BoxFuture<'static, io::Result<TcpStream>> {
    // Boxed, so that only this crate compiles it.
    Box::pin(async move {
        let is_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
        if let Some(other) = addresses.iter().position(|address| address.is_ipv6() != is_ipv6) {
            addresses.swap(1, other);
        }
        let mut waiting = addresses.into_iter().take(ADDRESSES_MAX);
        let mut attempts = FuturesUnordered::new();
        let mut failure = io::Error::other("the host has no address");
        loop {
            attempts.extend(waiting.next().map(attempt));
            tokio::select! {
                ended = attempts.next() => match ended {
                    Some(Ok(stream)) => return Ok(stream),
                    Some(Err(error)) => failure = error,
                    None => return Err(failure),
                },
                () = tokio::time::sleep(HEAD_START), if waiting.len() > 0 => {}
            }
        }
    })
}

async fn attempt(address: SocketAddr) -> io::Result<TcpStream> {
    let connected = TcpStream::connect(address).await;
    connected.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::timeout;

    use super::*;

    /// Returns a socket that refuses connections until it listens.
    fn bound() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn addresses_that_refuse_or_stay_silent_do_not_hide_one_that_answers() {
        let ((_closed, refusing), (full, silent)) = (bound(), bound());
        // Linux ignores further attempts while a listener's queue is full.
        let _full = full.listen(0).unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let answering = listener.local_addr().unwrap();

        let addresses = [refusing, silent, answering];
        let connecting = connect_to(&addresses[..]);
        let stream = timeout(Duration::from_secs(20), connecting).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), answering);
    }

    #[tokio::test]
    async fn a_connect_error_names_the_address_or_reports_that_there_is_none() {
        let (_closed, refusing) = bound();
        let error = connect(vec![refusing]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert!(error.to_string().starts_with(&format!("{refusing}: ")), "{error}");
        let error = connect(Vec::new()).await.unwrap_err();
        assert_eq!(error.to_string(), "the host has no address");
    }
}
