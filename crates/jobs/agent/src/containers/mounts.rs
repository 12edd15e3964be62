//! The mounts of a container.
//!
//! The engine follows links with its own rights, and tasks can make links. So a source in the allocation's folder is opened
//! step by step without following any. If another task could swap a step before the engine gets there, the opened file is
//! mounted in the agent's own folder, and the engine gets that path. Rejected: a check alone, which a sidecar wins by trying
//! often.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Component, Path, PathBuf};

use revoada_scheduler::{SHARE_MOUNT, TIME_ZONE_FOLDER, TaskSpec, is_volume_name, keeps_image_volumes};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::mount::{MountFlags, UnmountFlags};

use super::arguments::{EngineFlags, submitted};
use super::options::ContainerOptions;
use super::shares::ShareMount;
use super::subpaths::{self, OpenedSubpath};
use super::volume_files::VolumeContent;
use crate::driver::{NetworkFile, WantedVolume};
use crate::task::TaskContext;

/// The most mounts that a task may ask for.
const MOUNTS_MAX: usize = 256;
/// The folder with a task's pinned sources, among the agent's files about it.
const PIN_FOLDER: &str = "mounts";
/// The volume driver that both engines use by default.
pub(super) const LOCAL_DRIVER: &str = "local";
/// The propagation modes of a bind mount.
const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];
/// The characters that no path in a `--mount` flag may have.
const MOUNT_FLAG_SEPARATORS: [char; 4] = [',', '"', '\n', '\r'];

/// The origin of a mount.
#[derive(Debug, Clone, PartialEq)]
enum MountSource {
    /// A path of the machine.
    Machine(PathBuf),
    /// A path relative to the task's folder.
    Relative(PathBuf),
    /// A named volume; an anonymous one without a name.
    Volume(Option<String>),
    /// Memory.
    Memory,
    /// A network share, whose flag [`TaskShares`](super::shares::TaskShares) adds.
    Share,
}

/// A mount, as the job asks for it.
#[derive(Debug, Clone, PartialEq)]
struct ContainerMount {
    source: MountSource,
    target: String,
    read_only: bool,
    /// A missing source is created as a folder.
    creates: bool,
    /// The folder of the machine below which no link is followed on the way to the source.
    beneath: Option<PathBuf>,
    /// Further options, in the engine's words.
    options: Vec<String>,
    content: VolumeContent,
}

impl ContainerMount {
    fn new(source: MountSource, target: &str, read_only: bool) -> Self {
        Self {
            source,
            target: target.to_owned(),
            read_only,
            creates: false,
            beneath: None,
            options: Vec::new(),
            content: VolumeContent::default(),
        }
    }

