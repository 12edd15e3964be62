//! Reads a job's JSON as Go does: keys match in any case, unknown ones are dropped, and `null` is the same as no key.

use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::limits::JOB_BYTES_MAX;
use serde_json::{Map, Value};

use super::protections::{USE_EXCLUSIVE, forbids_second_copy};
use super::{InvalidJob, JobFindings, is_zero};
use crate::schema::{BlockSchema, JOB, JobFieldKind};

/// The deepest nesting in a driver's options.
const OPTIONS_DEPTH_MAX: usize = 16;
/// The longest duration: ten years, so that no sum of times overflows.
const SPAN_NS_MAX: i64 = 10 * 366 * 86_400 * SECOND_NS as i64;

/// The fields that a server adds to a job, and with which clients send it back.
const SERVER_FIELDS: &str =
    "Stop Status StatusDescription Stable Version SubmitTime CreateIndex ModifyIndex JobModifyIndex";

/// A job whose fields have their exact names and checked types.
pub(super) struct DecodedJob {
    /// The fields that the job sets.
    pub job: Value,
    /// A warning for each unknown field.
    pub warnings: Vec<String>,
}

/// Returns the fields that a job sets, under their exact names and with checked types, and a warning for each unknown one.
pub(super) fn decode_job(job: Value) -> Result<DecodedJob, InvalidJob> {
    let mut decoder = JobDecoder::default();
    let job = decoder.block(job, JOB, "Job");
    if decoder.least_bytes > JOB_BYTES_MAX {
        return Err(super::too_large());
    }
    decoder.findings.finish().map(|warnings| DecodedJob { job, warnings })
}

#[derive(Default)]
struct JobDecoder {
    findings: JobFindings,
    /// A lower bound of the job's size with defaults, which make `{}` a thousand times longer.
    least_bytes: usize,
}

impl JobDecoder {
    fn block(&mut self, value: Value, schema: BlockSchema, path: &str) -> Value {
        let Value::Object(given) = value else {
            return self.mismatch(path, "an object");
        };
        self.least_bytes += schema.iter().map(|field| field.json.len() + 5).sum::<usize>();
        if self.least_bytes > JOB_BYTES_MAX {
            return Value::Null;
        }
        let mut fields = Map::new();
        for (key, value) in given {
            let field = schema.iter().find(|field| field.json.eq_ignore_ascii_case(&key));
            let is_servers = || SERVER_FIELDS.split(' ').any(|name| name.eq_ignore_ascii_case(&key));
            if field.is_none() && forbids_second_copy(&key, &value) {
                self.findings.refuse(format_args!(
                    "{path}.{key} is not supported by revoada; {USE_EXCLUSIVE}"
                ));
            } else if field.is_none() && !is_zero(&value) && !is_servers() {
                self.findings
                    .warn(format_args!("{path}.{key:.64} is unknown, and has no effect"));
            }
            if let Some(field) = field.filter(|_| !value.is_null()) {
                let value = self.value(value, field.kind, &format!("{path}.{}", field.json));
                if !is_unset(&value, field.kind) {
                    fields.insert(field.json.to_owned(), value);
                }
            }
        }
        Value::Object(fields)
    }

    fn value(&mut self, value: Value, kind: JobFieldKind, path: &str) -> Value {
        use JobFieldKind as Kind;
        match (kind, value) {
            (Kind::Text, value @ Value::String(_)) | (Kind::Flag, value @ Value::Bool(_)) => value,
            (Kind::Text, Value::Null) => "".into(),
            (Kind::Text, _) => self.mismatch(path, "a string"),
            (Kind::Flag, _) => self.mismatch(path, "true or false"),
            (Kind::Integer(least, most), value) => self.integer(&value, least, most, path),
            (Kind::Span, value) => self.integer(&value, 0, SPAN_NS_MAX, path),
            (Kind::Texts, Value::Array(items)) => self.list(items, Kind::Text, path),
            (Kind::Blocks(schema), Value::Array(items)) => self.list(items, Kind::Block(schema), path),
            (Kind::Texts | Kind::Blocks(_), _) => self.mismatch(path, "a list"),
            (Kind::Block(schema), value) => self.block(value, schema, path),
            (Kind::TextMap, Value::Object(fields)) => self.map(fields, Kind::Text, path),
            (Kind::TextsMap, Value::Object(fields)) => self.map(fields, Kind::Texts, path),
            (Kind::Named(schema), Value::Object(fields)) => self.map(fields, Kind::Block(schema), path),
            (Kind::Free, value @ Value::Object(_)) | (Kind::Refused, value) => self.free(value, 0, path),
            (Kind::TextMap | Kind::TextsMap | Kind::Named(_) | Kind::Free, _) => self.mismatch(path, "an object"),
        }
    }

    fn list(&mut self, items: Vec<Value>, kind: JobFieldKind, path: &str) -> Value {
        let items = items.into_iter().enumerate();
        items
            .map(|(at, item)| self.value(item, kind, &format!("{path}[{at}]")))
            .collect()
    }

    fn map(&mut self, mut fields: Map<String, Value>, kind: JobFieldKind, path: &str) -> Value {
        fields.sort_keys();
        for (key, value) in &mut fields {
            *value = self.value(value.take(), kind, &format!("{path}[{key:.64}]"));
        }
        Value::Object(fields)
    }

    fn integer(&mut self, value: &Value, least: i64, most: i64, path: &str) -> Value {
        match value.as_i64() {
            Some(number) if (least..=most).contains(&number) => return number.into(),
            Some(..0) if path.ends_with(".Count") => self
                .findings
                .refuse(format_args!("{path}: Task group count can't be negative")),
            _ => self
                .findings
                .refuse(format_args!("{path} must be a whole number from {least} to {most}")),
        }
        Value::Null
    }

    /// Sorts the keys of a value of any shape, and gives each number one spelling.
    fn free(&mut self, mut value: Value, depth: usize, path: &str) -> Value {
        match &mut value {
            _ if depth > OPTIONS_DEPTH_MAX => return self.mismatch(path, "nested less deeply"),
            Value::Array(items) => items
                .iter_mut()
                .for_each(|item| *item = self.free(item.take(), depth + 1, path)),
            Value::Object(fields) => {
                fields.retain(|_, field| !field.is_null());
                fields.sort_keys();
                fields
                    .values_mut()
                    .for_each(|field| *field = self.free(field.take(), depth + 1, path));
            }
            // A whole number keeps all its digits.
            Value::Number(number) if number.as_str().contains(['.', 'e', 'E']) => {
                return match number.as_f64() {
                    Some(float) if float.fract() == 0.0 && float.abs() < 9e15 => (float as i64).into(),
                    Some(float) => float.into(),
                    None => self.mismatch(path, "a smaller number"),
                };
            }
            _ => {}
        }
        value
    }

    fn mismatch(&mut self, path: &str, expected: &str) -> Value {
        self.findings.refuse(format_args!("{path} must be {expected}"));
        Value::Null
    }
}

/// Returns true for an empty string, list or map, which Nomad treats as not set.
fn is_unset(value: &Value, kind: JobFieldKind) -> bool {
    match kind {
        JobFieldKind::Flag | JobFieldKind::Integer(..) | JobFieldKind::Span | JobFieldKind::Block(_) => value.is_null(),
        JobFieldKind::Refused => !value.is_object() && is_zero(value),
        _ => is_zero(value),
    }
}
