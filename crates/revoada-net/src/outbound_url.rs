//! The URLs that other servers send a node to, and the addresses at which it must not follow them.
//!
//! A location only becomes an absolute URL here; each caller parses that by its own rules for logins and schemes. Rejected: one
//! type for all URLs. An artifact's has a password and tolerates spaces, and a registry's must keep the spelling that it signs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses of clouds' metadata services outside of the link-local ranges: Amazon's in IPv6, and Alibaba's.
const METADATA: [IpAddr; 2] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
];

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

/// Returns true for the addresses at which clouds hand out a machine's credentials: the link-local ones, and two others.
pub fn may_serve_metadata(address: IpAddr) -> bool {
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
    fn the_addresses_of_metadata_services_are_recognized_in_each_notation() {
        for address in [
            "169.254.0.1",
            "::ffff:169.254.7.7",
            "fe80::1",
            "febf::1",
            "fd00:ec2::254",
            "100.100.100.200",
        ] {
            assert!(may_serve_metadata(address.parse().unwrap()), "{address}");
        }
        for address in ["127.0.0.1", "10.0.0.1", "169.253.0.1", "::1", "fd00::1"] {
            assert!(!may_serve_metadata(address.parse().unwrap()), "{address}");
        }
    }
}
