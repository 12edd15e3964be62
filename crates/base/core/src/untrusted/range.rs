//! Ranges of IP addresses in CIDR notation (RFC 4632 §3.1, RFC 4291 §2.3).

use core::net::IpAddr;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A range of IP addresses, such as `10.4.0.0/16`. An address alone is the range of that address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SourceRange {
    address: IpAddr,
    prefix_bits: u32,
}

/// A string is not a range of addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address range such as 10.4.0.0/16 or fd00:4::/64")]
pub struct InvalidSourceRange(String);

impl SourceRange {
    /// Returns true if `address` is in the range. An IPv4 address that is mapped to IPv6 counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let same_bits = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        same_bits >= self.prefix_bits
    }
}

impl FromStr for SourceRange {
    type Err = InvalidSourceRange;

    fn from_str(text: &str) -> Result<Self, InvalidSourceRange> {
        let invalid = || InvalidSourceRange(text.to_owned());
        let (address, prefix) = text.split_once('/').map_or((text, None), |(ip, bits)| (ip, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        match prefix.map_or(Ok(bits), str::parse) {
            Ok(prefix_bits) if prefix_bits <= bits => Ok(Self { address, prefix_bits }),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for SourceRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.address, self.prefix_bits)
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
}
