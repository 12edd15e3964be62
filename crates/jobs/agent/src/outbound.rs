//! Connections that the node opens to addresses from a job file, for checks.

use std::io;
use std::time::Duration;

use axum::body::Body;
use hyper::body::Incoming;
use hyper::{Request, Response};
use revoada_core::error::ErrorChain;
use revoada_core::host_port::{HostAndPort, without_brackets};
use revoada_net::byte_stream::ByteStream;
use revoada_net::dial;
use revoada_net::http_client::{self, SentBody};
use revoada_net::outbound_url::{self, OutboundHostError};
use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The most headers that a job file adds to a request.
pub(crate) const HEADERS_MAX: usize = 100;
/// The longest time for a connection to a host.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

/// Words the failure of a host for a job's owner. An address that is refused gives [`io::ErrorKind::PermissionDenied`].
pub(crate) fn host_failure(host: &str, error: OutboundHostError) -> io::Error {
    let denied = |reason| io::Error::new(io::ErrorKind::PermissionDenied, reason);
    match error {
        OutboundHostError::Lookup(error) => error,
        OutboundHostError::Loopback(_) => denied(format!(
            "{host} resolves to the node's loopback address; name 127.0.0.1 in the source, which needs the host access \
             permission"
        )),
        OutboundHostError::Metadata(_) => denied(format!("{error}, which jobs may not use")),
    }
}

/// Connects to the first address of a host that answers.
pub(crate) async fn connect(host: &str, port: u16, allows_loopback: bool) -> io::Result<TcpStream> {
    let addresses = outbound_url::resolve(host, port, allows_loopback).await;
    let addresses = addresses.map_err(|error| host_failure(host, error))?;
    match tokio::time::timeout(CONNECT_TIME_MAX, dial::connect(addresses)).await {
        Ok(connected) => connected.map_err(|error| io::Error::other(format!("dial tcp {error}"))),
        Err(late) => Err(io::Error::other(format!(
            "dial tcp {}: {late}",
            HostAndPort { host, port }
        ))),
    }
}

/// A response on a connection of its own.
pub(crate) struct OutboundResponse {
    /// The response, whose body is still to be read.
    pub response: Response<Incoming>,
    /// Closes the connection when it is dropped.
    pub connection: DropGuard,
}

/// Sends a request on a connection to `host`, with TLS if there is a `trust`.
pub(crate) async fn send_over(
    socket: Box<dyn ByteStream>,
    host: &str,
    trust: Option<ServerTrust>,
    request: Request<Body>,
) -> io::Result<OutboundResponse> {
    let failed = |error: hyper::Error| io::Error::other(ErrorChain(&error).to_string());
    let stream = match trust {
        Some(trust) => secure(socket, host, trust, b"http/1.1").await?,
        None => socket,
    };
    let end = CancellationToken::new();
    let guard = end.clone().drop_guard();
    let mut sender = http_client::open(stream, end.cancelled_owned()).await.map_err(failed)?;
    let request = request.map(SentBody::new);
    Ok(OutboundResponse {
        response: sender.send_request(request).await.map_err(failed)?,
        connection: guard,
    })
}

/// Starts TLS on a connection to `host`, for the protocol with this name in ALPN.
pub(crate) async fn secure(
    socket: Box<dyn ByteStream>,
    host: &str,
    trust: ServerTrust,
    protocol: &'static [u8],
) -> io::Result<Box<dyn ByteStream>> {
    let settings = ClientTls {
        shown: None,
        trust,
        rules: TlsRules::default(),
    };
    let config = tokio::task::spawn_blocking(move || settings.config(&[protocol])).await?;
    let config = config.map_err(|error| io::Error::other(ErrorChain(&error).to_string()))?;
    let name = ServerName::try_from(without_brackets(host).to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(config).connect(name, socket).await?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use http_body_util::BodyExt as _;
    use revoada_net::tls;
    use rustls::StreamOwned;

    use super::*;

    #[tokio::test]
    async fn a_long_answer_arrives_over_tls_only_from_a_trusted_server() {
        let folder = tempfile::tempdir().unwrap();
        let files = tls::self_signed(folder.path(), vec!["127.0.0.1".into()], 1).unwrap();
        let provider = std::sync::Arc::new(tls::provider());
        let shown = tls::ReloadingCertificate::open(files, provider.clone()).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap();
        let config = std::sync::Arc::new(
            config
                .with_no_client_auth()
                .with_cert_resolver(std::sync::Arc::new(shown)),
        );
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for socket in listener.incoming().take(2) {
                let mut tls = StreamOwned::new(rustls::ServerConnection::new(config.clone()).unwrap(), socket.unwrap());
                if tls.read(&mut [0; 1024]).is_ok() {
                    let answer = format!(
                        "HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n{}",
                        "x".repeat(1_000_000)
                    );
                    tls.write_all(answer.as_bytes()).and_then(|()| tls.flush()).unwrap();
                }
            }
        });
        let get = async |trust: ServerTrust| {
            let socket = connect("127.0.0.1", port, true).await.unwrap();
            send_over(Box::new(socket), "127.0.0.1", Some(trust), Request::new(Body::empty())).await
        };
        assert!(get(ServerTrust::System).await.is_err());
        let answer = get(ServerTrust::Anyone).await.unwrap();
        assert_eq!(answer.response.collect().await.unwrap().to_bytes().len(), 1_000_000);
    }
}
