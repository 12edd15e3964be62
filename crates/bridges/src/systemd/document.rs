//! Units as resources: translation between documents and unit files.
//!
//! The kind is the unit's, or `DropIn` for an addition to a unit that somebody else wrote. `spec` has the unit in one
//! of two forms: as sections with keys, which every document format can express, or as the whole text in `unit`, which
//! is the form of an imported unit file. Beside it, `spec` has `active` and `enabled`. Rejected: converting one form
//! into the other. Users want to read back what they applied.
//!
//! The comments of a unit file hold the rest of its document, so that the document can be restored from the file alone.

use bytes::Bytes;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef, content_digest};
use serde_json::{Map, Value, json};

use super::ini::{self, UnitSyntaxError};
use super::names::{KINDS, is_template, is_unit_name, kind_of, suffix_of};
use super::units::UnitFile;

/// API group of all kinds of this bridge.
pub const GROUP: &str = "systemd.revoada.dev";
/// `apiVersion` of the documents.
pub const API_VERSION: &str = "systemd.revoada.dev/v1";
/// Kind of additions to units that somebody else wrote.
pub const DROP_IN: &str = "DropIn";

/// Largest part of a document in one comment line: systemd limits lines to a megabyte.
const NOTE_BYTES_MAX: usize = 65_536;

/// Error in a document that is not a valid unit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The document belongs to another system.
    #[error("{reference} is not a systemd unit: units have the apiVersion {API_VERSION}")]
    NotAUnit {
        /// Address of the document.
        reference: ResourceRef,
    },
    /// No unit file has this kind.
    #[error(
        "{kind} is not a unit kind; the supported kinds are {}, and {DROP_IN}",
        KINDS.map(|(kind, _)| kind).join(", ")
    )]
    UnknownKind {
        /// The kind.
        kind: String,
    },
    /// systemd does not accept the name.
    #[error("{name:?} is not a valid unit name: {why}")]
    BadName {
        /// The name.
        name: String,
        /// Cause of the failure.
        why: &'static str,
    },
    /// A field has an invalid value.
    #[error("{field}: {why}")]
    Field {
        /// Path of the field.
        field: String,
        /// The problem with its value.
        why: &'static str,
    },
    /// The text of the unit has a syntax error.
    #[error("{place}, {error}")]
    Syntax {
        /// `spec.unit`, or the path of the file.
        place: String,
        /// Position and kind of the error.
        error: UnitSyntaxError,
    },
}

fn field(field: impl Into<String>, why: &'static str) -> DocumentError {
    DocumentError::Field {
        field: field.into(),
        why,
    }
}

/// Desired state of a unit, from its document.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredUnit {
    /// Address of the resource; units have no namespace.
    pub reference: ResourceRef,
    /// The document as it was applied, without its status.
    pub content: Value,
    /// Unit file for the document.
    pub file: UnitFile,
    /// Name of the unit: the resource's own, or the one that a drop-in extends.
    pub unit: String,
    /// The unit should be active (`true`) or stopped (`false`); `None` leaves that to timers, sockets and other units.
    pub active: Option<bool>,
    /// The unit should be enabled as its `[Install]` section says.
    pub enabled: bool,
    /// A change of this drop-in restarts the unit that it extends.
    pub restart: bool,
}

