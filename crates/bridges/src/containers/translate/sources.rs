//! ConfigMaps and Secrets as Pods use them: keys with bytes.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::problems::ManifestProblems;
use super::spec::PodSpec;

/// Values by their keys.
pub(crate) type SourceValues = BTreeMap<String, Vec<u8>>;

/// Kind of a resource that Pods take values from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SourceKind {
    ConfigMap,
    Secret,
}

impl SourceKind {
    /// Returns the resource kind.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::ConfigMap => "ConfigMap",
            Self::Secret => "Secret",
        }
    }

    /// Parses a resource kind.
    pub(crate) fn of(kind: &str) -> Option<Self> {
        [Self::ConfigMap, Self::Secret]
            .into_iter()
            .find(|one| one.name() == kind)
    }
}

/// ConfigMaps and Secrets of the Pod's namespace that exist.
#[derive(Debug, Default)]
pub(crate) struct PodSources(pub(crate) BTreeMap<(SourceKind, String), SourceValues>);

impl PodSources {
    pub(super) fn get(&self, kind: SourceKind, name: &str) -> Option<&SourceValues> {
        self.0.get(&(kind, name.to_owned()))
    }

    /// Returns a source; if it is required and does not exist, it is reported as missing.
    pub(super) fn need(
        &self,
        kind: SourceKind,
        name: &str,
        optional: bool,
        findings: &mut ManifestProblems,
    ) -> Option<&SourceValues> {
        let there = self.get(kind, name);
        if there.is_none() && !optional {
            let missing = format!("{} {name} does not exist", kind.name());
            if !findings.missing.contains(&missing) {
                findings.missing.push(missing);
            }
        }
        there
    }
}

/// Returns all ConfigMaps and Secrets that a Pod refers to.
pub(crate) fn used_by(spec: &PodSpec) -> BTreeSet<(SourceKind, String)> {
    use SourceKind::{ConfigMap, Secret};
    let mut used = BTreeSet::new();
    for container in spec.init_containers.iter().chain(&spec.containers) {
        for from in &container.env_from {
            used.extend(
                from.config_map_ref
                    .iter()
                    .map(|source| (ConfigMap, source.name.clone())),
            );
            used.extend(from.secret_ref.iter().map(|source| (Secret, source.name.clone())));
        }
        for from in container.env.iter().map(|variable| &variable.value_from) {
            used.extend(from.config_map_key_ref.iter().map(|key| (ConfigMap, key.name.clone())));
            used.extend(from.secret_key_ref.iter().map(|key| (Secret, key.name.clone())));
        }
    }
    for volume in &spec.volumes {
        used.extend(volume.config_map.iter().map(|files| (ConfigMap, files.name.clone())));
        used.extend(volume.secret.iter().map(|files| (Secret, files.name.clone())));
    }
    used
}

/// Decodes the values of a ConfigMap or a Secret.
///
/// # Errors
/// Returns the path of an invalid entry and the reason; never its value.
pub(crate) fn data_of(kind: SourceKind, content: &Value) -> Result<SourceValues, String> {
    let mut data = SourceValues::new();
    // Later fields override earlier ones, as in Kubernetes.
    let fields: [(&str, bool); 2] = match kind {
        SourceKind::ConfigMap => [("data", false), ("binaryData", true)],
        SourceKind::Secret => [("data", true), ("stringData", false)],
    };
    for (field, is_encoded) in fields {
        let entries = match &content[field] {
            Value::Null => continue,
            Value::Object(entries) => entries,
            _ => return Err(format!("{field} must be a map of keys to values")),
        };
        for (key, value) in entries {
            let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            if key.is_empty() || !key.bytes().all(fits) || matches!(&**key, "." | "..") {
                return Err(format!(
                    "{field} has the invalid key {key:?}: a key must consist of letters, digits, '-', '_' and '.'"
                ));
            }
            let value = match value {
                Value::Null => "",
                Value::String(text) => text,
                _ => return Err(format!("{field}.{key} must be a string; put it in quotes")),
            };
            let value = if is_encoded {
                let text: String = value.split_ascii_whitespace().collect();
                STANDARD
                    .decode(text)
                    .map_err(|_| format!("{field}.{key} is not valid base64"))?
            } else {
                value.as_bytes().to_vec()
            };
            data.insert(key.clone(), value);
        }
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_decoded_and_later_ones_win() {
        let secret = json!({"data": {"a": "b2xk", "b": "AP8="}, "stringData": {"a": "new"}});
        let data = data_of(SourceKind::Secret, &secret).unwrap();
        assert_eq!(data["a"], b"new");
        assert_eq!(data["b"], [0, 255]);
    }

    #[test]
    fn a_bad_value_is_named_and_not_shown() {
        let secret = json!({"data": {"password": "hunter2!"}});
        assert_eq!(
            data_of(SourceKind::Secret, &secret).unwrap_err(),
            "data.password is not valid base64"
        );
        let config = json!({"data": {"port": 80}});
        let wrong = data_of(SourceKind::ConfigMap, &config).unwrap_err();
        assert_eq!(wrong, "data.port must be a string; put it in quotes");
        assert!(data_of(SourceKind::ConfigMap, &json!({"data": {"../a": ""}})).is_err());
    }
}
