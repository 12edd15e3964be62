//! Environment of a container, and the expansion of `$(NAME)` in its command.
//!
//! Variables reach the container through files that only root can read. The engine's files have one variable per line,
//! so long values and those with line breaks take another way: systemd reads them into the environment of the engine,
//! which forwards them by name. The Pod's address is unknown until its network is up; it gets a file of its own then.
//! Rejected: `--env NAME=VALUE`, which every user of the machine can read in the process list.

use std::collections::BTreeMap;

use serde_json::Value;

use super::problems::ManifestProblems;
use super::setting::HostProperties;
use super::sources::{PodSources, SourceKind};
use super::spec::{ContainerSpec, EnvVar};

/// Variables that the engine reads itself, so that values cannot be passed through its environment. A name that ends in
/// `_` stands for all that begin with it.
const ENGINE_VARIABLES: [&str; 22] = [
    "CONTAINERS_",
    "CONTAINER_",
    "DBUS_",
    "DOCKER_",
    "GODEBUG",
    "GOGC",
    "GOMAXPROCS",
    "GOMEMLIMIT",
    "GOTRACEBACK",
    "HOME",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "LD_",
    "LISTEN_",
    "NOTIFY_",
    "PATH",
    "SSL_",
    "STORAGE_DRIVER",
    "STORAGE_OPTS",
    "TMPDIR",
    "USER",
    "XDG_",
];

/// Length of the longest line in a file of variables that podman 4 reads.
const LINE_BYTES_MAX: usize = 65_535;

/// Length of the longest variable, with its name and `=`, that Linux passes to a program.
const VARIABLE_BYTES_MAX: usize = 128 * 1_024 - 1;

/// Returns true for a variable that has no line in a file for the engine.
fn is_block(name: &str, value: &[u8]) -> bool {
    value.contains(&b'\n') || name.len() + "=".len() + value.len() > LINE_BYTES_MAX
}

/// Value of a variable.
#[derive(Debug, Clone, PartialEq, Eq)]
enum VariableValue {
    Known {
        text: String,
        is_secret: bool,
    },
    /// The address of the Pod, which is known once its network is up.
    Address,
}

/// The variables that systemd passes to the container engine.
pub(super) struct EnvironmentBlocks<'a> {
    /// The variables in the format of systemd's `EnvironmentFile=`.
    pub file: String,
    /// Their names.
    pub names: Vec<&'a str>,
}

/// The variables of one container, by name.
#[derive(Debug, Default)]
pub(super) struct ContainerEnvironment(BTreeMap<String, VariableValue>);

/// A text after the expansion of its `$(NAME)` references.
pub(super) struct ExpandedText {
    pub(super) text: String,
    /// Name of the first variable in it that comes from a Secret.
    pub(super) secret: Option<String>,
    /// Name of the first variable in it that is the Pod's address.
    address: Option<String>,
}

/// Fields of the Pod that `fieldRef` can name.
pub(super) struct PodFields<'a> {
    pub(super) pod: &'a Value,
    pub(super) namespace: &'a str,
    pub(super) uid: &'a str,
    pub(super) host: &'a HostProperties,
    pub(super) host_network: bool,
}

impl ContainerEnvironment {
    /// Collects the variables of `container`, which is at `path` in the manifest.
    pub(super) fn of(
        container: &ContainerSpec,
        path: &str,
        fields: &PodFields<'_>,
        sources: &PodSources,
        findings: &mut ManifestProblems,
    ) -> Self {
        let mut environment = Self::default();
        for (index, from) in container.env_from.iter().enumerate() {
            let maps = from.config_map_ref.iter().map(|source| (SourceKind::ConfigMap, source));
            let secrets = from.secret_ref.iter().map(|source| (SourceKind::Secret, source));
            for (kind, source) in maps.chain(secrets) {
                let Some(data) = sources.need(kind, &source.name, source.optional, findings) else {
                    continue;
                };
                for (key, value) in data {
                    let name = format!("{}{key}", from.prefix);
                    let at = format!("{path}.envFrom[{index}]");
                    if is_block(&name, value) && !is_identifier(&name) {
                        let why = "a long or multi-line value requires a name that consists of letters, digits and '_'";
                        findings.warnings.push(format!("{at} skips the variable {name}: {why}"));
                        continue;
                    }
                    environment.add_bytes(&name, value, kind == SourceKind::Secret, &at, findings);
                }
            }
        }
        for (index, variable) in container.env.iter().enumerate() {
            let at = format!("{path}.env[{index}]");
            environment.add_variable(variable, &at, fields, sources, findings);
        }
        environment
    }

