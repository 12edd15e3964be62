//! Traefik's file of dynamic configuration. Its middlewares become labels, so that one reader serves both.

use std::collections::BTreeMap;

use serde_json::Value;

/// The sections of such a file.
const SECTIONS: [&str; 4] = ["http", "tcp", "udp", "tls"];

/// A file has parts that cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", problems.join("; "))]
pub struct InvalidMiddlewareFile {
    /// Each begins with its place.
    pub problems: Vec<String>,
}

/// Returns true if a document has a section of Traefik's dynamic configuration, and is no resource and no Compose file.
pub fn is_dynamic_configuration(document: &Value) -> bool {
    let has = |key: &str| document.get(key).is_some();
    SECTIONS.iter().any(|key| document[key].is_object()) && !["kind", "metadata", "services"].into_iter().any(has)
}

/// Returns the labels that define the same middlewares as the `http.middlewares` of a file.
///
/// # Errors
/// [`InvalidMiddlewareFile`] if it has anything else.
pub fn labels_of_file(document: &Value) -> Result<BTreeMap<String, String>, InvalidMiddlewareFile> {
    let mut reader = FileReader::default();
    let http = reader.only("", document, "http");
    let middlewares = reader.only("http.", http, "middlewares");
    if !middlewares.is_object() && !middlewares.is_null() {
        reader.refuse("http.middlewares", "has to be a mapping");
    }
    for (name, kinds) in middlewares.as_object().into_iter().flatten() {
        let place = format!("http.middlewares.{name}");
        let is_name = !name.is_empty() && !name.contains(['.', '@', ',']);
        match kinds.as_object().filter(|kinds| kinds.len() == 1) {
            _ if !is_name => reader.refuse(&place, "has to be a name without a dot, a comma or @"),
            None => reader.refuse(&place, "has to have exactly one kind of middleware"),
            Some(kinds) => {
                for (kind, options) in kinds {
                    let (place, before) = (format!("{place}.{kind}"), reader.labels.len());
                    if !options.is_null() {
                        reader.flatten(&place, options);
                    }
                    // As in `compress: {}`.
                    if reader.labels.len() == before {
                        reader.add(&place, "true".to_owned());
                    }
                }
            }
        }
    }
    let FileReader { labels, problems } = reader;
    match problems.is_empty() {
        true => Ok(labels),
        false => Err(InvalidMiddlewareFile { problems }),
    }
}

#[derive(Default)]
struct FileReader {
    labels: BTreeMap<String, String>,
    problems: Vec<String>,
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Array(_) | Value::Object(_) => None,
    }
}

impl FileReader {
    fn refuse(&mut self, place: &str, problem: &str) {
        self.problems.push(format!("{place:.200} {problem}"));
    }

    /// Returns one member of a mapping, and refuses the others.
    fn only<'a>(&mut self, place: &str, mapping: &'a Value, key: &str) -> &'a Value {
        let members = mapping.as_object().into_iter().flatten();
        for (other, _) in members.filter(|(other, value)| *other != key && !value.is_null()) {
            let problem = "cannot be applied: only http.middlewares is read, so remove it";
            self.refuse(&format!("{place}{other}"), problem);
        }
        &mapping[key]
    }

    fn add(&mut self, place: &str, text: String) {
        if text.contains("{{") {
            self.refuse(place, "is a template, which only Traefik evaluates; write its value");
        }
        self.labels.insert(format!("traefik.{place}"), text);
    }

    fn flatten(&mut self, place: &str, value: &Value) {
        match value {
            Value::Object(members) => {
                for (key, member) in members {
                    self.flatten(&format!("{place}.{key}"), member);
                }
            }
            Value::Array(items) => match items.iter().map(scalar_text).collect::<Option<Vec<_>>>() {
                Some(texts) if texts.iter().any(|text| text.contains(',')) => {
                    self.refuse(place, "has an item with a comma; write several items");
                }
                Some(texts) => self.add(place, texts.join(",")),
                None => {
                    for (at, item) in items.iter().enumerate() {
                        self.flatten(&format!("{place}[{at}]"), item);
                    }
                }
            },
            scalar => self.add(place, scalar_text(scalar).unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_middlewares_of_a_file_become_labels() {
        let file = json!({"http": {"routers": null, "middlewares": {
            "office": {"ipAllowList": {"sourceRange": ["10.0.0.0/8", "::1"]}},
            "safe": {"headers": {"stsSeconds": 60, "customResponseHeaders": {"Server": null}}},
            "zip": {"compress": {}},
        }}});
        assert!(is_dynamic_configuration(&file) && !is_dynamic_configuration(&json!({"kind": "A", "http": {}})));
        let labels = labels_of_file(&file).unwrap();
        let lines = labels.iter().map(|(key, value)| format!("{key}={value}"));
        let expected = [
            "office.ipAllowList.sourceRange=10.0.0.0/8,::1",
            "safe.headers.customResponseHeaders.Server=",
            "safe.headers.stsSeconds=60",
            "zip.compress=true",
        ];
        assert_eq!(
            Vec::from_iter(lines),
            expected.map(|rest| format!("traefik.http.middlewares.{rest}"))
        );
    }

    #[test]
    fn anything_else_in_a_file_is_refused_with_its_place() {
        let with = |middlewares: Value| json!({"http": {"middlewares": middlewares}});
        for (file, place) in [
            (json!({"tls": {"options": {}}}), "tls cannot"),
            (json!({"http": {"routers": {"a": {}}}}), "http.routers cannot"),
            (with(json!([])), "http.middlewares has"),
            (with(json!({"a.b": {"compress": {}}})), "http.middlewares.a.b has"),
            (with(json!({"a": {}})), "http.middlewares.a has"),
            (
                with(json!({"a": {"basicAuth": {"users": ["{{ env \"USERS\" }}"]}}})),
                "http.middlewares.a.basicAuth.users is a template",
            ),
        ] {
            let refusal = labels_of_file(&file).unwrap_err().to_string();
            assert!(refusal.starts_with(place), "{refusal}");
        }
    }
}
