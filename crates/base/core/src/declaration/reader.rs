//! Reads typed values from a tree, and records errors instead of stopping at the first one.
//!
//! The fields that were requested are the known fields of an object, so there is no second list that could differ.

use std::collections::BTreeMap;
use std::time::Duration;

use super::duration::{self, InvalidDuration};
use super::finding::{DeclarationFinding, FindingCode};
use super::spelling::nearest;
use super::tree::{DocumentTree, quoted};

/// The findings so far, and the paths whose values are only placeholders in the draft.
#[derive(Debug, Default)]
pub(super) struct DeclarationReader {
    pub(super) findings: Vec<DeclarationFinding>,
    pub(super) unread: Vec<String>,
}

/// An object that is being read.
#[derive(Debug)]
pub(super) struct ObjectReader<'t> {
    path: String,
    /// Its description in messages: `an API of the kind pure-raft`.
    what: String,
    /// None if the value was not an object: then none of its fields is missing either.
    fields: Option<&'t [(String, DocumentTree)]>,
    asked: Vec<&'static str>,
}

impl<'t> ObjectReader<'t> {
    /// Returns the value of a field, and marks the field as known.
    pub(super) fn get(&mut self, key: &'static str) -> Option<&'t DocumentTree> {
        self.know(key);
        self.fields?
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value)
    }

    /// Marks a field as known without reading it.
    pub(super) fn know(&mut self, key: &'static str) {
        if !self.asked.contains(&key) {
            self.asked.push(key);
        }
    }

    /// Sets a more precise description.
    pub(super) fn call(&mut self, what: impl Into<String>) {
        self.what = what.into();
    }

    /// Returns the path of one of its fields.
    pub(super) fn at(&self, key: &str) -> String {
        join(&self.path, key)
    }

    /// Returns true if it has no other fields than these.
    pub(super) fn has_only(&self, keys: &[&str]) -> bool {
        self.fields
            .is_some_and(|fields| fields.iter().all(|(name, _)| keys.contains(&name.as_str())))
    }
}

/// Returns the path of a field: dots between plain keys, brackets around others.
pub(super) fn join(path: &str, key: &str) -> String {
    let plain = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    match (path.is_empty(), plain) {
        (true, true) => key.to_owned(),
        (false, true) => format!("{path}.{key}"),
        (_, false) => format!("{path}[{}]", quoted(key)),
    }
}

/// Joins names for a remedy: `a, b, c`.
pub(super) fn listed<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    names.into_iter().collect::<Vec<_>>().join(", ")
}

impl DeclarationReader {
    /// Records a finding about a value that is only a placeholder in the draft.
    pub(super) fn refuse(
        &mut self,
        code: FindingCode,
        path: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let path = path.into();
        self.unread.push(path.clone());
        self.findings.push(DeclarationFinding::new(code, path, message, remedy));
    }

    pub(super) fn wrong_type(&mut self, path: String, tree: &DocumentTree, wanted: &str) {
        self.refuse(
            FindingCode::WrongType,
            path,
            format!("it is {}, not {wanted}", tree.describe()),
            format!("write {wanted}"),
        );
    }

    fn missing(&mut self, object: &ObjectReader<'_>, key: &'static str, wanted: &str) {
        if object.fields.is_some() {
            let message = format!("`{key}` is missing");
            self.refuse(
                FindingCode::MissingField,
                object.at(key),
                message,
                format!("add `{key}`: {wanted}"),
            );
        }
    }

    /// Records a name that is not among `names`.
    pub(super) fn unknown_name(&mut self, path: String, given: &str, what: &str, names: &[&str]) {
        let remedy = match nearest(given, names.iter().copied()) {
            Some(near) if names.len() > 1 => {
                format!("write {near}; the valid names are {}", listed(names.iter().copied()))
            }
            Some(only) => format!("write {only}; no other name is valid"),
            None => "remove it".to_owned(),
        };
        self.refuse(
            FindingCode::UnknownName,
            path,
            format!("there is no {what} {}", quoted(given)),
            remedy,
        );
    }

