//! A declaration as a YAML file that explains its fields, to start an own one from.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{ClusterDeclaration, DeclarationFormat, schema};

/// Fields that nothing acts on. They are left out.
const HIDDEN: [&str; 2] = ["strategy.attestation", "face.requiresOperatorSignature"];
/// Width of a comment.
const WIDTH: usize = 80;

/// The description of a field in the schema.
#[derive(Debug, Default)]
struct FieldNote {
    text: String,
    /// Its possible values, if there are only a few.
    choices: Vec<String>,
}

impl ClusterDeclaration {
    /// Renders the declaration as YAML, with a comment above each field. Nothing acts on the omitted fields.
    pub fn commented(&self) -> String {
        let mut notes = BTreeMap::new();
        let whole = schema();
        explain(&whole, &whole, "", &mut notes);
        let mut path: Vec<&str> = Vec::new();
        let mut text = String::new();
        let yaml = self.render(DeclarationFormat::Yaml);
        for line in yaml.lines() {
            let indent = line.len() - line.trim_start().len();
            if let Some((key, _)) = line.trim_start().split_once(':') {
                path.truncate(indent / 2);
                path.push(key);
            }
            let at = path.join(".");
            if HIDDEN.iter().any(|hidden| at.starts_with(hidden)) {
                continue;
            }
            if let Some(note) = notes.get(&at) {
                text.push_str(&note.comment(indent));
            }
            text.push_str(line);
            text.push('\n');
        }
        text
    }
}

impl FieldNote {
    fn comment(&self, indent: usize) -> String {
        let choices = match self.choices.as_slice() {
            [] | [_] => String::new(),
            choices => format!(" One of {}.", choices.join(", ")),
        };
        let comment = format!("{}{choices}", self.text);
        let mut lines: Vec<String> = Vec::new();
        for word in comment.split_whitespace() {
            match lines.last_mut() {
                Some(line) if indent + line.len() + word.len() < WIDTH => {
                    line.push(' ');
                    line.push_str(word);
                }
                _ => lines.push(format!("# {word}")),
            }
        }
        lines.iter().map(|line| format!("{:indent$}{line}\n", "")).collect()
    }
}

/// Gathers the notes of all fields below `path`, of every variant.
fn explain(whole: &Value, schema: &Value, path: &str, notes: &mut BTreeMap<String, FieldNote>) {
    let note = notes.entry(path.to_owned()).or_default();
    if note.text.is_empty()
        && let Some(text) = schema["description"].as_str()
    {
        text.clone_into(&mut note.text);
    }
    let values = schema["enum"]
        .as_array()
        .into_iter()
        .flatten()
        .chain(schema.get("const"));
    for value in values.filter_map(Value::as_str) {
        if !note.choices.iter().any(|known| known == value) {
            note.choices.push(value.to_owned());
        }
    }
    if let Some(place) = schema["$ref"].as_str()
        && let Some(named) = whole.pointer(&place[1..])
    {
        explain(whole, named, path, notes);
    }
    let variants = ["anyOf", "oneOf", "allOf"]
        .iter()
        .filter_map(|key| schema[key].as_array());
    variants
        .flatten()
        .for_each(|schema| explain(whole, schema, path, notes));
    for (key, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = if path.is_empty() {
            key.clone()
        } else {
            format!("{path}.{key}")
        };
        explain(whole, field, &path, notes);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{check, prescribed_for};
    use super::*;

    #[test]
    fn a_commented_file_explains_each_field_and_parses_to_the_same_declaration() {
        let declaration = ClusterDeclaration::validate(prescribed_for("cluster-3m-nw", 5).unwrap()).unwrap();
        let text = declaration.commented();
        let read = check(text.as_bytes(), Some(DeclarationFormat::Yaml)).unwrap();
        assert_eq!(read.into_result().unwrap(), declaration);
        assert!(
            text.contains("# The placement of the voters. One of zone-aware, rack-aware,"),
            "{text}"
        );
        let lines: Vec<&str> = text.lines().collect();
        let is_comment = |line: &&str| line.trim_start().starts_with('#');
        assert!(lines.iter().all(|line| line.len() <= WIDTH + 1), "{text}");
        for (number, line) in lines.iter().enumerate().filter(|(_, line)| !is_comment(line)) {
            assert!(
                number > 0 && is_comment(&lines[number - 1]),
                "{line:?} has no comment: {text}"
            );
        }
    }
}
