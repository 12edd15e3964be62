//! The contents of the keyspace, and the names of its parts: versions, entries, ranges of keys.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The number of a state of the keyspace. An empty keyspace is at 1, and every transaction that changes something
/// adds exactly 1, however many keys it changes.
pub type Revision = u64;

/// The id of a lease, chosen by the client that grants it; never 0.
pub type LeaseId = u64;

/// The `lease` of an entry that is attached to none.
pub const NO_LEASE: LeaseId = 0;

/// One version of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    /// The revision that created the key; a key that is deleted and put again gets a new one.
    #[serde(rename = "c")]
    pub create_revision: Revision,
    /// The revision that wrote this version.
    #[serde(rename = "m")]
    pub mod_revision: Revision,
    /// Number of times that the key was put since its creation: 1 for the first.
    #[serde(rename = "n")]
    pub version: u64,
    /// The lease it is attached to, [`NO_LEASE`] for none.
    #[serde(rename = "l", default, skip_serializing_if = "is_zero")]
    pub lease: LeaseId,
    /// The value that was put.
    #[serde(rename = "v")]
    pub value: Bytes,
}

/// A key with one of its versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEntry {
    /// The key.
    #[serde(rename = "k")]
    pub key: Bytes,
    /// Its version at the revision of the read.
    #[serde(rename = "e")]
    pub version: KeyVersion,
}

/// A contiguous set of keys. Each API translates its own notation (etcd's `range_end`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum KeyRange {
    /// Exactly this key.
    #[serde(rename = "o")]
    One(Bytes),
    /// Every key that begins with these bytes; no bytes mean every key.
    #[serde(rename = "p")]
    Prefix(Bytes),
    /// From `start` (inclusive) to `end` (exclusive); empty when `end` is not above `start`.
    #[serde(rename = "s")]
    Span {
        /// The first key.
        start: Bytes,
        /// The first key after the span.
        end: Bytes,
    },
    /// Every key from this one (inclusive) on.
    #[serde(rename = "f")]
    From(Bytes),
    /// Every key.
    #[default]
    #[serde(rename = "a")]
    All,
}

/// A half-open interval of keys. It is empty if its end is not above its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyInterval {
    /// The lowest key that the interval can contain.
    pub start: Bytes,
    /// The lowest key above the whole interval; none if it has no end.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns true if the key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Span { start, end } => start <= key && key < end.as_ref(),
            Self::From(start) => start <= key,
            Self::All => true,
        }
    }

    /// Returns the range as a half-open interval.
    pub fn interval(&self) -> KeyInterval {
        let (start, end) = match self {
            Self::One(one) => (one.clone(), Some([one, &[0][..]].concat().into())),
            Self::Prefix(prefix) => (prefix.clone(), after_prefix(prefix)),
            Self::Span { start, end } => (start.clone(), Some(end.clone())),
            Self::From(start) => (start.clone(), None),
            Self::All => (Bytes::new(), None),
        };
        KeyInterval { start, end }
    }

    /// Returns the range as bounds for an ordered map, cut to the keys above `after`; `None` if nothing can be in it.
    ///
    /// A map's `range` may panic on bounds that cross, so an empty range is reported separately.
    pub(super) fn bounds(&self, after: Option<&Bytes>) -> Option<KeyBounds> {
        let (mut start, end) = match self {
            Self::One(one) => (Bound::Included(one.clone()), Bound::Included(one.clone())),
            Self::Prefix(prefix) => (
                Bound::Included(prefix.clone()),
                after_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded),
            ),
            Self::Span { start, end } => (Bound::Included(start.clone()), Bound::Excluded(end.clone())),
            Self::From(start) => (Bound::Included(start.clone()), Bound::Unbounded),
            Self::All => (Bound::Unbounded, Bound::Unbounded),
        };
        if let Some(after) = after {
            let moves = match &start {
                Bound::Included(start) | Bound::Excluded(start) => start <= after,
                Bound::Unbounded => true,
            };
            if moves {
                start = Bound::Excluded(after.clone());
            }
        }
        let empty = match (&start, &end) {
            (Bound::Included(start), Bound::Included(end)) => start > end,
            (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => {
                start >= end
            }
            _ => false,
        };
        (!empty).then_some(KeyBounds { start, end })
    }
}

/// Bounds that do not cross.
#[derive(Debug, Clone)]
pub(super) struct KeyBounds {
    pub(super) start: Bound<Bytes>,
    pub(super) end: Bound<Bytes>,
}

impl KeyBounds {
    /// As the standard range type over borrowed keys.
    pub(super) fn borrowed(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (
            self.start.as_ref().map(Bytes::as_ref),
            self.end.as_ref().map(Bytes::as_ref),
        )
    }
}

/// The first key that is above every key with the prefix; `None` when there is none (no bytes, or only `0xff`).
fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(Bytes::from(end))
}

/// For compact encodings: a zero is left out.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
pub(super) fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_of_only_high_bytes_has_no_end() {
        assert_eq!(after_prefix(b"\xff\xff"), None);
        assert_eq!(after_prefix(b""), None);
        assert_eq!(after_prefix(b"a\xff"), Some(Bytes::from_static(b"b")));
    }

    #[test]
    fn a_range_with_inverted_bounds_is_empty() {
        let span = KeyRange::Span {
            start: Bytes::from_static(b"b"),
            end: Bytes::from_static(b"a"),
        };
        assert!(span.bounds(None).is_none());
        let one = KeyRange::One(Bytes::from_static(b"b"));
        assert!(one.bounds(None).is_some());
        assert!(one.bounds(Some(&Bytes::from_static(b"b"))).is_none());
        assert!(one.bounds(Some(&Bytes::from_static(b"a"))).is_some());
    }
}