    fn add_variable(
        &mut self,
        variable: &EnvVar,
        path: &str,
        fields: &PodFields<'_>,
        sources: &PodSources,
        findings: &mut ManifestProblems,
    ) {
        let from = &variable.value_from;
        let given = [
            variable.value.as_deref().is_some_and(|value| !value.is_empty()),
            from.field_ref.is_some(),
            from.config_map_key_ref.is_some(),
            from.secret_key_ref.is_some(),
        ];
        if given.into_iter().filter(|is_given| *is_given).count() > 1 {
            findings.refuse(
                path,
                "has more than one value: specify only one, in value or in valueFrom",
            );
            return;
        }
        let keys = [
            (SourceKind::ConfigMap, &from.config_map_key_ref),
            (SourceKind::Secret, &from.secret_key_ref),
        ];
        if let Some(field) = &from.field_ref {
            match fields.value(&field.field_path) {
                Some(value) => self.add(&variable.name, value, path, findings),
                None => findings.refuse(
                    &format!("{path}.valueFrom.fieldRef"),
                    format_args!(
                        "refers to the unsupported field {:?}; use a literal value",
                        field.field_path
                    ),
                ),
            }
            return;
        }
        for (kind, key) in keys {
            let Some(key) = key else { continue };
            let Some(data) = sources.need(kind, &key.name, key.optional, findings) else {
                return;
            };
            match data.get(&key.key) {
                Some(value) => {
                    self.add_bytes(&variable.name, value, kind == SourceKind::Secret, path, findings);
                }
                None if key.optional => {}
                None => findings
                    .missing
                    .push(format!("{} {} has no key {}", kind.name(), key.name, key.key)),
            }
            return;
        }
        let expanded = self.expand(variable.value.as_deref().unwrap_or_default());
        if let Some(address) = expanded.address {
            let what = format_args!(
                "uses $({address}), which is known only after the Pod's network is set up; \
                 build the value with a shell in the command"
            );
            findings.refuse(&format!("{path}.value"), what);
        }
        let value = VariableValue::Known {
            text: expanded.text,
            is_secret: expanded.secret.is_some(),
        };
        self.add(&variable.name, value, path, findings);
    }

    fn add_bytes(&mut self, name: &str, value: &[u8], is_secret: bool, path: &str, findings: &mut ManifestProblems) {
        match std::str::from_utf8(value) {
            Ok(text) => {
                let text = text.to_owned();
                self.add(name, VariableValue::Known { text, is_secret }, path, findings);
            }
            Err(_) => findings.refuse(
                path,
                format_args!("has a value for {name} that is not valid text; mount it as a file"),
            ),
        }
    }

    fn add(&mut self, name: &str, value: VariableValue, path: &str, findings: &mut ManifestProblems) {
        let fits = |character: char| character.is_ascii_graphic() && character != '=';
        if name.is_empty() || name.starts_with('#') || !name.chars().all(fits) {
            findings.refuse(path, format_args!("has the invalid variable name {name:?}"));
            return;
        }
        if let VariableValue::Known { text, .. } = &value {
            let is_control = |character: char| character.is_control() && !matches!(character, '\n' | '\t');
            if text.chars().any(is_control) {
                findings.refuse(
                    path,
                    format_args!("has control characters in {name}; mount it as a file"),
                );
                return;
            }
            let bytes = name.len() + "=".len() + text.len();
            if bytes > VARIABLE_BYTES_MAX {
                let why = format_args!(
                    "has {bytes} bytes in {name}, but the limit on Linux is {VARIABLE_BYTES_MAX}; mount it as a file"
                );
                findings.refuse(path, why);
                return;
            }
            let what = if text.contains('\n') {
                "line breaks"
            } else {
                "a long value"
            };
            let is_block = is_block(name, text.as_bytes());
            if is_block && !is_identifier(name) {
                findings.refuse(
                    path,
                    format_args!("has {what} in {name}, so the name must consist of letters, digits and '_'"),
                );
                return;
            }
            let is_read = |known: &&str| *known == name || (known.ends_with('_') && name.starts_with(*known));
            if is_block && ENGINE_VARIABLES.iter().any(is_read) {
                let why = format_args!(
                    "has {what} in {name}, a variable that the container engine reads itself; mount it as a file"
                );
                findings.refuse(path, why);
                return;
            }
        }
        self.0.insert(name.to_owned(), value);
    }

    /// Replaces `$(NAME)` by the variable's value; `$$` stands for one `$`, and unknown names stay as they are.
    pub(super) fn expand(&self, text: &str) -> ExpandedText {
        let mut expanded = ExpandedText {
            text: String::with_capacity(text.len()),
            secret: None,
            address: None,
        };
        let mut rest = text;
        while let Some(at) = rest.find('$') {
            expanded.text.push_str(&rest[..at]);
            let behind = &rest[at + 1..];
            if let Some(behind) = behind.strip_prefix('$') {
                expanded.text.push('$');
                rest = behind;
                continue;
            }
            let reference = behind.strip_prefix('(').and_then(|open| open.split_once(')'));
            match reference.and_then(|(name, behind)| Some((name, self.0.get(name)?, behind))) {
                Some((name, value, behind)) => {
                    match value {
                        VariableValue::Known { text, is_secret } => {
                            expanded.text.push_str(text);
                            if *is_secret {
                                expanded.secret.get_or_insert_with(|| name.to_owned());
                            }
                        }
                        VariableValue::Address => {
                            expanded.address.get_or_insert_with(|| name.to_owned());
                        }
                    }
                    rest = behind;
                }
                None => {
                    expanded.text.push('$');
                    rest = behind;
                }
            }
        }
        expanded.text.push_str(rest);
        expanded
    }