impl DesiredUnit {
    /// Parses the document of `resource`.
    ///
    /// # Errors
    /// Returns a [`DocumentError`] if systemd could never accept it.
    pub fn of(resource: &Resource) -> Result<Self, DocumentError> {
        let mut reference = resource.reference.clone();
        if reference.group != GROUP {
            return Err(DocumentError::NotAUnit { reference });
        }
        if resource.content["apiVersion"] != API_VERSION {
            return Err(field("apiVersion", "only v1 is supported"));
        }
        if resource.content["metadata"]["namespace"]
            .as_str()
            .is_some_and(|name| !name.is_empty())
        {
            return Err(field("metadata.namespace", "units have no namespace; remove the field"));
        }
        reference.namespace.clear();
        let mut content = resource.content.clone();
        if let Value::Object(content) = &mut content {
            content.shift_remove("status");
        }
        let spec = content["spec"]
            .as_object()
            .ok_or_else(|| field("spec", "the field is required"))?;
        let text = text(&reference.kind, spec)?;
        let statements = ini::parse(&text).map_err(|error| DocumentError::Syntax {
            place: "spec.unit".to_owned(),
            error,
        })?;
        let is_installed = ini::has_section(&statements, "Install");
        let (name, unit) = names(&reference, spec)?;
        let is_drop_in = reference.kind == DROP_IN;
        let flag = |name: &str| match spec.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(*flag)),
            Some(_) => Err(field(format!("spec.{name}"), "must be true or false")),
        };
        let (active, enabled, restart) = (flag("active")?, flag("enabled")?, flag("restart")?);
        let (is_template, has_default) = (
            is_template(&unit),
            !ini::values(&statements, "Install", "DefaultInstance").is_empty(),
        );
        if is_template && active == Some(true) {
            return Err(field(
                "spec.active",
                "a template unit cannot be started without an instance",
            ));
        }
        if enabled == Some(true) && !is_installed {
            return Err(field(
                "spec.enabled",
                "the unit has no [Install] section that specifies how to enable it",
            ));
        }
        let notes = notes(&content);
        Ok(Self {
            reference,
            active: active.or((is_installed && !is_template && !is_drop_in).then_some(true)),
            enabled: !is_drop_in && enabled.unwrap_or(is_installed && (!is_template || has_default)),
            restart: restart.unwrap_or(false),
            file: UnitFile { name, notes, text },
            unit,
            content,
        })
    }

    /// Restores the document from a unit file; none if the file does not contain a valid one any more.
    pub fn found(file: UnitFile) -> Option<Self> {
        let mut content: Value = serde_json::from_str(&file.notes.concat()).ok()?;
        let spec = content.get_mut("spec")?.as_object_mut()?;
        // Somebody may have edited the file, and systemd reads the text, not the comments.
        let is_as_sections = spec.keys().any(|key| is_section(key));
        if !is_as_sections || sections(spec).ok()? != file.text {
            spec.retain(|key, _| !is_section(key));
            spec.insert("unit".to_owned(), Value::from(&*file.text));
        }
        let resource = Resource::from_content(content, ResourceFormat::Json).ok()?;
        let wanted = Self::of(&resource).ok()?;
        (wanted.file.name == file.name).then_some(wanted)
    }

    /// Returns true for an addition to a unit of somebody else.
    pub fn is_drop_in(&self) -> bool {
        self.reference.kind == DROP_IN
    }

    /// Returns true if the unit can be enabled: it has an `[Install]` section.
    pub fn is_installed(&self) -> bool {
        ini::parse(&self.file.text).is_ok_and(|statements| ini::has_section(&statements, "Install"))
    }

    /// Returns true for a service that does its work and exits, so that it is not restarted when it is found inactive.
    pub fn runs_once(&self) -> bool {
        let statements = ini::parse(&self.file.text).unwrap_or_default();
        ini::values(&statements, "Service", "Type").last() == Some(&"oneshot")
    }

    /// Returns true if `other` has the same content, in whatever format it came.
    pub fn is_same(&self, other: &Self) -> bool {
        content_digest(&self.content) == content_digest(&other.content)
    }
}

/// Returns the name of the unit file, and the unit that it belongs to.
fn names(reference: &ResourceRef, spec: &Map<String, Value>) -> Result<(String, String), DocumentError> {
    let name = &*reference.name;
    let bad = |name: &str, why| DocumentError::BadName {
        name: name.to_owned(),
        why,
    };
    let characters =
        "it must consist of letters, digits and : - _ . \\ @, and have at most 255 characters including the suffix";
    if reference.kind == DROP_IN {
        let of = spec.get("of").and_then(Value::as_str);
        let of = of.ok_or_else(|| {
            field(
                "spec.of",
                "must name the unit that the drop-in extends, e.g. ssh.service",
            )
        })?;
        if !is_unit_name(of) || kind_of(of).is_none() {
            return Err(bad(of, "the unit name must include its suffix, e.g. ssh.service"));
        }
        // Both become parts of a path.
        if !is_unit_name(&format!("{name}.conf")) || name.starts_with('.') {
            return Err(bad(name, characters));
        }
        return Ok((format!("{of}.d/{}.conf", drop_in_stem(name, of)), of.to_owned()));
    }
    let suffix = suffix_of(&reference.kind).ok_or_else(|| DocumentError::UnknownKind {
        kind: reference.kind.clone(),
    })?;
    let unit = format!("{name}.{suffix}");
    if name.ends_with(&format!(".{suffix}")) {
        return Err(bad(name, "omit the suffix, which is derived from the kind"));
    }
    if !is_unit_name(&unit) || name.starts_with('.') {
        return Err(bad(name, characters));
    }
    Ok((unit.clone(), unit))
}

