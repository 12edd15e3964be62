//! Values as text: Go's `print` and `printf`, quoted strings, JSON and YAML.

use serde_json::Value;

use crate::limits::WIDTH_MAX;
use crate::value::{Evaluated, GoValue, require_room, with_go_exponent};

/// Joins values as `print` does: with a space between two of which neither is a string.
pub(crate) fn print(values: &[GoValue]) -> String {
    let (mut text, mut after_string) = (String::new(), true);
    for value in values {
        let is_string = matches!(value, GoValue::Text(_));
        if !is_string && !after_string {
            text.push(' ');
        }
        text += &value.to_string();
        after_string = is_string;
    }
    text
}

/// Quotes a string as Go's source does.
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match "\x07\x08\x0c\n\r\t\x0b\\\"".find(letter) {
            Some(position) => quoted.extend(['\\', char::from(b"abfnrtv\\\""[position])]),
            None if letter.is_ascii_control() => quoted += &format!("\\x{:02x}", u32::from(letter)),
            None if letter.is_control() => quoted += &format!("\\u{:04x}", u32::from(letter)),
            None => quoted.push(letter),
        }
    }
    quoted + "\""
}

/// A directive of `printf`, such as `%-8.2f`.
struct PrintfVerb<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    letter: char,
}

/// Formats values as Go's `Sprintf` does, which writes its complaints into the result.
pub(crate) fn printf(mut format: &str, values: &[GoValue]) -> Evaluated {
    let (mut text, mut next, mut is_reordered) = (String::new(), 0, false);
    while let Some((before, mut rest)) = format.split_once('%') {
        text += before;
        let flags = &rest[..rest.len() - rest.trim_start_matches(['+', '-', '#', ' ', '0']).len()];
        rest = &rest[flags.len()..];
        let width = read_width(&mut rest, values, &mut next)?;
        let mut precision = None;
        if let Some(after) = rest.strip_prefix('.') {
            rest = after;
            precision = Some(read_width(&mut rest, values, &mut next)?);
        }
        if let Some((position, after)) = rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            next = position
                .parse::<usize>()
                .ok()
                .and_then(|n| n.checked_sub(1))
                .ok_or("bad argument index")?;
            (rest, is_reordered) = (after, true);
        }
        let mut letters = rest.chars();
        match (letters.next(), values.get(next)) {
            (None, _) => text += "%!(NOVERB)",
            (Some('%'), _) => text.push('%'),
            (Some(letter), None) => text += &format!("%!{letter}(MISSING)"),
            (Some(letter), Some(value)) => {
                text += &PrintfVerb {
                    flags,
                    width,
                    precision,
                    letter,
                }
                .format(value)?;
                next += 1;
            }
        }
        format = letters.as_str();
        require_room(text.len())?;
    }
    text += format;
    if next < values.len() && !is_reordered {
        let extra: Vec<String> = values[next..]
            .iter()
            .map(|value| format!("{}={value}", value.kind()))
            .collect();
        text += &format!("%!(EXTRA {})", extra.join(", "));
    }
    Ok(text.into())
}

fn read_width(rest: &mut &str, values: &[GoValue], next: &mut usize) -> Result<usize, String> {
    let width = if let Some(after) = rest.strip_prefix('*') {
        let width = values.get(*next).ok_or("no argument for *")?.size()?;
        (*rest, *next) = (after, *next + 1);
        width
    } else {
        let (digits, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        *rest = after;
        if digits.is_empty() {
            0
        } else {
            digits.parse().unwrap_or(usize::MAX)
        }
    };
    (width <= WIDTH_MAX)
        .then_some(width)
        .ok_or_else(|| format!("a width is larger than {WIDTH_MAX}"))
}

impl PrintfVerb<'_> {
    fn format(&self, value: &GoValue) -> Result<String, String> {
        if let (GoValue::List(items), false) = (value, self.letter == 'T') {
            require_room(items.len() * self.width.max(self.precision.unwrap_or(0)))?;
            let mut text = String::new();
            for (position, item) in items.iter().enumerate() {
                text += if position == 0 { "" } else { " " };
                text += &self.format(item)?;
                require_room(text.len())?;
            }
            return Ok(format!("[{text}]"));
        }
        let Some(mut digits) = self.unpadded(value) else {
            return Ok(format!("%!{}({}={value})", self.letter, value.kind()));
        };
        if self.letter == 'X' {
            digits.make_ascii_uppercase();
        }
        let (sign, digits) = match (value.float().is_ok(), digits.strip_prefix('-')) {
            (true, Some(digits)) => ("-", digits),
            (true, None) if self.flags.contains('+') && self.letter != 'v' => ("+", digits.as_str()),
            (true, None) if self.flags.contains(' ') => (" ", digits.as_str()),
            _ => ("", digits.as_str()),
        };
        let gap = self.width.saturating_sub(sign.len() + digits.chars().count());
        Ok(match (self.flags.contains('-'), self.flags.contains('0')) {
            (true, _) => format!("{sign}{digits}{}", " ".repeat(gap)),
            (false, true) => format!("{sign}{}{digits}", "0".repeat(gap)),
            (false, false) => format!("{}{sign}{digits}", " ".repeat(gap)),
        })
    }

    fn unpadded(&self, value: &GoValue) -> Option<String> {
        let decimals = self.precision.unwrap_or(6);
        let cut = |text: &str| {
            text.chars()
                .take(self.precision.unwrap_or(usize::MAX))
                .collect::<String>()
        };
        Some(match (self.letter, value) {
            ('T', _) => value.kind().to_owned(),
            ('c', GoValue::Int(number)) => char::from_u32(u32::try_from(*number).ok()?)?.to_string(),
            (_, GoValue::Int(number)) => self.integer(*number)?,
            ('f' | 'F', GoValue::Float(number)) => format!("{number:.decimals$}"),
            ('e', GoValue::Float(number)) => with_go_exponent(&format!("{number:.decimals$e}")),
            ('g' | 'v', GoValue::Float(number)) => match self.precision {
                Some(digits) => {
                    GoValue::Float(format!("{number:.*e}", digits.saturating_sub(1)).parse().ok()?).to_string()
                }
                None => value.to_string(),
            },
            ('v', GoValue::Text(text)) if self.flags.contains('#') => quote(text),
            ('v', _) | ('t', GoValue::Bool(_)) | ('s', GoValue::Map(_)) => value.to_string(),
            ('s', _) => cut(value.text().ok()?),
            ('q', _) => quote(&cut(value.text().ok()?)),
            ('x' | 'X', _) => hex::encode(cut(value.text().ok()?).as_bytes()),
            _ => return None,
        })
    }

    fn integer(&self, number: i64) -> Option<String> {
        let (size, width) = (number.unsigned_abs(), self.precision.unwrap_or(0));
        let (prefix, digits) = match self.letter {
            'd' | 'v' => ("", format!("{size:0width$}")),
            'x' | 'X' => ("0x", format!("{size:0width$x}")),
            'o' => ("0", format!("{size:0width$o}")),
            'b' => ("0b", format!("{size:0width$b}")),
            _ => return None,
        };
        let prefix = if self.flags.contains('#') { prefix } else { "" };
        Some(format!("{}{prefix}{digits}", if number < 0 { "-" } else { "" }))
    }
}

