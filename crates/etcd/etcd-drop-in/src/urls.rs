//! URLs as etcd accepts them: a scheme, a host and a port, and nothing behind it; or a Unix socket.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use revoada_core::host_port::HostAndPort;
use revoada_host::EtcdListenAddress;

/// A URL of a member or a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdUrl {
    /// The scheme is `https`.
    pub secure: bool,
    /// A name, or an address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl EtcdUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// The string is not a URL of this kind.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| format!("{text:?} is not a URL: it has no scheme"))?;
        let secure = match scheme {
            "http" => false,
            "https" => true,
            "unix" | "unixs" => return Err(format!("{text:?}: members are not reached over Unix sockets")),
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#', '@']) {
            return Err(format!("URL must not contain a path: {text}"));
        }
        let (host, port) = authority
            .rsplit_once(':')
            .filter(|(host, _)| !host.ends_with(':'))
            .ok_or_else(|| format!("URL address does not have the form \"host:port\": {text}"))?;
        let port = port
            .parse()
            .map_err(|_| format!("URL address does not have the form \"host:port\": {text}"))?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = match bare {
            Some(address) => address,
            None if host.contains(':') => return Err(format!("an IPv6 address needs brackets: {text}")),
            None => host,
        };
        Ok(Self {
            secure,
            host: host.to_owned(),
            port,
        })
    }

    fn authority(&self) -> HostAndPort<'_> {
        let (host, port) = (&self.host, self.port);
        HostAndPort { host, port }
    }

    /// The address to listen on: an address, or `localhost`.
    ///
    /// # Errors
    /// The host is neither an IP address nor `localhost`.
    pub fn bind(&self) -> Result<SocketAddr, String> {
        if self.host == "localhost" {
            return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, self.port)));
        }
        let address: IpAddr = self
            .host
            .parse()
            .map_err(|_| format!("expected IP in URL for binding ({self})"))?;
        Ok(SocketAddr::from((address, self.port)))
    }

    /// Replaces the host name by its address, if this machine can resolve it. `localhost` stays, as in etcd
    /// (`netutil`), since every machine uses that name for itself.
    pub fn with_address(&self) -> Self {
        let found = || {
            (self.host.as_str(), self.port)
                .to_socket_addrs()
                .ok()?
                .min_by_key(|at| !at.is_ipv4())
        };
        let address = Some(&self.host)
            .filter(|host| *host != "localhost")
            .and_then(|_| found());
        Self {
            host: address.map_or_else(|| self.host.clone(), |address| address.ip().to_string()),
            ..self.clone()
        }
    }

    /// Returns all addresses of the host.
    ///
    /// # Errors
    /// The host name cannot be resolved.
    pub async fn resolve(&self) -> Result<Vec<SocketAddr>, String> {
        let found = tokio::net::lookup_host((self.host.as_str(), self.port)).await;
        Ok(found
            .map_err(|error| format!("cannot resolve {self}: {error}"))?
            .collect())
    }
}

/// Chooses among the addresses of a member's own name: one on which it listens, then one that other machines reach, then one
/// of IPv4.
pub fn own_address(found: Vec<SocketAddr>, listeners: &[EtcdUrl]) -> Option<SocketAddr> {
    let is_served = |address: &SocketAddr| {
        let mut ips = listeners.iter().filter_map(|url| url.host.parse::<IpAddr>().ok());
        ips.any(|ip| ip.is_unspecified() || ip == address.ip())
    };
    let rank = |address: &SocketAddr| (!is_served(address), address.ip().is_loopback(), address.is_ipv6());
    found.into_iter().min_by_key(rank)
}

impl std::fmt::Display for EtcdUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = if self.secure { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority())
    }
}

/// A URL for clients: of a port, or of a Unix socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdClientUrl {
    /// `http://HOST:PORT` or `https://HOST:PORT`.
    Tcp(EtcdUrl),
    /// `unix://PATH`, or `unixs://PATH` with TLS. The path may be relative, and then often has the form `HOST:PORT`.
    Unix {
        /// The scheme is `unixs`.
        secure: bool,
        /// The path, decoded.
        path: PathBuf,
        /// The URL as it was given.
        text: String,
    },
}

