//! JSON (RFC 8259), read strictly.
//!
//! One pass, straight into the content: numbers keep their spelling, a duplicate key is refused at its position, the
//! depth is bounded, and the end of a value is known exactly, so that consecutive values can be separated. Rejected:
//! `serde_json::from_slice`, which silently keeps the last of two equal keys, and turns an object with serde_json's
//! private number key into a number. A property test compares this reader with it.

use serde_json::{Map, Value};

use super::super::meter::DocumentMeter;
use super::super::number;
use super::super::refusal::{ManifestFault, ManifestRefusal};
use super::super::{ResourceFormat, content};
use super::check_depth;

/// The first value of an input that may have more.
pub(crate) struct ParsedPrefix {
    /// The parsed value.
    pub value: Value,
    /// The offset of the first byte after it.
    pub end: usize,
}

/// Parses one value at the beginning of `text`, and returns it with the offset after it.
pub(crate) fn read_prefix(text: &str, meter: DocumentMeter) -> Result<ParsedPrefix, ManifestFault> {
    let mut reader = JsonReader {
        meter,
        text,
        bytes: text.as_bytes(),
        at: 0,
    };
    reader.space();
    let value = reader.value(0)?;
    Ok(ParsedPrefix { value, end: reader.at })
}

/// Parses a single value.
pub(crate) fn read(text: &str) -> Result<Value, ManifestFault> {
    let ParsedPrefix { value, end } = read_prefix(text, DocumentMeter::unlimited())?;
    let end = end + space(&text.as_bytes()[end..]);
    if end < text.len() {
        return Err(ManifestRefusal::TrailingBytes.at(end));
    }
    Ok(value)
}

/// Writes `content` on one line.
pub(crate) fn write(content: &Value) -> Vec<u8> {
    // The `Display` of a value cannot fail: its keys are strings, and it writes to memory.
    content.to_string().into_bytes()
}

/// Returns the number of bytes that [`write`] makes of `content`.
pub(crate) fn written_bytes(content: &Value) -> usize {
    // The two brackets, and the commas between the parts.
    let punctuation = |parts: usize| 2 + parts.saturating_sub(1);
    match content {
        Value::Null | Value::Bool(true) => 4,
        Value::Bool(false) => 5,
        Value::Number(number) => number.as_str().len(),
        Value::String(text) => quoted_bytes(text),
        Value::Array(items) => punctuation(items.len()) + items.iter().map(written_bytes).sum::<usize>(),
        Value::Object(object) => {
            let entry = |(key, value): (&String, _)| quoted_bytes(key) + 1 + written_bytes(value);
            punctuation(object.len()) + object.iter().map(entry).sum::<usize>()
        }
    }
}

/// Returns the number of bytes of a string with its quotes and escapes.
fn quoted_bytes(text: &str) -> usize {
    let added = |byte: &u8| match byte {
        b'"' | b'\\' | 0x08 | 0x0C | b'\n' | b'\r' | b'\t' => 1,
        ..0x20 => 5,
        _ => 0,
    };
    let rest = &text.as_bytes()[unescaped(text.as_bytes())..];
    2 + text.len() + rest.iter().map(added).sum::<usize>()
}

/// Returns the number of leading bytes that stand for themselves in a string.
///
/// It tests eight bytes at once, because every read of a resource passes all its strings through here (Anderson, Bit
/// Twiddling Hacks, "Determine if a word has a byte less than n").
fn unescaped(bytes: &[u8]) -> usize {
    let each = |byte: u8| u64::from_ne_bytes([byte; 8]);
    let has_below = |word: u64, limit: u8| word.wrapping_sub(each(limit)) & !word & each(0x80) != 0;
    let is_plain = |word: &&[u8; 8]| {
        let word = u64::from_ne_bytes(**word);
        !(has_below(word, 0x20) | has_below(word ^ each(b'"'), 1) | has_below(word ^ each(b'\\'), 1))
    };
    let whole = 8 * bytes.as_chunks().0.iter().take_while(is_plain).count();
    let rest = bytes[whole..].iter();
    whole + rest.take_while(|byte| !matches!(byte, ..0x20 | b'"' | b'\\')).count()
}

