//! The volumes, bind mounts, configs and secrets of services.
//!
//! An absolute path is one of the node, and needs host access. A relative path is one of the caller's machine, so its files
//! travel in the job as templates without actions. Rejected: making it absolute, as Docker Compose does, which mounts an empty
//! folder on every other machine.

use std::collections::BTreeMap;

use revoada_scheduler::StringMap;
use revoada_scheduler::limits::VARIABLE_BYTES_MAX;
use serde_json::{Value, json};

use super::fields::{ComposeField, ComposeSection};
use super::files::{ComposeEntry, read_file};
use super::limits::{DEPTH_MAX, SHIPPED_BYTES_MAX, SHIPPED_FILES_MAX};
use super::{ComposeInput, literal};

/// Files that only keep an empty folder in a repository.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

const NOT_TEXT: &str = "a job can include only UTF-8 text";

/// The definitions that the services of a project share.
pub struct ProjectStorage<'a> {
    input: ComposeInput<'a>,
    project: &'a str,
    variables: &'a StringMap,
    /// The name of each declared volume.
    volumes: BTreeMap<&'a str, String>,
    configs: ComposeField<'a>,
    secrets: ComposeField<'a>,
    shipped_bytes: usize,
    shipped_files: usize,
}

impl<'a> ProjectStorage<'a> {
    /// Reads the definitions at the top of a file.
    pub fn new(input: ComposeInput<'a>, project: &'a str, variables: &'a StringMap, top: &ComposeSection<'a>) -> Self {
        let volumes = top.get("volumes").entries().into_iter();
        Self {
            input,
            project,
            variables,
            volumes: volumes
                .map(|(key, field)| (key, volume_name(project, key, &field.section())))
                .collect(),
            configs: top.get("configs"),
            secrets: top.get("secrets"),
            shipped_bytes: 0,
            shipped_files: 0,
        }
    }

    /// Returns the name of a volume that stands for a path. Different paths have different names.
    fn volume_of_path(&self, owner: &str, path: &str) -> String {
        let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
        let digest = blake3::hash(format!("{owner}:{}", parts.join("/")).as_bytes()).to_hex();
        let last = parts.last().copied().unwrap_or_default();
        let last: String = last.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
        format!("{}_{last}_{}", self.project, &digest[..8])
    }

    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.shipped_bytes += bytes;
        self.shipped_files += 1;
        if self.shipped_bytes > SHIPPED_BYTES_MAX || self.shipped_files > SHIPPED_FILES_MAX {
            return Err(format!(
                "a job can include at most {SHIPPED_FILES_MAX} files with {} KiB in total: use a named volume, an \
                 absolute path on the nodes, or an image with the files",
                SHIPPED_BYTES_MAX >> 10
            ));
        }
        Ok(())
    }

    /// Returns the content of a config or a secret.
    fn content(&self, definition: &ComposeField<'_>) -> Result<String, String> {
        if !definition.is_set() {
            return Err(format!("{} is not defined", definition.path));
        }
        let section = definition.section();
        section.get("name");
        section.ignore("labels", "");
        section.refuse("driver driver_opts template_driver", "");
        let external = section.get("external");
        let sources = ["file", "environment", "content"].map(|key| section.get(key).text());
        match sources {
            _ if external.value.is_object() || external.flag() == Some(true) => Err(format!(
                "{} is not supported: use `file` or `environment`",
                external.path
            )),
            [Some(path), None, None] => {
                let bytes = read_file(self.input.files, path)?.ok_or_else(|| format!("{path} does not exist"))?;
                String::from_utf8(bytes).map_err(|_| format!("cannot use {path}: {NOT_TEXT}"))
            }
            [None, Some(name), None] => match self.variables.get(name) {
                Some(value) => Ok(value.clone()),
                None => Err(format!("the variable {name} is not set")),
            },
            [None, None, Some(content)] => Ok(content.into()),
            _ => Err(format!(
                "{} needs one of file, environment and content",
                definition.path
            )),
        }
    }
}

fn volume_name(project: &str, key: &str, volume: &ComposeSection<'_>) -> String {
    volume.ignore("labels", "");
    volume.refuse("driver_opts", ": mount it on the nodes, and use its absolute path");
    if !matches!(volume.get("driver").text(), None | Some("local")) {
        volume.refuse("driver", ": use the driver local");
    }
    let (external, name) = (volume.get("external"), volume.get("name").text());
    let (is_external, name) = match external.value.is_object() {
        true => (true, external.section().get("name").text().or(name)),
        false => (external.flag() == Some(true), name),
    };
    if is_external {
        external.warn("the job uses a volume of its namespace, which starts empty, and not an existing Docker volume");
    }
    match (name, is_external) {
        (Some(name), _) => name.to_owned(),
        (None, true) => key.to_owned(),
        (None, false) => format!("{project}_{key}"),
    }
}

