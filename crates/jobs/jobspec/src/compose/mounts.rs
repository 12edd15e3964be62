//! The volumes, bind mounts, configs and secrets of services.
//!
//! An absolute path is one of the node, and needs host access. A relative path is one of the caller's machine, so its files
//! travel: as templates without actions for a private copy, or as the [content of a volume](super::relative). Making it
//! absolute, as Docker Compose does, would mount an empty folder on every other machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use revoada_scheduler::limits::VARIABLE_BYTES_MAX;
use revoada_scheduler::{COPY_SOURCE, DEPLOYED_OPTION, StringMap};
use serde_json::{Value, json};

use super::copies::{BindCopy, ShippedEntry, literal_template, template};
use super::driver_options::VolumeDevice;
use super::fields::{ComposeField, ComposeSection};
use super::files::{ComposeEntry, read_file, warn_of_project_path};
use super::folders::{FolderVolume, RelativeFolders, volume_of_path};
use super::limits::{DEPTH_MAX, SHIPPED_BYTES_MAX, SHIPPED_FILES_MAX};
use super::mirrors::ProjectMirrors;
use super::modes::mode;
use super::project::group_name;
use super::relative::{FolderFiles, RelativeFile, RelativeMounts};
use super::secrets::{external_item, secret_template};
use super::volumes::{volume_device, volume_name};
use super::{ComposeInput, literal};

/// Files that only keep an empty folder in a repository.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

const NOT_TEXT: &str = "a job can include only UTF-8 text";

const CHANGING: &str = "changed while it was read: stop the program that writes to it, and try again";
const KEPT_FILES: &str =
    "; its files replace only those that nobody has changed there, and `revoada job status` names the others";
const FREE_TO_MOVE: &str = "; `:ro` keeps a service free to move";
const BOUND: &str = "; `:ro` keeps a service free to move, if the files fit into the job";

/// The way of the files of relative folders that are volumes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WrittenFolders {
    /// Those that fit travel in the job.
    InJob,
    /// All are streamed, which leaves the job's room to other files.
    Streamed,
}

/// The definitions that the services of a project share.
pub struct ProjectStorage<'a> {
    input: ComposeInput<'a>,
    project: &'a str,
    variables: &'a StringMap,
    /// The name of each declared volume.
    volumes: BTreeMap<&'a str, String>,
    /// Those of them that have `driver_opts`.
    devices: BTreeMap<&'a str, VolumeDevice<'a>>,
    /// Those that are mirrored.
    mirrors: ProjectMirrors,
    folders: RelativeFolders<'a>,
    configs: ComposeField<'a>,
    secrets: ComposeField<'a>,
    written_folders: WrittenFolders,
    relative: RelativeMounts,
    shipped_bytes: usize,
    shipped_files: usize,
}

impl<'a> ProjectStorage<'a> {
    /// Reads the definitions at the top of a file.
    pub fn new(
        input: ComposeInput<'a>,
        project: &'a str,
        variables: &'a StringMap,
        written_folders: WrittenFolders,
        top: &ComposeSection<'a>,
    ) -> Self {
        let (mut volumes, mut devices, mut mirrors) = (BTreeMap::new(), BTreeMap::new(), ProjectMirrors::default());
        mirrors.read_default(&top.field.child("x-revoada"));
        for (key, field) in top.get("volumes").entries() {
            let name = volume_name(project, key, &field.section());
            match volume_device(&field) {
                Some(device) => drop(devices.insert(key, device)),
                None => mirrors.read(&name, &field.child("x-revoada")),
            }
            volumes.insert(key, name);
        }
        Self {
            input,
            project,
            variables,
            volumes,
            devices,
            mirrors,
            folders: RelativeFolders::new(project, input.cluster),
            configs: top.get("configs"),
            secrets: top.get("secrets"),
            written_folders,
            relative: RelativeMounts::default(),
            shipped_bytes: 0,
            shipped_files: 0,
        }
    }

