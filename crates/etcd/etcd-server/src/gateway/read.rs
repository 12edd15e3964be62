//! Translates JSON into the bytes of a message, as Go's `protojson` reads it: names in both spellings, 64-bit numbers as
//! numbers or strings, both alphabets of base64, enums by name or number. Unknown fields and enum names are ignored.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint};
use revoada_etcd_proto::schema::{FieldKind, FieldSchema, MessageSchema};
use serde::de::IgnoredAny;
use tonic::Status;

/// Go's decoder ignores these bits too.
const BASE64_CONFIG: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::RequireCanonical);
const UNPADDED_CONFIG: GeneralPurposeConfig = BASE64_CONFIG.with_decode_padding_mode(DecodePaddingMode::RequireNone);

/// Translates one JSON object into a message.
///
/// # Errors
/// INVALID_ARGUMENT with the position of the mistake.
pub fn read(text: &[u8], schema: &MessageSchema) -> Result<Vec<u8>, Status> {
    // Afterwards the syntax is known to be valid, and the depth to be limited.
    let valid = serde_json::from_slice::<IgnoredAny>(text).map(|_| std::str::from_utf8(text));
    let text = match valid {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => return Err(Status::invalid_argument(format!("proto: {error}"))),
        Err(error) if error.is_eof() => return Err(Status::invalid_argument("unexpected EOF")),
        Err(error) => {
            let what = match text.first().map(|first| char::from(*first)) {
                Some(first) if !first.is_ascii_digit() && !"{[\"-tfn".contains(first) => {
                    format!("invalid character {first:?} looking for beginning of value")
                }
                _ => format!("proto: syntax error: {error}"),
            };
            return Err(Status::invalid_argument(what));
        }
    };
    let mut bytes = Vec::new();
    JsonCursor { text, at: 0 }.message(schema, &mut bytes)?;
    Ok(bytes)
}