    /// Reads an item of `volumes`. With a `volume_driver`, a source that is no path names a volume, as in Nomad.
    fn parse_volume(text: &str, driver: Option<&str>) -> Result<Self, String> {
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [source, target] if !source.is_empty() => (source, target, ""),
            [source, target, options] if !source.is_empty() => (source, target, options),
            _ => {
                return Err(format!(
                    "the volume {text:?} is not SOURCE:TARGET or SOURCE:TARGET:OPTIONS"
                ));
            }
        };
        let source = match driver.filter(|_| is_volume_name(source)) {
            None => bind_source(source),
            Some(LOCAL_DRIVER) => MountSource::Volume(Some(source.to_owned())),
            Some(driver) => {
                return Err(format!(
                    "the volume {text:?} has the volume_driver {driver:?}, which is not supported; mount the storage on the \
                     node, and declare it as a host volume"
                ));
            }
        };
        let mut mount = Self::new(source, target, false);
        mount.creates = true;
        let is_machine = matches!(mount.source, MountSource::Machine(_));
        for option in options.split(',') {
            match option {
                "ro" => mount.read_only = true,
                "" | "rw" | "cached" | "consistent" | "delegated" | "nocopy" => {}
                "z" | "Z" | "private" | "rprivate" if !is_machine => {}
                _ if is_machine => mount.options.push(option.to_owned()),
                _ => return Err(format!("the volume {text:?} has the option {option:?}; use ro or rw")),
            }
        }
        Ok(mount)
    }

    /// Reads a `mount` block.
    fn parse_block(block: ContainerOptions<'_>) -> Result<Self, String> {
        let target = block.text("target")?.ok_or("a mount needs a target")?;
        let source = match (block.text("type")?.as_deref(), block.text("source")?) {
            (None | Some("volume"), name) => MountSource::Volume(name),
            (Some("tmpfs"), _) => MountSource::Memory,
            (Some(SHARE_MOUNT), _) => ShareMount::parse(block).map(|_| MountSource::Share)?,
            (Some("bind"), Some(path)) => bind_source(&path),
            _ => {
                return Err(format!(
                    "the mount at {target:?} must be a volume, a tmpfs, or a bind with a source"
                ));
            }
        };
        let mut mount = Self::new(source, &target, block.flag("readonly")?);
        let name = match mount.source {
            MountSource::Machine(_) | MountSource::Relative(_) => "bind_options",
            MountSource::Volume(_) => "volume_options",
            MountSource::Memory => "tmpfs_options",
            MountSource::Share => return Ok(mount),
        };
        if let Some(options) = block.block(name)? {
            mount.read_options(options)?;
        }
        Ok(mount)
    }

    fn read_options(&mut self, options: ContainerOptions<'_>) -> Result<(), String> {
        match self.source {
            MountSource::Relative(_) | MountSource::Share => {}
            MountSource::Machine(_) => {
                self.creates = options.flag("create_host_path")?;
                self.beneath = options.text("beneath")?.map(PathBuf::from);
                match options.text("propagation")? {
                    Some(mode) if !PROPAGATIONS.contains(&&*mode) => {
                        return Err(format!(
                            "the propagation {mode:?} is not one of {}",
                            PROPAGATIONS.join(", ")
                        ));
                    }
                    mode => self.options.extend(mode),
                }
            }
            MountSource::Volume(_) => {
                self.content = VolumeContent::parse(options)?;
                self.options
                    .extend(options.flag("no_copy")?.then(|| "nocopy".to_owned()));
                if let Some(driver) = options.block("driver_config")?
                    && (driver.text("name")?.is_some_and(|name| name != LOCAL_DRIVER)
                        || !driver.pairs("options")?.is_empty())
                {
                    return Err(format!(
                        "the volume at {:?} has a driver_config, which is not supported; mount the storage on the node, and \
                         declare it as a host volume",
                        self.target
                    ));
                }
            }
            MountSource::Memory => {
                let (size, mode) = (options.number("size")?, options.number("mode")?);
                self.options.extend(size.map(|size| format!("size={size}")));
                self.options.extend(mode.map(|mode| format!("mode={mode:o}")));
            }
        }
        Ok(())
    }

    /// Reads an item of `tmpfs`, which is `TARGET` or `TARGET:OPTIONS`.
    fn parse_tmpfs(text: &str) -> Result<Self, String> {
        let (target, options) = text.split_once(':').unwrap_or((text, ""));
        let mut mount = Self::new(MountSource::Memory, target, false);
        for option in options.split(',').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let known = "ro rw exec noexec suid nosuid nodev noatime size mode uid gid nr_inodes";
            if !known.split(' ').any(|word| word == name)
                || !value.chars().all(|c| c.is_ascii_alphanumeric() || c == '%')
            {
                return Err(format!(
                    "the tmpfs {text:?} has the option {option:?}, which is not supported"
                ));
            }
            mount.options.push(option.to_owned());
        }
        Ok(mount)
    }

    /// Adds its flag. `source` is the path on the machine, or the engine's name of the volume.
    fn add_flag(mut self, source: &str, flags: &mut EngineFlags) -> Result<(), String> {
        let target = &self.target;
        if !target.starts_with('/') || target.contains(char::is_control) {
            return Err(format!("the mount target {target:?} must be an absolute path"));
        }
        let has = |letters: &[char]| source.contains(letters) || target.contains(letters);
        let is_bind = source.starts_with('/');
        // With `--volume`, Docker would create the folder of a mirrored volume that is not mounted.
        let is_mirrored = is_bind && matches!(self.source, MountSource::Volume(_));
        if has(&[':']) || self.source == MountSource::Volume(None) || is_mirrored {
            // Colons separate the fields of `--volume`, and commas those of `--mount`.
            if has(&MOUNT_FLAG_SEPARATORS) || self.source == MountSource::Memory {
                return Err(format!(
                    "the engine cannot mount {source:?} at {target:?}; use paths without colons, commas and quotes"
                ));
            }
            let kind = if is_bind { "bind" } else { "volume" };
            let mut fields = vec![format!("type={kind}"), format!("target={target}")];
            fields.extend((!source.is_empty()).then(|| format!("source={source}")));
            fields.extend(self.read_only.then(|| "readonly".to_owned()));
            let modes = self.options.iter().filter(|mode| PROPAGATIONS.contains(&mode.as_str()));
            fields.extend(modes.map(|mode| format!("bind-propagation={mode}")));
            flags.set("mount", &fields.join(","));
            return Ok(());
        }
        self.options.extend(self.read_only.then(|| "ro".to_owned()));
        let options = self.options.join(",");
        let fields: Vec<&str> = [source, target, &options]
            .into_iter()
            .filter(|field| !field.is_empty())
            .collect();
        let flag = if self.source == MountSource::Memory {
            "tmpfs"
        } else {
            "volume"
        };
        flags.set(flag, &fields.join(":"));
        Ok(())
    }
}