    /// Reads the `volumes` of a service. All services are read before any is translated, because their folders may overlap.
    pub fn read_volumes(&mut self, service: &ComposeSection<'a>) -> Vec<ListedMount<'a>> {
        let read = |item: ComposeField<'a>| {
            let entry = if item.value.is_object() {
                MountEntry::long(&item)
            } else {
                MountEntry::short(&item)
            };
            if let Some(entry) = &entry {
                entry.warn_of_unused_options(&item);
            }
            entry.map(|entry| ListedMount { item, entry })
        };
        let mut mounts: Vec<_> = service.get("volumes").items().into_iter().filter_map(read).collect();
        let mut targets = BTreeSet::new();
        mounts.reverse();
        mounts.retain(|ListedMount { item, entry }| {
            let is_last = targets.insert(Path::new(entry.target));
            if !is_last {
                item.warn(format!(
                    "has no effect: a later entry has the target {} too",
                    entry.target
                ));
            }
            is_last
        });
        mounts.reverse();
        for ListedMount { entry, .. } in mounts.iter().filter(|mount| mount.entry.is_relative()) {
            if !matches!(self.input.files.read(entry.source, true), Ok(ComposeEntry::File { .. })) {
                self.folders.add(entry.source, !entry.read_only);
            }
        }
        mounts
    }

    /// Passes each file and each folder at or below `source` to `take`.
    fn ship(
        &mut self,
        source: &str,
        below: &str,
        found: &ComposeEntry,
        take: &mut dyn FnMut(ShippedEntry<'_>),
    ) -> Result<(), String> {
        take(ShippedEntry { source, below, found });
        match found {
            ComposeEntry::File { bytes, .. } => self.spend(bytes.len()),
            ComposeEntry::Missing => Ok(()),
            ComposeEntry::Folder { .. } if below.matches('/').count() >= DEPTH_MAX => {
                Err(format!("{source} is more than {DEPTH_MAX} folders deep"))
            }
            ComposeEntry::Folder { names, .. } => {
                self.spend(0)?;
                for name in names {
                    let source = format!("{}/{name}", source.trim_end_matches('/'));
                    let found = self.input.files.read(&source, false);
                    let found = found.map_err(|error| format!("cannot put {source} into the job: {error}"))?;
                    self.ship(&source, &format!("{below}/{name}"), &found, take)?;
                }
                Ok(())
            }
        }
    }

    /// Reads a folder for the volume option `files`. `is_global` says that no import could fill all volumes of its service.
    /// Returns the reason if it has to be streamed, and then nothing counts against the limits.
    fn files_of(&mut self, source: &str, volume: &FolderVolume, is_global: bool) -> Result<FolderFiles<'a>, String> {
        if self.written_folders == WrittenFolders::Streamed && !is_global {
            return Err("the job has no room for its files".to_owned());
        }
        let (reader, spent) = (self.input.files, (self.shipped_bytes, self.shipped_files));
        let (is_shared, is_whole) = (self.folders.is_shared(source), volume.subpath.is_empty());
        let read = |storage: &mut Self| -> Result<FolderFiles<'a>, String> {
            (storage.shipped_bytes, storage.shipped_files) = spent;
            let mut files = FolderFiles::new(reader.folder(), is_shared, is_whole);
            let found = reader.read(source, true);
            let found = found.map_err(|error| format!("cannot put {source} into the job: {error}"))?;
            storage.ship(source, "", &found, &mut |entry| files.add(entry))?;
            Ok(files)
        };
        let files = match (read(self), read(self)) {
            (Ok(files), _) if files.has_database && !is_global => Err("it holds a database".to_owned()),
            (Ok(files), Ok(again)) if files == again => return Ok(files),
            (Ok(_), _) => Err(CHANGING.to_owned()),
            (Err(why), _) => Err(why),
        };
        (self.shipped_bytes, self.shipped_files) = spent;
        files
    }

    /// Completes the job of the project, and returns the relative mounts that its services write.
    pub fn finish(mut self, job: &mut Value) -> RelativeMounts {
        self.relative.project = self.input.files.folder().to_owned();
        self.relative.finish(job, &mut self.mirrors, self.input.cluster);
        self.relative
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

/// An entry of `volumes`, with its place in the file.
pub struct ListedMount<'a> {
    item: ComposeField<'a>,
    entry: MountEntry<'a>,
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
    /// `create_host_path` is false.
    must_exist: bool,
    tmpfs_bytes: Option<u64>,
    tmpfs_mode: Option<u32>,
}