/// An entry of `volumes`.
#[derive(Default)]
struct MountEntry<'a> {
    /// `bind`, `volume` or `tmpfs`.
    kind: &'a str,
    /// Empty for an anonymous volume.
    source: &'a str,
    target: &'a str,
    read_only: bool,
    /// Options of a bind mount on the node, such as `z` and `rshared`.
    options: Vec<&'a str>,
    no_copy: bool,
    tmpfs_bytes: Option<u64>,
    tmpfs_mode: Option<u32>,
}

impl<'a> MountEntry<'a> {
    /// Reads `[SOURCE:]TARGET[:OPTIONS]`.
    fn short(item: &ComposeField<'a>) -> Option<Self> {
        let (source, target, options) = match item.required()?.splitn(3, ':').collect::<Vec<_>>()[..] {
            [source, target, options] => (source, target, options),
            [target, options @ ("ro" | "rw")] => ("", target, options),
            ["", _] => {
                item.refuse("has nothing before its colon");
                return None;
            }
            [source, target] => (source, target, ""),
            _ => ("", item.text()?, ""),
        };
        let kind = if source.starts_with(['.', '/', '~']) {
            "bind"
        } else {
            "volume"
        };
        let mut entry = Self {
            kind,
            source,
            target,
            ..Self::default()
        };
        for option in options.split(',') {
            match option {
                "ro" => entry.read_only = true,
                "nocopy" => entry.no_copy = true,
                "z" | "Z" | "shared" | "slave" | "private" | "rshared" | "rslave" | "rprivate" => {
                    entry.options.push(option)
                }
                // The last three are hints for macOS.
                "" | "rw" | "cached" | "delegated" | "consistent" => {}
                _ => item.refuse(format!("the option {option:?} is not supported")),
            }
        }
        Some(entry)
    }

    fn long(item: &ComposeField<'a>) -> Option<Self> {
        let section = item.section();
        let [bind, volume, tmpfs] = ["bind", "volume", "tmpfs"].map(|key| section.get(key).section());
        section.get("consistency");
        bind.get("create_host_path").flag();
        bind.ignore("recursive", "");
        volume.refuse("subpath", "");
        volume.ignore("labels", "");
        let (kind, target) = (section.get("type").required(), section.get("target").required());
        let entry = Self {
            kind: kind.unwrap_or_default(),
            source: section.get("source").text().unwrap_or_default(),
            target: target.unwrap_or_default(),
            read_only: section.get("read_only").flag() == Some(true),
            options: ["selinux", "propagation"]
                .iter()
                .filter_map(|key| bind.get(key).text())
                .collect(),
            no_copy: volume.get("nocopy").flag() == Some(true),
            tmpfs_bytes: tmpfs.get("size").size_bytes(),
            tmpfs_mode: mode(&tmpfs.get("mode")),
        };
        kind.and(target).map(|_| entry)
    }
}

fn mode(field: &ComposeField<'_>) -> Option<u32> {
    let octal = |text: &str| {
        u32::from_str_radix(text.trim_start_matches("0o"), 8)
            .ok()
            .filter(|mode| *mode <= 0o7777)
    };
    field.parsed("a mode in octal, such as 0440", octal)
}

/// The mounts of a service, and the files behind them.
#[derive(Default)]
pub struct ServiceMounts {
    mounts: Vec<Value>,
    /// Bind mounts of the node's paths, in the form in which engines create a missing folder.
    binds: Vec<String>,
    templates: Vec<Value>,
    secrets: StringMap,
}

impl ServiceMounts {
    /// Reads the keys of the service `name`, whose secrets go into the variable `secrets_path`.
    pub fn read(
        storage: &mut ProjectStorage<'_>,
        service: &ComposeSection<'_>,
        name: &str,
        secrets_path: &str,
    ) -> Self {
        let mut all = Self::default();
        for item in service.get("volumes").items() {
            let entry = if item.value.is_object() {
                MountEntry::long(&item)
            } else {
                MountEntry::short(&item)
            };
            if let Some(Err(why)) = entry.map(|entry| all.add_mount(storage, name, &item, &entry)) {
                item.refuse(why);
            }
        }
        for (key, variable) in [("configs", None), ("secrets", Some(secrets_path))] {
            for item in service.get(key).items() {
                all.add_granted(storage, &item, variable)
                    .unwrap_or_else(|why| item.refuse(why));
            }
        }
        all
    }

