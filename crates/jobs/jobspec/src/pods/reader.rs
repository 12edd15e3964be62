//! The state of one translation, and the checks of fields that all its parts use.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::limits::JOB_BYTES_MAX;
use revoada_scheduler::{MirrorOptions, StringMap};
use serde_json::Value;

use super::environment::PodTextPart;
use super::{DocumentReference, ReferencedDocuments};
use crate::admission::{JobFindings, is_zero, items, text};

/// The most text that a translation may copy from ConfigMaps, Secrets and `$(NAME)`.
const COPIED_BYTES_MAX: usize = 4 * JOB_BYTES_MAX;
/// The cost of a copy beside its text.
const COPY_BYTES_MIN: usize = 64;

/// The object with the `metadata` and the `spec` of a resource's Pods.
pub(super) struct PodTemplate<'a> {
    pub object: &'a Value,
    /// Its path in the resource, with a dot at the end unless it is empty.
    pub path: &'static str,
}

impl<'a> PodTemplate<'a> {
    pub(super) fn of(resource: &'a Value) -> Self {
        let path = match text(&resource["kind"]) {
            "Pod" => "",
            "CronJob" => "spec.jobTemplate.spec.template.",
            _ => "spec.template.",
        };
        let object = path.split_terminator('.').fold(resource, |object, key| &object[key]);
        Self { object, path }
    }
}

/// A resource that is being translated.
pub(super) struct PodReader<'a> {
    pub resource: &'a Value,
    pub kind: &'a str,
    pub name: &'a str,
    pub job_id: String,
    /// The Pod's `metadata`.
    pub metadata: &'a Value,
    /// The Pod's `spec`.
    pub pod: &'a Value,
    /// The path of that in the resource.
    pub path: String,
    /// The group's ports, by their number in the Pod.
    pub ports: BTreeMap<u64, Value>,
    /// A container mounts a claim or a path of the host.
    pub has_data: bool,
    /// The mirrored volumes that containers mount.
    pub mirrors: BTreeMap<String, MirrorOptions>,
    /// The volumes of the claims that have another class.
    pub ordinary_volumes: Vec<String>,
    pub secrets: StringMap,
    pub found: JobFindings,
    referenced: &'a ReferencedDocuments,
    copied_bytes: usize,
}

/// A ConfigMap or a Secret that a Pod refers to.
#[derive(Clone, Copy)]
pub(super) struct PodDataSource<'a> {
    pub kind: &'static str,
    pub name: &'a str,
    /// It may be missing, and so may its keys.
    pub is_optional: bool,
}

impl<'a> PodDataSource<'a> {
    /// Reads a reference such as `secretKeyRef`.
    pub(super) fn new(kind: &'static str, reference: &'a Value) -> Self {
        let name = reference["name"].as_str().unwrap_or(text(&reference["secretName"]));
        Self {
            kind,
            name,
            is_optional: reference["optional"] == true,
        }
    }
}

impl<'a> PodReader<'a> {
    pub(super) fn new(resource: &'a Value, referenced: &'a ReferencedDocuments) -> Self {
        let PodTemplate { object: template, path } = PodTemplate::of(resource);
        let (kind, name) = (text(&resource["kind"]), text(&resource["metadata"]["name"]));
        Self {
            resource,
            kind,
            name,
            job_id: format!("{}-{name}", kind.to_lowercase()),
            metadata: &template["metadata"],
            pod: &template["spec"],
            path: format!("{path}spec"),
            ports: BTreeMap::new(),
            has_data: false,
            mirrors: BTreeMap::new(),
            ordinary_volumes: Vec::new(),
            secrets: StringMap::new(),
            found: JobFindings::default(),
            referenced,
            copied_bytes: 0,
        }
    }

    /// Returns true if only a `hostPort` opens a port on the Pod's machine. With `hostNetwork` every port is the machine's.
    pub(super) fn has_private_ports(&self) -> bool {
        self.pod["hostNetwork"] != true
    }

    /// Returns the whole path of a field of the Pod's `spec`.
    pub(super) fn at(&self, field: &str) -> String {
        format!("{}.{field}", self.path)
    }

    /// Refuses a field of the Pod's `spec`.
    pub(super) fn refuse(&mut self, field: &str, reason: fmt::Arguments<'_>) {
        self.found.refuse(format_args!("{}.{field} {reason}", self.path));
    }

    /// Warns of a field of the Pod's `spec`.
    pub(super) fn warn(&mut self, field: &str, reason: &str) {
        self.found.warn(format_args!("{}.{field} {reason}", self.path));
    }

    /// Warns of the fields of an object that `known` does not name. `prefix` is its path, with a dot unless it is empty.
    pub(super) fn warn_of_others(&mut self, object: &Value, prefix: &str, known: &str) {
        for (name, value) in object.as_object().into_iter().flatten() {
            if !is_zero(value) && !known.split(' ').any(|field| field == name) {
                self.found.warn(format_args!("{prefix}{name} has no effect"));
            }
        }
    }

    /// The same for each object of the list at `path`.
    pub(super) fn warn_of_others_in(&mut self, list: &Value, path: &str, known: &str) {
        for (at, object) in items(list).iter().enumerate() {
            self.warn_of_others(object, &format!("{path}[{at}]."), known);
        }
    }

