//! The environment of a container, and `$(NAME)` in its values and its command.
//!
//! A value is a list of parts, since some are known only on the node, and those of Secrets must stay out of the job. A value
//! with a secret becomes a line of a template; every other becomes an entry of `env`.

pub(super) use crate::interpolation::{DOLLAR_KEY, literal};
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::reader::{PodDataSource, PodReader, scalar};
use crate::admission::{is_zero, items, text};

/// A part of a value.
#[derive(Clone)]
pub(super) enum PodTextPart {
    Literal(String),
    /// The name of a value that the node has, such as `NOMAD_ALLOC_ID`.
    OfNode(String),
    /// A key of the job's variable.
    Secret(String),
}

/// The variables of a container.
pub(super) type PodEnvironment = BTreeMap<String, Vec<PodTextPart>>;

/// The variables of a container, as its task receives them.
pub(super) struct SplitEnvironment {
    /// The task's `env`: the variables without secrets.
    pub env: Value,
    /// The template with the other variables, if there are any.
    pub secrets: Option<Value>,
}

/// Returns parts without secrets as text for the node's replacement of `${…}`.
pub(super) fn interpolated(parts: &[PodTextPart]) -> String {
    let (mut result, mut pending) = (String::new(), String::new());
    for part in parts {
        match part {
            PodTextPart::Literal(text) => pending += text,
            PodTextPart::OfNode(name) => result += &format!("{}${{{name}}}", literal(&std::mem::take(&mut pending))),
            PodTextPart::Secret(_) => {}
        }
    }
    result + &literal(&pending)
}

fn has_secret(parts: &[PodTextPart]) -> bool {
    parts.iter().any(|part| matches!(part, PodTextPart::Secret(_)))
}

