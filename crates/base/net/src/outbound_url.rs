//! The URLs that users and other servers send a node to, and the addresses at which it must not follow them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hyper::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The characters that people type in a URL, and that a request cannot carry.
const UNSENDABLE: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`').add(b'\\');
/// The addresses of clouds' metadata services outside of the link-local ranges: Amazon's in IPv6, and Alibaba's.
const METADATA: [IpAddr; 2] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
];

/// Escapes the characters of a typed URL or path that a request cannot carry. Separators and `%XX` stay as they are.
pub fn escape_typed(url: &str) -> String {
    utf8_percent_encode(url, UNSENDABLE).to_string()
}

/// A URL of HTTP or HTTPS, without a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebUrl {
    /// The scheme is `https`.
    pub has_tls: bool,
    /// The host with an optional port, as the URL has them: a signature may cover the header `Host`.
    pub authority: String,
    /// The path and the query.
    pub target: String,
}

/// A text is no URL of HTTP or HTTPS. The error does not quote it, since it may have a password or a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the URL is not valid")]
pub struct InvalidUrl;

/// A server points to a URL that is not followed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    /// It is no URL of HTTP or HTTPS.
    #[error("{server} points to a URL that is not valid")]
    Invalid {
        /// The server that has sent it.
        server: String,
    },
    /// It leads from HTTPS to HTTP.
    #[error("{server} has TLS, but points to {target} without it")]
    LeavesTls {
        /// The server that has sent it.
        server: String,
        /// The server that it names.
        target: String,
    },
}

impl WebUrl {
    /// Parses a URL as people type it, and drops its login.
    pub fn parse(text: &str) -> Result<Self, InvalidUrl> {
        let uri: Uri = escape_typed(text).parse().map_err(|_| InvalidUrl)?;
        Self::of(&uri)
    }

    /// Converts an absolute URI, and drops its login.
    pub fn of(uri: &Uri) -> Result<Self, InvalidUrl> {
        let has_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(InvalidUrl),
        };
        let authority = uri.authority().ok_or(InvalidUrl)?;
        let server = authority.as_str().rsplit('@').next().unwrap_or_default();
        if authority.host().is_empty() || server != authority.host() && authority.port_u16().is_none() {
            return Err(InvalidUrl);
        }
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Self {
            has_tls,
            authority: server.to_owned(),
            target: format!("{}{query}", uri.path()),
        })
    }

    /// Returns the URL that `location` names in the answer to this one (RFC 3986, section 5.2; dot segments stay).
    pub fn join(&self, location: &str) -> Result<Self, LocationError> {
        let (origin, path) = (self.origin(), self.path());
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let has_scheme = location
            .split(['/', '?'])
            .next()
            .is_some_and(|first| first.ends_with(':'));
        let absolute = match location {
            _ if has_scheme => location.to_owned(),
            _ if location.starts_with("//") => format!("{}:{location}", self.scheme()),
            _ if location.starts_with('/') => format!("{origin}{location}"),
            _ if location.starts_with('?') => format!("{origin}{path}{location}"),
            _ => format!("{origin}{folder}/{location}"),
        };
        Self::parse(&absolute).map_err(|InvalidUrl| LocationError::Invalid {
            server: self.authority.clone(),
        })
    }

    /// As [`Self::join`], but it never leads from HTTPS to HTTP.
    pub fn join_keeping_tls(&self, location: &str) -> Result<Self, LocationError> {
        match self.join(location)? {
            next if self.has_tls && !next.has_tls => Err(LocationError::LeavesTls {
                server: self.authority.clone(),
                target: next.authority,
            }),
            next => Ok(next),
        }
    }

    /// Returns `SCHEME://AUTHORITY`.
    pub fn origin(&self) -> String {
        format!("{}://{}", self.scheme(), self.authority)
    }

    /// Returns true if both have the same scheme, host and port.
    pub fn has_origin_of(&self, other: &Self) -> bool {
        let ((host, port), (other_host, other_port)) = (self.host_and_port(), other.host_and_port());
        self.has_tls == other.has_tls && port == other_port && host.eq_ignore_ascii_case(other_host)
    }

    /// Returns the host, without the brackets of an IPv6 address, and the port.
    pub fn host_and_port(&self) -> (&str, u16) {
        let stated = self.authority.rsplit_once(':');
        let stated = stated.and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = stated.unwrap_or((self.authority.as_str(), if self.has_tls { 443 } else { 80 }));
        (host.trim_matches(['[', ']']), port)
    }

    /// Returns the target without its query.
    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    const fn scheme(&self) -> &'static str {
        if self.has_tls { "https" } else { "http" }
    }
}