/// Reads JSON. All numbers become floats, as in Go; no text is an empty map.
pub(crate) fn parse_json(text: &str) -> Evaluated {
    let parsed = serde_json::from_str(if text.is_empty() { "{}" } else { text });
    parsed.map(from_json).map_err(|error| error.to_string())
}

fn from_json(value: Value) -> GoValue {
    match value {
        Value::Null => GoValue::Nil,
        Value::Bool(value) => GoValue::Bool(value),
        Value::Number(number) => number.as_f64().map_or(GoValue::Nil, GoValue::Float),
        Value::String(text) => text.into(),
        Value::Array(items) => GoValue::List(items.into_iter().map(from_json).collect()),
        Value::Object(fields) => GoValue::map(fields.into_iter().map(|(key, item)| (key, from_json(item))).collect()),
    }
}

fn to_json(value: &GoValue) -> Value {
    match value {
        GoValue::Nil => Value::Null,
        GoValue::Bool(value) => (*value).into(),
        GoValue::Int(number) => (*number).into(),
        GoValue::Float(number) if number.fract() == 0.0 && number.abs() < 9e18 => (*number as i64).into(),
        GoValue::Float(number) => (*number).into(),
        GoValue::Text(text) => text.as_ref().into(),
        GoValue::List(items) => items.iter().map(to_json).collect(),
        GoValue::Map(map) => map
            .entries
            .iter()
            .map(|(key, item)| (key.as_str(), to_json(item)))
            .collect(),
        GoValue::Struct(record) => match record.fields.as_slice() {
            // An item of a variable.
            [("Key", _), ("Value", item)] => to_json(item),
            fields => fields.iter().map(|(name, item)| (*name, to_json(item))).collect(),
        },
    }
}

/// Writes JSON. With `escapes_html`, as Go does by default.
pub(crate) fn json(value: &GoValue, is_pretty: bool, escapes_html: bool) -> GoValue {
    let value = to_json(value);
    let text = if is_pretty {
        format!("{value:#}")
    } else {
        value.to_string()
    };
    if !escapes_html {
        return text.into();
    }
    text.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .into()
}

/// Writes YAML in block style, without the last line break.
pub(crate) fn yaml(value: &GoValue) -> GoValue {
    yaml_lines(&to_json(value)).join("\n").into()
}

fn yaml_lines(value: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    match value {
        Value::Array(items) if !items.is_empty() => {
            for (position, line) in items.iter().flat_map(|item| yaml_lines(item).into_iter().enumerate()) {
                lines.push(format!("{} {line}", if position == 0 { '-' } else { ' ' }));
            }
        }
        Value::Object(fields) if !fields.is_empty() => {
            for (key, item) in fields {
                let (key, inner) = (yaml_string(key), yaml_lines(item));
                let indent = match item {
                    Value::Array(items) if !items.is_empty() => "",
                    Value::Object(fields) if !fields.is_empty() => "  ",
                    _ => {
                        lines.push(format!("{key}: {}", inner.concat()));
                        continue;
                    }
                };
                lines.push(format!("{key}:"));
                lines.extend(inner.iter().map(|line| format!("{indent}{line}")));
            }
        }
        Value::String(text) => lines.push(yaml_string(text)),
        scalar => lines.push(scalar.to_string()),
    }
    lines
}

fn yaml_string(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_plain = text.starts_with(|first: char| first.is_alphabetic() || first == '/')
        && text
            .chars()
            .all(|letter| letter.is_alphanumeric() || "_-./".contains(letter))
        && !KEYWORDS.contains(&text.to_lowercase().as_str());
    if is_plain { text.to_owned() } else { quote(text) }
}
