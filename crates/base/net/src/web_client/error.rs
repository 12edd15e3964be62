//! The ways in which a request fails. No message has credentials, or the query of a URL, which may be a signature.

use std::io;
use std::time::Duration;

use hyper::StatusCode;

use crate::http_client::HttpCause;
use crate::outbound_url::{InvalidUrl, LocationError, OutboundHostError, WebUrl};
use crate::proxy_settings::{InvalidProxy, ProxyServer};
use crate::tls::TlsError;

/// A request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    /// The trusted CAs cannot be read.
    #[error(transparent)]
    Authorities(TlsError),
    /// The URL cannot be sent.
    #[error(transparent)]
    Url(#[from] InvalidUrl),
    /// A host has a loopback or a metadata address.
    #[error("{host} has an address that may not be used")]
    Forbidden {
        /// The host.
        host: String,
        /// The address.
        source: OutboundHostError,
    },
    /// A host has no address, or accepts no connection.
    #[error("cannot connect to {server}")]
    Connect {
        /// The host, with the port of its URL.
        server: String,
        /// The cause.
        source: io::Error,
    },
    /// The TLS handshake with a server has failed; see [`WebError::tls_cause`].
    #[error("TLS with {server} failed")]
    Handshake {
        /// The host, with the port of its URL.
        server: String,
        /// The cause.
        source: io::Error,
    },
    /// The variable of the proxy is not valid.
    #[error(transparent)]
    InvalidProxy(#[from] InvalidProxy),
    /// The host of plain HTTP through a proxy has no address here, so it cannot be checked.
    #[error("plain HTTP through a proxy needs a name that this machine can resolve: use https for {host}")]
    Unchecked {
        /// The host.
        host: String,
        /// The failure of the lookup.
        source: io::Error,
    },
    /// The connection to the proxy has failed.
    #[error("cannot use the proxy {proxy}")]
    ProxyUnreachable {
        /// The proxy's host and port.
        proxy: String,
        /// The cause.
        source: HttpCause,
    },
    /// The proxy does not pass the request on.
    #[error(
        "the proxy {proxy} answers {status} for {server}: check its login and its rules, or add the host to NO_PROXY"
    )]
    ProxyRefused {
        /// The proxy's host and port.
        proxy: String,
        /// The host, with the port of its URL.
        server: String,
        /// The proxy's answer.
        status: StatusCode,
    },
    /// The connection broke, or the answer is not HTTP.
    #[error(transparent)]
    Broken(#[from] hyper::Error),
    /// The head of an answer did not arrive within this time.
    #[error("no answer within {} s", .0.as_secs())]
    Silent(Duration),
    /// A redirect is not followed.
    #[error(transparent)]
    Location(#[from] LocationError),
    /// There are more redirects than this number.
    #[error("it redirects more than {0} times")]
    TooManyRedirects(usize),
}

impl WebError {
    /// Returns the objection of TLS, if a handshake with a server has failed for another reason than its connection.
    pub fn tls_cause(&self) -> Option<&rustls::Error> {
        match self {
            Self::Handshake { source, .. } => source.get_ref()?.downcast_ref(),
            _ => None,
        }
    }

    pub(super) fn refused_by(proxy: &ProxyServer, url: &WebUrl, status: StatusCode) -> Self {
        Self::ProxyRefused {
            proxy: proxy.url.authority.clone(),
            server: url.authority.clone(),
            status,
        }
    }
}
