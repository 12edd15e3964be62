//! Reads YAML into a tree whose scalars are all strings or null.
//!
//! Any scalar of a Compose file may be a `${…}`, so only its key decides its type: `22:22`, `1.10` and `no` stay as they are
//! written. Rejected: the reader of resources, which follows `kubectl` and makes numbers and booleans of them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use serde_saphyr::granit_parser::{ErrorKind, Event, Parser, StrInput, Tag};

use super::limits::{DEPTH_MAX, EXPANDED_BYTES_MAX, FILE_BYTES_MAX};

/// The memory of a value, beside its text.
const VALUE_BYTES: usize = size_of::<Value>();

/// A value with the tag `!reset` or `!override` is read as a mapping with one of these keys, which holds the value.
pub const RESET_MARK: &str = "\0reset";
pub const OVERRIDE_MARK: &str = "\0override";
/// The most comments without a blank before them. Each makes the parser start again.
const CLOSE_COMMENTS_MAX: usize = 100;

/// Parses the documents of a file. An error begins with its line and its column.
pub fn parse(text: &str) -> Result<Vec<Value>, String> {
    if text.len() > FILE_BYTES_MAX {
        return Err(format!("the file has more than {FILE_BYTES_MAX} bytes"));
    }
    let (mut text, mut repairs) = (Cow::Borrowed(text), 0);
    loop {
        let (read, close_comment) = {
            let mut reader = ComposeYamlReader {
                parser: Parser::new_from_str(&text),
                anchors: BTreeMap::new(),
                bytes: 0,
                line: 1,
                column: 1,
                close_comment: None,
            };
            (reader.documents(), reader.close_comment)
        };
        // YAML forbids `"x"# comment`, and Docker Compose accepts it.
        match close_comment.filter(|at| repairs < CLOSE_COMMENTS_MAX && text.is_char_boundary(*at)) {
            Some(at) => text.to_mut().insert(at, ' '),
            None => return read,
        }
        repairs += 1;
    }
}

struct ComposeYamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The anchored values with their sizes, by the parser's id.
    anchors: BTreeMap<usize, (Value, usize)>,
    /// The size of all values so far.
    bytes: usize,
    line: usize,
    column: usize,
    /// The offset of a comment at which the parser has stopped, because no blank is before it.
    close_comment: Option<usize>,
}

impl<'a> ComposeYamlReader<'a> {
    fn refuse(&self, why: &str) -> String {
        format!("line {}, column {}: {why}", self.line, self.column)
    }

