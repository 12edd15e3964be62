//! The nodes to contact first, by address or by host name.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::str::FromStr;

use revoada_core::host_port::HostAndPort;
use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

/// The nodes to contact first: a set of addresses, and host names with a port, which are resolved at each attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeedNodes {
    addresses: BTreeSet<SocketAddr>,
    names: BTreeSet<SeedName>,
}

/// A host name with a port, such as `node-1.example:7100`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeedName(String);

/// A text is neither an address nor a host name with a port.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither an address such as 10.0.0.1:7100 nor a host name such as node-1.example:7100")]
pub struct InvalidSeed(String);

impl SeedNodes {
    /// The host names.
    pub const fn names(&self) -> &BTreeSet<SeedName> {
        &self.names
    }

    /// Adds an address, or a host name with a port.
    pub fn add(&mut self, text: &str) -> Result<(), InvalidSeed> {
        if let Ok(address) = text.parse() {
            self.addresses.insert(address);
        } else {
            self.names.insert(text.parse()?);
        }
        Ok(())
    }
}

impl SeedName {
    /// The name and the port, separated by a colon.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for SeedName {
    type Err = InvalidSeed;

    fn from_str(text: &str) -> Result<Self, InvalidSeed> {
        let is_name = |host: &str| {
            let has_letter = host.contains(|letter: char| letter.is_ascii_alphabetic());
            has_letter
                && host
                    .chars()
                    .all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
        };
        match HostAndPort::split(text) {
            Some(HostAndPort { host, port }) if is_name(host) && port > 0 => Ok(Self(text.to_owned())),
            _ => Err(InvalidSeed(text.to_owned())),
        }
    }
}

impl fmt::Display for SeedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Deref for SeedNodes {
    type Target = BTreeSet<SocketAddr>;

    fn deref(&self) -> &BTreeSet<SocketAddr> {
        &self.addresses
    }
}

impl DerefMut for SeedNodes {
    fn deref_mut(&mut self) -> &mut BTreeSet<SocketAddr> {
        &mut self.addresses
    }
}

impl From<BTreeSet<SocketAddr>> for SeedNodes {
    fn from(addresses: BTreeSet<SocketAddr>) -> Self {
        Self {
            addresses,
            names: BTreeSet::new(),
        }
    }
}

impl FromIterator<SocketAddr> for SeedNodes {
    fn from_iter<I: IntoIterator<Item = SocketAddr>>(addresses: I) -> Self {
        BTreeSet::from_iter(addresses).into()
    }
}

impl Serialize for SeedNodes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let addresses = self.addresses.iter().map(ToString::to_string);
        serializer.collect_seq(addresses.chain(self.names.iter().map(ToString::to_string)))
    }
}

impl<'de> Deserialize<'de> for SeedNodes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut seeds = Self::default();
        for text in Vec::<String>::deserialize(deserializer)? {
            seeds
                .add(&text)
                .map_err(|error| D::Error::custom(format_args!("seeds: {error}")))?;
        }
        Ok(seeds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_addresses_and_host_names() {
        let text = r#"["10.0.0.1:7100","[fd00::1]:7100","node-1.example:7100"]"#;
        let seeds: SeedNodes = serde_json::from_str(text).unwrap();
        assert_eq!((seeds.len(), seeds.names().len()), (2, 1));
        assert_eq!(serde_json::to_string(&seeds).unwrap(), text);
    }

    #[test]
    fn a_seed_without_a_port_or_a_name_is_refused() {
        for text in [
            "",
            "node-1",
            "node-1:",
            "node-1:0",
            "node-1:70000",
            ":7100",
            "10.0.0:7100",
            "a b:1",
            "x/y:1",
        ] {
            let error = serde_json::from_str::<SeedNodes>(&format!("[{text:?}]")).unwrap_err();
            assert!(error.to_string().contains(&format!("{text:?}")), "{error}");
        }
    }
}
