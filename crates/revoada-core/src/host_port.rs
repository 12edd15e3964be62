//! Addresses in the form `HOST:PORT`, whose host is a name or an IP address.
//!
//! Rejected: `http::uri::Authority`, which this crate does not compile, and which accepts `user@` and a missing port.

/// The parts of `HOST:PORT`.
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
    fn a_text_without_a_host_or_a_valid_port_has_no_parts() {
        for text in ["", "a", "a:", ":1", "a:65536", "a:http", "[fd00::1]"] {
            assert_eq!(HostAndPort::split(text), None, "{text}");
        }
    }
}
