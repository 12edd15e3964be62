//! Fields for the configuration file of a Kubernetes component. Only the component knows their meaning.
//!
//! Rejected: `serde_json::Value`. It keeps numbers as text, which only its own serializer writes as numbers, and under
//! which `1.0` and `1.00` would have different digests.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;

use super::reader::{DeclarationReader, ObjectReader, join};
use super::tree::DocumentTree;

/// Fields for the configuration file of a component. It serializes as an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct ComponentConfig(BTreeMap<String, ConfigValue>);

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
enum ConfigValue {
    Switch(bool),
    Integer(i64),
    /// It is finite, and not a whole number.
    Fraction(f64),
    Text(String),
    List(Vec<ConfigValue>),
    Object(ComponentConfig),
}

impl Eq for ConfigValue {}

impl JsonSchema for ComponentConfig {
    fn schema_name() -> Cow<'static, str> {
        "ComponentConfig".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "object"})
    }
}

impl ComponentConfig {
    /// Returns true if it has no field.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if it sets the field at a path like `a.b`, or replaces an object on the way to it. It ignores case, as
    /// some of upstream's decoders do.
    pub(super) fn sets(&self, path: &str) -> bool {
        let (first, rest) = path.split_once('.').unwrap_or((path, ""));
        let mut named = self.0.iter().filter(|(key, _)| key.eq_ignore_ascii_case(first));
        named.any(|(_, value)| match value {
            ConfigValue::Object(inner) if !rest.is_empty() => inner.sets(rest),
            _ => true,
        })
    }

    /// Returns true if a field has this string as its value, in any case.
    pub(super) fn has_text(&self, field: &str, text: &str) -> bool {
        self.0.iter().any(|(key, value)| {
            key.eq_ignore_ascii_case(field)
                && matches!(value, ConfigValue::Text(value) if value.eq_ignore_ascii_case(text))
        })
    }

    pub(super) fn read(reader: &mut DeclarationReader, face: &mut ObjectReader<'_>, key: &'static str) -> Self {
        match face.get(key) {
            None => Self::default(),
            Some(DocumentTree::Object(fields)) => Self::of(reader, &face.at(key), fields),
            Some(other) => {
                reader.wrong_type(
                    face.at(key),
                    other,
                    "an object with fields of the component's configuration",
                );
                Self::default()
            }
        }
    }

    fn of(reader: &mut DeclarationReader, path: &str, fields: &[(String, DocumentTree)]) -> Self {
        let values = fields
            .iter()
            .filter_map(|(key, tree)| Some((key.clone(), ConfigValue::of(reader, join(path, key), tree)?)));
        Self(values.collect())
    }
}

impl ConfigValue {
    fn of(reader: &mut DeclarationReader, path: String, tree: &DocumentTree) -> Option<Self> {
        let value = match tree {
            DocumentTree::Bool(value) => Some(Self::Switch(*value)),
            DocumentTree::Integer(value) => i64::try_from(*value).ok().map(Self::Integer),
            // The cast saturates, and the result is then out of range.
            DocumentTree::Float(value) if value.fract() == 0.0 => i64::try_from(*value as i128).ok().map(Self::Integer),
            DocumentTree::Float(value) => value.is_finite().then_some(Self::Fraction(*value)),
            DocumentTree::Text(text) => Some(Self::Text(text.clone())),
            DocumentTree::List(items) => {
                let items = items.iter().enumerate();
                let items = items.filter_map(|(nth, item)| Self::of(reader, format!("{path}[{nth}]"), item));
                Some(Self::List(items.collect()))
            }
            DocumentTree::Object(fields) => Some(Self::Object(ComponentConfig::of(reader, &path, fields))),
            DocumentTree::Null => None,
        };
        if value.is_none() {
            let wanted = "a string, a number of at most 64 bits, true, false, a list or an object";
            reader.wrong_type(path, tree, wanted);
        }
        value
    }
}