/// Returns the number of leading bytes that are white space.
pub(crate) fn space(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'))
        .count()
}

struct JsonReader<'a> {
    meter: DocumentMeter,
    text: &'a str,
    bytes: &'a [u8],
    at: usize,
}

impl JsonReader<'_> {
    #[inline]
    fn space(&mut self) {
        self.at += space(&self.bytes[self.at..]);
    }

    fn expected(&self, what: &str) -> ManifestFault {
        let detail = match self.text[self.at..].chars().next() {
            Some(found) => format!("expected {what}, found {found:?}"),
            None => format!("expected {what}, found the end of the input"),
        };
        ManifestRefusal::Syntax {
            format: ResourceFormat::Json,
            detail,
        }
        .at(self.at)
    }

    fn value(&mut self, depth: usize) -> Result<Value, ManifestFault> {
        self.meter.value().map_err(|refusal| refusal.at(self.at))?;
        match self.bytes.get(self.at) {
            Some(b'{') => self.object(depth + 1),
            Some(b'[') => self.list(depth + 1, false),
            Some(b'"') => self.string().map(Value::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word("true", Value::Bool(true)),
            Some(b'f') => self.word("false", Value::Bool(false)),
            Some(b'n') => self.word("null", Value::Null),
            _ => Err(self.expected("a value")),
        }
    }

    fn word(&mut self, word: &str, value: Value) -> Result<Value, ManifestFault> {
        if !self.bytes[self.at..].starts_with(word.as_bytes()) {
            return Err(self.expected("a value"));
        }
        self.at += word.len();
        Ok(value)
    }

    fn number(&mut self) -> Result<Value, ManifestFault> {
        let length = number::scan(&self.bytes[self.at..]).ok_or_else(|| self.expected("a number"))?;
        let spelling = &self.text[self.at..self.at + length];
        let number = number::from_spelling(spelling).map_err(|refusal| refusal.at(self.at))?;
        self.at += length;
        Ok(Value::Number(number))
    }

    /// Reads a list; `has_resources` if its items may be resources.
    fn list(&mut self, depth: usize, has_resources: bool) -> Result<Value, ManifestFault> {
        self.enter(depth)?;
        let mut items = Vec::new();
        if self.closes(b']') {
            return Ok(Value::Array(items));
        }
        loop {
            self.space();
            if has_resources {
                self.meter.item().map_err(|refusal| refusal.at(self.at))?;
            }
            items.push(self.value(depth)?);
            if self.closes(b']') {
                if has_resources {
                    self.meter.end_of_items();
                }
                return Ok(Value::Array(items));
            }
            self.comma("',' or ']'")?;
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value, ManifestFault> {
        self.enter(depth)?;
        let mut object = Map::new();
        if self.closes(b'}') {
            return Ok(Value::Object(object));
        }
        loop {
            self.space();
            let key_at = self.at;
            if self.bytes.get(self.at) != Some(&b'"') {
                return Err(self.expected("a key in double quotes"));
            }
            let key = self.string()?;
            self.space();
            if self.bytes.get(self.at) != Some(&b':') {
                return Err(self.expected("':'"));
            }
            self.at += 1;
            self.space();
            self.meter.key().map_err(|refusal| refusal.at(key_at))?;
            let value = match self.bytes.get(self.at) {
                Some(b'[') if depth == 1 && key == "items" => self.list(depth + 1, true)?,
                _ => self.value(depth)?,
            };
            content::insert(&mut object, key, value).map_err(|refusal| refusal.at(key_at))?;
            if self.closes(b'}') {
                return Ok(Value::Object(object));
            }
            self.comma("',' or '}'")?;
        }
    }

    /// Skips the bracket that opens a list or an object at `depth`.
    fn enter(&mut self, depth: usize) -> Result<(), ManifestFault> {
        check_depth(depth, self.at)?;
        self.at += 1;
        Ok(())
    }

    fn closes(&mut self, bracket: u8) -> bool {
        self.space();
        let closes = self.bytes.get(self.at) == Some(&bracket);
        self.at += usize::from(closes);
        closes
    }

    fn comma(&mut self, what: &str) -> Result<(), ManifestFault> {
        if self.bytes.get(self.at) != Some(&b',') {
            return Err(self.expected(what));
        }
        self.at += 1;
        Ok(())
    }

    fn string(&mut self) -> Result<String, ManifestFault> {
        self.at += 1;
        let mut string = self.unescaped_run().to_owned();
        loop {
            match self.bytes.get(self.at) {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(string);
                }
                Some(b'\\') => string.push(self.escape()?),
                Some(_) => return Err(self.expected("an escape (a control character is not allowed in a string)")),
                None => return Err(self.expected("'\"'")),
            }
            string.push_str(self.unescaped_run());
        }
    }

    #[inline]
    fn unescaped_run(&mut self) -> &str {
        let start = self.at;
        self.at += unescaped(&self.bytes[start..]);
        // The run begins and ends at ASCII bytes or at the end, so no character is split.
        &self.text[start..self.at]
    }

    fn escape(&mut self) -> Result<char, ManifestFault> {
        let start = self.at;
        self.at += 2;
        Ok(match self.bytes.get(start + 1) {
            Some(b'"') => '"',
            Some(b'\\') => '\\',
            Some(b'/') => '/',
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.unicode(start),
            _ => {
                self.at = start;
                return Err(self.expected("an RFC 8259 escape"));
            }
        })
    }

    /// Reads the character of a `\u` escape at `start`, or of two that form a surrogate pair.
    fn unicode(&mut self, start: usize) -> Result<char, ManifestFault> {
        let first = self.code_unit(start)?;
        let code = match first {
            0xD800..=0xDBFF if self.bytes[self.at..].starts_with(b"\\u") => {
                let second_at = self.at;
                self.at += 2;
                let second = self.code_unit(second_at)?;
                if !(0xDC00..=0xDFFF).contains(&second) {
                    return Err(self.lone_surrogate(start));
                }
                0x10000 + ((first - 0xD800) << 10) + (second - 0xDC00)
            }
            _ => first,
        };
        char::from_u32(code).ok_or_else(|| self.lone_surrogate(start))
    }

    fn code_unit(&mut self, start: usize) -> Result<u32, ManifestFault> {
        let digits = self
            .bytes
            .get(self.at..self.at + 4)
            .filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let Some(digits) = digits else {
            self.at = start;
            return Err(self.expected("\\u and four hexadecimal digits"));
        };
        self.at += 4;
        Ok(digits.iter().fold(0, |code, &digit| {
            code * 16 + char::from(digit).to_digit(16).unwrap_or(0)
        }))
    }

    fn lone_surrogate(&self, start: usize) -> ManifestFault {
        let detail = "an unpaired surrogate is not a valid character".to_owned();
        ManifestRefusal::Syntax {
            format: ResourceFormat::Json,
            detail,
        }
        .at(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_that_needs_an_escape_is_found_at_every_place() {
        for (filler, byte) in (0..=u8::MAX).flat_map(|byte| [b' ', b'a', 0x80, 0xFF].map(|filler| (filler, byte))) {
            let needs_escape = byte < 0x20 || byte == b'"' || byte == b'\\';
            for at in 0..19 {
                let mut bytes = [filler; 19];
                bytes[at] = byte;
                assert_eq!(unescaped(&bytes), if needs_escape { at } else { 19 }, "{bytes:?}");
            }
        }
    }

    #[test]
    fn the_size_of_every_escape_is_counted() {
        for character in ('\0'..='\u{a0}').chain(['\u{2028}', '\u{1f426}']) {
            let content = Value::from(format!("a long beginning {character}{character}"));
            assert_eq!(written_bytes(&content), write(&content).len(), "{character:?}");
        }
    }
}
