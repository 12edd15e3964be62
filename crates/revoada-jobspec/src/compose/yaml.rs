//! Reads YAML into a tree whose scalars are all strings or null.
//!
//! Any scalar of a Compose file may be a `${…}`, so only its key decides its type: `22:22`, `1.10` and `no` stay as they are
//! written. Rejected: the reader of resources, which follows `kubectl` and makes numbers and booleans of them.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use super::limits::{DEPTH_MAX, EXPANDED_BYTES_MAX, FILE_BYTES_MAX};

/// The memory of a value, beside its text.
const VALUE_BYTES: usize = size_of::<Value>();

/// Parses a file with one document. An error names the line.
pub fn parse(text: &str) -> Result<Value, String> {
    if text.len() > FILE_BYTES_MAX {
        return Err(format!("the file has more than {FILE_BYTES_MAX} bytes"));
    }
    let mut reader = ComposeYamlReader {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        bytes: 0,
        line: 1,
    };
    let mut document = None;
    loop {
        match reader.next()? {
            Event::StreamEnd => return Ok(document.unwrap_or_default()),
            event => match reader.node(event, 0)? {
                Value::Null => {}
                _ if document.is_some() => return Err(reader.refuse("a second document is not supported")),
                value => document = Some(value),
            },
        }
    }
}

struct ComposeYamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The anchored values with their sizes, by the parser's id.
    anchors: BTreeMap<usize, (Value, usize)>,
    /// The size of all values so far.
    bytes: usize,
    line: usize,
}

impl<'a> ComposeYamlReader<'a> {
    fn refuse(&self, why: &str) -> String {
        format!("line {}: {why}", self.line)
    }

    fn next(&mut self) -> Result<Event<'a>, String> {
        loop {
            match self.parser.next_event() {
                Some(Ok((event, span))) if is_content(&event) => {
                    self.line = span.start.line();
                    return Ok(event);
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(format!("the file is not valid YAML: {error}")),
                None => return Ok(Event::StreamEnd),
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
        let (value, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                self.check_tag(tag.as_deref())?;
                self.spend(text.len())?;
                let is_null = style == ScalarStyle::Plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (if is_null { Value::Null } else { text.into() }, anchor)
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.check_tag(tag.as_deref())?;
                (self.sequence(depth)?, anchor)
            }
            Event::MappingStart(_, anchor, tag) => {
                self.check_tag(tag.as_deref())?;
                (self.mapping(depth)?, anchor)
            }
            Event::Alias(id) => return self.alias(id, depth),
            _ => return Err(self.refuse("a value is expected")),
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

    fn check_tag(&self, tag: Option<&Tag>) -> Result<(), String> {
        match tag.filter(|tag| tag.is_custom()) {
            Some(tag) => Err(self.refuse(&format!("the tag {} is not supported", tag.original()))),
            None => Ok(()),
        }
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Value::Array(items)),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    /// Reads a mapping. Its own keys win over merged ones, and of those the first.
    fn mapping(&mut self, depth: usize) -> Result<Value, String> {
        let (mut own, mut merged) = (Map::new(), Vec::new());
        loop {
            let key = match self.next()? {
                Event::MappingEnd => break,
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
        Event::StreamEnd
            | Event::Alias(_)
            | Event::UnresolvedAlias(_)
            | Event::Scalar(..)
            | Event::SequenceStart(..)
            | Event::SequenceEnd
            | Event::MappingStart(..)
            | Event::MappingEnd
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