fn bind_source(path: &str) -> MountSource {
    if path.starts_with('/') {
        MountSource::Machine(path.into())
    } else {
        MountSource::Relative(path.into())
    }
}

/// Reads the mounts of a task's options, each by itself.
fn requested(options: ContainerOptions<'_>) -> Result<Vec<Result<ContainerMount, String>>, String> {
    let mut mounts = Vec::new();
    let driver = options.text("volume_driver")?;
    mounts.extend(
        options
            .list("volumes")?
            .iter()
            .map(|text| ContainerMount::parse_volume(text, driver.as_deref())),
    );
    let blocks = [options.blocks("mount")?, options.blocks("mounts")?].concat();
    mounts.extend(blocks.into_iter().map(ContainerMount::parse_block));
    mounts.extend(
        options
            .list("tmpfs")?
            .iter()
            .map(|text| ContainerMount::parse_tmpfs(text)),
    );
    if mounts.len() > MOUNTS_MAX {
        return Err(format!("a task may have at most {MOUNTS_MAX} mounts"));
    }
    Ok(mounts)
}

/// Returns the reasons why mounts of these options cannot be read.
pub(super) fn option_errors(options: ContainerOptions<'_>) -> Vec<String> {
    match requested(options) {
        Ok(mounts) => mounts.into_iter().filter_map(Result::err).collect(),
        Err(error) => vec![error],
    }
}

