//! Translates the bytes of a message into JSON, as etcd's gateway writes it: the names of the .proto files in their order,
//! 64-bit numbers as strings, bytes as base64, enums by name, and no defaults.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use revoada_etcd_proto::schema::{FieldKind, FieldSchema, MessageSchema};

/// A value of a message.
#[derive(Clone, Copy)]
enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Appends a message to `json`. Returns `None` if the bytes are not such a message, which would be a bug of the service.
pub fn write(bytes: &[u8], schema: &MessageSchema, json: &mut String) -> Option<()> {
    let values = values(bytes)?;
    json.push('{');
    let mut is_first = true;
    for field in schema.fields {
        let mut found = values
            .iter()
            .filter(|(number, _)| *number == field.number)
            .map(|(_, value)| *value);
        let Some(first) = found.next() else { continue };
        if !is_first {
            json.push(',');
        }
        is_first = false;
        json.push('"');
        json.push_str(field.name);
        json.push_str("\":");
        if !field.repeated {
            write_value(field, found.next_back().unwrap_or(first), json)?;
            continue;
        }
        json.push('[');
        write_value(field, first, json)?;
        for value in found {
            json.push(',');
            write_value(field, value, json)?;
        }
        json.push(']');
    }
    json.push('}');
    Some(())
}

/// Splits a message into the numbers and values of its fields. The services set no field to its default, and no list of
/// numbers is in a response.
fn values(mut bytes: &[u8]) -> Option<Vec<(u32, WireValue<'_>)>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (number, kind) = decode_key(&mut bytes).ok()?;
        let value = decode_varint(&mut bytes).ok()?;
        values.push((
            number,
            match kind {
                WireType::Varint => WireValue::Number(value),
                WireType::LengthDelimited => {
                    let (value, rest) = bytes.split_at_checked(usize::try_from(value).ok()?)?;
                    bytes = rest;
                    WireValue::Bytes(value)
                }
                _ => return None,
            },
        ));
    }
    Some(values)
}

fn write_value(field: &FieldSchema, value: WireValue<'_>, json: &mut String) -> Option<()> {
    match (field.kind, value) {
        (FieldKind::Bool, WireValue::Number(value)) => json.push_str(if value == 0 { "false" } else { "true" }),
        (FieldKind::Int32, WireValue::Number(value)) => json.push_str(&(value as i32).to_string()),
        (FieldKind::Uint32, WireValue::Number(value)) => json.push_str(&(value as u32).to_string()),
        (FieldKind::Int64, WireValue::Number(value)) => quote(&(value as i64).to_string(), json),
        (FieldKind::Uint64, WireValue::Number(value)) => quote(&value.to_string(), json),
        (FieldKind::Enum(schema), WireValue::Number(value)) => {
            match schema.values.iter().find(|(_, number)| *number == value as i32) {
                Some((name, _)) => quote(name, json),
                None => json.push_str(&(value as i32).to_string()),
            }
        }
        (FieldKind::String, WireValue::Bytes(value)) => {
            let text = serde_json::Value::from(String::from_utf8_lossy(value));
            json.push_str(&text.to_string());
        }
        (FieldKind::Bytes, WireValue::Bytes(value)) => {
            json.push('"');
            STANDARD.encode_string(value, json);
            json.push('"');
        }
        (FieldKind::Message(schema), WireValue::Bytes(value)) => write(value, schema, json)?,
        _ => return None,
    }
    Some(())
}

/// Appends a text that needs no escapes.
fn quote(text: &str, json: &mut String) {
    json.push('"');
    json.push_str(text);
    json.push('"');
}