/// A position in valid JSON.
struct JsonCursor<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> JsonCursor<'a> {
    /// Skips white space, and returns the first byte of the next token.
    fn peek(&mut self) -> u8 {
        let rest = self.text[self.at..].trim_start_matches([' ', '\t', '\r', '\n']);
        self.at = self.text.len() - rest.len();
        rest.bytes().next().unwrap_or_default()
    }

    /// Skips the next token if it is this one.
    fn takes(&mut self, token: u8) -> bool {
        let found = self.peek() == token;
        self.at += usize::from(found);
        found
    }

    /// Takes a string, a number or a literal, or one character of punctuation.
    fn token(&mut self) -> &'a str {
        let first = self.peek();
        let rest = &self.text[self.at..];
        let length = match first {
            b'"' => {
                let mut escaped = false;
                let end = rest.bytes().skip(1).position(|byte| {
                    let ends = byte == b'"' && !escaped;
                    escaped = byte == b'\\' && !escaped;
                    ends
                });
                end.map_or(rest.len(), |end| end + 2)
            }
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            _ => rest
                .find([' ', '\t', '\r', '\n', ',', ':', '}', ']'])
                .unwrap_or(rest.len()),
        };
        self.at += length;
        &rest[..length]
    }

    /// Skips a value of any kind.
    fn skip(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.token().as_bytes().first() {
                Some(b'{' | b'[') => depth += 1,
                Some(b'}' | b']') => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 0 {
                return;
            }
        }
    }

    /// Describes the position of a token that begins at `at`.
    fn position(&self, at: usize) -> String {
        let before = &self.text[..at];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        format!("(line {line}:{column})")
    }

    /// Returns an error at a token that begins at `at`.
    fn refuse(&self, at: usize, what: &str) -> Status {
        Status::invalid_argument(format!("proto: {}: {what}", self.position(at)))
    }

    /// Returns the error for the next token, where another one is needed.
    fn unexpected(&mut self) -> Status {
        self.peek();
        let position = self.position(self.at);
        Status::invalid_argument(format!(
            "proto: syntax error {position}: unexpected token {}",
            self.token()
        ))
    }

    /// Takes a string, and returns its content.
    fn string(&mut self) -> Result<String, Status> {
        self.peek();
        let (at, token) = (self.at, self.token());
        // A valid string can still have half of a surrogate pair.
        serde_json::from_str(token).map_err(|_| self.refuse(at, &format!("invalid escape code in string {token}")))
    }

    fn message(&mut self, schema: &MessageSchema, bytes: &mut Vec<u8>) -> Result<(), Status> {
        if !self.takes(b'{') {
            return Err(self.unexpected());
        }
        let mut seen: Vec<&FieldSchema> = Vec::new();
        while !self.takes(b'}') {
            self.takes(b',');
            self.peek();
            let at = self.at;
            let name = self.string()?;
            self.takes(b':');
            let named = |field: &&FieldSchema| field.name == name || field.json_name == name;
            let Some(field) = schema.fields.iter().find(named) else {
                self.skip();
                continue;
            };
            if self.peek() == b'n' {
                self.skip();
                continue;
            }
            if seen.iter().any(|seen| seen.number == field.number) {
                return Err(self.refuse(at, &format!("duplicate field {name:?}")));
            }
            let rival = |seen: &&FieldSchema| field.oneof.is_some() && seen.oneof == field.oneof;
            if let Some(oneof) = seen.iter().copied().find(rival).and_then(|seen| seen.oneof) {
                let what = format!("error parsing {name:?}, oneof {oneof} is already set");
                return Err(self.refuse(at, &what));
            }
            seen.push(field);
            if !field.repeated {
                self.value(field, bytes)?;
                continue;
            }
            if !self.takes(b'[') {
                return Err(self.unexpected());
            }
            while !self.takes(b']') {
                self.takes(b',');
                self.value(field, bytes)?;
            }
        }
        Ok(())
    }

    /// Takes one value of a field, and appends it with the field's number.
    fn value(&mut self, field: &FieldSchema, bytes: &mut Vec<u8>) -> Result<(), Status> {
        if let FieldKind::Message(schema) = field.kind {
            let mut inner = Vec::new();
            self.message(schema, &mut inner)?;
            append(field, &inner, bytes);
            return Ok(());
        }
        self.peek();
        let (at, token) = (self.at, self.token());
        let is_text = token.starts_with('"');
        let (kind, number) = match field.kind {
            FieldKind::String if is_text => {
                self.at = at;
                append(field, self.string()?.as_bytes(), bytes);
                return Ok(());
            }
            FieldKind::Bytes => match serde_json::from_str(token).ok().and_then(|text: String| binary(&text)) {
                Some(value) => {
                    append(field, &value, bytes);
                    return Ok(());
                }
                None => ("bytes", None),
            },
            FieldKind::Enum(schema) if is_text => {
                let name = token.trim_matches('"');
                match schema.values.iter().find(|(known, _)| *known == name) {
                    Some((_, number)) => ("enum", Some(i64::from(*number) as u64)),
                    None => return Ok(()),
                }
            }
            FieldKind::Enum(_) => ("enum", signed::<i32>(token)),
            FieldKind::Bool => match token {
                "true" => ("bool", Some(1)),
                "false" => ("bool", Some(0)),
                _ => ("bool", None),
            },
            FieldKind::Int32 => ("int32", signed::<i32>(token)),
            FieldKind::Int64 => ("int64", signed::<i64>(token)),
            FieldKind::Uint32 => (
                "uint32",
                whole(token)
                    .and_then(|number| u32::try_from(number).ok())
                    .map(u64::from),
            ),
            FieldKind::Uint64 => ("uint64", whole(token).and_then(|number| u64::try_from(number).ok())),
            FieldKind::String | FieldKind::Message(_) => ("string", None),
        };
        let Some(number) = number else {
            let name = field.json_name;
            return Err(self.refuse(at, &format!("invalid value for {kind} field {name}: {token}")));
        };
        encode_key(field.number, WireType::Varint, bytes);
        encode_varint(number, bytes);
        Ok(())
    }
}

fn append(field: &FieldSchema, value: &[u8], bytes: &mut Vec<u8>) {
    encode_key(field.number, WireType::LengthDelimited, bytes);
    encode_varint(value.len() as u64, bytes);
    bytes.extend_from_slice(value);
}

fn signed<T: TryFrom<i128> + Into<i64>>(token: &str) -> Option<u64> {
    let number: T = T::try_from(whole(token)?).ok()?;
    Some(number.into() as u64)
}

/// Parses a number, which may be in a string and may have an exponent, if it is a whole one.
fn whole(token: &str) -> Option<i128> {
    let inner = token.strip_prefix('"').and_then(|token| token.strip_suffix('"'));
    let text = inner.unwrap_or(token);
    let is_number = text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    if !is_number || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return None;
    }
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let after = after.trim_end_matches('0');
    let digits: i128 = format!("{before}{after}").parse().ok()?;
    let exponent = exponent.parse::<i64>().ok()?.checked_sub(after.len() as i64)?;
    if digits == 0 {
        return Some(0);
    }
    let power = 10_i128.checked_pow(u32::try_from(exponent.unsigned_abs()).ok()?)?;
    match exponent {
        0.. => digits.checked_mul(power),
        _ => (digits % power == 0).then_some(digits / power),
    }
}

/// Decodes base64 in either alphabet, with or without padding.
fn binary(text: &str) -> Option<Vec<u8>> {
    let alphabet = if text.contains(['-', '_']) {
        &alphabet::URL_SAFE
    } else {
        &alphabet::STANDARD
    };
    let config = if text.len().is_multiple_of(4) {
        BASE64_CONFIG
    } else {
        UNPADDED_CONFIG
    };
    GeneralPurpose::new(alphabet, config).decode(text).ok()
}