/// Returns all mounts of a task: those of its options, its volumes, and its folders unless another mount takes their place.
fn all_mounts(task: &TaskContext) -> Result<Vec<ContainerMount>, String> {
    let mut mounts = Vec::new();
    let written = requested(submitted(task))?;
    for (index, mount) in requested(ContainerOptions(&task.spec.config))?.into_iter().enumerate() {
        let mount = mount?;
        if let MountSource::Machine(path) = &mount.source
            && !matches!(
                written.get(index),
                Some(Ok(ContainerMount {
                    source: MountSource::Machine(_),
                    ..
                }))
            )
        {
            return Err(format!(
                "the mount source {path:?} becomes a host path only through ${{…}}; write a path relative to the \
                 task's folder, such as local/data, or begin it with a slash, which needs the host access permission"
            ));
        }
        mounts.push(mount);
    }
    for mount in &task.spec.volume_mounts {
        let name = task.interpolate(&mount.volume);
        let request = task.of.group.volumes.get(&name);
        let request = request.ok_or_else(|| format!("the group has no volume {name:?}"))?;
        let mut source = request.source.clone();
        if request.per_alloc {
            source = format!("{source}[{}]", task.of.allocation.index);
        }
        let volume = task.of.settings.volumes.get(&source);
        let volume = volume.ok_or_else(|| format!("this node's configuration has no host volume {source:?}"))?;
        let target = Path::new("/").join(task.interpolate(&mount.destination));
        let read_only = mount.read_only || request.read_only || volume.read_only;
        let source = MountSource::Machine(volume.path.clone().into());
        mounts.push(ContainerMount::new(source, &target.to_string_lossy(), read_only));
    }
    for (source, target) in [("../alloc", "/alloc"), ("local", "/local"), ("secrets", "/secrets")] {
        if !mounts.iter().any(|mount| Path::new(&mount.target) == Path::new(target)) {
            mounts.push(ContainerMount::new(MountSource::Relative(source.into()), target, false));
        }
    }
    Ok(mounts)
}

/// Returns those of an image's volumes that a service of a Compose file keeps over restarts and updates, as Docker Compose
/// does. Other tasks get empty ones at each start, as in Nomad and Kubernetes.
pub(super) fn kept_folders(task: &TaskContext, declared: &[String]) -> Result<Vec<String>, String> {
    if !keeps_image_volumes(&task.of.version.job, &task.of.group) {
        return Ok(Vec::new());
    }
    let mut taken: Vec<PathBuf> = all_mounts(task)?.into_iter().map(|mount| mount.target.into()).collect();
    let is_plain = |folder: &&String| folder.starts_with('/') && !folder.contains(|c: char| c == ':' || c.is_control());
    let mut kept = Vec::new();
    for folder in declared.iter().filter(is_plain).take(MOUNTS_MAX) {
        if !taken.iter().any(|target| target == Path::new(folder)) {
            taken.push(folder.into());
            kept.push(folder.clone());
        }
    }
    Ok(kept)
}

/// Returns the paths at which a task has mounts.
pub(super) fn targets(task: &TaskContext) -> Result<Vec<PathBuf>, String> {
    Ok(all_mounts(task)?.into_iter().map(|mount| mount.target.into()).collect())
}

/// Returns true if the engine can bind a folder in the place of a task's volume.
pub(crate) fn can_bind(task: &TaskContext, folder: &Path) -> bool {
    let is_plain = |path: &Path| path.to_str().is_some_and(|text| !text.contains(MOUNT_FLAG_SEPARATORS));
    is_plain(folder) && targets(task).is_ok_and(|targets| targets.iter().all(|target| is_plain(target)))
}

/// Returns the names of the volumes that a task mounts.
pub(super) fn named_volumes(task: &TaskContext) -> Result<Vec<String>, String> {
    let name = |mount: ContainerMount| match mount.source {
        MountSource::Volume(name) => name,
        _ => None,
    };
    Ok(all_mounts(task)?.into_iter().filter_map(name).collect())
}

/// A mount of a named volume with a `subpath` or with `files`.
pub(super) struct PreparedVolume {
    pub name: String,
    pub target: String,
    pub read_only: bool,
    pub content: VolumeContent,
}

/// Returns the mounts of a task whose volumes the agent has to prepare. [`add_flags`] leaves out those with a `subpath`.
pub(super) fn prepared_volumes(task: &TaskContext) -> Result<Vec<PreparedVolume>, String> {
    let prepared = |mount: ContainerMount| match mount.source {
        MountSource::Volume(Some(name)) => Ok(PreparedVolume {
            name,
            target: mount.target,
            read_only: mount.read_only,
            content: mount.content,
        }),
        _ => Err(format!(
            "the volume at {:?} needs a source to have a subpath or files",
            mount.target
        )),
    };
    let mounts = all_mounts(task)?.into_iter();
    mounts.filter(|mount| !mount.content.is_empty()).map(prepared).collect()
}

