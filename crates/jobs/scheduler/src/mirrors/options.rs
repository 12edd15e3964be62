//! The way in which a job asks for mirrored volumes.
//!
//! Compose files and Pods are translated to the same entry of a group's metadata that a Nomad job file has.

use std::collections::BTreeMap;
use std::fmt;

use revoada_core::text::byte_size;
use serde::{Deserialize, Serialize};

use crate::TaskGroup;
use crate::limits::{MIRROR_BYTES_MAX, MIRROR_BYTES_MIN, MIRROR_COPIES_MAX};

/// The key in a group's metadata with its mirrored volumes, separated by semicolons. Each is the name of a volume and its
/// options, as in `db size=10GiB copies=2 min_copies=1`.
pub const META_MIRRORS: &str = "revoada.mirrors";

/// Sizes are rounded up to a multiple of this.
const SIZE_STEP_BYTES: u64 = 1 << 20;

/// The options of a mirrored volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorOptions {
    /// The size of its file system, which each copy reserves.
    pub size_bytes: u64,
    /// The number of copies that the cluster keeps.
    pub copies: u32,
    /// With fewer copies in sync, writes wait.
    pub min_copies: u32,
}

/// The options of a mirrored volume are not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe them")]
pub enum InvalidMirrorOptions {
    #[error("a mirrored volume needs a size, such as 10GiB")]
    NoSize,
    #[error(
        "the size {} is not between {} and {}; give it a unit, as in 10GiB",
        byte_size(*.0), byte_size(MIRROR_BYTES_MIN), byte_size(MIRROR_BYTES_MAX)
    )]
    Size(u64),
    #[error("copies is {0}, and must be from 2 to {MIRROR_COPIES_MAX}")]
    Copies(u32),
    #[error("min_copies is {min_copies}, and must be from 1 to the number of copies, which is {copies}")]
    MinCopies { min_copies: u32, copies: u32 },
    #[error("{0:?} is not one of size=SIZE, copies=NUMBER and min_copies=NUMBER")]
    Unknown(String),
    #[error("the volume {0:?} is listed twice")]
    Twice(String),
}

/// Reads a size such as `10GiB` or `512m`. As in Compose files, all units are powers of 1024.
pub fn parse_volume_size(text: &str) -> Option<u64> {
    let digits = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.');
    let (number, unit) = text.split_at(digits.unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let power = match unit.strip_suffix('b').unwrap_or(&unit) {
        "" => 0,
        "k" | "ki" => 10,
        "m" | "mi" => 20,
        "g" | "gi" => 30,
        "t" | "ti" => 40,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = u128::from(fraction.parse::<u64>().ok()?) * (1 << power) / scale;
    u64::try_from((u128::from(whole.parse::<u64>().ok()?) << power) + part).ok()
}

impl MirrorOptions {
    /// Checks options, and fills in the defaults: two copies, of which one is enough.
    ///
    /// # Errors
    /// The size is missing, or a number is out of its range.
    pub fn validate(
        size_bytes: Option<u64>,
        copies: Option<u32>,
        min_copies: Option<u32>,
    ) -> Result<Self, InvalidMirrorOptions> {
        let size_bytes = Self::checked_size(size_bytes.ok_or(InvalidMirrorOptions::NoSize)?)?;
        let (copies, min_copies) = (copies.unwrap_or(2), min_copies.unwrap_or(1));
        if !(2..=MIRROR_COPIES_MAX).contains(&copies) {
            return Err(InvalidMirrorOptions::Copies(copies));
        }
        if !(1..=copies).contains(&min_copies) {
            return Err(InvalidMirrorOptions::MinCopies { min_copies, copies });
        }
        Ok(Self {
            size_bytes,
            copies,
            min_copies,
        })
    }

    /// Rounds a size up to whole mebibytes.
    ///
    /// # Errors
    /// It is out of range.
    pub fn checked_size(size_bytes: u64) -> Result<u64, InvalidMirrorOptions> {
        match (MIRROR_BYTES_MIN..=MIRROR_BYTES_MAX).contains(&size_bytes) {
            true => Ok(size_bytes.next_multiple_of(SIZE_STEP_BYTES)),
            false => Err(InvalidMirrorOptions::Size(size_bytes)),
        }
    }

    fn parse<'a>(words: impl Iterator<Item = &'a str>) -> Result<Self, InvalidMirrorOptions> {
        let (mut size_bytes, mut copies, mut min_copies) = (None, None, None);
        for word in words {
            let unknown = || InvalidMirrorOptions::Unknown(word.chars().take(80).collect());
            match word.split_once('=').ok_or_else(unknown)? {
                ("size", text) => size_bytes = Some(parse_volume_size(text).ok_or_else(unknown)?),
                ("copies", text) => copies = Some(text.parse().map_err(|_| unknown())?),
                ("min_copies", text) => min_copies = Some(text.parse().map_err(|_| unknown())?),
                _ => return Err(unknown()),
            }
        }
        Self::validate(size_bytes, copies, min_copies)
    }
}

/// Writes the words that follow a volume's name in [`META_MIRRORS`].
impl fmt::Display for MirrorOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (size_mib, copies, min_copies) = (self.size_bytes >> 20, self.copies, self.min_copies);
        write!(f, "size={size_mib}MiB copies={copies} min_copies={min_copies}")
    }
}

