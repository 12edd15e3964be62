//! The values of a Compose file, each with its path.
//!
//! A value of the wrong form is reported and reads as absent, so one run finds all problems. A [`ComposeSection`] reports the
//! keys that nobody asked for when it is dropped. Rejected: serde's derive, which stops at the first problem.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;

use revoada_core::go_syntax::{SECOND_NS, parse_duration_with_days_ns};
use serde_json::Value;

use super::extension::{EXTENSION, refuse_unread};
use super::limits::REPORTED_MAX;
use crate::InvalidJob;

/// The longest duration: a year.
const DURATION_NS_MAX: u64 = 365 * 24 * 3600 * SECOND_NS;
/// The largest size: a pebibyte.
const SIZE_BYTES_MAX: u64 = 1 << 50;

/// The problems and warnings of a file.
#[derive(Default)]
pub struct ComposeReport {
    problems: RefCell<Vec<String>>,
    warnings: RefCell<Vec<String>>,
}

impl ComposeReport {
    /// Records a reason to refuse the file.
    pub fn problem(&self, path: &str, text: impl Display) {
        add(&self.problems, format!("{path}: {text}"));
    }

    /// Records a difference to Docker Compose.
    pub fn warning(&self, path: &str, text: impl Display) {
        add(&self.warnings, format!("{path}: {text}"));
    }

    /// Returns the warnings, unless there are problems.
    pub fn finish(self) -> Result<Vec<String>, InvalidJob> {
        match self.problems.into_inner() {
            problems if problems.is_empty() => Ok(self.warnings.into_inner()),
            problems => Err(InvalidJob { problems }),
        }
    }
}

fn add(lines: &RefCell<Vec<String>>, line: String) {
    let mut lines = lines.borrow_mut();
    if lines.len() < REPORTED_MAX && !lines.contains(&line) {
        lines.push(line);
    } else if lines.len() == REPORTED_MAX {
        lines.push(format!("only the first {REPORTED_MAX} are shown"));
    }
}

/// A value of the file; null if its key is absent.
#[derive(Clone)]
pub struct ComposeField<'a> {
    /// Its path, such as `services.web.ports[0]`.
    pub path: String,
    /// The value.
    pub value: &'a Value,
    /// The report of its file.
    pub report: &'a ComposeReport,
}

impl<'a> ComposeField<'a> {
    /// Returns the whole file.
    pub const fn root(value: &'a Value, report: &'a ComposeReport) -> Self {
        let path = String::new();
        Self { path, value, report }
    }