impl<'a> MountEntry<'a> {
    fn is_relative(&self) -> bool {
        self.kind == "bind" && !self.source.is_empty() && !self.source.starts_with(['/', '~'])
    }

    /// Warns of the options that belong to another kind of mount.
    fn warn_of_unused_options(&self, item: &ComposeField<'_>) {
        let is_of_node = self.kind == "bind" && !self.is_relative();
        // Copies and volumes are private, and SELinux lets containers use them.
        let is_unused = |option: &&&str| !is_of_node && !matches!(**option, "z" | "Z" | "private" | "rprivate");
        for option in self.options.iter().filter(is_unused) {
            item.warn(format!(
                "the propagation {option} has no effect: it applies only to a path of the node"
            ));
        }
        if self.no_copy && self.kind != "volume" {
            item.warn("nocopy has no effect: it applies only to a volume");
        }
        if self.kind != "tmpfs" && (self.tmpfs_bytes.is_some() || self.tmpfs_mode.is_some()) {
            item.child("tmpfs").warn("has no effect: the type is not tmpfs");
        }
    }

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
        let recursive = bind.get("recursive");
        if !matches!(recursive.text(), None | Some("enabled" | "writable")) {
            recursive.refuse("is not supported: a mount includes the mounts below it; mount the folders one by one");
        }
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
            must_exist: bind.get("create_host_path").flag() == Some(false),
            tmpfs_bytes: tmpfs.get("size").size_bytes(),
            tmpfs_mode: mode(&tmpfs.get("mode")),
        };
        kind.and(target).map(|_| entry)
    }
}

/// The mounts of a service, and the files behind them.
#[derive(Default)]
pub struct ServiceMounts {
    mounts: Vec<Value>,
    /// Bind mounts of the node's paths, in the form in which engines create a missing folder.
    binds: Vec<String>,
    templates: Vec<Value>,
    secrets: StringMap,
    /// The service runs on every node.
    is_global: bool,
}

