//! The options with which a job asks for a mirrored volume, and their limits.

use revoada_core::text::byte_size;
use serde::{Deserialize, Serialize};

use crate::limits::{MIRROR_BYTES_MAX, MIRROR_BYTES_MIN, MIRROR_COPIES_MAX};

/// Sizes are rounded up to a multiple of this.
const SIZE_STEP_BYTES: u64 = 1 << 20;

/// The options of a mirrored volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorOptions {
    /// The size of its file system, which each copy reserves; 0 for a thin volume.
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
    /// Checks options, and fills in the defaults: a thin volume with two copies, of which one is enough.
    ///
    /// # Errors
    /// A number is out of its range.
    pub fn validate(
        size_bytes: Option<u64>,
        copies: Option<u32>,
        min_copies: Option<u32>,
    ) -> Result<Self, InvalidMirrorOptions> {
        let size_bytes = size_bytes.map_or(Ok(0), Self::checked_size)?;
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

    /// Returns true if the volume has no size: its copies are sparse, and reserve nothing.
    pub const fn is_thin(&self) -> bool {
        self.size_bytes == 0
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
}