impl PodReader<'_> {
    /// Returns the name of a Pod, which tells replicas apart.
    pub(super) fn pod_name(&self) -> Vec<PodTextPart> {
        let suffix = match self.kind {
            "Pod" => return vec![PodTextPart::Literal(self.name.to_owned())],
            "StatefulSet" => "NOMAD_ALLOC_INDEX",
            _ if self.is_indexed() => "NOMAD_ALLOC_INDEX",
            _ => "NOMAD_SHORT_ALLOC_ID",
        };
        vec![
            PodTextPart::Literal(format!("{:.54}-", self.name)),
            PodTextPart::OfNode(suffix.to_owned()),
        ]
    }

    /// Reads `envFrom` and `env`.
    pub(super) fn environment(&mut self, container: &Value, path: &str) -> PodEnvironment {
        let mut environment = PodEnvironment::new();
        if self.is_indexed() {
            let index = PodTextPart::OfNode("NOMAD_ALLOC_INDEX".to_owned());
            environment.insert("JOB_COMPLETION_INDEX".to_owned(), vec![index]);
        }
        for (at, from) in items(&container["envFrom"]).iter().enumerate() {
            let field = format!("{path}.envFrom[{at}]");
            self.fields(from, &self.at(&field), "prefix:text configMapRef:map secretRef:map");
            for key in ["configMapRef", "secretRef"] {
                self.warn_of_others(&from[key], &self.at(&format!("{field}.{key}.")), "name optional");
            }
            if from["secretRef"].is_object() && from["configMapRef"].is_object() {
                self.warn(&format!("{field}.configMapRef"), "has no effect beside secretRef");
            }
            let source = match &from["secretRef"] {
                Value::Null => PodDataSource::new("ConfigMap", &from["configMapRef"]),
                reference => PodDataSource::new("Secret", reference),
            };
            let prefix = text(&from["prefix"]);
            for key in self.keys(source, &field) {
                if let Some(part) = self.entry(source, key, &field).filter(|_| self.may_copy(prefix.len())) {
                    environment.insert(format!("{prefix}{key}"), vec![part]);
                }
            }
        }
        for (at, variable) in items(&container["env"]).iter().enumerate() {
            let field = format!("{path}.env[{at}]");
            self.fields(variable, &self.at(&field), "name:text value:text valueFrom:map");
            if !variable["valueFrom"].is_null() && !is_zero(&variable["value"]) {
                self.warn(&format!("{field}.value"), "has no effect beside valueFrom");
            }
            let parts = match &variable["valueFrom"] {
                Value::Null => Some(self.expand(&scalar(&variable["value"]), &environment, false)),
                from => self.value_from(from, &format!("{field}.valueFrom")),
            };
            environment.extend(parts.map(|parts| (scalar(&variable["name"]), parts)));
        }
        environment
    }

    fn value_from(&mut self, from: &Value, field: &str) -> Option<Vec<PodTextPart>> {
        self.fields(
            from,
            &self.at(field),
            "configMapKeyRef:map secretKeyRef:map fieldRef:map",
        );
        for (kind, key) in [("ConfigMap", "configMapKeyRef"), ("Secret", "secretKeyRef")] {
            if from[key].is_object() {
                self.warn_of_others(&from[key], &self.at(&format!("{field}.{key}.")), "name key optional");
                let part = self.entry(PodDataSource::new(kind, &from[key]), text(&from[key]["key"]), field)?;
                return Some(vec![part]);
            }
        }
        let Some(path) = from["fieldRef"]["fieldPath"].as_str() else {
            if from["fieldRef"].is_object() {
                self.warn(field, "has no effect: its fieldRef lacks a fieldPath");
            }
            return None;
        };
        let of_node = |name: &str| PodTextPart::OfNode(name.to_owned());
        let entry = path
            .strip_prefix("metadata.")
            .and_then(|rest| rest.strip_suffix("']")?.split_once("['"));
        let known = match (path, entry) {
            ("metadata.name", _) => return Some(self.pod_name()),
            ("metadata.namespace", _) => return Some(vec![of_node("NOMAD_NAMESPACE")]),
            ("metadata.uid", _) => return Some(vec![of_node("NOMAD_ALLOC_ID")]),
            ("spec.nodeName", _) => return Some(vec![of_node("node.unique.name")]),
            ("status.hostIP" | "status.hostIPs" | "status.podIP" | "status.podIPs", _) => {
                if path.starts_with("status.pod") && self.has_private_ports() {
                    return Some(vec![of_node(revoada_scheduler::ADDRESS_VALUE)]);
                }
                if path.starts_with("status.pod") && self.pod["hostNetwork"] != true {
                    self.warn(
                        field,
                        "gives the node's address, on which the Pod's ports are published",
                    );
                }
                return Some(vec![of_node("attr.unique.network.ip-address")]);
            }
            ("spec.serviceAccountName", _) => self.pod["serviceAccountName"].as_str().unwrap_or("default"),
            (_, Some((map @ ("labels" | "annotations"), key))) => text(&self.metadata[map][key]),
            _ => {
                self.refuse(
                    field,
                    format_args!("has the fieldPath {path:?}, which is not supported by revoada"),
                );
                return None;
            }
        };
        self.may_copy(known.len())
            .then(|| vec![PodTextPart::Literal(known.to_owned())])
    }

    /// Replaces each `$(NAME)` of a known variable, and `$$` by `$`. In a command, the node fills in a variable with a secret.
    fn expand(&mut self, mut text: &str, environment: &PodEnvironment, is_command: bool) -> Vec<PodTextPart> {
        let (mut parts, mut pending) = (Vec::new(), String::new());
        while let Some((before, rest)) = text.split_once('$') {
            pending += before;
            text = rest.strip_prefix('$').unwrap_or(rest);
            let reference = rest
                .strip_prefix('(')
                .and_then(|rest| rest.split_at_checked(rest.find([')', '$'])?));
            let reference =
                reference.and_then(|(name, after)| Some((name, environment.get(name)?, after.strip_prefix(')')?)));
            let Some((name, value, after)) = reference else {
                pending.push('$');
                continue;
            };
            text = after;
            parts.push(PodTextPart::Literal(std::mem::take(&mut pending)));
            if is_command && has_secret(value) {
                parts.push(PodTextPart::OfNode(name.to_owned()));
                continue;
            }
            for part in value {
                let (PodTextPart::Literal(copied) | PodTextPart::OfNode(copied) | PodTextPart::Secret(copied)) = part;
                if !self.may_copy(copied.len()) {
                    return Vec::new();
                }
                parts.push(part.clone());
            }
        }
        parts.push(PodTextPart::Literal(pending + text));
        parts
    }

    /// Returns the words of `command` or `args`.
    pub(super) fn words(&mut self, words: &Value, environment: &PodEnvironment) -> Vec<String> {
        items(words)
            .iter()
            .map(|word| interpolated(&self.expand(&scalar(word), environment, true)))
            .collect()
    }

    /// Returns a template that renders `body` with the job's variable.
    pub(super) fn with_secrets(&self, body: &str) -> String {
        format!(
            "{{{{ with nomadVar \"nomad/jobs/{}\" }}}}{body}{{{{ end }}}}",
            self.job_id
        )
    }

    /// Separates the variables that have secrets from the others.
    pub(super) fn split_environment(&mut self, environment: &PodEnvironment, path: &str) -> SplitEnvironment {
        let (mut plain, mut lines) = (Map::new(), String::new());
        for (name, parts) in environment {
            if !has_secret(parts) {
                plain.insert(name.clone(), interpolated(parts).into());
                continue;
            }
            let is_plain = name.bytes().all(|c| c.is_ascii_alphanumeric() || b"_.-".contains(&c));
            if !is_plain || !name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
                self.refuse(
                    path,
                    format_args!("has a secret in the variable {name:?}; use a name of letters, digits and _"),
                );
            }
            let operands = parts.iter().map(|part| match part {
                PodTextPart::Literal(text) => json!(text).to_string(),
                PodTextPart::OfNode(name) => format!("(env {})", json!(name)),
                PodTextPart::Secret(key) => format!(".{key}"),
            });
            let operands: Vec<_> = operands.collect();
            lines += &format!(
                "{name}={{{{ printf \"{}\" {} | toJSON }}}}\n",
                "%s".repeat(operands.len()),
                operands.join(" ")
            );
        }
        let template = (!lines.is_empty()).then(|| {
            json!({
                "EmbeddedTmpl": self.with_secrets(&lines), "DestPath": "secrets/.env", "Perms": "0600",
                "Envvars": true, "ChangeMode": "noop",
            })
        });
        SplitEnvironment {
            env: plain.into(),
            secrets: template,
        }
    }
}