/// The reason why a host has no address that the node may call.
#[derive(Debug, thiserror::Error)]
pub enum OutboundHostError {
    /// The name has no address, or no name server answers.
    #[error(transparent)]
    Lookup(#[from] io::Error),
    /// An address of the host leads to this machine's loopback.
    #[error("{0} is a loopback address")]
    Loopback(IpAddr),
    /// An address of the host may hand out the machine's credentials.
    #[error("{0} is a link-local address or a metadata service")]
    Metadata(IpAddr),
}

/// Returns the checked addresses of a host, which may be an IPv6 address in brackets. Connect to these, not to the name:
/// a name server can answer differently a moment later.
///
/// # Errors
/// The lookup fails, or one address is link-local, that of a metadata service, or a loopback address without
/// `allows_loopback`. The services at those addresses trust their callers.
pub async fn resolve(host: &str, port: u16, allows_loopback: bool) -> Result<Vec<SocketAddr>, OutboundHostError> {
    let found = tokio::net::lookup_host((host.trim_matches(['[', ']']), port)).await?;
    found.map(|address| check_address(address, allows_loopback)).collect()
}

pub(crate) fn check_address(address: SocketAddr, allows_loopback: bool) -> Result<SocketAddr, OutboundHostError> {
    match address.ip() {
        ip if may_serve_metadata(ip) => Err(OutboundHostError::Metadata(ip)),
        ip if leads_to_loopback(ip) && !allows_loopback => Err(OutboundHostError::Loopback(ip)),
        _ => Ok(address),
    }
}

/// Returns true for the addresses at which clouds hand out a machine's credentials: the link-local ones, and two others.
fn may_serve_metadata(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_link_local || METADATA.contains(&address)
}

/// Returns true if a connection to an address arrives at this machine's loopback.
pub(crate) fn leads_to_loopback(address: IpAddr) -> bool {
    let address = address.to_canonical();
    address.is_loopback() || address.is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> WebUrl {
        WebUrl::parse("https://hub.test/a/x?y=/").unwrap()
    }

    #[test]
    fn a_location_is_relative_to_its_request() {
        for (location, expected, is_same) in [
            ("/b?c=%2F:", "https://hub.test /b?c=%2F:", true),
            ("z", "https://hub.test /a/z", true),
            ("?z", "https://hub.test /a/x?z", true),
            ("/a b", "https://hub.test /a%20b", true),
            ("https://HUB.test:443", "https://HUB.test:443 /", true),
            ("https://hub.test:444/b", "https://hub.test:444 /b", false),
            ("http://hub.test:443/b", "http://hub.test:443 /b", false),
            ("//cdn.test/b", "https://cdn.test /b", false),
            ("https://hub.test@cdn.test/b", "https://cdn.test /b", false),
            ("https://[2001:db8::1]/b", "https://[2001:db8::1] /b", false),
        ] {
            let url = start().join(location).unwrap();
            assert_eq!(format!("{} {}", url.origin(), url.target), expected);
            assert_eq!(url.has_origin_of(&start()), is_same, "{location}");
        }
        let address = start().join("https://[2001:db8::1]/b").unwrap();
        assert_eq!(address.host_and_port(), ("2001:db8::1", 443));
    }

    #[test]
    fn a_location_that_is_invalid_or_leaves_tls_is_refused() {
        for location in ["ftp://hub.test/b", "https:///b", "https://hub.test:99999/b"] {
            let refusal = start().join(location).unwrap_err().to_string();
            assert_eq!(refusal, "hub.test points to a URL that is not valid", "{location}");
        }
        let refusal = start().join_keeping_tls("http://cdn.test/b").unwrap_err().to_string();
        assert_eq!(refusal, "hub.test has TLS, but points to cdn.test without it");
    }

    #[test]
    fn loopback_needs_permission_and_a_metadata_service_is_refused_in_each_notation() {
        let decide = |ip: &str| {
            let address = SocketAddr::new(ip.parse().unwrap(), 80);
            [false, true].map(|allows_loopback| check_address(address, allows_loopback).is_ok())
        };
        for ip in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "0.0.0.0", "::"] {
            assert_eq!(decide(ip), [false, true], "{ip}");
        }
        for ip in [
            "169.254.0.1",
            "::ffff:169.254.7.7",
            "fe80::1",
            "febf::1",
            "fd00:ec2::254",
            "100.100.100.200",
        ] {
            assert_eq!(decide(ip), [false, false], "{ip}");
        }
        for ip in ["192.0.2.1", "10.0.0.1", "169.253.0.1", "fd00::1", "2001:db8::1"] {
            assert_eq!(decide(ip), [true, true], "{ip}");
        }
    }

    #[tokio::test]
    async fn a_name_is_refused_by_its_addresses() {
        for host in ["localhost", "[::1]"] {
            let refused = resolve(host, 80, false).await;
            assert!(
                matches!(refused, Err(OutboundHostError::Loopback(_))),
                "{host}: {refused:?}"
            );
            assert!(resolve(host, 80, true).await.unwrap()[0].ip().is_loopback(), "{host}");
        }
    }
}
