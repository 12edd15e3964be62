//! The prefix under which the keyspace stores the keys of etcd's clients.
//!
//! It is one byte, so that no client can address other keys, and "every key" is a range of its own. Rejected: no
//! prefix, with a filter for other keys in ranges and deletions. One missing filter would let a client's `del
//! --from-key ''` delete every resource of the cluster.

use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use revoada_core::keyspace::KeyRange;

/// The prefix of every key of etcd's clients.
pub const SPACE: u8 = b'e';

/// The `range_end` of a range without an end.
const NO_END: &[u8] = &[0];

/// Adds the prefix to a client's key.
pub fn stored(key: &[u8]) -> Bytes {
    let mut stored = BytesMut::with_capacity(key.len() + 1);
    stored.put_u8(SPACE);
    stored.put_slice(key);
    stored.freeze()
}

/// Removes the prefix from a stored key, without copying.
#[inline]
pub fn shown(mut stored: Bytes) -> Bytes {
    stored.advance(1);
    stored
}

/// Returns the range of all keys of etcd's clients.
pub fn every() -> KeyRange {
    KeyRange::Prefix(Bytes::from_static(&[SPACE]))
}

/// Converts a range of the protocol: one key if `end` is empty, all keys from `key` on if it is one NUL byte, else the
/// keys before `end`.
pub fn range(key: &[u8], end: &[u8]) -> KeyRange {
    match end {
        [] => KeyRange::One(stored(key)),
        NO_END => KeyRange::Span {
            start: stored(key),
            end: Bytes::from_static(&[SPACE + 1]),
        },
        end => KeyRange::Span {
            start: stored(key),
            end: stored(end),
        },
    }
}

/// Returns the range of the keys that begin with `prefix`.
pub fn prefix(prefix: &[u8]) -> KeyRange {
    KeyRange::Prefix(stored(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_covers_only_the_requested_keys_of_etcd_clients() {
        let others = [&b"\0resource\0x"[..], b"", b"d", b"f", b"\xff"];
        for range in [
            range(b"", b"\0"),
            range(b"\0", b"\0"),
            range(b"a", b"\xff\xff"),
            every(),
            prefix(b""),
        ] {
            for other in others {
                assert!(!range.contains(other), "{range:?} has {other:?}");
            }
            assert!(range.contains(&stored(b"b")), "{range:?}");
        }
        let one = range(b"a", b"");
        assert!(one.contains(&stored(b"a")) && !one.contains(&stored(b"aa")));
        let some = range(b"a", b"c");
        assert!(some.contains(&stored(b"bz")) && !some.contains(&stored(b"c")));
        assert_eq!(shown(stored(b"key")), Bytes::from_static(b"key"));
    }
}