    /// Adds them to a task, and returns the values of its secrets, if it has any.
    pub fn add_to(self, task: &mut Value) -> Option<StringMap> {
        if !self.mounts.is_empty() {
            task["Config"]["mount"] = self.mounts.into();
        }
        if !self.binds.is_empty() {
            task["Config"]["volumes"] = self.binds.into();
        }
        task["Templates"] = self.templates.into();
        Some(self.secrets).filter(|secrets| !secrets.is_empty())
    }

    fn mount(&mut self, kind: &str, source: &str, target: &str, read_only: bool) {
        let (source, target) = (literal(source), literal(target));
        self.mounts
            .push(json!({"type": kind, "source": source, "target": target, "readonly": read_only}));
    }

    fn add_mount(
        &mut self,
        storage: &mut ProjectStorage<'_>,
        service: &str,
        item: &ComposeField<'_>,
        entry: &MountEntry<'_>,
    ) -> Result<(), String> {
        let MountEntry {
            source,
            target,
            read_only,
            ..
        } = *entry;
        if !target.starts_with('/') {
            return Err(format!("the target {target:?} is not an absolute path"));
        }
        match entry.kind {
            "tmpfs" => self.mounts.push(tmpfs_mount(entry)),
            "volume" => {
                let name = match source {
                    // Each replica has its own, and keeps it over updates.
                    "" => storage.volume_of_path(service, target) + "_${NOMAD_ALLOC_INDEX}",
                    _ => literal(
                        storage
                            .volumes
                            .get(source)
                            .ok_or_else(|| format!("volumes.{source} is not defined"))?,
                    ),
                };
                let mut mount =
                    json!({"type": "volume", "source": name, "target": literal(target), "readonly": read_only});
                if entry.no_copy {
                    mount["volume_options"] = json!([{"no_copy": true}]);
                }
                self.mounts.push(mount);
            }
            "bind" if source.is_empty() => return Err("a bind mount needs a source".to_owned()),
            "bind" if source.starts_with(['/', '~']) => self.binds.push(node_bind(storage, entry)?),
            "bind" => self.add_relative(storage, item, entry)?,
            other => return Err(format!("the type {other:?} is not supported")),
        }
        Ok(())
    }

    fn add_relative(
        &mut self,
        storage: &mut ProjectStorage<'_>,
        item: &ComposeField<'_>,
        entry: &MountEntry<'_>,
    ) -> Result<(), String> {
        let MountEntry {
            source,
            target,
            read_only,
            ..
        } = *entry;
        let found = storage.input.files.read(source, true);
        let found = found.map_err(|error| format!("cannot put {source} into the job: {error}"))?;
        let is_empty = match &found {
            ComposeEntry::Missing => true,
            ComposeEntry::Folder(names) => names.iter().all(|name| PLACEHOLDERS.contains(&name.as_str())),
            ComposeEntry::File { .. } => false,
        };
        if is_empty {
            let name = storage.volume_of_path("", source);
            item.warn(format!(
                "{source} is missing or empty, so it becomes the named volume {name} on the node"
            ));
            self.mount("volume", &name, target, read_only);
            return Ok(());
        }
        if !read_only {
            item.warn(format!(
                "the service gets a copy of {source}, and loses its changes to it when it is updated or moved; add :ro, \
                 or use a named volume"
            ));
        }
        let (copy, before) = (format!("local/mount-{}", self.mounts.len()), self.templates.len());
        self.ship(storage, item, source, &copy, found)?;
        if self.templates.len() == before {
            return Err(format!(
                "{source} has no file that can be copied: use a named volume, or an absolute path on the nodes"
            ));
        }
        self.mount("bind", &copy, target, read_only);
        Ok(())
    }

    /// Adds a template for the file at `source`, or for each file below it.
    fn ship(
        &mut self,
        storage: &mut ProjectStorage<'_>,
        item: &ComposeField<'_>,
        source: &str,
        copy: &str,
        found: ComposeEntry,
    ) -> Result<(), String> {
        match found {
            ComposeEntry::Missing => {}
            ComposeEntry::File { bytes, executable } => {
                let Ok(text) = String::from_utf8(bytes) else {
                    item.warn(format!("{source} is not copied: {NOT_TEXT}"));
                    return Ok(());
                };
                let template = literal_template(&text, copy, if executable { 0o755 } else { 0o644 });
                storage.spend(template.to_string().len())?;
                self.templates.push(template);
            }
            ComposeEntry::Folder(_) if copy.matches('/').count() > DEPTH_MAX => {
                return Err(format!("{source} is more than {DEPTH_MAX} folders deep"));
            }
            ComposeEntry::Folder(names) => {
                storage.spend(0)?;
                if names.is_empty() {
                    item.warn(format!("the empty folder {source} is not copied"));
                }
                for name in names {
                    let below = format!("{}/{name}", source.trim_end_matches('/'));
                    let found = storage.input.files.read(&below, false);
                    let found = found.map_err(|error| format!("cannot put {below} into the job: {error}"))?;
                    self.ship(storage, item, &below, &format!("{copy}/{name}"), found)?;
                }
            }
        }
        Ok(())
    }