    fn documents(&mut self) -> Result<Vec<Value>, String> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                Event::StreamEnd { .. } => return Ok(documents),
                event => documents.extend(Some(self.node(event, 0)?).filter(|document| !document.is_null())),
            }
        }
    }

    fn next(&mut self) -> Result<Event<'a>, String> {
        loop {
            match self.parser.next_event() {
                Some(Ok((event, span))) if is_content(&event) => {
                    (self.line, self.column) = (span.start.line(), span.start.col() + 1);
                    return Ok(event);
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => {
                    let at = error.marker();
                    (self.line, self.column) = (at.line(), at.col() + 1);
                    if matches!(error.kind(), ErrorKind::CommentNotSeparated) {
                        self.close_comment = at.byte_offset();
                    }
                    return Err(self.refuse(&format!("invalid YAML: {}", error.info())));
                }
                None => return Ok(Event::stream_end()),
            }
        }
    }

    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        match self.bytes > EXPANDED_BYTES_MAX {
            true => Err(self.refuse(&format!("the file expands to more than {EXPANDED_BYTES_MAX} bytes"))),
            false => Ok(()),
        }
    }

    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Value, String> {
        let before = self.bytes;
        self.spend(VALUE_BYTES)?;
        self.check_depth(depth)?;
        let (mark, value, anchor) = match event {
            Event::Scalar {
                value: text,
                style,
                anchor_id: anchor,
                tag,
                ..
            } => {
                self.spend(text.len())?;
                let is_null = style.is_plain() && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                let value = if is_null { Value::Null } else { text.into() };
                (self.mark_of(tag.as_deref())?, value, anchor)
            }
            Event::SequenceStart {
                anchor_id: anchor, tag, ..
            } => (self.mark_of(tag.as_deref())?, self.sequence(depth)?, anchor),
            Event::MappingStart {
                anchor_id: anchor, tag, ..
            } => (self.mark_of(tag.as_deref())?, self.mapping(depth)?, anchor),
            Event::Alias { anchor_id: id, .. } => return self.alias(id, depth),
            _ => return Err(self.refuse("a value is expected")),
        };
        let value = match mark {
            Some(mark) => json!({mark: value}),
            None => value,
        };
        if anchor != 0 {
            let bytes = self.bytes - before;
            self.spend(bytes)?;
            self.anchors.insert(anchor, (value.clone(), bytes));
        }
        Ok(value)
    }

    fn alias(&mut self, id: usize, depth: usize) -> Result<Value, String> {
        let Some((value, bytes)) = self.anchors.get(&id).cloned() else {
            return Err(self.refuse("an alias refers to the value that contains it"));
        };
        self.spend(bytes)?;
        self.check_depth(depth + height(&value))?;
        Ok(value)
    }

    fn check_depth(&self, depth: usize) -> Result<(), String> {
        match depth > DEPTH_MAX {
            true => Err(self.refuse(&format!("the file is nested more than {DEPTH_MAX} levels deep"))),
            false => Ok(()),
        }
    }

    fn mark_of(&self, tag: Option<&Tag>) -> Result<Option<&'static str>, String> {
        let name = tag.filter(|tag| tag.is_custom()).map(|tag| tag.original().to_string());
        match name.as_deref() {
            None => Ok(None),
            // The key `<<` merges with or without it.
            Some("!!merge") => Ok(None),
            Some("!reset") => Ok(Some(RESET_MARK)),
            Some("!override") => Ok(Some(OVERRIDE_MARK)),
            Some(other) => Err(self.refuse(&format!("the tag {other} is not supported"))),
        }
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd { .. } => return Ok(Value::Array(items)),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    /// Reads a mapping. Its own keys win over merged ones, and of those the first.
    fn mapping(&mut self, depth: usize) -> Result<Value, String> {
        let (mut own, mut merged) = (Map::new(), Vec::new());
        loop {
            let key = match self.next()? {
                Event::MappingEnd { .. } => break,
                event => self.node(event, depth + 1)?,
            };
            let Value::String(key) = key else {
                return Err(self.refuse("a key is not a string"));
            };
            if own.contains_key(&key) {
                return Err(self.refuse(&format!("duplicate key {key:?}")));
            }
            let event = self.next()?;
            match (key == "<<", self.node(event, depth + 1)?) {
                (true, Value::Array(sources)) => merged.extend(sources),
                (true, source) => merged.push(source),
                (false, value) => drop(own.insert(key, value)),
            }
        }
        for source in merged {
            let Value::Object(source) = source else {
                return Err(self.refuse("<< takes a mapping, or a list of mappings"));
            };
            for (key, value) in source {
                own.entry(key).or_insert(value);
            }
        }
        Ok(Value::Object(own))
    }
}

/// Returns false for comments, and for the names of anchors.
const fn is_content(event: &Event<'_>) -> bool {
    matches!(
        event,
        Event::StreamEnd { .. }
            | Event::Alias { .. }
            | Event::UnresolvedAlias { .. }
            | Event::Scalar { .. }
            | Event::SequenceStart { .. }
            | Event::SequenceEnd { .. }
            | Event::MappingStart { .. }
            | Event::MappingEnd { .. }
    )
}

fn height(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(height).max(),
        Value::Object(fields) => fields.values().map(height).max(),
        _ => None,
    };
    below.map_or(0, |below| below + 1)
}
