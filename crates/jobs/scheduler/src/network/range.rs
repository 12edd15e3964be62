//! The range of the containers' addresses, and the machines on which it can be used.

use core::net::Ipv4Addr;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use revoada_core::declaration::AddressRange;
use serde::{Deserialize, Serialize};

use crate::NodeFingerprint;

/// The lengths that the prefix of a range may have.
const PREFIX_BITS: RangeInclusive<u8> = 8..=29;
/// The ranges that the internet does not route: RFC 1918, RFC 6598 and RFC 2544.
const PRIVATE_RANGES: [&str; 5] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "198.18.0.0/15",
];
/// The default ranges, of which a cluster takes the first that its machines have no route to. They avoid the defaults of
/// Docker, podman, Kubernetes and k3s.
const DEFAULT_RANGES: [&str; 4] = ["10.197.0.0/16", "10.231.0.0/16", "198.19.0.0/16", "100.119.0.0/16"];

/// The range from which allocations and services get their addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ContainerRange(AddressRange);

/// A text is not a range that containers can use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidContainerRange {
    /// It is not in CIDR notation, or its address has bits after the prefix.
    #[error("write the first IPv4 address of the range and the length of its prefix, such as 10.50.0.0/16")]
    Syntax,
    /// It is too large or too small.
    #[error("the prefix must have from {} to {} bits", PREFIX_BITS.start(), PREFIX_BITS.end())]
    Size,
    /// It would hide addresses of the internet, or special ones, from containers.
    #[error("the range must be private: choose a part of {}", PRIVATE_RANGES.join(", "))]
    Public,
}

impl FromStr for ContainerRange {
    type Err = InvalidContainerRange;

    fn from_str(text: &str) -> Result<Self, InvalidContainerRange> {
        let range: AddressRange = text.parse().map_err(|_| InvalidContainerRange::Syntax)?;
        if !PREFIX_BITS.contains(&range.bits()) {
            return Err(InvalidContainerRange::Size);
        }
        let mut private = PRIVATE_RANGES.iter().flat_map(|text| text.parse::<AddressRange>());
        let is_private = private.any(|outer| outer.bits() <= range.bits() && outer.overlaps(range));
        is_private.then_some(Self(range)).ok_or(InvalidContainerRange::Public)
    }
}

impl TryFrom<String> for ContainerRange {
    type Error = InvalidContainerRange;

    fn try_from(text: String) -> Result<Self, InvalidContainerRange> {
        text.parse()
    }
}

impl From<ContainerRange> for String {
    fn from(range: ContainerRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for ContainerRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl ContainerRange {
    /// Returns the default ranges, the preferred one first.
    pub(crate) fn defaults() -> impl Iterator<Item = Self> {
        DEFAULT_RANGES.iter().flat_map(|text| text.parse())
    }

    /// Returns the length of its prefix in bits.
    pub const fn prefix_bits(self) -> u8 {
        self.0.bits()
    }

    /// Returns its first address, which names the range and is never assigned.
    pub const fn base(self) -> Ipv4Addr {
        self.0.nth(0)
    }

    /// Returns true if it contains an address.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.0.contains(address)
    }

    /// Returns the number of addresses that can be assigned: all but the first and the last.
    pub const fn capacity(self) -> u32 {
        (1 << (32 - self.0.bits())) - 2
    }

    /// Returns the assignable address at a position, which wraps around.
    pub(crate) const fn at(self, position: u32) -> Ipv4Addr {
        self.0.nth(1 + position % self.capacity())
    }
}

impl NodeFingerprint {
    /// The attribute that is `true` if the machine can make TUN devices.
    pub const TUN: &str = "revoada.network.tun";
    /// The attribute with the destinations of the machine's IPv4 routes, separated by commas. Default routes are left out.
    pub const ROUTES: &str = "unique.network.routes";

    /// Returns true if the machine can make TUN devices.
    pub fn has_tun(&self) -> bool {
        self.attributes.get(Self::TUN).is_some_and(|value| value == "true")
    }

    /// Returns a route of the machine that has addresses in common with a range.
    pub fn route_overlapping(&self, range: ContainerRange) -> Option<AddressRange> {
        let routes = self.attributes.get(Self::ROUTES)?.split(',');
        routes.flat_map(str::parse).find(|route| range.0.overlaps(*route))
    }

    /// Returns true if containers on the machine get addresses of a range.
    pub fn takes_addresses_of(&self, range: ContainerRange) -> bool {
        self.has_tun() && self.route_overlapping(range).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_private_and_of_a_useful_size() {
        for (text, expected) in [
            ("10.50.0.0/16", Ok(65_534)),
            ("192.168.7.8/29", Ok(6)),
            ("10.50.0.1/16", Err(InvalidContainerRange::Syntax)),
            ("10.50.0.0", Err(InvalidContainerRange::Syntax)),
            ("fd00::/64", Err(InvalidContainerRange::Syntax)),
            ("10.0.0.0/30", Err(InvalidContainerRange::Size)),
            ("0.0.0.0/0", Err(InvalidContainerRange::Size)),
            ("127.0.0.0/16", Err(InvalidContainerRange::Public)),
            ("172.0.0.0/8", Err(InvalidContainerRange::Public)),
        ] {
            assert_eq!(text.parse().map(ContainerRange::capacity), expected, "{text}");
        }
        assert_eq!(ContainerRange::defaults().count(), DEFAULT_RANGES.len());
    }
}
