//! Fixed-size identifiers: a node's public key, a BLAKE3 digest, an ed25519 signature.
//!
//! Their text form is lower-case hex (a contract of the command line), and binary formats hold the raw bytes. Each
//! meaning has its own type, instead of one `[u8; 32]`, so that a digest can never be taken for a key.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Error of parsing a text that is not the hex of exactly `bytes` bytes, in lower or upper case.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} is {bytes} bytes in hex ({} characters), not {given:?}", bytes * 2)]
pub struct ParseHexError {
    what: &'static str,
    bytes: usize,
    given: String,
}

macro_rules! fixed_bytes {
    ($(#[$doc:meta])* $name:ident, $bytes:literal, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name([u8; $bytes]);

        impl $name {
            /// The number of raw bytes.
            pub const BYTES: usize = $bytes;

            /// Wraps raw bytes. Every value is accepted here, and validated where it is used.
            pub const fn from_bytes(bytes: [u8; $bytes]) -> Self {
                Self(bytes)
            }

            /// The raw bytes.
            pub const fn as_bytes(&self) -> &[u8; $bytes] {
                &self.0
            }

            /// Returns the first eight hex characters: enough for a person to distinguish two, never for a decision.
            pub fn short(&self) -> String {
                self.to_string()[..8].to_owned()
            }
        }

        impl Ord for $name {
            /// Compares the bytes. The first one nearly always decides, which spares maps the call of `memcmp`.
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                match self.0[0].cmp(&other.0[0]) {
                    Ordering::Equal if self != other => self.0.cmp(&other.0),
                    order => order,
                }
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self([0; $bytes])
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                const DIGITS: &[u8; 16] = b"0123456789abcdef";
                let mut text = [0; $bytes * 2];
                for (pair, byte) in text.chunks_exact_mut(2).zip(self.0) {
                    pair.copy_from_slice(&[DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
                }
                f.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.short())
            }
        }

        impl FromStr for $name {
            type Err = ParseHexError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let refused = || ParseHexError { what: $what, bytes: $bytes, given: text.chars().take(160).collect() };
                if text.len() != $bytes * 2 {
                    return Err(refused());
                }
                let digit = |letter: u8| char::from(letter).to_digit(16).map(|value| value as u8).ok_or_else(refused);
                let mut bytes = [0; $bytes];
                for (byte, [high, low]) in bytes.iter_mut().zip(text.as_bytes().as_chunks().0) {
                    *byte = digit(*high)? << 4 | digit(*low)?;
                }
                Ok(Self(bytes))
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_bytes(&self.0)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Visitor;
                impl de::Visitor<'_> for Visitor {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        write!(f, "{} of {} bytes", $what, $bytes)
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        text.parse().map_err(E::custom)
                    }

                    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<$name, E> {
                        bytes.try_into().map($name).map_err(|_| E::invalid_length(bytes.len(), &self))
                    }
                }
                if deserializer.is_human_readable() {
                    deserializer.deserialize_str(Visitor)
                } else {
                    deserializer.deserialize_bytes(Visitor)
                }
            }
        }
    };
}

fixed_bytes!(
    /// A node: its ed25519 public key (RFC 8032), 32 bytes.
    NodeId,
    32,
    "a node id"
);
fixed_bytes!(
    /// A BLAKE3 digest, 32 bytes.
    Digest,
    32,
    "a digest"
);
fixed_bytes!(
    /// An ed25519 signature (RFC 8032), 64 bytes.
    Signature,
    64,
    "a signature"
);

#[cfg(feature = "testing")]
impl From<u64> for NodeId {
    fn from(number: u64) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ordered_like_their_bytes() {
        let with = |(index, byte)| std::array::from_fn(|at| if at == index { byte } else { 7 });
        let all: [[u8; 32]; 6] = [(0, 7), (0, 0), (0, 255), (1, 0), (31, 0), (31, 255)].map(with);
        for left in all {
            for right in all {
                assert_eq!(NodeId(left).partial_cmp(&NodeId(right)), Some(left.cmp(&right)));
            }
        }
    }

    #[test]
    fn an_id_parses_only_from_64_hex_digits() {
        let id = NodeId::from_bytes(std::array::from_fn(|index| index as u8 * 8 + 3));
        let text = id.to_string();
        assert!(text.starts_with("030b131b") && text.ends_with("f3fb"), "{text}");
        assert_eq!(text.parse::<NodeId>().unwrap(), id);
        assert_eq!(text.to_uppercase().parse::<NodeId>().unwrap(), id);
        for first in ["", "0", "000", "+1", "0g", " 1", "é"] {
            assert!(format!("{first}{}", &text[2..]).parse::<NodeId>().is_err(), "{first:?}");
        }
    }
}
