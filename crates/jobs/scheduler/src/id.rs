//! Identifiers of the scheduler's records.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The id of a node, an allocation, an evaluation or a deployment. It is written as a UUID in lower case.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WorkId(pub u128);

impl WorkId {
    /// Returns the id that the first 16 bytes of a key or a digest make.
    pub fn of_bytes(bytes: &[u8; 32]) -> Self {
        Self(bytes[..16].iter().fold(0, |id, byte| id << 8 | u128::from(*byte)))
    }

    /// Returns the ids that begin with `prefix`; none if it has anything but up to 32 hex digits and dashes.
    pub fn with_prefix(prefix: &str) -> Option<RangeInclusive<Self>> {
        let (mut first, mut digits) = (0_u128, 0);
        for letter in prefix.chars().filter(|letter| *letter != '-') {
            digits += 1;
            first |= u128::from(letter.to_digit(16)?) << (4 * 32_u32.checked_sub(digits)?);
        }
        Some(Self(first)..=Self(first | u128::MAX.checked_shr(4 * digits).unwrap_or(0)))
    }

    /// Returns its first eight digits.
    pub fn short(self) -> String {
        format!("{:08x}", self.0 >> 96)
    }
}

impl fmt::Display for WorkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", self.0);
        let (a, b, c, d, e) = (&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]);
        write!(f, "{a}-{b}-{c}-{d}-{e}")
    }
}

impl fmt::Debug for WorkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

/// A string is not a UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("UUID must be 36 characters")]
pub struct InvalidWorkId;

impl FromStr for WorkId {
    type Err = InvalidWorkId;

    fn from_str(text: &str) -> Result<Self, InvalidWorkId> {
        let ids = Self::with_prefix(text).filter(|ids| text.len() == 36 && ids.start() == ids.end());
        ids.map(|ids| *ids.start()).ok_or(InvalidWorkId)
    }
}

impl Serialize for WorkId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for WorkId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// The namespace and the name of a job, or the namespace and the path of a variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NamespacedName {
    /// The namespace.
    pub namespace: String,
    /// The name in it. That of a job is Nomad's `ID`.
    pub name: String,
}

impl NamespacedName {
    /// Makes one.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

/// The namespace that always exists.
pub const DEFAULT_NAMESPACE: &str = "default";
