//! The values of expressions, which are JSON's, with HCL's conversions between them.

use serde_json::{Map, Value};

use super::decimal;

/// The largest value of an expression, by [`weight`].
pub(super) const VALUE_BYTES_MAX: usize = 4 << 20;
/// The weight of a value without its text and its items.
pub(super) const VALUE_BYTES_MIN: usize = 32;
/// Floating point holds every whole number up to this one.
const FLOAT_WHOLE_MAX: f64 = ((1_u64 << 53) - 1) as f64;
/// The deepest nesting of a value.
const VALUE_DEPTH_MAX: usize = 64;

/// The result of a function or a conversion.
pub(super) type Computed<T = Value> = Result<T, String>;

/// Fails if a value of this many bytes is too large. Functions call it before they build one.
pub(super) fn room(bytes: usize) -> Computed<()> {
    if bytes > VALUE_BYTES_MAX {
        return Err(format!("a value is larger than {VALUE_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Returns roughly the memory of a value; more than any limit if it is nested too deeply.
pub(super) fn weight(value: &Value) -> usize {
    fn at_depth(value: &Value, depth: usize) -> usize {
        let inner = |value| at_depth(value, depth + 1);
        VALUE_BYTES_MIN
            + match value {
                _ if depth > VALUE_DEPTH_MAX => VALUE_BYTES_MAX,
                Value::String(text) => text.len(),
                Value::Number(number) => number.as_str().len(),
                Value::Array(items) => items.iter().map(inner).sum(),
                Value::Object(fields) => fields.iter().map(|(key, value)| key.len() + inner(value)).sum(),
                _ => 0,
            }
    }
    at_depth(value, 0)
}

fn required(kind: &str) -> String {
    format!("Unsuitable value: {kind} is required")
}

pub(super) fn string(value: &Value) -> Computed<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        _ => Err(required("a string")),
    }
}

/// Converts a value to a number with all its digits.
pub(super) fn exact(value: &Value) -> Computed {
    let plain = string(value).ok().and_then(|text| decimal::plain(&text));
    let number = plain.and_then(|text| text.parse().ok());
    number.map(Value::Number).ok_or_else(|| required("a number"))
}

/// Converts a value to floating point, unless that would change its whole part.
pub(super) fn number(value: &Value) -> Computed<f64> {
    let exact = exact(value)?;
    let number = exact.as_f64().filter(|number| number.abs() <= FLOAT_WHOLE_MAX);
    number.ok_or_else(|| format!("{exact} has too many digits for this calculation"))
}

pub(super) fn integer(value: &Value) -> Computed<i64> {
    let whole = exact(value).ok().and_then(|number| number.as_i64());
    whole.ok_or_else(|| required("a whole number"))
}

pub(super) fn count(value: &Value) -> Computed<usize> {
    usize::try_from(integer(value)?).map_err(|_| required("a number that is not negative"))
}

pub(super) fn boolean(value: &Value) -> Computed<bool> {
    value
        .as_bool()
        .or_else(|| value.as_str()?.parse().ok())
        .ok_or_else(|| required("a bool"))
}

pub(super) fn list(value: &Value) -> Computed<&Vec<Value>> {
    value.as_array().ok_or_else(|| required("a list"))
}

pub(super) fn object(value: &Value) -> Computed<&Map<String, Value>> {
    value.as_object().ok_or_else(|| required("a map"))
}

/// Returns a number, without a fraction if it is whole.
pub(super) fn of_number(number: f64) -> Computed {
    match number {
        _ if !number.is_finite() => Err("the result is not a finite number".to_owned()),
        _ => exact(&number.to_string().into()),
    }
}

/// Returns a map with sorted keys, the order in which HCL iterates.
pub(super) fn of_map(mut fields: Map<String, Value>) -> Value {
    fields.sort_keys();
    Value::Object(fields)
}

/// Returns a set, which is a sorted list without duplicates.
pub(super) fn of_set(mut items: Vec<Value>) -> Value {
    items.sort_by_cached_key(|item| (item.as_i64(), string(item).unwrap_or_else(|_| item.to_string())));
    items.dedup();
    Value::Array(items)
}