    /// Returns the value of a key, without marking it as read.
    pub fn child(&self, key: &str) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        Self {
            path: format!("{}{dot}{key}", self.path),
            value: &self.value[key],
            report: self.report,
        }
    }

    /// Refuses the file because of this value.
    pub fn refuse(&self, why: impl Display) {
        let path = if self.path.is_empty() { "the file" } else { &self.path };
        self.report.problem(path, why);
    }

    /// Warns about this value.
    pub fn warn(&self, why: impl Display) {
        self.report.warning(&self.path, why);
    }

    /// Returns true unless it is absent or null.
    pub fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// Reads a scalar.
    pub fn text(&self) -> Option<&'a str> {
        if self.is_set() && !self.value.is_string() {
            self.refuse("must be a string");
        }
        self.value.as_str()
    }

    /// Reads a scalar that has to be there.
    pub fn required(&self) -> Option<&'a str> {
        if !self.is_set() || self.value == "" {
            self.refuse("is missing");
        }
        self.text().filter(|text| !text.is_empty())
    }

    /// Reads a scalar with `parse`; `form` describes a valid one.
    pub fn parsed<T>(&self, form: &str, parse: fn(&str) -> Option<T>) -> Option<T> {
        let text = self.text()?;
        let parsed = parse(text);
        if parsed.is_none() {
            self.refuse(format!("{text:?} is not {form}"));
        }
        parsed
    }

    /// Reads a boolean.
    pub fn flag(&self) -> Option<bool> {
        self.parsed("true or false", |text| match &*text.to_ascii_lowercase() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => None,
        })
    }

    /// Reads a count.
    pub fn count(&self) -> Option<u32> {
        self.parsed("a whole number", |text| text.parse().ok())
    }

    /// Reads a duration, in nanoseconds.
    pub fn duration_ns(&self) -> Option<u64> {
        self.parsed("a duration such as 1m30s", duration_ns)
    }

    /// Reads a size, in bytes.
    pub fn size_bytes(&self) -> Option<u64> {
        self.parsed("a size such as 512m", size_bytes)
    }

    /// Reads a list; a scalar is a list of one.
    pub fn items(&self) -> Vec<Self> {
        let item = |(index, value)| Self {
            path: format!("{}[{index}]", self.path),
            value,
            report: self.report,
        };
        match self.value {
            Value::Null => Vec::new(),
            Value::Array(items) => items.iter().enumerate().map(item).collect(),
            Value::Object(_) => {
                self.refuse("must be a list");
                Vec::new()
            }
            _ => vec![self.clone()],
        }
    }

    /// Reads a list of scalars.
    pub fn texts(&self) -> Vec<&'a str> {
        self.items().iter().filter_map(Self::text).collect()
    }

    /// Reads a mapping whose keys are the user's names.
    pub fn entries(&self) -> Vec<(&'a str, Self)> {
        if self.is_set() && !self.value.is_object() {
            self.refuse("must be a mapping");
        }
        let keys = self.value.as_object().into_iter().flat_map(|fields| fields.keys());
        keys.map(|key| (key.as_str(), self.child(key))).collect()
    }

    /// Reads a mapping of scalars, or a list of `KEY=VALUE`. A key may lack its value.
    pub fn pairs(&self) -> Vec<(&'a str, Option<&'a str>)> {
        if self.value.is_object() {
            return self.entries().iter().map(|(key, value)| (*key, value.text())).collect();
        }
        let split = |text: &'a str| {
            text.split_once('=')
                .map_or((text, None), |(key, value)| (key, Some(value)))
        };
        self.texts().into_iter().map(split).collect()
    }

    /// Reads a mapping whose keys are those of the specification.
    pub fn section(&self) -> ComposeSection<'a> {
        let keys = self.entries().into_iter().map(|(key, _)| key);
        ComposeSection {
            field: self.clone(),
            unread: RefCell::new(keys.filter(|key| *key == EXTENSION || !key.starts_with("x-")).collect()),
        }
    }
}

/// A mapping whose keys all have to be read, except the extensions `x-…` of other programs.
pub struct ComposeSection<'a> {
    /// The mapping.
    pub field: ComposeField<'a>,
    unread: RefCell<BTreeSet<&'a str>>,
}

impl<'a> ComposeSection<'a> {
    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> ComposeField<'a> {
        self.unread.borrow_mut().remove(key);
        self.field.child(key)
    }

    /// Warns of each of these keys, separated by spaces, that is set.
    pub fn ignore(&self, keys: &str, why: &str) {
        for field in keys.split(' ').map(|key| self.get(key)).filter(ComposeField::is_set) {
            field.warn(format!("has no effect{why}"));
        }
    }

    /// Refuses each of these keys, separated by spaces, that is set.
    pub fn refuse(&self, keys: &str, remedy: &str) {
        for field in keys.split(' ').map(|key| self.get(key)).filter(ComposeField::is_set) {
            field.refuse(format!("is not supported{remedy}"));
        }
    }
}

impl Drop for ComposeSection<'_> {
    fn drop(&mut self) {
        for key in self.unread.take() {
            refuse_unread(&self.field, key);
        }
    }
}

/// Splits a text behind the number at its start.
fn leading_number(text: &str) -> Option<(f64, &str)> {
    let (number, rest) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(text.len()),
    );
    Some((number.parse().ok()?, rest))
}

fn duration_ns(text: &str) -> Option<u64> {
    parse_duration_with_days_ns(text).filter(|ns| *ns <= DURATION_NS_MAX)
}

/// Parses a size, whose units are powers of 1024.
fn size_bytes(text: &str) -> Option<u64> {
    let (number, unit) = leading_number(text)?;
    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?;
    Some((number * (1_u64 << (10 * power)) as f64) as u64).filter(|bytes| *bytes <= SIZE_BYTES_MAX)
}
