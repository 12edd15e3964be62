//! Addresses in the form `HOST:PORT`, whose host is a name or an IP address.
//!
//! Rejected: `http::uri::Authority`, which this crate does not compile, and which accepts `user@` and a missing port.

use core::net::Ipv6Addr;
use std::fmt;

/// The parts of `HOST:PORT`. They print with brackets around an IPv6 address, as URLs need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostAndPort<'a> {
    /// The host as it is written: an IPv6 address keeps its brackets.
    pub host: &'a str,
    /// The port, which may be 0.
    pub port: u16,
}

impl<'a> HostAndPort<'a> {
    /// Splits a text at its last colon; none without a host or a valid port. The caller checks the letters of the host.
    pub fn split(text: &'a str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let port = port.parse().ok()?;
        (!host.is_empty()).then_some(Self { host, port })
    }

    /// Returns the host in the form that resolvers and certificates take.
    pub fn bare_host(self) -> &'a str {
        without_brackets(self.host)
    }

    /// Returns true if the host has a colon outside of brackets, which no URL allows.
    pub fn lacks_brackets(self) -> bool {
        self.host.contains(':') && !self.host.starts_with('[')
    }

    /// Returns true if the port can only be the last group of an IPv6 address, as in `fd00::1`.
    pub fn is_split_address(self) -> bool {
        self.lacks_brackets() && self.host.parse::<Ipv6Addr>().is_err()
    }
}

impl fmt::Display for HostAndPort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        match self.lacks_brackets() {
            true => write!(f, "[{host}]:{port}"),
            false => write!(f, "{host}:{port}"),
        }
    }
}

/// Removes the brackets that a URL puts around an IPv6 address (RFC 3986 §3.2.2).
pub fn without_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_follows_the_last_colon() {
        let parts = |text| HostAndPort::split(text).map(|parts| (parts.host, parts.bare_host(), parts.port));
        assert_eq!(parts("a.example:443"), Some(("a.example", "a.example", 443)));
        assert_eq!(parts("[fd00::1]:0"), Some(("[fd00::1]", "fd00::1", 0)));
    }

    #[test]
    fn an_address_without_a_host_or_a_valid_port_is_refused() {
        for text in ["", "a", "a:", ":1", "a:65536", "a:http", "[fd00::1]"] {
            assert_eq!(HostAndPort::split(text), None, "{text}");
        }
    }

    #[test]
    fn an_ipv6_address_prints_with_one_pair_of_brackets() {
        let printed = ["fd00::1", "[fd00::1]", "a.example"].map(|host| HostAndPort { host, port: 2 }.to_string());
        assert_eq!(printed, ["[fd00::1]:2", "[fd00::1]:2", "a.example:2"]);
    }
}