impl ServiceMounts {
    /// Reads the keys of the service `name`, whose secrets go into the variable `secrets_path`.
    pub fn read(
        storage: &mut ProjectStorage<'_>,
        service: &ComposeSection<'_>,
        volumes: &[ListedMount<'_>],
        name: &str,
        secrets_path: &str,
    ) -> Self {
        let mut all = Self {
            is_global: service.field.value["deploy"]["mode"] == "global",
            ..Self::default()
        };
        for ListedMount { item, entry } in volumes {
            all.add_mount(storage, name, item, entry)
                .unwrap_or_else(|why| item.refuse(why));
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
    pub fn add_to(mut self, task: &mut Value) -> Option<StringMap> {
        // A config or a secret wins over earlier mounts of its target.
        let mut targets = BTreeSet::new();
        let mut is_last = |target: Option<&str>| targets.insert(PathBuf::from(target.unwrap_or_default()));
        self.mounts.reverse();
        self.mounts.retain(|mount| is_last(mount["target"].as_str()));
        self.mounts.reverse();
        self.binds.retain(|bind| is_last(bind.split(':').nth(1)));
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
        if entry.kind == "bind" && source.starts_with('/') {
            let remedy = "write a relative path to send its files with the job";
            warn_of_project_path(storage.input.files, item, source, remedy);
        }
        match entry.kind {
            "tmpfs" => self.mounts.push(tmpfs_mount(entry)),
            "volume" if let Some(&device) = storage.devices.get(source) => {
                self.mounts.push(device_mount(storage, item, entry, device)?);
            }
            "volume" => {
                let name = match source {
                    // Each replica has its own, and keeps it over updates.
                    "" => volume_of_path(storage.project, service, target) + "_${NOMAD_ALLOC_INDEX}",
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
            "bind" if entry.is_relative() => self.add_relative(storage, service, item, entry)?,
            "bind" if entry.must_exist => self.mounts.push(existing_node_bind(storage, item, entry)?),
            "bind" => self.binds.push(node_bind(storage, entry)?),
            other => return Err(format!("the type {other:?} is not supported")),
        }
        Ok(())
    }

    fn add_relative(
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
        let (found, path) = (
            storage.input.files.read(source, true),
            storage.input.files.folder().join(source),
        );
        let is_missing = matches!(found, Ok(ComposeEntry::Missing));
        // A folder that this user cannot read may be in its volume already.
        if is_missing || path.is_dir() {
            let is_placeholder = |name: &String| PLACEHOLDERS.contains(&name.as_str());
            let is_empty = is_missing
                || matches!(&found, Ok(ComposeEntry::Folder { names, .. }) if names.iter().all(is_placeholder));
            let volume = storage.folders.volume_of(source, is_empty || !read_only);
            if entry.must_exist && is_missing && !volume.as_ref().is_some_and(|one| one.exists) {
                return Err(format!("{source} does not exist, and create_host_path is false"));
            }
            if let Some(warning) = storage.folders.separation(source, volume.as_ref()) {
                item.warn(warning);
            }
            if let Some(volume) = volume {
                return self.add_folder_volume(storage, item, entry, &volume, is_empty);
            }
        }
        let advice = match read_only || path.is_dir() {
            true => "",
            false => "; a file that a service writes may be larger if you mount its folder",
        };
        let found = found.map_err(|error| format!("cannot put {source} into the job: {error}{advice}"))?;
        let place = format!("{COPY_SOURCE}{}", self.mounts.len());
        let mut copy = BindCopy::new(&place);
        let shipped = storage.ship(source, "", &found, &mut |entry| copy.add(entry));
        shipped.map_err(|why| format!("{why}{advice}"))?;
        if !copy.has_files() {
            return Err(format!(
                "{source} has no file that can be copied: use a named volume, or an absolute path on the nodes"
            ));
        }
        if let (ComposeEntry::File { bytes, mode }, false) = (found, read_only) {
            storage.relative.files.push(RelativeFile {
                source: source.to_owned(),
                path,
                task: group_name(service),
                target: literal(target),
                content: bytes,
                mode: mode | 0o400,
            });
        }
        self.mounts.push(copy.mount(target, read_only));
        self.templates.extend(copy.templates);
        Ok(())
    }

    /// Mounts the volume of a relative folder.
    fn add_folder_volume(
        &mut self,
        storage: &mut ProjectStorage<'_>,
        item: &ComposeField<'_>,
        entry: &MountEntry<'_>,
        volume: &FolderVolume,
        is_empty: bool,
    ) -> Result<(), String> {
        let (source, name) = (entry.source, &volume.name);
        let mut options = json!({DEPLOYED_OPTION: true});
        let mut place = format!("the named volume {name} on the node");
        if !volume.subpath.is_empty() {
            options["subpath"] = literal(&volume.subpath).into();
            place = format!("the folder {} of {place}", volume.subpath);
        }
        if !entry.read_only {
            options["chown"] = true.into();
        }
        let content = (!is_empty).then(|| storage.files_of(source, volume, self.is_global));
        let is_streamed = matches!(content, Some(Err(_)));
        let (start, rest) = match content {
            None => (format!("{source} is missing or empty, so it becomes {place}"), ""),
            Some(Err(why)) if why == CHANGING => return Err(format!("{source} {why}")),
            Some(Err(why)) if self.is_global && !volume.exists => {
                return Err(format!(
                    "the files of a global service have to travel in the job: {why}"
                ));
            }
            Some(Err(_)) if volume.exists => (format!("{source} stays {place}, which gets its files only once"), ""),
            Some(Err(_)) => (
                format!("{source} becomes {place}, which gets its files only once"),
                BOUND,
            ),
            Some(Ok(read)) => {
                if let Some(opened) = read.opened {
                    item.warn(format!(
                        "the mode of {opened} becomes readable by all, because services with different users may share its \
                         volume; mount the file by itself to keep its mode"
                    ));
                }
                options["files"] = read.files.into();
                match volume.exists {
                    true => (format!("{source} stays {place}"), KEPT_FILES),
                    false => (
                        format!("{source} becomes {place}, which starts with its files"),
                        FREE_TO_MOVE,
                    ),
                }
            }
        };
        item.warn(start + rest);
        let folder = storage.relative.folders.entry(name.clone()).or_default();
        (folder.source, folder.path) = (volume.root.clone(), storage.input.files.folder().join(&volume.root));
        folder.is_written |= !entry.read_only;
        folder.has_content |= !is_empty;
        folder.is_streamed |= is_streamed;
        self.mounts.push(json!({
            "type": "volume", "source": name, "target": literal(entry.target), "readonly": entry.read_only,
            "volume_options": [options],
        }));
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
                let content = storage.content(&storage.configs.child(source))?;
                storage.spend(content.len())?;
                (literal_template(&content, &copy, permissions), copy, "")
            }
            Some(path) => {
                let copy = format!("secrets/secret-{number}");
                let definition = storage.secrets.child(source);
                let action = match external_item(source, &definition) {
                    Some(item) => {
                        self.secrets.insert(item.clone(), String::new());
                        secret_template(path, &item)
                    }
                    None => self.keep_secret(path, source, storage.content(&definition)?)?,
                };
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
        Ok(secret_template(path, name))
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

fn node_path(storage: &ProjectStorage<'_>, source: &str) -> Result<String, String> {
    match (source.strip_prefix('~'), storage.variables.get("HOME")) {
        (None, _) => Ok(source.to_owned()),
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => Ok(format!("{home}{rest}")),
        (Some(_), _) => Err(format!("cannot expand {source}: write an absolute path")),
    }
}

/// Returns the `mount` block for a path of the node. A task does not start if that path is missing.
fn existing_node_bind(
    storage: &ProjectStorage<'_>,
    item: &ComposeField<'_>,
    entry: &MountEntry<'_>,
) -> Result<Value, String> {
    let (source, target) = (literal(&node_path(storage, entry.source)?), literal(entry.target));
    let mut mount = json!({"type": "bind", "source": source, "target": target, "readonly": entry.read_only});
    for option in &entry.options {
        match *option {
            "z" | "Z" => {
                item.warn("bind.selinux has no effect if create_host_path is false: label the path on the nodes")
            }
            propagation => mount["bind_options"] = json!([{"propagation": propagation}]),
        }
    }
    Ok(mount)
}

/// Returns the `mount` block for a volume with `driver_opts`. As with Docker, the folder of a bind is never created.
fn device_mount(
    storage: &ProjectStorage<'_>,
    item: &ComposeField<'_>,
    entry: &MountEntry<'_>,
    device: VolumeDevice<'_>,
) -> Result<Value, String> {
    let (name, read_only) = (&storage.volumes[entry.source], entry.read_only || device.is_read_only());
    if storage.input.cluster.volumes.contains(name) {
        item.warn(format!(
            "has driver_opts, so it does not have the files of the cluster's volume {name}; `revoada volume export` reads \
             those, and they stay until you delete them"
        ));
    }
    if device.share_type.is_some() {
        return Ok(device.share_mount(name, entry.target, read_only, entry.no_copy));
    }
    let remedy = "mount a relative path instead to send its files with the job";
    warn_of_project_path(storage.input.files, item, device.device, remedy);
    let bind = MountEntry {
        source: device.device,
        target: entry.target,
        read_only,
        options: device.propagation().into_iter().collect(),
        ..MountEntry::default()
    };
    existing_node_bind(storage, item, &bind)
}

/// Returns `SOURCE:TARGET[:OPTIONS]` for a path of the node, which is created if it is missing.
fn node_bind(storage: &ProjectStorage<'_>, entry: &MountEntry<'_>) -> Result<String, String> {
    let source = node_path(storage, entry.source)?;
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