/// Mounts an open folder among the agent's files about a task until that has started, and returns its path there. It blocks.
pub(super) fn pin_folder(task: &TaskContext, folder: &OwnedFd, pin_name: &str) -> io::Result<PathBuf> {
    let place = super::task_files(task).join(PIN_FOLDER).join(pin_name);
    pin(folder, FileType::Directory, &place).map(|()| place)
}

/// The same for a subpath, which may be a file.
pub(super) fn pin_subpath(task: &TaskContext, opened: &OpenedSubpath, pin_name: &str) -> io::Result<PathBuf> {
    let place = super::task_files(task).join(PIN_FOLDER).join(pin_name);
    pin(&opened.file, opened.kind, &place).map(|()| place)
}

/// Returns the path that the engine gets for a host path that must not leave the folder `root`. It blocks.
fn resolve_beneath(task: &TaskContext, path: &Path, root: &Path, creates: bool, pin_name: &str) -> io::Result<PathBuf> {
    if creates {
        std::fs::create_dir_all(root)?;
    }
    let opened = subpaths::open(root, path.strip_prefix(root).map_err(io::Error::other)?, true)?;
    match pin_subpath(task, &opened, pin_name) {
        // A node without root may not mount. It can only check the path before the engine follows it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(path.to_owned()),
        pinned => pinned,
    }
}

/// Adds the flags of a task's mounts, and creates missing sources. `files` are those of its shared network, and
/// `volumes` has the engine's names of its volumes, or their folders. `replaced` has the paths that take the place of relative sources. It blocks.
pub(super) fn add_flags(
    task: &TaskContext,
    is_podman: bool,
    files: Vec<NetworkFile>,
    volumes: &BTreeMap<WantedVolume, String>,
    replaced: &BTreeMap<PathBuf, PathBuf>,
    flags: &mut EngineFlags,
) -> Result<(), String> {
    for (volume, source) in volumes {
        if let WantedVolume::OfImage(folder) = volume {
            ContainerMount::new(MountSource::Volume(Some(source.clone())), folder, false).add_flag(source, flags)?;
        }
    }
    let mut mounts = all_mounts(task)?;
    for NetworkFile { source, target } in files {
        if !mounts.iter().any(|mount| mount.target == target) {
            let mut mount = ContainerMount::new(MountSource::Machine(source), target, false);
            mount.options.push("z".to_owned());
            mounts.push(mount);
        }
    }
    for (index, mut mount) in mounts.into_iter().enumerate() {
        if let MountSource::Relative(path) = &mount.source
            && let Some(options) = super::memory_volumes::provide(task, path)?
        {
            (mount.source, mount.options) = (MountSource::Memory, options);
        }
        if is_podman && mount.source == MountSource::Memory {
            adapt_tmpfs(
                &mut mount,
                &super::task_files(task).join(PIN_FOLDER).join(index.to_string()),
            );
        }
        // Users without host access choose these names, so the node creates none of them.
        if let MountSource::Machine(path) = &mount.source
            && path.parent().is_some_and(|parent| parent.starts_with(TIME_ZONE_FOLDER))
        {
            mount.creates = false;
        }
        let source = match &mount.source {
            MountSource::Volume(_) if mount.content.has_subpath() => continue,
            MountSource::Share => continue,
            MountSource::Machine(path) if let Some(root) = &mount.beneath => {
                let resolved = resolve_beneath(task, path, root, mount.creates, &index.to_string());
                resolved.map_err(|error| format!("cannot mount the host path {path:?}: {error}"))?
            }
            MountSource::Machine(path) => {
                let mut found = std::fs::metadata(path).map(drop);
                if mount.creates && found.is_err() {
                    found = std::fs::create_dir_all(path);
                }
                found.map_err(|error| format!("cannot mount the host path {path:?}: {error}"))?;
                path.clone()
            }
            MountSource::Relative(path) => {
                // SELinux lets containers use the files.
                mount.options.push("z".to_owned());
                match replaced.get(path) {
                    Some(place) => place.clone(),
                    None => resolve(task, path, mount.creates, &index.to_string())?,
                }
            }
            MountSource::Volume(Some(name)) => {
                let provided = volumes.get(&WantedVolume::Named(name.clone()));
                provided
                    .ok_or_else(|| format!("no hook has provided the volume {name:?}"))?
                    .into()
            }
            MountSource::Volume(None) | MountSource::Memory => PathBuf::new(),
        };
        mount.add_flag(&source.to_string_lossy(), flags)?;
    }
    Ok(())
}

