//! Resources as they are printed, so that the output can be applied again.
//!
//! A stored document stays as it was given. Its output states the namespace that was supplied from outside, and quotes
//! the strings in YAML that input would be another type for. Rejected: writing both into what is stored, which older
//! versions would take for a change.

use std::borrow::Cow;

use bytes::Bytes;
use serde_json::{Map, Value};

use super::format::yaml_unambiguous;
use super::{Resource, ResourceFormat, render_content};

impl Resource {
    /// Returns the content with the resource's namespace, if there is one.
    pub fn stated_content(&self) -> Cow<'_, Value> {
        let namespace = &self.reference.namespace;
        let metadata = self.content.get("metadata").and_then(Value::as_object);
        let is_stated = metadata.is_none_or(|metadata| {
            let stated = metadata.get("namespace").and_then(Value::as_str);
            stated.is_some_and(|stated| !stated.is_empty())
        });
        if namespace.is_empty() || is_stated {
            return Cow::Borrowed(&self.content);
        }
        let mut content = self.content.clone();
        if let Some(Value::Object(metadata)) = content.get_mut("metadata") {
            let mut stated = Map::new();
            if let Some(name) = metadata.shift_remove("name") {
                stated.insert("name".to_owned(), name);
            }
            metadata.shift_remove("namespace");
            stated.insert("namespace".to_owned(), namespace.as_str().into());
            stated.append(metadata);
            *metadata = stated;
        }
        Cow::Owned(content)
    }

    /// Returns the resource with this content and a document for it. Comments in YAML stay, and a native document is
    /// not changed.
    pub fn with_stated_namespace(&self) -> Cow<'_, Self> {
        let content = match self.stated_content() {
            Cow::Owned(content) if self.format != ResourceFormat::Native => content,
            _ => return Cow::Borrowed(self),
        };
        let stated = self.inserted(&content).or_else(|| {
            let document = render_content(&content, self.format).ok()?;
            Some(Self {
                document,
                content,
                ..self.clone()
            })
        });
        stated.map_or(Cow::Borrowed(self), Cow::Owned)
    }

    /// Inserts the namespace into a document in YAML, if it is written as most are.
    fn inserted(&self, content: &Value) -> Option<Self> {
        let text = yaml_text(&self.document, self.format)?;
        let at = match text.strip_prefix("metadata:") {
            Some(_) => 0,
            None => text.find("\nmetadata:")? + 1,
        };
        let (before, after) = text.split_at(at + "metadata:".len());
        let namespace = serde_json::to_string(&self.reference.namespace).ok()?;
        let (first, rest) = after.split_once('\n')?;
        let edited = if let Some(inner) = after.trim_start_matches(' ').strip_prefix('{') {
            format!("{before} {{namespace: {namespace}, {inner}")
        } else {
            let indent = &rest[..rest.len() - rest.trim_start_matches(' ').len()];
            format!("{before}{first}\n{indent}namespace: {namespace}\n{rest}")
        };
        let edited = Self::parse_stored(edited.into(), self.format).ok()?;
        (edited.content_digest() == super::content_digest(content)).then(|| Self {
            reference: self.reference.clone(),
            ..edited
        })
    }
}

/// Returns a stored document as input with the same content; none if it is that already.
pub(super) fn as_input(document: &[u8], format: ResourceFormat) -> Option<Bytes> {
    let text = yaml_text(document, format)?;
    yaml_unambiguous::printed(text.strip_prefix('\u{feff}').unwrap_or(text)).ok()?
}

/// Returns the text of a document in YAML; none for other formats, without reading them.
fn yaml_text(document: &[u8], format: ResourceFormat) -> Option<&str> {
    (format == ResourceFormat::Yaml).then(|| std::str::from_utf8(document).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_namespace_is_included_in_the_output() {
        for (format, given, stated) in [
            (
                ResourceFormat::Yaml,
                "kind: A\nmetadata: # m\n  name: a\n",
                "kind: A\nmetadata: # m\n  namespace: \"no\"\n  name: a\n",
            ),
            (
                ResourceFormat::Yaml,
                "metadata: {name: a} # m\nkind: A\n",
                "metadata: {namespace: \"no\", name: a} # m\nkind: A\n",
            ),
            (
                ResourceFormat::Json,
                "{\"kind\": \"A\", \"metadata\": {\"name\": \"a\"}}",
                "{\"kind\":\"A\",\"metadata\":{\"name\":\"a\",\"namespace\":\"no\"}}",
            ),
            (
                ResourceFormat::Json,
                "{\"kind\": \"A\", \"metadata\": {\"namespace\": \"\", \"name\": \"a\"}}",
                "{\"kind\":\"A\",\"metadata\":{\"name\":\"a\",\"namespace\":\"no\"}}",
            ),
        ] {
            let given = Resource::parse(given.into(), format).unwrap();
            assert!(matches!(given.with_stated_namespace(), Cow::Borrowed(_)));
            let given = given.with_default_namespace("no").unwrap();
            let printed = given.with_stated_namespace().render(format).unwrap();
            assert_eq!(String::from_utf8_lossy(&printed), stated);
            assert_eq!(Resource::parse(printed, format).unwrap().reference, given.reference);
        }
    }

    #[test]
    fn an_empty_namespace_in_yaml_is_replaced_in_the_output() {
        let format = ResourceFormat::Yaml;
        let given = Resource::parse("kind: A\nmetadata:\n  name: a\n  namespace: \"\"\n".into(), format).unwrap();
        let given = given.with_default_namespace("prod").unwrap();
        let printed = given.with_stated_namespace().render(format).unwrap();
        assert_eq!(Resource::parse(printed, format).unwrap().reference, given.reference);
    }

    #[test]
    fn an_ambiguous_stored_string_is_printed_in_quotes() {
        let stored =
            "kind: A # on\nmetadata: {name: on}\ndata:\n  y: yes\n  10_001: 1_0\n  b: \"no\"\n  0x10: [off, n]\n";
        let printed = "kind: A # on\nmetadata: {name: 'on'}\ndata:\n  'y': 'yes'\n  '10_001': '1_0'\n  b: \"no\"\n  '0x10': ['off', 'n']\n";
        let stored = Resource::parse_stored(stored.into(), ResourceFormat::Yaml).unwrap();
        let again = Resource::parse(stored.render(ResourceFormat::Yaml).unwrap(), ResourceFormat::Yaml).unwrap();
        assert_eq!(String::from_utf8_lossy(&again.document), printed);
        assert!(again.same_content(&stored));
        // Later keys of a mapping take precedence only for input.
        let merged = "kind: A\nmetadata: {name: a}\nb: &b {x: 1}\nc: {x: 2, <<: *b}\n";
        let merged = Resource::parse_stored(merged.into(), ResourceFormat::Yaml).unwrap();
        assert_eq!(merged.content["c"]["x"], 2);
        let again = Resource::parse(merged.render(ResourceFormat::Yaml).unwrap(), ResourceFormat::Yaml).unwrap();
        assert!(again.same_content(&merged));
    }
}