/// Returns the value of [`META_MIRRORS`] for volumes; none without any.
pub fn mirrors_entry<'a>(volumes: impl IntoIterator<Item = (&'a String, &'a MirrorOptions)>) -> Option<String> {
    let entries = volumes.into_iter().map(|(name, options)| format!("{name} {options}"));
    entries.reduce(|all, next| all + "; " + &next)
}

impl TaskGroup {
    /// Returns the mirrored volumes that it asks for, by their names, which may have `${NOMAD_ALLOC_INDEX}`.
    ///
    /// # Errors
    /// Its entry is not valid.
    pub fn declared_mirrors(&self) -> Result<BTreeMap<&str, MirrorOptions>, InvalidMirrorOptions> {
        let mut declared = BTreeMap::new();
        for entry in self.meta.get(META_MIRRORS).into_iter().flat_map(|all| all.split(';')) {
            let mut words = entry.split_whitespace();
            if let Some(name) = words.next()
                && declared.insert(name, MirrorOptions::parse(words)?).is_some()
            {
                return Err(InvalidMirrorOptions::Twice(name.to_owned()));
            }
        }
        Ok(declared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(entry: &str) -> Result<Vec<String>, String> {
        let group = TaskGroup {
            meta: [(META_MIRRORS.to_owned(), entry.to_owned())].into(),
            ..TaskGroup::default()
        };
        let mirrors = group.declared_mirrors().map_err(|error| error.to_string())?;
        Ok(mirrors.iter().map(|(name, one)| format!("{name} {one}")).collect())
    }

    #[test]
    fn an_entry_has_defaults_and_limits() {
        assert_eq!(
            declared("db size=1.5GiB; logs size=100000001 copies=3 min_copies=2;").unwrap(),
            [
                "db size=1536MiB copies=2 min_copies=1",
                "logs size=96MiB copies=3 min_copies=2"
            ]
        );
        for (entry, reason) in [
            ("db copies=2", "needs a size"),
            ("db size=10", "give it a unit"),
            ("db size=99999999999999999999t", "is not one of"),
            ("db size=1g copies=1", "copies is 1"),
            ("db size=1g min_copies=3", "min_copies is 3"),
            ("db size=1g replicas=2", "is not one of"),
            ("db size=1g; db size=2g", "listed twice"),
        ] {
            assert!(declared(entry).unwrap_err().contains(reason), "{entry}");
        }
    }
}