/// Replaces a tmpfs with options that podman refuses by one that the agent mounts at `place` until the task has started. If the
/// node may not mount, a tmpfs with an owner belongs to the container's user. It blocks.
fn adapt_tmpfs(mount: &mut ContainerMount, place: &Path) {
    let is_owner = |option: &String| option.starts_with("uid=") || option.starts_with("gid=");
    let is_refused = |option: &String| is_owner(option) || option == "noatime" || option.starts_with("nr_inodes=");
    if !mount.options.iter().any(is_refused) {
        return;
    }
    let has = |name: &str| mount.options.iter().any(|option| option == name);
    let (mut flags, read_only) = (MountFlags::NODEV, mount.read_only || has("ro"));
    flags.set(MountFlags::NOEXEC, !has("exec"));
    flags.set(MountFlags::NOSUID, !has("suid"));
    flags.set(MountFlags::NOATIME, has("noatime"));
    let values = mount
        .options
        .iter()
        .map(String::as_str)
        .filter(|option| option.contains('='));
    let values = std::ffi::CString::new(values.collect::<Vec<_>>().join(",")).unwrap_or_default();
    if std::fs::create_dir_all(place).is_ok() && rustix::mount::mount("tmpfs", place, "tmpfs", flags, &*values).is_ok()
    {
        *mount = ContainerMount::new(MountSource::Machine(place.into()), &mount.target, read_only);
        mount.options.push("z".to_owned());
    } else {
        let has_owner = mount.options.iter().any(is_owner);
        mount.options.retain(|option| !is_refused(option));
        mount.options.extend(has_owner.then(|| "U".to_owned()));
    }
}

/// Adds the flag of a bind mount that the agent itself needs.
pub(crate) fn add_own(source: &Path, target: &str, read_only: bool, flags: &mut EngineFlags) -> Result<(), String> {
    ContainerMount::new(MountSource::Machine(source.into()), target, read_only)
        .add_flag(&source.to_string_lossy(), flags)
}

/// Returns a path relative to a task's folder as one below the allocation's; none if it leaves that, or is that itself.
fn below_allocation(task: &str, path: &Path) -> Option<PathBuf> {
    let mut result = PathBuf::from(task);
    for step in path.components() {
        match step {
            Component::Normal(name) => result.push(name),
            Component::CurDir => {}
            Component::ParentDir if result.pop() => {}
            _ => return None,
        }
    }
    Some(result).filter(|result| !result.as_os_str().is_empty())
}

/// Returns the path that the engine gets for a relative source; `pin_name` is unique in the task. It blocks.
pub(super) fn resolve(task: &TaskContext, path: &Path, creates: bool, pin_name: &str) -> Result<PathBuf, String> {
    let folder = task
        .folder
        .strip_prefix(&task.of.folder)
        .unwrap_or(Path::new(&task.spec.name));
    let below = below_allocation(&folder.to_string_lossy(), path)
        .ok_or_else(|| format!("the mount source {path:?} is not inside the allocation's folder"))?;
    let opened = open_without_links(&task.of.folder, &below, creates);
    let (file, kind) = opened.map_err(|error| format!("cannot mount {path:?}: {error}"))?;
    let others = task.of.group.tasks.iter().filter(|other| other.name != task.spec.name);
    let rivals: Vec<_> = others.filter(|other| can_replace(other, &below)).collect();
    if rivals.is_empty() {
        return Ok(task.of.folder.join(below));
    }
    // A restart of all tasks runs a prestart task again, so the order of tasks counts only where the node may not mount.
    let place = super::task_files(task).join(PIN_FOLDER).join(pin_name);
    let Err(error) = pin(&file, kind, &place) else {
        return Ok(place);
    };
    match rivals.iter().find(|other| may_overlap(&task.spec, other)) {
        None => Ok(task.of.folder.join(below)),
        Some(rival) => Err(format!(
            "cannot mount {path:?} safely, because the task {:?} could replace it with a link and this node may not mount \
             ({error}); use the files under /alloc or a named volume, or run the node as root",
            rival.name
        )),
    }
}