/// Returns the name of a drop-in's file without its suffix. The name of the resource may end in the unit's, because many
/// units have an `override.conf`.
fn drop_in_stem<'a>(name: &'a str, of: &str) -> &'a str {
    let stem = name.strip_suffix(of).and_then(|stem| stem.strip_suffix('.'));
    stem.filter(|stem| !stem.is_empty()).unwrap_or(name)
}

/// The name that a drop-in had in older versions.
#[derive(Debug, PartialEq, Eq)]
pub struct ShortDropInName<'a> {
    /// The name without the unit, such as `override`.
    pub short: &'a str,
    /// The unit that the drop-in belongs to.
    pub of: &'a str,
}

/// Returns the name that a drop-in of a unit file had in older versions, `override`, with its unit; none for any other
/// resource.
pub fn short_drop_in_name(resource: &Resource) -> Option<ShortDropInName<'_>> {
    let of = resource.content["spec"]["of"].as_str()?;
    let ResourceRef { group, kind, name, .. } = &resource.reference;
    let stem = drop_in_stem(name, of);
    (group == GROUP && kind == DROP_IN && stem != name).then_some(ShortDropInName { short: stem, of })
}

/// Returns the text of the unit, from either form.
fn text(kind: &str, spec: &Map<String, Value>) -> Result<String, DocumentError> {
    let words: &[&str] = match kind {
        DROP_IN => &["unit", "of", "restart"],
        _ => &["unit", "active", "enabled"],
    };
    if let Some(unknown) = spec
        .keys()
        .find(|key| !is_section(key) && !words.contains(&key.as_str()))
    {
        return Err(field(
            format!("spec.{unknown}"),
            "unknown field; section names begin with an uppercase letter",
        ));
    }
    let has_sections = spec.keys().any(|key| is_section(key));
    match spec.get("unit") {
        None | Some(Value::Null) if has_sections => sections(spec),
        None | Some(Value::Null) => Err(field(
            "spec",
            "must contain either sections or a complete unit file in `unit`",
        )),
        Some(Value::String(_)) if has_sections => Err(field(
            "spec.unit",
            "cannot be combined with sections; specify only one of the two",
        )),
        Some(Value::String(text)) => Ok(text.clone()),
        Some(_) => Err(field("spec.unit", "must be a string that contains a unit file")),
    }
}

fn is_section(key: &str) -> bool {
    key.starts_with(|char: char| char.is_ascii_uppercase())
}

/// Renders the sections of `spec` as a unit file, in their order.
fn sections(spec: &Map<String, Value>) -> Result<String, DocumentError> {
    let mut text = String::new();
    for (section, keys) in spec.iter().filter(|(key, _)| is_section(key)) {
        let place = |key: &str| format!("spec.{section}.{key}");
        let keys = keys.as_object();
        let keys = keys.ok_or_else(|| field(format!("spec.{section}"), "a section must be a map of keys to values"))?;
        if section.contains(char::is_control) {
            return Err(field(
                format!("spec.{section:?}"),
                "a section name must be a single line",
            ));
        }
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(&format!("[{section}]\n"));
        for (key, value) in keys {
            let values = match value {
                Value::Array(values) => values.as_slice(),
                one => std::slice::from_ref(one),
            };
            for value in values {
                let value = match value {
                    Value::Null => String::new(),
                    Value::String(text) => text.clone(),
                    Value::Bool(flag) => flag.to_string(),
                    Value::Number(number) => number.to_string(),
                    Value::Array(_) | Value::Object(_) => {
                        return Err(field(
                            place(key),
                            "a value must be a string, a number, a boolean, or a list of these",
                        ));
                    }
                };
                ini::write_entry(&mut text, key, &value).map_err(|why| field(place(key), why))?;
            }
        }
    }
    Ok(text)
}

