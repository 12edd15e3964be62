//! One connection to an endpoint: a Unix socket as it is, or TLS over TCP.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::header::HeaderValue;
use revoada_core::error::{ErrorKind, causes};
use revoada_net::dial;
use revoada_net::tls::{CertificateFiles, ClientTls, ServerTrust, TlsError, TlsRules};
use revoada_store::access::login::{CLUSTER_SERVER_NAME, SSH_NAMESPACE, TLS_EXPORTER_LABEL, login_message};
use revoada_system::unix_socket;
use rustix::net::sockopt;
use rustls::AlertDescription;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::credential::LoginCredential;
use super::endpoint::Endpoint;
use super::error::ClientError;
use super::failure::Failure;

/// Silence on a TCP connection before each probe.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(3);
/// Number of unanswered probes that end a connection.
const KEEPALIVE_PROBES: u32 = 4;

/// Opens connections to one endpoint.
#[derive(Clone)]
pub struct EndpointTransport {
    endpoint: Arc<Endpoint>,
    tls: Option<TlsConnector>,
    connect_timeout: Duration,
}

impl EndpointTransport {
    /// Reads the CA file of an https endpoint; connects to nothing yet.
    pub fn new(endpoint: Endpoint, connect_timeout: Duration) -> Result<Self, ClientError> {
        let tls = match &endpoint {
            Endpoint::Socket(_) => None,
            Endpoint::Https { ca_file, .. } => Some(connector(ServerTrust::Roots(ca_file.clone()), None)?),
            Endpoint::Login { login, .. } => {
                let shown = match &login.credential {
                    LoginCredential::Certificate(files) => Some(files.clone()),
                    _ => None,
                };
                Some(connector(login.trust.clone(), shown)?)
            }
        };
        Ok(Self {
            endpoint: Arc::new(endpoint),
            tls,
            connect_timeout,
        })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Connects, within the time for it.
    pub async fn connect(&self) -> Result<NodeStream, ClientError> {
        match tokio::time::timeout(self.connect_timeout, self.try_connect()).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(source)) => Err(ClientError::Connect {
                endpoint: self.endpoint.to_string(),
                source: source.into(),
            }),
            Err(_) => Err(ClientError::ConnectTimedOut {
                endpoint: self.endpoint.to_string(),
                after: self.connect_timeout,
            }),
        }
    }

    async fn try_connect(&self) -> io::Result<NodeStream> {
        let (host, port, name) = match &*self.endpoint {
            Endpoint::Socket(path) => return Ok(NodeStream::Unix(unix_socket::connect(path).await?)),
            Endpoint::Login { host, port, login } if login.is_cluster_ca => (host, port, CLUSTER_SERVER_NAME),
            Endpoint::Https { host, port, .. } | Endpoint::Login { host, port, .. } => (host, port, host.as_str()),
        };
        let Some(tls) = &self.tls else {
            unreachable!("the connector is made together with the endpoint")
        };
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let stream = dial::connect_to((host.as_str(), *port)).await?;
        stream.set_nodelay(true)?;
        notice_silence(&stream)?;
        Ok(NodeStream::Tls(Box::new(tls.connect(name, stream).await?)))
    }

    /// Signs for a new connection, if the endpoint has an SSH key, and returns the `authorization` header of its first
    /// request. This has no part in the time for connecting, because an agent may ask its user.
    pub async fn sign(&self, stream: &mut NodeStream) -> Result<Option<HeaderValue>, ClientError> {
        let (Endpoint::Login { login, .. }, NodeStream::Tls(stream)) = (&*self.endpoint, stream) else {
            return Ok(None);
        };
        let LoginCredential::SshKey { signer, cluster } = &login.credential else {
            return Ok(None);
        };
        let exported = stream
            .get_ref()
            .1
            .export_keying_material([0; 32], TLS_EXPORTER_LABEL, None);
        let exported = exported.map_err(|error| ClientError::Request(error.into()))?;
        let (key, message) = (Arc::clone(signer), login_message(*cluster, &exported));
        let signed = tokio::task::spawn_blocking(move || key.sign(SSH_NAMESPACE, &message)).await;
        let signed = signed.map_err(|error| ClientError::Request(error.into()))?;
        let signature = signed.map_err(|error| {
            let message = format!("cannot sign with the SSH key {}", signer.key().fingerprint());
            ClientError::Refused(Failure::because(ErrorKind::Unauthenticated, message, &error))
        })?;
        let header = HeaderValue::try_from(format!("SSHSIG {signature}"));
        header.map(Some).map_err(|error| ClientError::Request(error.into()))
    }
}

/// Lets the kernel end a connection to a machine that has stopped without a word. A watch would wait for ever.
fn notice_silence(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_EVERY)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_EVERY)?;
    Ok(sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?)
}

fn connector(trust: ServerTrust, shown: Option<CertificateFiles>) -> Result<TlsConnector, ClientError> {
    let tls = ClientTls {
        shown,
        trust,
        rules: TlsRules {
            only_1_3: true,
            // The operator names the certificate of one node, which may have another address by now.
            pinned_by_any_name: true,
            ..TlsRules::default()
        },
    };
    let config = tls.config(&[]).map_err(|error| match (error, &tls.trust) {
        (TlsError::File { path, source }, ServerTrust::Roots(file)) if path == *file => ClientError::Authorities {
            file: file.display().to_string(),
            source,
        },
        (other, _) => ClientError::Request(other.into()),
    })?;
    Ok(TlsConnector::from(config))
}

/// Returns the refusal behind an error, if the node has refused the client certificate. With TLS 1.3 a client learns
/// that only when it reads.
pub fn refused_certificate(error: &(dyn Error + 'static)) -> Option<ClientError> {
    let mut chain = std::iter::once(error).chain(causes(error));
    let alert = chain.find_map(|error| {
        error
            .downcast_ref::<io::Error>()?
            .get_ref()?
            .downcast_ref::<rustls::Error>()
    })?;
    let is_refusal = matches!(
        alert,
        rustls::Error::AlertReceived(
            AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
        )
    );
    let message = "the node does not accept the client certificate";
    is_refusal.then(|| ClientError::Refused(Failure::because(ErrorKind::Unauthenticated, message, alert)))
}

/// A connection to a node.
pub enum NodeStream {
    /// To its control socket.
    Unix(UnixStream),
    /// To its TLS listener.
    Tls(Box<TlsStream<TcpStream>>),
}

impl AsyncRead for NodeStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for NodeStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
