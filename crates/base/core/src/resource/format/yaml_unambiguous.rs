//! YAML documents that have one meaning by both [`YamlRules`].
//!
//! Nodes of several versions read one stored text, and users apply a printed one again. So a document that the rules
//! read differently gets these values spelled out: `no` becomes `false` in input, and `'no'` in what was stored as a
//! string. Only these scalars are replaced, so comments and the layout stay. Rejected: writing every document again,
//! which loses both.

use std::ops::Range;

use bytes::Bytes;
use serde_json::Value;
use serde_saphyr::granit_parser::Span;

use super::super::content::content_digest;
use super::super::meter::DocumentMeter;
use super::super::refusal::ManifestFault;
use super::yaml::{compare, read};
use super::yaml_scalar::YamlRules;
use super::yaml_write;

/// The scalars of a text that the other rules read differently.
#[derive(Debug, Default)]
pub(crate) struct YamlDifferences {
    /// Ranges of plain scalars, each with the text that both rules read alike.
    spelled: Vec<(Range<usize>, String)>,
    /// True for a difference that no scalar has: merge keys.
    pub(crate) others: bool,
}

impl YamlDifferences {
    /// Adds a plain scalar and its value.
    pub(crate) fn scalar(&mut self, text: &str, span: &Span, scalar: &str, value: &Value) {
        let range = span.start.byte_offset().map(|start| start..start + scalar.len());
        match range.filter(|range| text.get(range.clone()) == Some(scalar)) {
            Some(range) => self.spelled.push((range, spelled(value))),
            None => self.others = true,
        }
    }

    /// Returns `text` with one meaning, `content`, by both rules; none if it has that already.
    pub(crate) fn resolve(mut self, text: &str, content: &Value) -> Option<Bytes> {
        if self.spelled.is_empty() && !self.others {
            return None;
        }
        self.spelled.sort_by_key(|(range, _)| range.start);
        let mut alike = String::with_capacity(text.len() + self.spelled.len() * 4);
        let mut end = 0;
        for (range, spelled) in self.spelled {
            alike.push_str(&text[end..range.start]);
            alike.push_str(&spelled);
            end = range.end;
        }
        alike.push_str(&text[end..]);
        let digest = content_digest(content);
        let is_alike = !self.others
            && [YamlRules::Stored, YamlRules::Kubectl].into_iter().all(|rules| {
                let read = read(&alike, rules);
                matches!(read, Ok(Some(value)) if content_digest(&value) == digest)
            });
        Some(if is_alike {
            alike.into()
        } else {
            yaml_write::write(content).into()
        })
    }
}

/// Returns the text of a stored document as both rules read it; none if it has that already.
pub(crate) fn printed(text: &str) -> Result<Option<Bytes>, ManifestFault> {
    let read = compare(text, YamlRules::Stored, DocumentMeter::unlimited())?;
    Ok(read.and_then(|read| read.differences.resolve(text, &read.content)))
}

fn spelled(value: &Value) -> String {
    match value {
        // A plain scalar that looks like another type has no quotes.
        Value::String(text) => format!("'{text}'"),
        other => other.to_string(),
    }
}