/// Returns the comment lines that hold the document; without `spec.unit`, which is the text of the file itself.
fn notes(content: &Value) -> Vec<String> {
    let mut content = content.clone();
    if let Some(spec) = content.get_mut("spec").and_then(Value::as_object_mut) {
        spec.shift_remove("unit");
    }
    let text = content.to_string();
    let mut rest = &*text;
    let mut notes = Vec::new();
    while rest.len() > NOTE_BYTES_MAX {
        let (note, behind) = rest.split_at(rest.floor_char_boundary(NOTE_BYTES_MAX));
        notes.push(note.to_owned());
        rest = behind;
    }
    notes.push(rest.to_owned());
    notes
}

/// Returns true for the path of a unit file or drop-in: `web.service`, `ssh.service.d/limits.conf`.
pub fn is_unit_file(name: &str) -> bool {
    parts(name).is_some()
}

/// Splits a path into the kind, the name, and the unit that a drop-in extends.
fn parts(path: &str) -> Option<(&'static str, &str, Option<&str>)> {
    let mut steps = path.rsplit('/');
    let file = steps.next()?;
    if let Some(name) = file.strip_suffix(".conf") {
        let of = steps.next()?.strip_suffix(".d")?;
        return kind_of(of).map(|_| (DROP_IN, name, Some(of)));
    }
    let (name, _) = file.rsplit_once('.')?;
    kind_of(file).map(|kind| (kind, name, None))
}

/// Imports a unit file as a resource: `path` determines its kind and name, and `text` is kept as it is.
///
/// # Errors
/// Returns a [`DocumentError`] if it is not a valid unit file.
pub fn from_unit_file(path: &str, text: &str) -> Result<Resource, DocumentError> {
    let (kind, name, of) = parts(path).ok_or_else(|| DocumentError::BadName {
        name: path.to_owned(),
        why: "a unit file must end in a unit suffix such as .service, .socket or .timer; \
              a drop-in must match UNIT.d/*.conf",
    })?;
    ini::parse(text).map_err(|error| DocumentError::Syntax {
        place: path.to_owned(),
        error,
    })?;
    let mut spec = Map::new();
    let mut name = name.to_owned();
    if let Some(of) = of {
        spec.insert("of".to_owned(), of.into());
        name = format!("{name}.{of}");
    }
    spec.insert("unit".to_owned(), text.into());
    let content = json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec});
    let resource = Resource::from_content(content, ResourceFormat::Yaml);
    let resource = resource.map_err(|_| {
        field(
            path,
            "it is too large, or its name contains characters that are not valid in a unit name",
        )
    })?;
    DesiredUnit::of(&resource)?;
    Ok(resource)
}

/// A resource as a unit file or a drop-in.
#[derive(Debug, PartialEq, Eq)]
pub struct ExportedUnitFile {
    /// The path of the file, relative to the folder of units.
    pub name: String,
    /// The content of the file.
    pub text: Bytes,
}