    /// Checks the fields of an object, and refuses those that `known` lacks.
    ///
    /// `known` has `NAME:TYPE` for a translated field, `~NAME` for one without effect, and `!NAME` for one that has to be off.
    pub(super) fn fields(&mut self, object: &Value, path: &str, known: &str) {
        self.found.require(
            object.is_object() || object.is_null(),
            format_args!("{path} must be a map"),
        );
        for (name, value) in object
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(_, value)| !value.is_null())
        {
            let rule = known.split(' ').find_map(|word| match word.split_once(':') {
                Some((field, kind)) => (field == name).then_some(kind),
                None => (word.get(1..) == Some(name)).then(|| &word[..1]),
            });
            let (holds, expected) = match rule {
                Some("text") => (value.is_string() || value.is_number() || value.is_boolean(), "a string"),
                Some("number") => (value.is_u64(), "a whole number that is not negative"),
                Some("flag") => (value.is_boolean(), "true or false"),
                Some("list") => (value.is_array(), "a list"),
                Some("map") => (value.is_object(), "a map"),
                Some(_) if is_zero(value) => continue,
                Some("~") => {
                    self.found.warn(format_args!("{path}.{name} has no effect"));
                    continue;
                }
                _ if value.as_array().is_some_and(Vec::is_empty) => continue,
                _ => {
                    self.found
                        .refuse(format_args!("{path}.{name} is not supported by revoada; remove it"));
                    continue;
                }
            };
            self.found
                .require(holds, format_args!("{path}.{name} must be {expected}"));
        }
    }

    /// Counts copied text; returns false once there is too much.
    pub(super) fn may_copy(&mut self, bytes: usize) -> bool {
        let had_room = self.copied_bytes <= COPIED_BYTES_MAX;
        self.copied_bytes = self.copied_bytes.saturating_add(COPY_BYTES_MIN + bytes);
        let has_room = self.copied_bytes <= COPIED_BYTES_MAX;
        self.found.require(
            has_room || !had_room,
            format_args!("the containers' variables and files have more than {COPIED_BYTES_MAX} bytes"),
        );
        has_room
    }

    /// Returns the PersistentVolumeClaim with this name; null if there is none.
    pub(super) fn claim(&self, name: &str) -> &'a Value {
        let claim = self
            .referenced
            .get(&DocumentReference::new(DocumentReference::CLAIM, name));
        claim.unwrap_or(&Value::Null)
    }

    fn document(&mut self, source: PodDataSource<'_>, field: &str) -> Option<&'a Value> {
        let PodDataSource { kind, name, .. } = source;
        let document = self.referenced.get(&DocumentReference::new(kind, name));
        if document.is_none() && !source.is_optional {
            self.refuse(
                field,
                format_args!("refers to the {kind} {name:?}, which does not exist; apply it first"),
            );
        }
        document.filter(|_| self.may_copy(0))
    }

    /// Returns the keys of a ConfigMap or a Secret.
    pub(super) fn keys(&mut self, source: PodDataSource<'_>, field: &str) -> Vec<&'a str> {
        let document = self.document(source, field).unwrap_or(&Value::Null);
        let maps = ["data", "stringData", "binaryData"]
            .into_iter()
            .filter_map(|map| document[map].as_object());
        let mut keys: Vec<_> = maps.flat_map(|map| map.keys()).map(String::as_str).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Returns a value of a ConfigMap, or stores that of a Secret and returns its key in the job's variable.
    pub(super) fn entry(&mut self, source: PodDataSource<'_>, key: &str, field: &str) -> Option<PodTextPart> {
        let PodDataSource { kind, name, .. } = source;
        let document = self.document(source, field)?;
        let [plain, encoded] = if kind == "Secret" {
            ["stringData", "data"]
        } else {
            ["data", "binaryData"]
        };
        let value = match (&document[plain][key], &document[encoded][key]) {
            (Value::Null, Value::Null) => {
                if !source.is_optional {
                    self.refuse(
                        field,
                        format_args!("refers to the key {key:?}, which the {kind} {name:?} does not have"),
                    );
                }
                return None;
            }
            (Value::Null, encoded) => {
                let bytes = STANDARD.decode(text(encoded).replace(['\n', '\r'], "")).ok();
                bytes.and_then(|bytes| String::from_utf8(bytes).ok())
            }
            (plain, _) => Some(scalar(plain)),
        };
        let has_room =
            self.may_copy(key.len() + value.as_ref().map_or(text(&document[encoded][key]).len(), String::len));
        let Some(value) = value else {
            self.refuse(
                field,
                format_args!("refers to the key {key:?} of the {kind} {name:?}, which is not UTF-8 text in base64"),
            );
            return None;
        };
        if kind != "Secret" {
            return has_room.then_some(PodTextPart::Literal(value));
        }
        // The key depends only on the names, so that an allocation of an older version still finds its own values.
        let stored = format!(
            "k{:.24}",
            blake3::hash(format!("{name}/{key}").as_bytes()).to_hex().as_str()
        );
        self.secrets.insert(stored.clone(), value);
        has_room.then_some(PodTextPart::Secret(stored))
    }
}

/// Returns a string, or the text of a number or a boolean, which YAML makes of unquoted words.
pub(super) fn scalar(value: &Value) -> String {
    match value {
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        _ => text(value).to_owned(),
    }
}

/// Returns a number of seconds as nanoseconds.
pub(super) fn seconds_ns(seconds: &Value, default: u64) -> u64 {
    seconds.as_u64().unwrap_or(default).min(u32::MAX.into()) * SECOND_NS
}

/// Returns true for a DNS label in lower case.
pub(super) fn is_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name
            .bytes()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
        && name.trim_matches('-') == name
}
