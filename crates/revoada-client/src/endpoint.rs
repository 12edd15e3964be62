//! The address of a node, and the credentials for it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr as _;
use std::sync::Arc;

use hyper::http::Uri;
use revoada_core::error::ErrorKind;
use revoada_core::host_port::{HostAndPort, without_brackets};

use super::credential::{ClusterLogin, LoginCredential};

/// The port of an https endpoint that names none.
const PORT_DEFAULT: u16 = 443;
/// The same for an endpoint with a login: the port at which a server's node listens by default.
const LOGIN_PORT_DEFAULT: u16 = 7200;

/// The address of a node, and the credentials for it.
#[derive(Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// Its control socket, which identifies the caller by the peer credentials.
    Socket(PathBuf),
    /// Its TLS listener.
    Https {
        /// The host name or the IP address, without brackets.
        host: String,
        /// The TCP port.
        port: u16,
        /// The bearer token.
        token: String,
        /// The PEM file with the CAs that may sign the node's certificate.
        ca_file: PathBuf,
    },
    /// Its TLS listener, for a user with any kind of credential.
    Login {
        /// The host name or the IP address, without brackets.
        host: String,
        /// The TCP port.
        port: u16,
        /// The CAs and the credential.
        login: Arc<ClusterLogin>,
    },
}

/// A text that is not an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The URL has another scheme than https.
    #[error("{url} is not an https URL, which is required over TCP")]
    NotHttps {
        /// The given URL.
        url: String,
    },
    /// Not a URL of a host.
    #[error("{url} is not a URL of the form https://HOST:PORT")]
    NotAUrl {
        /// The given URL.
        url: String,
    },
}

impl EndpointError {
    /// The kind to branch on.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NotHttps { .. } | Self::NotAUrl { .. } => ErrorKind::Invalid,
        }
    }
}

impl Endpoint {
    /// The control socket at `path`.
    pub fn socket(path: impl Into<PathBuf>) -> Self {
        Self::Socket(path.into())
    }

    /// Returns true if `text` is meant as a URL; anything else is the path of a socket.
    pub fn is_url(text: &str) -> bool {
        text.contains("://")
    }

    /// The TLS listener at `https://HOST[:PORT]`.
    pub fn https(url: &str, token: impl Into<String>, ca_file: impl Into<PathBuf>) -> Result<Self, EndpointError> {
        let (host, port) = host_and_port(url, PORT_DEFAULT)?;
        Ok(Self::Https {
            host,
            port,
            token: token.into(),
            ca_file: ca_file.into(),
        })
    }

    /// The TLS listener at `https://HOST[:PORT]`, by default at port 7200, for a login.
    pub fn with_login(url: &str, login: Arc<ClusterLogin>) -> Result<Self, EndpointError> {
        let (host, port) = host_and_port(url, LOGIN_PORT_DEFAULT)?;
        Ok(Self::Login { host, port, login })
    }

    /// Returns a URL as the endpoint of [`Self::with_login`] prints it: with its port, and without a path.
    pub fn login_url(url: &str) -> Result<String, EndpointError> {
        let (host, port) = host_and_port(url, LOGIN_PORT_DEFAULT)?;
        Ok(Self::Https {
            host,
            port,
            token: String::new(),
            ca_file: PathBuf::new(),
        }
        .to_string())
    }

    /// The socket's path, if it is one.
    pub fn socket_path(&self) -> Option<&Path> {
        match self {
            Self::Socket(path) => Some(path),
            Self::Https { .. } | Self::Login { .. } => None,
        }
    }

    /// The value of the `host` header.
    pub(super) fn host_header(&self) -> String {
        match self {
            Self::Socket(_) => "localhost".to_owned(),
            Self::Https { host, port, .. } | Self::Login { host, port, .. } => {
                HostAndPort { host, port: *port }.to_string()
            }
        }
    }

    /// The value of the `authorization` header of every request.
    pub(super) fn authorization(&self) -> Option<String> {
        match self {
            Self::Socket(_) => None,
            Self::Https { token, .. } => Some(format!("Bearer {token}")),
            Self::Login { login, .. } => match &login.credential {
                LoginCredential::Token(token) => Some(format!("Bearer {token}")),
                _ => None,
            },
        }
    }
}

fn host_and_port(url: &str, port_default: u16) -> Result<(String, u16), EndpointError> {
    let not_a_url = || EndpointError::NotAUrl { url: url.to_owned() };
    let uri = Uri::from_str(url).map_err(|_| not_a_url())?;
    if uri.scheme_str() != Some("https") {
        return Err(EndpointError::NotHttps { url: url.to_owned() });
    }
    let authority = uri.authority().ok_or_else(not_a_url)?;
    if authority.as_str().contains('@') || !matches!(uri.path(), "" | "/") || uri.query().is_some() {
        return Err(not_a_url());
    }
    let host = without_brackets(authority.host()).to_owned();
    if host.is_empty() {
        return Err(not_a_url());
    }
    let has_port = authority.as_str().trim_end_matches(':') != authority.host();
    let port = if has_port {
        authority.port_u16()
    } else {
        Some(port_default)
    };
    Ok((host, port.ok_or_else(not_a_url)?))
}

/// The socket's path or the URL; never the token.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(path) => write!(f, "{}", path.display()),
            Self::Https { .. } | Self::Login { .. } => write!(f, "https://{}", self.host_header()),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_accepts_only_an_https_url_without_user_or_path() {
        let cases = [
            ("https://node-1:7070", Some("https://node-1:7070")),
            ("https://node-1/", Some("https://node-1:443")),
            ("https://127.0.0.1:7070", Some("https://127.0.0.1:7070")),
            ("https://[::1]:7070", Some("https://[::1]:7070")),
            ("http://node-1:7070", None),
            ("https://node-1:7070/v1", None),
            ("https://me@node-1", None),
            ("https://", None),
            ("https://node-1:99999", None),
            ("node-1:7070", None),
        ];
        for (url, expected) in cases {
            let endpoint = Endpoint::https(url, "secret", "ca.pem");
            assert_eq!(
                endpoint.as_ref().ok().map(ToString::to_string).as_deref(),
                expected,
                "{url}"
            );
        }
    }

    #[test]
    fn the_url_of_a_login_has_the_port_of_a_node_by_default() {
        assert_eq!(Endpoint::login_url("https://[::1]/").unwrap(), "https://[::1]:7200");
        assert_eq!(Endpoint::login_url("https://db-1:443").unwrap(), "https://db-1:443");
    }

    #[test]
    fn an_endpoint_does_not_print_its_token() {
        let endpoint = Endpoint::https("https://node-1", "secret", "ca.pem").unwrap();
        assert!(!format!("{endpoint} {endpoint:?}").contains("secret"));
    }
}
