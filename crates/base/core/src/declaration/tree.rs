//! A parsed document without any interpretation, in the data model that all three formats share.
//!
//! A declaration is parsed into this tree first and validated afterwards, so that one wrong value does not hide the
//! next. Rejected: `serde_json::Value`. It keeps the last of two equal keys, and has no place for `.nan` or `1e400`,
//! which must become findings rather than disappear.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::limits::DOCUMENT_DEPTH_MAX;

/// The key under which serde_json passes a number that it keeps as text (its feature `arbitrary_precision`).
const JSON_NUMBER: &str = "$serde_json::private::Number";

/// A document or a part of it. Objects keep the order of the file and have no two equal keys.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum DocumentTree {
    Null,
    Bool(bool),
    Integer(i128),
    /// Also an integer beyond `i128`; infinite where the text overflows.
    Float(f64),
    Text(String),
    List(Vec<DocumentTree>),
    Object(Vec<(String, DocumentTree)>),
}

impl DocumentTree {
    /// Describes the value in a message.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Integer(value) => format!("the number {value}"),
            Self::Float(value) => format!("the number {value}"),
            Self::Text(text) => format!("the string {}", quoted(text)),
            Self::List(items) => format!("a list of {} items", items.len()),
            Self::Object(fields) => format!("an object of {} fields", fields.len()),
        }
    }
}

/// Quotes foreign text for a message: escaped, and not longer than a line.
pub(crate) fn quoted(text: &str) -> String {
    const SHOWN_CHARS_MAX: usize = 60;
    let mut shown: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    if shown.len() < text.len() {
        shown.push('…');
    }
    format!("{shown:?}")
}

impl<'de> Deserialize<'de> for DocumentTree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        DocumentTreeSeed { depth: 0 }.deserialize(deserializer)
    }
}

/// Reads a value that is nested in `depth` objects and lists.
#[derive(Clone, Copy)]
struct DocumentTreeSeed {
    depth: usize,
}

impl DocumentTreeSeed {
    fn deeper<E: Error>(self) -> Result<Self, E> {
        if self.depth == DOCUMENT_DEPTH_MAX {
            return Err(E::custom(format_args!(
                "it nests deeper than {DOCUMENT_DEPTH_MAX} levels"
            )));
        }
        Ok(Self { depth: self.depth + 1 })
    }
}

impl<'de> DeserializeSeed<'de> for DocumentTreeSeed {
    type Value = DocumentTree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<DocumentTree, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for DocumentTreeSeed {
    type Value = DocumentTree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Null)
    }

    fn visit_none<E>(self) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Integer(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Integer(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<DocumentTree, E> {
        Ok(DocumentTree::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<DocumentTree, A::Error> {
        let seed = self.deeper()?;
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(seed)? {
            list.push(item);
        }
        Ok(DocumentTree::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<DocumentTree, A::Error> {
        let seed = self.deeper()?;
        let mut keys = BTreeSet::new();
        let mut fields = Vec::new();
        while let Some(key) = entries.next_key::<String>()? {
            if key == JSON_NUMBER {
                return number(&entries.next_value::<String>()?);
            }
            if !keys.insert(key.clone()) {
                return Err(A::Error::custom(format_args!("duplicate key {}", quoted(&key))));
            }
            fields.push((key, entries.next_value_seed(seed)?));
        }
        Ok(DocumentTree::Object(fields))
    }
}

fn number<E: Error>(text: &str) -> Result<DocumentTree, E> {
    if let Ok(integer) = text.parse() {
        return Ok(DocumentTree::Integer(integer));
    }
    text.parse()
        .map(DocumentTree::Float)
        .map_err(|_| E::custom(format_args!("{} is not a number", quoted(text))))
}