    /// Starts to read an object at a path; the caller reads its fields and hands it to [`DeclarationReader::finish`].
    pub(super) fn object<'t>(&mut self, path: String, tree: &'t DocumentTree, what: &str) -> ObjectReader<'t> {
        let fields = match tree {
            DocumentTree::Object(fields) => Some(fields.as_slice()),
            other => {
                self.wrong_type(path.clone(), other, &format!("an object that is {what}"));
                None
            }
        };
        ObjectReader {
            path,
            what: what.to_owned(),
            fields,
            asked: Vec::new(),
        }
    }

    /// Starts to read the object in a field; none and a finding if the field is missing.
    pub(super) fn required_object<'t>(
        &mut self,
        object: &mut ObjectReader<'t>,
        key: &'static str,
        what: &str,
    ) -> Option<ObjectReader<'t>> {
        match object.get(key) {
            Some(tree) => Some(self.object(object.at(key), tree, what)),
            None => {
                self.missing(object, key, &format!("an object that is {what}"));
                None
            }
        }
    }

    /// Starts to read the object in an optional field; an empty one if the field is missing.
    pub(super) fn optional_object<'t>(
        &mut self,
        object: &mut ObjectReader<'t>,
        key: &'static str,
        what: &str,
    ) -> ObjectReader<'t> {
        match object.get(key) {
            Some(tree) => self.object(object.at(key), tree, what),
            None => ObjectReader {
                path: object.at(key),
                what: what.to_owned(),
                fields: None,
                asked: Vec::new(),
            },
        }
    }

    /// Records every unknown field.
    pub(super) fn finish(&mut self, object: ObjectReader<'_>) {
        let fields = object.fields.unwrap_or_default();
        for (name, _) in fields {
            if object.asked.contains(&name.as_str()) {
                continue;
            }
            let near = nearest(name, object.asked.iter().copied());
            let known = listed(object.asked.iter().copied());
            let remedy = match near {
                Some(near) if fields.iter().any(|(present, _)| present == near) => {
                    format!("remove it; the valid fields are {known}")
                }
                Some(near) => format!("write {near}, or remove it; the valid fields are {known}"),
                None => "remove it".to_owned(),
            };
            let message = format!("{} has no field {}", object.what, quoted(name));
            self.refuse(FindingCode::UnknownField, object.at(name), message, remedy);
        }
    }

    pub(super) fn optional_text(&mut self, object: &mut ObjectReader<'_>, key: &'static str) -> Option<String> {
        match object.get(key)? {
            DocumentTree::Text(text) => Some(text.clone()),
            other => {
                self.wrong_type(object.at(key), other, "a string in quotes");
                None
            }
        }
    }

    pub(super) fn text(
        &mut self,
        object: &mut ObjectReader<'_>,
        key: &'static str,
        default: impl Into<String>,
    ) -> String {
        self.optional_text(object, key).unwrap_or_else(|| default.into())
    }

    pub(super) fn required_text(
        &mut self,
        object: &mut ObjectReader<'_>,
        key: &'static str,
        wanted: &str,
    ) -> Option<String> {
        if object.get(key).is_none() {
            self.missing(object, key, wanted);
        }
        self.optional_text(object, key)
    }

    pub(super) fn optional_texts(&mut self, object: &mut ObjectReader<'_>, key: &'static str) -> Vec<String> {
        match object.get(key) {
            Some(_) => self.texts(object, key, "a list of strings"),
            None => Vec::new(),
        }
    }

    pub(super) fn texts(&mut self, object: &mut ObjectReader<'_>, key: &'static str, wanted: &str) -> Vec<String> {
        let path = object.at(key);
        match object.get(key) {
            None => {
                self.missing(object, key, wanted);
                Vec::new()
            }
            Some(tree) => self.list_of_texts(path, tree),
        }
    }

    fn list_of_texts(&mut self, path: String, tree: &DocumentTree) -> Vec<String> {
        match tree {
            DocumentTree::List(items) => {
                let mut texts = Vec::new();
                for (nth, item) in items.iter().enumerate() {
                    match item {
                        DocumentTree::Text(text) => texts.push(text.clone()),
                        other => self.wrong_type(format!("{path}[{nth}]"), other, "a string in quotes"),
                    }
                }
                texts
            }
            other => {
                self.wrong_type(path, other, "a list of strings");
                Vec::new()
            }
        }
    }

    /// Reads an object in which each field is a list of strings.
    pub(super) fn texts_by_name(
        &mut self,
        object: &mut ObjectReader<'_>,
        key: &'static str,
        what: &str,
    ) -> BTreeMap<String, Vec<String>> {
        let names = self.optional_object(object, key, what);
        let fields = names.fields.unwrap_or_default().iter();
        fields
            .map(|(name, tree)| (name.clone(), self.list_of_texts(names.at(name), tree)))
            .collect()
    }

    pub(super) fn ports(&mut self, object: &mut ObjectReader<'_>, key: &'static str) -> Vec<u16> {
        let (path, mut ports) = (object.at(key), Vec::new());
        match object.get(key) {
            None => {}
            Some(DocumentTree::List(items)) => {
                for (nth, item) in items.iter().enumerate() {
                    match item {
                        DocumentTree::Integer(port @ 0..=0xffff) => ports.push(*port as u16),
                        other => self.wrong_type(format!("{path}[{nth}]"), other, "the number of a port"),
                    }
                }
            }
            Some(other) => self.wrong_type(path, other, "a list of ports"),
        }
        ports
    }

    /// Reads the flags of components, by component; the validation checks the names.
    pub(super) fn flags(
        &mut self,
        object: &mut ObjectReader<'_>,
        key: &'static str,
    ) -> BTreeMap<String, BTreeMap<String, String>> {
        let of_programs = self.optional_object(object, key, "the flags of components");
        let mut flags = BTreeMap::new();
        for (program, tree) in of_programs.fields.unwrap_or_default() {
            let of_program = self.object(of_programs.at(program), tree, "the flags of a component");
            let values = of_program.fields.unwrap_or_default().iter();
            let values = values.filter_map(|(flag, value)| {
                let text = match value {
                    DocumentTree::Text(text) => text.clone(),
                    DocumentTree::Bool(value) => value.to_string(),
                    DocumentTree::Integer(value) => value.to_string(),
                    DocumentTree::Float(value) if value.is_finite() => value.to_string(),
                    other => {
                        self.wrong_type(of_program.at(flag), other, "a string, a number, true or false");
                        return None;
                    }
                };
                Some((flag.clone(), text))
            });
            flags.insert(program.clone(), values.collect());
        }
        flags
    }

    pub(super) fn flag(&mut self, object: &mut ObjectReader<'_>, key: &'static str, default: bool) -> bool {
        self.optional_flag(object, key).unwrap_or(default)
    }

    pub(super) fn optional_flag(&mut self, object: &mut ObjectReader<'_>, key: &'static str) -> Option<bool> {
        match object.get(key)? {
            DocumentTree::Bool(value) => Some(*value),
            other => {
                self.wrong_type(object.at(key), other, "true or false");
                None
            }
        }
    }

    /// Reads one of several names.
    pub(super) fn choice<T: Copy>(
        &mut self,
        object: &mut ObjectReader<'_>,
        key: &'static str,
        what: &str,
        names: &[(&'static str, T)],
        default: T,
    ) -> T {
        let Some(given) = self.optional_text(object, key) else {
            return default;
        };
        match names.iter().find(|(name, _)| *name == given) {
            Some((_, value)) => *value,
            None => {
                let names: Vec<&str> = names.iter().map(|(name, _)| *name).collect();
                self.unknown_name(object.at(key), &given, what, &names);
                default
            }
        }
    }

    /// Reads a whole number from zero to the maximum of its type.
    pub(super) fn integer<T: TryFrom<i128> + std::fmt::Display>(
        &mut self,
        object: &mut ObjectReader<'_>,
        key: &'static str,
        max: T,
        default: T,
    ) -> T {
        let Some(tree) = object.get(key) else { return default };
        let number = match tree {
            DocumentTree::Integer(value) => Some(*value),
            // A whole number may end in `.0`; the cast saturates, and the result is then out of range.
            DocumentTree::Float(value) if value.fract() == 0.0 || !value.is_finite() => Some(*value as i128),
            DocumentTree::Text(text) if duration::not_finite(text) => None,
            other => {
                self.wrong_type(object.at(key), other, "a whole number");
                return default;
            }
        };
        let finite = !matches!(tree, DocumentTree::Float(value) if !value.is_finite());
        match number.filter(|_| finite).and_then(|number| T::try_from(number).ok()) {
            Some(value) => value,
            None => {
                let message = format!("it is {}, which is not between 0 and {max}", tree.describe());
                let remedy = format!("write a whole number from 0 to {max}, e.g. {default}");
                self.refuse(FindingCode::NumberOutOfRange, object.at(key), message, remedy);
                default
            }
        }
    }

    /// Reads any number, also one that is not finite: the validation checks it.
    pub(super) fn float(&mut self, object: &mut ObjectReader<'_>, key: &'static str, default: f64) -> f64 {
        match object.get(key) {
            None => default,
            Some(DocumentTree::Float(value)) => *value,
            Some(DocumentTree::Integer(value)) => *value as f64,
            Some(DocumentTree::Text(text)) if duration::not_finite(text) => f64::NAN,
            Some(other) => {
                self.wrong_type(object.at(key), other, "a number");
                default
            }
        }
    }

    pub(super) fn duration(&mut self, object: &mut ObjectReader<'_>, key: &'static str, default: Duration) -> Duration {
        let Some(tree) = object.get(key) else { return default };
        let example = duration::text(default);
        let refused = match tree {
            DocumentTree::Text(text) => match duration::parse(text) {
                Ok(duration) => return duration,
                Err(refused) => refused,
            },
            DocumentTree::Integer(value) if *value < 0 => InvalidDuration::Negative,
            DocumentTree::Float(value) if *value < 0.0 => InvalidDuration::Negative,
            DocumentTree::Float(value) if !value.is_finite() => InvalidDuration::TooLong,
            _ => InvalidDuration::NotADuration,
        };
        let path = object.at(key);
        let remedy = format!("write a number and a unit, e.g. {example}");
        let (code, why) = match refused {
            InvalidDuration::Negative => (FindingCode::NumberOutOfRange, "which is negative"),
            InvalidDuration::TooLong => (
                FindingCode::NumberOutOfRange,
                "which is not finite, or longer than a hundred years",
            ),
            InvalidDuration::NotADuration => (FindingCode::WrongType, "which is not a duration"),
        };
        self.refuse(code, path, format!("it is {}, {why}", tree.describe()), remedy);
        default
    }
}
