//! The digest of a document's content, which is equal for equal content in any format.
//!
//! The canonical form is fed to BLAKE3 during a walk: a tag byte per value, strings by length, objects by their keys in
//! byte order, lists in their own order, numbers by decimal value (see `number.rs`). It is never written as a document,
//! so it needs no escaping, and no second copy of the document is made. Rejected: hashing canonical JSON (RFC 8785),
//! which rounds every number through a double.

use revoada_attest::Digest;
use serde_json::map::Entry;
use serde_json::{Map, Value};

use super::number::{self, Decimal};
use super::refusal::ManifestRefusal;

/// The name of the canonical form, which separates its digests from all others.
const DOMAIN: &[u8] = b"revoada resource content 1\0";
/// Approximate size of the pieces for the hasher, in bytes: feeding it single bytes costs more than hashing.
const PIECE_BYTES: usize = 4096;
/// The most keys that [`field`] compares one by one.
const COMPARED_KEYS_MAX: usize = 16;

/// Returns the digest of `content`. Two documents have the same digest exactly if they differ at most in the order of
/// keys and the spelling of numbers.
pub fn content_digest(content: &Value) -> Digest {
    let mut canonical = CanonicalHasher {
        hasher: blake3::Hasher::new(),
        piece: Vec::with_capacity(PIECE_BYTES + 64),
    };
    canonical.piece.extend_from_slice(DOMAIN);
    canonical.value(content);
    canonical.hasher.update(&canonical.piece);
    Digest::from_bytes(*canonical.hasher.finalize().as_bytes())
}

struct CanonicalHasher {
    hasher: blake3::Hasher,
    piece: Vec<u8>,
}

impl CanonicalHasher {
    fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.tag(b'n'),
            Value::Bool(false) => self.tag(b'f'),
            Value::Bool(true) => self.tag(b't'),
            Value::Number(number) => self.number(number.as_str()),
            Value::String(text) => {
                self.tag(b's');
                self.text(text);
            }
            Value::Array(items) => {
                self.tag(b'a');
                self.length(items.len());
                items.iter().for_each(|item| self.value(item));
            }
            Value::Object(object) => {
                self.tag(b'o');
                self.length(object.len());
                let mut entries: Vec<(&String, &Value)> = object.iter().collect();
                entries.sort_unstable_by_key(|(key, _)| key.as_str());
                for (key, value) in entries {
                    self.text(key);
                    self.value(value);
                }
            }
        }
    }

    fn number(&mut self, spelling: &str) {
        let decimal = Decimal::spelled(spelling).normalized();
        self.tag(if decimal.negative { b'-' } else { b'+' });
        self.piece.extend_from_slice(&decimal.exponent.to_le_bytes());
        self.text(&decimal.digits);
    }

    fn text(&mut self, text: &str) {
        self.length(text.len());
        if text.len() > PIECE_BYTES {
            self.hasher.update(&self.piece);
            self.piece.clear();
            self.hasher.update(text.as_bytes());
        } else {
            self.piece.extend_from_slice(text.as_bytes());
        }
    }

    fn length(&mut self, length: usize) {
        self.piece.extend_from_slice(&(length as u64).to_le_bytes());
    }

    fn tag(&mut self, tag: u8) {
        if self.piece.len() >= PIECE_BYTES {
            self.hasher.update(&self.piece);
            self.piece.clear();
        }
        self.piece.push(tag);
    }
}

/// Returns the type of a value for messages: "a list".
pub(crate) const fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

/// Returns the nesting depth of a value: 0 for a scalar, 1 for a list of scalars.
pub(crate) fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(object) => 1 + object.values().map(depth).max().unwrap_or(0),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// True if every number in a value is within the limits of documents, so that each format can express it.
pub(crate) fn has_bounded_numbers(value: &Value) -> bool {
    match value {
        Value::Number(number) => number::is_bounded(number.as_str()),
        Value::Array(items) => items.iter().all(has_bounded_numbers),
        Value::Object(object) => object.values().all(has_bounded_numbers),
        Value::Null | Value::Bool(_) | Value::String(_) => true,
    }
}

/// Returns a field of an object. Comparing a few keys takes less time than hashing one.
pub(crate) fn field<'a>(object: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    if object.len() > COMPARED_KEYS_MAX {
        return object.get(key);
    }
    object.iter().find_map(|(name, value)| (name == key).then_some(value))
}

/// Returns a field of a document's `metadata`.
pub(crate) fn metadata_field<'a>(document: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    field(field(document, "metadata")?.as_object()?, key)
}

/// Adds an entry, unless the key exists already.
pub(crate) fn insert(object: &mut Map<String, Value>, key: String, value: Value) -> Result<(), ManifestRefusal> {
    match object.entry(key) {
        Entry::Vacant(entry) => {
            entry.insert(value);
            Ok(())
        }
        Entry::Occupied(entry) => Err(ManifestRefusal::DuplicateKey {
            key: entry.key().chars().take(160).collect(),
        }),
    }
}