    /// Expands one argument of a command. Every user can list processes, so secrets are refused.
    pub(super) fn argument(&self, text: &str, path: &str, findings: &mut ManifestProblems) -> String {
        let expanded = self.expand(text);
        if let Some(name) = expanded.secret {
            let why = format_args!(
                "uses $({name}), which comes from a Secret and would appear in the process list; \
                 read the variable in the program, or use a shell: sh -c 'exec PROGRAM \"${name}\"'"
            );
            findings.refuse(path, why);
        }
        if let Some(name) = expanded.address {
            let why = format_args!(
                "uses $({name}), which is known only after the Pod's network is set up; \
                 read the variable in a shell: sh -c 'exec PROGRAM \"${name}\"'"
            );
            findings.refuse(path, why);
        }
        if expanded.text.contains('\0') {
            findings.refuse(path, "must not contain a NUL character");
        }
        expanded.text
    }

    /// Returns a line `NAME=VALUE` for each variable that can have one, in the format of `--env-file`.
    pub(super) fn lines(&self) -> String {
        let known = self.known().filter(|(name, text)| !is_block(name, text.as_bytes()));
        known.map(|(name, text)| format!("{name}={text}\n")).collect()
    }

    /// Returns the other variables in the format of systemd's `EnvironmentFile=`, and their names.
    pub(super) fn blocks(&self) -> EnvironmentBlocks<'_> {
        let mut file = String::new();
        let mut names = Vec::new();
        for (name, text) in self.known().filter(|(name, text)| is_block(name, text.as_bytes())) {
            file.push_str(name);
            file.push_str("=\"");
            for character in text.chars() {
                if matches!(character, '"' | '\\' | '$' | '`') {
                    file.push('\\');
                }
                file.push(character);
            }
            file.push_str("\"\n");
            names.push(name);
        }
        EnvironmentBlocks { file, names }
    }

    /// Returns the names of the variables that are the Pod's address.
    pub(super) fn addresses(&self) -> Vec<&str> {
        let addresses = self.0.iter().filter(|(_, value)| **value == VariableValue::Address);
        addresses.map(|(name, _)| &**name).collect()
    }

    fn known(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|(name, value)| match value {
            VariableValue::Known { text, .. } => Some((&**name, &**text)),
            VariableValue::Address => None,
        })
    }
}

/// Returns true for names that every shell, and systemd, accepts.
fn is_identifier(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name.bytes().all(fits) && !name.starts_with(|first: char| first.is_ascii_digit())
}

impl PodFields<'_> {
    fn value(&self, path: &str) -> Option<VariableValue> {
        let metadata = &self.pod["metadata"];
        let one_of = |kind: &str| {
            let key = path.strip_prefix(&format!("metadata.{kind}['"))?.strip_suffix("']")?;
            Some(metadata[kind][key].as_str().unwrap_or_default())
        };
        let text = match path {
            "metadata.name" => metadata["name"].as_str()?,
            "metadata.namespace" => self.namespace,
            "metadata.uid" => self.uid,
            "spec.nodeName" => &self.host.name,
            "spec.serviceAccountName" => self.pod["spec"]["serviceAccountName"].as_str().unwrap_or("default"),
            "status.podIP" | "status.podIPs" if !self.host_network => return Some(VariableValue::Address),
            "status.podIP" | "status.podIPs" | "status.hostIP" | "status.hostIPs" => &self.host.address,
            _ => one_of("labels").or_else(|| one_of("annotations"))?,
        };
        Some(VariableValue::Known {
            text: text.to_owned(),
            is_secret: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_put_in_as_kubernetes_does() {
        let known = |text: &str| VariableValue::Known {
            text: text.into(),
            is_secret: text == "hunter2",
        };
        let environment = ContainerEnvironment(BTreeMap::from([
            ("A".to_owned(), known("1")),
            ("P".to_owned(), known("hunter2")),
        ]));
        let cases = [
            ("$(A)$(A)", "11"),
            ("$$(A)", "$(A)"),
            ("$(NONE) $A $", "$(NONE) $A $"),
            ("$(A", "$(A"),
            ("100$", "100$"),
        ];
        for (text, expected) in cases {
            assert_eq!(environment.expand(text).text, expected, "{text:?}");
        }
        assert_eq!(environment.expand("a $(P)").secret.as_deref(), Some("P"));
    }
}
