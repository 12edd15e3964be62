//! The TLS handshake with a new connection, and the record of one that failed.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::byte_stream::ByteStream;

/// Time until the same refusal of the same host is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The most refusals that one log reports within that time.
const LOGGED_MAX: usize = 64;

/// Completes the handshake with a server. The future and the stream are boxed, so that only this crate compiles them.
pub fn connect(
    connector: &TlsConnector,
    name: ServerName<'static>,
    stream: TcpStream,
) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
    let connecting = connector.connect(name, stream);
    Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn ByteStream>) })
}

/// Completes the handshake with a client. If it fails or takes longer than `limit`, that is logged, and affects this client only.
pub async fn accept(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    client: SocketAddr,
    limit: Duration,
) -> Option<TlsStream<TcpStream>> {
    // A connection that closes without a byte is a health check of the port.
    if let Ok(Ok(0)) = tokio::time::timeout(limit, stream.peek(&mut [0])).await {
        return None;
    }
    accept_any(acceptor, stream, client, limit).await
}

/// As [`accept`], for a stream of any kind.
pub async fn accept_any<I>(
    acceptor: &TlsAcceptor,
    stream: I,
    client: impl Display,
    limit: Duration,
) -> Option<TlsStream<I>>
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    let error = match tokio::time::timeout(limit, acceptor.accept(stream)).await {
        Ok(Ok(tls)) => return Some(tls),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("it was not complete after {} s", limit.as_secs()),
    };
    log_rejected(client, &error);
    None
}

fn log_rejected(client: impl Display, error: &str) {
    // etcd's words, which people search for.
    tracing::warn!("remote-addr" = %client, error, "rejected connection: the TLS handshake failed");
}

/// The log of refused handshakes for a port of nodes, which try again several times a second.
#[derive(Debug, Default)]
pub struct RefusedHandshakeLog {
    /// The time at which each host was last logged with each reason.
    logged: Mutex<BTreeMap<(IpAddr, String), Duration>>,
}

impl RefusedHandshakeLog {
    /// Logs a refusal as a warning, once a minute for each host and reason; returns true if it did. `now` is the time
    /// since any fixed moment, by the caller's clock, which may be virtual.
    pub fn log(&self, client: SocketAddr, reason: &str, now: Duration) -> bool {
        let mut logged = self.logged.lock();
        logged.retain(|_, at| now.saturating_sub(*at) < LOG_INTERVAL);
        let key = (client.ip(), reason.to_owned());
        if logged.len() >= LOGGED_MAX || logged.contains_key(&key) {
            return false;
        }
        logged.insert(key, now);
        drop(logged);
        log_rejected(client, reason);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_logged_once_a_minute_for_each_host_and_reason() {
        let log = RefusedHandshakeLog::default();
        let client = |host: u8, port: u16| SocketAddr::from(([192, 0, 2, host], port));
        assert!(log.log(client(1, 1), "a", Duration::ZERO));
        assert!(!log.log(client(1, 2), "a", LOG_INTERVAL / 2));
        assert!(log.log(client(1, 3), "b", LOG_INTERVAL / 2));
        assert!(log.log(client(1, 4), "a", LOG_INTERVAL));
        let logged = (0..=u8::MAX).filter(|host| log.log(client(*host, 1), "a", LOG_INTERVAL * 2));
        assert_eq!(logged.count(), LOGGED_MAX);
    }
}