impl EtcdClientUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// The string is not a URL of this kind.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (secure, rest) = match (text.strip_prefix("unix:"), text.strip_prefix("unixs:")) {
            (Some(rest), _) => (false, rest),
            (None, Some(rest)) => (true, rest),
            (None, None) => return EtcdUrl::parse(text).map(Self::Tcp),
        };
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() || path.contains(['?', '#', '@', '\0']) {
            return Err(format!(
                "URL must have the form \"{}://PATH\": {text}",
                if secure { "unixs" } else { "unix" }
            ));
        }
        let path = decoded(path).ok_or_else(|| format!("invalid URL escape: {text}"))?;
        Ok(Self::Unix {
            secure,
            path,
            text: text.to_owned(),
        })
    }

    /// Returns true if clients use TLS.
    pub fn secure(&self) -> bool {
        match self {
            Self::Tcp(url) => url.secure,
            Self::Unix { secure, .. } => *secure,
        }
    }

    /// Returns the name of the host in a self-signed certificate.
    pub fn host(&self) -> String {
        match self {
            Self::Tcp(url) => url.host.clone(),
            Self::Unix { .. } => "localhost".to_owned(),
        }
    }

    /// Returns the address to listen on.
    ///
    /// # Errors
    /// As [`EtcdUrl::bind`].
    pub fn bind(&self) -> Result<EtcdListenAddress, String> {
        match self {
            Self::Tcp(url) => url.bind().map(EtcdListenAddress::Tcp),
            Self::Unix { path, .. } => Ok(EtcdListenAddress::Unix(path.clone())),
        }
    }

    /// Returns the address without the scheme, for logs.
    pub fn address(&self) -> String {
        match self {
            Self::Tcp(url) => url.authority().to_string(),
            Self::Unix { path, .. } => path.display().to_string(),
        }
    }

    /// Returns true if members may give this URL to clients. As in etcd, that of a Unix socket begins with `HOST:PORT`.
    pub fn can_be_advertised(&self) -> bool {
        match self {
            Self::Tcp(_) => true,
            Self::Unix { path, .. } => {
                let path = path.to_string_lossy();
                let authority = path.split('/').next().and_then(|first| first.rsplit_once(':'));
                authority.is_some_and(|(host, _)| !host.is_empty())
            }
        }
    }
}

impl std::fmt::Display for EtcdClientUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(url) => url.fmt(f),
            Self::Unix { text, .. } => f.write_str(text),
        }
    }
}

/// Decodes the escaped bytes of a path (RFC 3986 §2.1).
fn decoded(path: &str) -> Option<PathBuf> {
    let mut parts = path.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let digits = part
            .get(..2)
            .filter(|two| two.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        bytes.push(u8::from_str_radix(digits, 16).ok().filter(|byte| *byte != 0)?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    Some(PathBuf::from(OsString::from_vec(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unix_socket_is_a_relative_or_an_absolute_path() {
        for (text, wanted, advertised) in [
            ("unix://localhost:2379", "localhost:2379", true),
            ("unixs://localhost:2379", "localhost:2379", true),
            ("unix:///run/etcd%20a.sock", "/run/etcd a.sock", false),
            ("unix:/run/etcd.sock", "/run/etcd.sock", false),
            ("unix://run/a:1", "run/a:1", false),
        ] {
            let url = EtcdClientUrl::parse(text).unwrap();
            assert_eq!(url.to_string(), text);
            assert_eq!(url.secure(), text.starts_with("unixs"), "{text}");
            assert_eq!(url.bind(), Ok(EtcdListenAddress::Unix(wanted.into())), "{text}");
            assert_eq!(url.can_be_advertised(), advertised, "{text}");
        }
        for text in [
            "unix://",
            "unix:",
            "unix:///a%2",
            "unix:///a%zz",
            "unix:///a%00",
            "unix:///a?b",
            "unixt://a",
        ] {
            EtcdClientUrl::parse(text).unwrap_err();
        }
    }

    #[test]
    fn a_url_is_a_scheme_a_host_and_a_port() {
        for text in [
            "http://localhost:2379",
            "https://10.0.0.1:1",
            "http://[::1]:2380",
            "https://etcd-0.etcd:2380",
        ] {
            assert_eq!(EtcdUrl::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(EtcdUrl::parse("http://a:1/").unwrap().to_string(), "http://a:1");
        for text in [
            "a:1",
            "ftp://a:1",
            "http://a",
            "http://a:b",
            "http://a:1/x",
            "http://::1:2380",
            "unix://a:1",
        ] {
            EtcdUrl::parse(text).unwrap_err();
        }
    }

    #[test]
    fn a_listen_url_needs_an_ip_address_or_localhost() {
        let bind = |text: &str| EtcdUrl::parse(text).unwrap().bind();
        assert_eq!(bind("http://localhost:1"), Ok("127.0.0.1:1".parse().unwrap()));
        assert_eq!(bind("http://0.0.0.0:1"), Ok("0.0.0.0:1".parse().unwrap()));
        assert_eq!(bind("http://[::]:1"), Ok("[::]:1".parse().unwrap()));
        assert!(bind("http://example.org:1").unwrap_err().contains("expected IP"));
    }

    #[test]
    fn a_member_announces_an_address_on_which_it_listens() {
        let found = ["127.0.1.1:2380", "[fd00::1]:2380", "10.0.0.1:2380"].map(|text| text.parse().unwrap());
        for (listener, at) in [("0.0.0.0", 2), ("[fd00::1]", 1), ("127.0.1.1", 0)] {
            let listeners = [EtcdUrl::parse(&format!("http://{listener}:2380")).unwrap()];
            assert_eq!(own_address(found.to_vec(), &listeners), Some(found[at]), "{listener}");
        }
    }
}