fn open_without_links(folder: &Path, below: &Path, creates: bool) -> io::Result<(OwnedFd, FileType)> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let (mut current, mut kind) = (rustix::fs::open(folder, flags, Mode::empty())?, FileType::Directory);
    for name in below {
        if creates && rustix::fs::mkdirat(&current, name, Mode::RWXU).is_ok() {
            // The container's user is unknown, and the task's own folders are as open.
            let open = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let made = rustix::fs::openat(&current, name, open, Mode::empty())?;
            rustix::fs::fchmod(made, Mode::from_raw_mode(0o777))?;
        }
        current = rustix::fs::openat(&current, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
        kind = FileType::from_raw_mode(rustix::fs::fstat(&current)?.st_mode);
        if kind == FileType::Symlink {
            return Err(io::Error::other(format!("{name:?} is a symbolic link")));
        }
    }
    Ok((current, kind))
}

/// Returns true if two tasks of a group can run at the same time.
fn may_overlap(one: &TaskSpec, other: &TaskSpec) -> bool {
    let waits_for = |later: &TaskSpec, first: &TaskSpec| {
        let is_prestart = |task: &TaskSpec| task.lifecycle.as_ref().is_some_and(|life| life.hook == "prestart");
        is_prestart(first) && first.lifecycle.as_ref().is_some_and(|life| !life.sidecar) && !is_prestart(later)
    };
    !waits_for(one, other) && !waits_for(other, one)
}

/// Returns true if a task can write in one of the folders above a path, which is relative to the allocation's.
fn can_replace(task: &TaskSpec, path: &Path) -> bool {
    let is_above = |folder: &Path| path != folder && path.starts_with(folder);
    // No task can write in the allocation's folder itself, and a variable may stand for any other.
    let is_deep = path.iter().count() > 1;
    let reaches = |mount: Result<ContainerMount, String>| match mount.map(|mount| mount.source) {
        Ok(MountSource::Relative(source)) if source.to_string_lossy().contains("${") => is_deep,
        Ok(MountSource::Relative(source)) => below_allocation(&task.name, &source).is_some_and(|it| is_above(&it)),
        Ok(_) => false,
        Err(_) => is_deep,
    };
    let mounts = requested(ContainerOptions(&task.config)).unwrap_or_default();
    is_above(Path::new("alloc")) || is_above(Path::new(&task.name)) || mounts.into_iter().any(reaches)
}

fn pin(file: &OwnedFd, kind: FileType, place: &Path) -> io::Result<()> {
    if kind == FileType::Directory {
        std::fs::create_dir_all(place)?;
    } else {
        std::fs::create_dir_all(place.parent().unwrap_or(place))?;
        File::create_new(place)?;
    }
    Ok(rustix::mount::mount_bind(
        format!("/proc/self/fd/{}", file.as_raw_fd()),
        place,
    )?)
}

/// Unmounts the pinned sources among the agent's files about a task. A container that has started keeps its mounts. It blocks.
pub(super) fn unpin(files: &Path) {
    for entry in std::fs::read_dir(files.join(PIN_FOLDER))
        .into_iter()
        .flatten()
        .flatten()
    {
        let place = entry.path();
        let _ = rustix::mount::unmount(&place, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        drop(std::fs::remove_dir(&place).or_else(|_| std::fs::remove_file(&place)));
    }
}
