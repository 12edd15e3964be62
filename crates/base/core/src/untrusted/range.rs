//! Ranges of IP addresses in CIDR notation (RFC 4632 §3.1, RFC 4291 §2.3).

use core::net::IpAddr;
use std::fmt;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::cidr::parse_cidr;

/// A range of IP addresses, such as `10.4.0.0/16`. An address alone is the range of that address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SourceRange(IpNet);

/// A string is not a range of addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address range such as 10.4.0.0/16 or fd00:4::/64")]
pub struct InvalidSourceRange(String);

impl SourceRange {
    /// Returns true if `address` is in the range. An IPv4 address that is mapped to IPv6 counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for SourceRange {
    type Err = InvalidSourceRange;

    fn from_str(text: &str) -> Result<Self, InvalidSourceRange> {
        let range = parse_cidr(text).or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        range.map(Self).ok_or_else(|| InvalidSourceRange(text.to_owned()))
    }
}

impl fmt::Display for SourceRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.0)
    }
}

impl From<SourceRange> for String {
    fn from(range: SourceRange) -> Self {
        range.to_string()
    }
}

impl TryFrom<String> for SourceRange {
    type Error = InvalidSourceRange;

    fn try_from(text: String) -> Result<Self, InvalidSourceRange> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_the_addresses_with_its_prefix() {
        for (range, address, is_inside) in [
            ("10.4.0.0/16", "10.4.255.255", true),
            ("10.4.0.0/16", "10.5.0.0", false),
            ("10.4.0.0/16", "::ffff:10.4.0.1", true),
            ("10.4.0.7", "10.4.0.7", true),
            ("10.4.0.7", "10.4.0.6", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("0.0.0.0/0", "fd00::1", false),
            ("fd00:4::/64", "fd00:4::9", true),
            ("fd00:4::/64", "fd00:5::9", false),
        ] {
            let range: SourceRange = range.parse().unwrap();
            assert_eq!(
                range.contains(address.parse().unwrap()),
                is_inside,
                "{address} in {range}"
            );
        }
        for text in ["", "10.4/16", "10.0.0.0/33", "10.0.0.0/", "::/129", "rack4"] {
            assert!(text.parse::<SourceRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_range_is_stored_with_its_whole_address_and_its_length() {
        for (text, stored) in [
            ("10.4.0.7/16", "10.4.0.7/16"),
            ("10.4.0.7", "10.4.0.7/32"),
            ("::1", "::1/128"),
        ] {
            assert_eq!(String::from(text.parse::<SourceRange>().unwrap()), stored);
        }
    }
}