/// Exports a resource of this bridge as a unit file.
///
/// # Errors
/// Returns a [`DocumentError`] if it is not a valid unit.
pub fn to_unit_file(resource: &Resource) -> Result<ExportedUnitFile, DocumentError> {
    let wanted = DesiredUnit::of(resource)?;
    Ok(ExportedUnitFile {
        name: wanted.file.name,
        text: wanted.file.text.into(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::ini::Statement;
    use super::*;

    /// Returns the entries of a unit file: section, key, value.
    fn said(text: &str) -> Vec<(String, String, String)> {
        let mut section = String::new();
        let mut said = Vec::new();
        for statement in ini::parse(text).unwrap() {
            match statement {
                Statement::Section { name, .. } => section = name.to_owned(),
                Statement::Entry { key, value, .. } => said.push((section.clone(), key.into(), value.into())),
                Statement::Aside { .. } => {}
            }
        }
        said
    }

    fn yaml(document: &str) -> Resource {
        Resource::parse(Bytes::copy_from_slice(document.as_bytes()), ResourceFormat::Yaml).unwrap()
    }

    /// Returns the unit file for a document, or the error.
    fn transcript(document: &str) -> String {
        match DesiredUnit::of(&yaml(document)) {
            Err(refusal) => format!("refused: {refusal}\n"),
            Ok(wanted) => format!(
                "{} active={:?} enabled={} restart={}\n{}",
                wanted.file.name, wanted.active, wanted.enabled, wanted.restart, wanted.file.text
            ),
        }
    }

    #[test]
    fn documents_become_unit_files() {
        let cases = include_str!("testdata/documents.txt");
        let mut found = String::new();
        for case in cases.split("=== ").skip(1) {
            let (title, rest) = case.split_once('\n').unwrap();
            let (document, _) = rest.split_once("--- becomes\n").unwrap();
            found.push_str(&format!("=== {title}\n{document}--- becomes\n{}", transcript(document)));
        }
        assert_eq!(found, cases, "\n{found}");
    }

    #[test]
    fn a_unit_file_is_a_resource_and_back_again() {
        let text = "# Mine.\n[Service]\nExecStart=/bin/sh -c \\\n  true\n\n[Install]\nWantedBy=a.target\n";
        let web = from_unit_file("some/where/web.service", text).unwrap();
        assert_eq!(web.reference.to_string(), "Service.systemd.revoada.dev web");
        let document = std::str::from_utf8(&web.document).unwrap();
        assert!(document.contains("  unit: |\n    # Mine.\n"), "{document}");
        assert_eq!(
            to_unit_file(&web).unwrap(),
            ExportedUnitFile {
                name: "web.service".to_owned(),
                text: text.into()
            }
        );
        let limits = from_unit_file("ssh.service.d/limits.conf", "[Service]\nTasksMax=9\n").unwrap();
        assert_eq!(to_unit_file(&limits).unwrap().name, "ssh.service.d/limits.conf");
        assert_eq!(
            short_drop_in_name(&limits),
            Some(ShortDropInName {
                short: "limits",
                of: "ssh.service"
            })
        );
        let other = from_unit_file("web.service.d/limits.conf", "[Service]\nTasksMax=9\n").unwrap();
        assert_ne!(limits.reference, other.reference);
        // As older versions named it.
        let stored = yaml(
            "apiVersion: systemd.revoada.dev/v1\nkind: DropIn\nmetadata: {name: limits}\nspec: {of: ssh.service, Service: {TasksMax: 9}}\n",
        );
        assert_eq!(to_unit_file(&stored).unwrap().name, "ssh.service.d/limits.conf");
        assert_eq!(short_drop_in_name(&stored), None);
        for path in ["web.yaml", "limits.conf", "service", "a.d/limits.conf"] {
            assert!(from_unit_file(path, text).is_err() && !is_unit_file(path), "{path}");
        }
    }

    #[test]
    fn a_file_of_ours_is_found_as_it_was_applied_and_one_that_was_changed_as_it_is() {
        let sections = "apiVersion: systemd.revoada.dev/v1\nkind: Service\nmetadata: {name: a, labels: {x: y}}\nspec:\n  active: false\n  Service: {ExecStart: /bin/true, Nice: 5}\n";
        let wanted = DesiredUnit::of(&yaml(sections)).unwrap();
        assert_eq!(DesiredUnit::found(wanted.file.clone()), Some(wanted.clone()));
        let mut changed = wanted.file.clone();
        changed.text.push_str("Nice=6\n");
        let found = DesiredUnit::found(changed.clone()).unwrap();
        assert_eq!(found.content["spec"], json!({"active": false, "unit": changed.text}));
        let whole = from_unit_file("a.service", "[Service]\nExecStart=/bin/true").unwrap();
        let wanted = DesiredUnit::of(&whole).unwrap();
        assert_eq!(DesiredUnit::found(wanted.file.clone()), Some(wanted));
    }

    proptest! {
        #[test]
        fn sections_say_the_same_in_the_unit_file(
            keys in prop::collection::vec(("[A-Z][a-z]{1,6}", prop::collection::vec("[!-~]( ?[!-~]){0,9}", 1..4)), 1..6)
        ) {
            let mut section = Map::new();
            let mut expected = Vec::new();
            for (key, values) in keys {
                if section.contains_key(&key) || values.iter().any(|value| value.ends_with('\\')) {
                    continue;
                }
                expected.extend(values.iter().map(|value| ("Service".to_owned(), key.clone(), value.clone())));
                section.insert(key, values.into());
            }
            let mut spec = Map::new();
            spec.insert("Service".to_owned(), section.into());
            prop_assert_eq!(said(&sections(&spec).unwrap()), expected);
        }
    }
}