    /// Adds an entry of `configs`; or of `secrets`, whose value is stored in the `variable` with this path.
    fn add_granted(
        &mut self,
        storage: &mut ProjectStorage<'_>,
        item: &ComposeField<'_>,
        variable: Option<&str>,
    ) -> Result<(), String> {
        let long = item.value.is_object().then(|| item.section());
        let [source, target, uid, gid, permissions] = ["source", "target", "uid", "gid", "mode"]
            .map(|key| long.as_ref().map_or_else(|| item.child(key), |long| long.get(key)));
        let Some(source) = (if long.is_some() { &source } else { item }).required() else {
            return Ok(());
        };
        let (permissions, number) = (mode(&permissions).unwrap_or(0o444), self.mounts.len());
        let (mut template, copy, folder) = match variable {
            None => {
                let copy = format!("local/config-{number}");
                let template = literal_template(&storage.content(&storage.configs.child(source))?, &copy, permissions);
                storage.spend(template.to_string().len())?;
                (template, copy, "")
            }
            Some(path) => {
                let copy = format!("secrets/secret-{number}");
                let action = self.keep_secret(path, source, storage.content(&storage.secrets.child(source))?)?;
                (template(&action, &copy, permissions), copy, "/run/secrets")
            }
        };
        (template["Uid"], template["Gid"]) = (uid.count().into(), gid.count().into());
        self.templates.push(template);
        match target.text().unwrap_or(source) {
            target if target.starts_with('/') => self.mount("bind", &copy, target, true),
            target => self.mount("bind", &copy, &format!("{folder}/{target}"), true),
        }
        Ok(())
    }

    /// Keeps the value of a secret for the variable at `path`, and returns the template that reads it.
    fn keep_secret(&mut self, path: &str, name: &str, value: String) -> Result<String, String> {
        if !name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
        {
            return Err("a secret name may contain only letters, digits, ., - and _".to_owned());
        }
        self.secrets.insert(name.to_owned(), value);
        if self
            .secrets
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>()
            > VARIABLE_BYTES_MAX
        {
            return Err(format!(
                "the secrets of a service may have {VARIABLE_BYTES_MAX} bytes in total"
            ));
        }
        Ok(format!(
            "{{{{ with nomadVar \"{path}\" }}}}{{{{ index . \"{name}\" }}}}{{{{ end }}}}"
        ))
    }
}

fn tmpfs_mount(entry: &MountEntry<'_>) -> Value {
    let mut mount = json!({"type": "tmpfs", "target": literal(entry.target), "readonly": entry.read_only});
    let options = [("size", entry.tmpfs_bytes), ("mode", entry.tmpfs_mode.map(u64::from))];
    let options: Value = options
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect();
    if options != json!({}) {
        mount["tmpfs_options"] = json!([options]);
    }
    mount
}

/// Returns `SOURCE:TARGET[:OPTIONS]` for a path of the node.
fn node_bind(storage: &ProjectStorage<'_>, entry: &MountEntry<'_>) -> Result<String, String> {
    let source = match (entry.source.strip_prefix('~'), storage.variables.get("HOME")) {
        (None, _) => entry.source.to_owned(),
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
        (Some(_), _) => return Err(format!("cannot expand {}: write an absolute path", entry.source)),
    };
    if source.contains(':') || entry.target.contains(':') {
        return Err("a path with a colon is not supported".to_owned());
    }
    let options: Vec<&str> = entry
        .read_only
        .then_some("ro")
        .into_iter()
        .chain(entry.options.clone())
        .collect();
    let bind = format!("{source}:{}:{}", entry.target, options.join(","));
    Ok(literal(bind.trim_end_matches(':')))
}

fn template(text: &str, destination: &str, mode: u32) -> Value {
    json!({"EmbeddedTmpl": text, "DestPath": literal(destination), "Perms": format!("{mode:04o}"), "Splay": 0})
}

/// Returns a template that renders to exactly this text.
fn literal_template(text: &str, destination: &str, mode: u32) -> Value {
    // A template cannot be empty.
    let mut template = template(if text.is_empty() { "{{ \"\" }}" } else { text }, destination, mode);
    if text.contains("{{") {
        // A text does not contain its own digest.
        template["LeftDelim"] = format!("<{}", &blake3::hash(text.as_bytes()).to_hex()[..32]).into();
        template["RightDelim"] = ">".into();
    }
    template
}
