//! JSON as Go writes and reads it.
//!
//! Requests are read field by field from a value, because Go matches names in any case and takes `null` for "not set".
//! Rejected: a derived type for each request, which does neither.

use revoada_core::timestamp::Timestamp;
use revoada_scheduler::{StringMap, WorkId};
use serde_json::Value;

use crate::refusal::NomadRefusal;

/// Makes an object of values that convert into JSON. It expands to less code than `json!`.
macro_rules! object {
    ($($name:ident: $value:expr),* $(,)?) => {
        $crate::json::object_of(vec![$((stringify!($name), serde_json::Value::from($value))),*])
    };
}

pub(crate) fn object_of(fields: Vec<(&str, Value)>) -> Value {
    let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value));
    Value::Object(fields.collect())
}

/// Adds the fields of the object `more` to the object `base`.
pub(crate) fn merged(mut base: Value, more: Value) -> Value {
    if let (Value::Object(base), Value::Object(more)) = (&mut base, more) {
        base.extend(more);
    }
    base
}

/// Returns the name under which a variant is stored, which is Nomad's.
pub(crate) fn word_of(variant: &impl serde::Serialize) -> Value {
    serde_json::to_value(variant).unwrap_or_default()
}

/// Renders each value of a map.
pub(crate) fn map_of<T>(map: &std::collections::BTreeMap<String, T>, render: &dyn Fn(&T) -> Value) -> Value {
    object_of(map.iter().map(|(name, item)| (name.as_str(), render(item))).collect())
}

pub(crate) fn strings_of(map: &StringMap) -> Value {
    map_of(map, &|text| text.as_str().into())
}

/// Returns `null` for an empty object or list, as for one that Go never made.
pub(crate) fn null_if_empty(value: Value) -> Value {
    match value {
        Value::Object(fields) if fields.is_empty() => Value::Null,
        Value::Array(items) if items.is_empty() => Value::Null,
        value => value,
    }
}

pub(crate) fn empty_list() -> Value {
    Value::Array(Vec::new())
}

/// Returns the UUID; the empty string for none.
pub(crate) fn id_of(id: Option<WorkId>) -> String {
    id.map(|id| id.to_string()).unwrap_or_default()
}

/// Returns a time in RFC 3339; Go's zero time for 0.
pub(crate) fn time_of(time_ns: u64) -> String {
    match time_ns {
        0 => "0001-01-01T00:00:00Z".to_owned(),
        _ => Timestamp::from_ns(time_ns).rfc3339_nanos(),
    }
}

/// Limits a number that a node reported to Go's `int64`: one larger number would make a whole list unreadable.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The fields of an object in a request. A field of another type than the one asked for is a bad request.
#[derive(Debug, Default)]
pub(crate) struct RequestFields(serde_json::Map<String, Value>);

impl RequestFields {
    /// Reads a body. An empty one has no fields.
    pub fn parse(body: &[u8]) -> Result<Self, NomadRefusal> {
        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        match serde_json::from_slice(body) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(Value::Null) => Ok(Self::default()),
            Ok(_) => Err(NomadRefusal::bad_request("the request body must be a JSON object")),
            Err(error) => Err(NomadRefusal::bad_request(format_args!(
                "the request body is not JSON: {error}"
            ))),
        }
    }

    /// Removes a field that is set.
    pub fn take(&mut self, name: &str) -> Option<Value> {
        let mut fields = self.0.iter_mut();
        let (_, value) = fields.find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null())?;
        Some(value.take())
    }

    fn typed<T>(&mut self, name: &str, kind: &str, read: fn(Value) -> Option<T>) -> Result<Option<T>, NomadRefusal> {
        let wrong = || NomadRefusal::bad_request(format_args!("the field {name} must be {kind}"));
        self.take(name).map(|value| read(value).ok_or_else(wrong)).transpose()
    }

    pub fn object(&mut self, name: &str) -> Result<Option<Self>, NomadRefusal> {
        self.typed(name, "an object", |value| match value {
            Value::Object(fields) => Some(Self(fields)),
            _ => None,
        })
    }

    pub fn text(&mut self, name: &str) -> Result<String, NomadRefusal> {
        Ok(self.typed(name, "a string", into_text)?.unwrap_or_default())
    }

    pub fn flag(&mut self, name: &str) -> Result<bool, NomadRefusal> {
        Ok(self.typed(name, "true or false", |value| value.as_bool())? == Some(true))
    }

    pub fn number(&mut self, name: &str) -> Result<Option<u64>, NomadRefusal> {
        self.typed(name, "a whole number, 0 or more", |value| value.as_u64())
    }

    pub fn signed_number(&mut self, name: &str) -> Result<Option<i64>, NomadRefusal> {
        self.typed(name, "a whole number", |value| value.as_i64())
    }

    pub fn texts(&mut self, name: &str) -> Result<Vec<String>, NomadRefusal> {
        let texts = self.typed(name, "a list of strings", |value| match value {
            Value::Array(items) => items.into_iter().map(into_text).collect(),
            _ => None,
        });
        Ok(texts?.unwrap_or_default())
    }

    pub fn text_map(&mut self, name: &str) -> Result<StringMap, NomadRefusal> {
        let entry = |(key, value)| Some((key, into_text(value)?));
        let map = self.object(name)?.unwrap_or_default().0.into_iter().map(entry);
        let wrong = || NomadRefusal::bad_request(format_args!("the values of the field {name} must be strings"));
        map.collect::<Option<_>>().ok_or_else(wrong)
    }
}

fn into_text(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        _ => None,
    }
}
