//! The functions that encode, decode and hash.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use revoada_core::go_syntax::query_escape;
use ring::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::Value;

use super::values::{Computed, VALUE_BYTES_MIN, exact, of_map, room, string};

/// The longest text that `yamldecode` reads. Aliases multiply it.
const YAML_BYTES_MAX: usize = 64 << 10;
/// The most aliases in that text.
const YAML_ALIASES_MAX: usize = 16;

/// Calls a function; none if it is not one of these.
pub(super) fn call(name: &str, arguments: &[Value]) -> Computed<Option<Value>> {
    let hash = |algorithm, text: &Value| {
        string(text).map(|text| hex::encode(digest::digest(algorithm, text.as_bytes()).as_ref()))
    };
    let text = match (name, arguments) {
        ("base64encode", [text]) => STANDARD.encode(string(text)?),
        ("base64decode", [text]) => {
            let bytes = STANDARD.decode(string(text)?).map_err(|error| error.to_string())?;
            String::from_utf8(bytes).map_err(|_| "the result is not UTF-8")?
        }
        ("urlencode", [text]) => query_escape(&string(text)?),
        ("jsonencode", [value]) => value
            .to_string()
            .replace('<', "\\u003c")
            .replace('>', "\\u003e")
            .replace('&', "\\u0026"),
        ("jsondecode", [text]) => {
            let value = serde_json::from_str(&string(text)?).map_err(|error| error.to_string())?;
            return ordered(value).map(Some);
        }
        ("yamlencode", [value]) => yaml_lines(value).join("\n") + "\n",
        ("yamldecode", [text]) => return read_yaml(&string(text)?).map(Some),
        ("csvdecode", [text]) => return read_csv(&string(text)?).map(Some),
        ("md5", [text]) => hex::encode(Md5::digest(string(text)?)),
        ("sha1", [text]) => hash(&SHA1_FOR_LEGACY_USE_ONLY, text)?,
        ("sha256", [text]) => hash(&SHA256, text)?,
        ("sha512", [text]) => hash(&SHA512, text)?,
        ("uuidv4", []) => {
            let mut bytes = [0; 16];
            SystemRandom::new()
                .fill(&mut bytes)
                .map_err(|_| "cannot generate random numbers")?;
            uuid(bytes, 4)
        }
        ("uuidv5", [space, name]) => named_uuid(&string(space)?, &string(name)?)?,
        _ => return Ok(None),
    };
    Ok(Some(text.into()))
}

fn uuid(mut bytes: [u8; 16], version: u8) -> String {
    bytes[6] = bytes[6] & 0x0f | version << 4;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    [0..4, 4..6, 6..8, 8..10, 10..16]
        .map(|part| hex::encode(&bytes[part]))
        .join("-")
}

/// Returns the UUID of a name (RFC 4122, section 4.3 and appendix C).
fn named_uuid(space: &str, name: &str) -> Computed<String> {
    let known = |digit: u128| 0x6ba7b810_9dad_11d1_80b4_00c04fd430c8 + (digit << 96);
    let space = match space {
        "dns" => known(0),
        "url" => known(1),
        "oid" => known(2),
        "x500" => known(4),
        _ => u128::from_str_radix(&space.replace('-', ""), 16).map_err(|_| "the namespace is not a UUID")?,
    };
    let hash = digest::digest(
        &SHA1_FOR_LEGACY_USE_ONLY,
        &[&space.to_be_bytes(), name.as_bytes()].concat(),
    );
    Ok(uuid(std::array::from_fn(|at| hash.as_ref()[at]), 5))
}

/// Gives decoded data the order of keys and the spelling of numbers that all values have.
pub(super) fn ordered(value: Value) -> Computed {
    match value {
        Value::Array(items) => items.into_iter().map(ordered).collect(),
        Value::Object(fields) => Ok(of_map(
            fields
                .into_iter()
                .map(|(key, field)| Ok((key, ordered(field)?)))
                .collect::<Computed<_>>()?,
        )),
        Value::Number(_) if !value.is_i64() => exact(&value),
        _ => Ok(value),
    }
}

fn read_yaml(text: &str) -> Computed {
    let is_alias = |rest: &&str| rest.starts_with(|c: char| !c.is_whitespace() && !"\"'".contains(c));
    if text.len() > YAML_BYTES_MAX
        || (text.contains('&') && text.split('*').skip(1).filter(is_alias).count() > YAML_ALIASES_MAX)
    {
        return Err(format!(
            "the text has more than {YAML_BYTES_MAX} bytes or {YAML_ALIASES_MAX} aliases"
        ));
    }
    ordered(serde_saphyr::from_str(text).map_err(|error| error.to_string())?)
}

fn yaml_lines(value: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    match value {
        Value::Array(items) if !items.is_empty() => {
            for item in items {
                let marked = yaml_lines(item).into_iter().enumerate();
                lines.extend(marked.map(|(at, line)| format!("{}{line}", if at == 0 { "- " } else { "  " })));
            }
        }
        Value::Object(fields) if !fields.is_empty() => {
            for (key, field) in fields {
                let key = Value::from(key.as_str());
                let margin = match field {
                    Value::Array(items) if !items.is_empty() => "",
                    Value::Object(fields) if !fields.is_empty() => "  ",
                    _ => {
                        lines.push(format!("{key}: {field}"));
                        continue;
                    }
                };
                lines.push(format!("{key}:"));
                lines.extend(yaml_lines(field).into_iter().map(|line| format!("{margin}{line}")));
            }
        }
        _ => lines.push(value.to_string()),
    }
    lines
}

/// Reads a table of RFC 4180 whose first row names the columns.
fn read_csv(text: &str) -> Computed {
    room(text.matches([',', '\n']).count() * VALUE_BYTES_MIN)?;
    let (mut rows, mut row, mut cell) = (Vec::new(), Vec::new(), String::new());
    let (mut is_quoted, mut characters) = (false, text.chars().chain(['\n']).peekable());
    while let Some(c) = characters.next() {
        match c {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => cell.push('"'),
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => cell.push(c),
            '\r' => {}
            '\n' if row.is_empty() && cell.is_empty() => {}
            ',' | '\n' => {
                row.push(std::mem::take(&mut cell));
                rows.extend((c == '\n').then(|| std::mem::take(&mut row)));
            }
            _ => cell.push(c),
        }
    }
    let (names, rows) = rows.split_first().ok_or("missing header line")?;
    if is_quoted || rows.iter().any(|row| row.len() != names.len()) {
        return Err("a row has a different number of fields than the header".to_owned());
    }
    room(rows.len().saturating_mul(names.iter().map(String::len).sum()))?;
    Ok(rows
        .iter()
        .map(|row| {
            of_map(
                names
                    .iter()
                    .cloned()
                    .zip(row.iter().map(|cell| cell.as_str().into()))
                    .collect(),
            )
        })
        .collect())
}
