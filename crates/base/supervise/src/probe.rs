//! Readiness probes over HTTP, as upstream's components answer them, and on the socket of a container runtime.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use revoada_core::limits;
use revoada_net::handshake;
use revoada_net::http_client::exchange;
use revoada_system::task;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Reason why a component is not ready.
#[derive(Debug)]
pub(crate) enum ProbeFailure {
    /// It does not answer anybody: it hangs.
    Silent,
    /// The reason, for people.
    Because(String),
}

/// The way in which a component shows that it is ready.
#[derive(Clone)]
pub enum ComponentProbe {
    /// It answers a request.
    Http(ReadinessProbe),
    /// It speaks HTTP/2 on this Unix socket.
    Grpc(PathBuf),
}

impl ComponentProbe {
    /// Returns the address of the component, if it has one.
    pub(crate) const fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Http(probe) => Some(probe.address),
            Self::Grpc(_) => None,
        }
    }

    /// Asks once.
    pub(crate) async fn ask(&self) -> Result<(), ProbeFailure> {
        let socket = match self {
            Self::Http(probe) => return probe.ask().await,
            Self::Grpc(socket) => socket.clone(),
        };
        task::blocking(move || greet(&socket))
            .await
            .map_err(|error| match error.kind() {
                io::ErrorKind::TimedOut => ProbeFailure::Silent,
                _ => ProbeFailure::Because(format!("it does not answer: {error}")),
            })
    }
}

/// Checks that a gRPC server answers: it begins with its HTTP/2 settings (RFC 9113 §3.4). To connect is not enough,
/// because a server that hangs still accepts connections. Blocks for a moment.
pub fn greet(socket: &Path) -> io::Result<()> {
    const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(limits::COMPONENT_PROBE_TIMEOUT))?;
    stream.set_write_timeout(Some(limits::COMPONENT_PROBE_TIMEOUT))?;
    let exchanged = stream.write_all(GREETING).and_then(|()| stream.read_exact(&mut [0; 9]));
    exchanged.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::new(
            io::ErrorKind::TimedOut,
            "it accepts connections but does not respond: restart it",
        ),
        _ => error,
    })
}

/// The readiness endpoint of a component.
#[derive(Clone)]
pub struct ReadinessProbe {
    /// The address of the component.
    pub address: SocketAddr,
    /// The path to request. A component that is ready answers it with 200.
    pub path: &'static str,
    /// TLS configuration with the CAs to trust; none for a component that answers in plaintext, on loopback.
    pub tls: Option<Arc<ClientConfig>>,
}

impl ReadinessProbe {
    /// Asks once.
    ///
    /// # Errors
    /// The component is not ready.
    pub(crate) async fn ask(&self) -> Result<(), ProbeFailure> {
        let answer = tokio::time::timeout(limits::COMPONENT_PROBE_TIMEOUT, self.exchange()).await;
        match answer
            .map_err(|_| ProbeFailure::Silent)?
            .map_err(ProbeFailure::Because)?
        {
            (StatusCode::OK, _) => Ok(()),
            (status, text) => Err(ProbeFailure::Because(failure_summary(status, &text))),
        }
    }

    async fn exchange(&self) -> Result<(StatusCode, String), String> {
        let failed = |error: &dyn std::fmt::Display| format!("it does not answer: {error}");
        let stream = TcpStream::connect(self.address)
            .await
            .map_err(|_| "it is not listening yet".to_owned())?;
        let request = Request::builder()
            .uri(self.path)
            .header(HOST, self.address.to_string())
            .body(Empty::<Bytes>::new())
            .map_err(|error| failed(&error))?;
        let answer = match &self.tls {
            None => exchange(stream, request, limits::COMPONENT_PROBE_BYTES_MAX).await,
            Some(tls) => {
                let name = ServerName::from(self.address.ip());
                let stream = handshake::connect(&TlsConnector::from(tls.clone()), name, stream).await;
                let stream = stream.map_err(|error| failed(&error))?;
                exchange(stream, request, limits::COMPONENT_PROBE_BYTES_MAX).await
            }
        };
        let answer = answer.map_err(|error| failed(&error))?;
        Ok((answer.status(), String::from_utf8_lossy(answer.body()).into_owned()))
    }
}

/// Summarises the answer of a component that is not ready. Upstream's components answer with a line for each check, and
/// those that failed begin with `[-]`.
fn failure_summary(status: StatusCode, text: &str) -> String {
    let failed = text.lines().filter_map(|line| line.strip_prefix("[-]"));
    let failed: Vec<&str> = failed
        .map(|line| line.split_once(' ').map_or(line, |(check, _)| check))
        .collect();
    if failed.is_empty() {
        return format!("it answers {status}");
    }
    format!("not ready: {}", failed.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_of_a_silent_container_runtime_times_out() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("s");
        let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let greeted = std::thread::spawn({
            let socket = socket.clone();
            move || greet(&socket)
        });
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).unwrap();
        greeted.join().unwrap().unwrap();
        // Nobody accepts this one, as where the process was stopped.
        assert_eq!(greet(&socket).unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_probe_failure_names_the_failed_checks() {
        let text = "[+]ping ok\n[-]etcd failed: reason withheld\n[-]poststarthook/rbac failed: reason withheld\n";
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        assert_eq!(failure_summary(status, text), "not ready: etcd, poststarthook/rbac");
        assert!(failure_summary(StatusCode::FORBIDDEN, "{}").contains("403"));
    }
}
