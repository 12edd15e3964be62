//! The URLs that users and other servers send a node to, and the addresses at which it must not follow them.
//!
//! A location only becomes an absolute URL here; each caller parses that by its own rules for logins and schemes. Rejected: one
//! type for all URLs. An artifact's has a password and tolerates spaces, and a registry's must keep the spelling that it signs.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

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

/// Returns the URL that `location` names in the answer to a request (RFC 3986, section 5.2; dot segments stay). `target` is the
/// path and the query of the request.
pub fn absolute_url(has_tls: bool, authority: &str, target: &str, location: &str) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    let path = target.split('?').next().unwrap_or_default();
    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let has_scheme = location
        .split(['/', '?'])
        .next()
        .is_some_and(|first| first.ends_with(':'));
    match location {
        _ if has_scheme => location.to_owned(),
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{scheme}://{authority}{location}"),
        _ if location.starts_with('?') => format!("{scheme}://{authority}{path}{location}"),
        _ => format!("{scheme}://{authority}{folder}/{location}"),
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

fn check_address(address: SocketAddr, allows_loopback: bool) -> Result<SocketAddr, OutboundHostError> {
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
pub fn leads_to_loopback(address: IpAddr) -> bool {
    let address = address.to_canonical();
    address.is_loopback() || address.is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_relative_to_its_request() {
        for (location, expected) in [
            ("http://cdn.test/b", "http://cdn.test/b"),
            ("//cdn.test/b", "https://cdn.test/b"),
            ("/b?c=d:", "https://hub.test:444/b?c=d:"),
            ("?z", "https://hub.test:444/a/x?z"),
            ("z", "https://hub.test:444/a/z"),
        ] {
            assert_eq!(absolute_url(true, "hub.test:444", "/a/x?y=/", location), expected);
        }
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
