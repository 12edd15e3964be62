//! The two names of a blob: its BLAKE3 hash, by which nodes share it, and its SHA-256 digest, by which images refer to it.

use std::fmt;
use std::str::FromStr;

use revoada_core::error::ErrorKind;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::ContentError;

macro_rules! hash_name {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 32]);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{}{}", $prefix, blake3::Hash::from_bytes(self.0).to_hex())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, out)
            }
        }

        impl FromStr for $name {
            type Err = ContentError;

            fn from_str(text: &str) -> Result<Self, ContentError> {
                let invalid = || ContentError::new(ErrorKind::Invalid, format!("{text:.100?} is not {}", $what));
                text.strip_prefix($prefix).and_then(from_hex).map(Self).ok_or_else(invalid)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

hash_name! {
    /// The BLAKE3 hash of a blob, as `b3sum` prints it.
    ContentAddress, "", "the address of a file: 64 hexadecimal digits in lower case"
}

hash_name! {
    /// The SHA-256 digest of a blob, written `sha256:HEX`.
    ImageDigest, "sha256:", "a digest: `sha256:` and 64 hexadecimal digits in lower case"
}

impl ImageDigest {
    /// Returns the digest of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self::from(ring::digest::digest(&ring::digest::SHA256, bytes))
    }
}

/// The digest has to be one of SHA-256.
impl From<ring::digest::Digest> for ImageDigest {
    fn from(digest: ring::digest::Digest) -> Self {
        Self(std::array::from_fn(|index| digest.as_ref()[index]))
    }
}

fn from_hex(digits: &str) -> Option<[u8; 32]> {
    let hash = blake3::Hash::from_hex(digits).ok()?;
    (!digits.bytes().any(|digit| digit.is_ascii_uppercase())).then(|| hash.into())
}
