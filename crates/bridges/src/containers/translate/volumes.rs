//! Volumes: folders and files of this machine, and their mounts in containers.
//!
//! ConfigMaps and Secrets become files in a folder per volume, which is mounted as a whole; so running containers see
//! changed values. Only the user that the container runs as can read a Secret's files, if the manifest names one; the
//! user of an image is unknown here, so every user of the containers that mount it can. Rejected: volumes of the
//! engine, which need a command each and keep their contents in the engine's own store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use revoada_core::declaration::ContainerRuntime;

use super::names::is_label;
use super::problems::ManifestProblems;
use super::sources::{PodSources, SourceKind};
use super::spec::{ContainerSpec, EmptyDir, FilesFrom, HostPath, PodSpec, Volume};

/// Default mode of a Secret's files that only one user needs: readable for their owner.
const SECRET_MODE: u32 = 0o400;
/// Default mode of all other files that a container is given: readable for everybody who can reach them, which only
/// root can outside of the container.
const SHARED_MODE: u32 = 0o444;
const HOST_PATH_KINDS: [&str; 8] = [
    "",
    "DirectoryOrCreate",
    "Directory",
    "FileOrCreate",
    "File",
    "Socket",
    "CharDevice",
    "BlockDevice",
];

/// A file that must exist before a container starts.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PlannedFile {
    pub(crate) path: PathBuf,
    pub(crate) mode: u32,
    /// Owner of the file; by default the user of this process.
    pub(crate) user: Option<u32>,
    pub(crate) group: Option<u32>,
    pub(crate) content: Vec<u8>,
}

/// A folder that must exist, and is left as it is if it does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlannedFolder {
    pub(crate) path: PathBuf,
    pub(crate) mode: u32,
    pub(crate) group: Option<u32>,
    /// The folder holds exactly the planned files: any other is removed.
    pub(crate) is_ours: bool,
}

/// A path of the machine that a volume mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostEntry {
    /// Field that refers to it.
    pub(crate) field: String,
    pub(crate) path: PathBuf,
    /// Required type, in the terms of Kubernetes.
    pub(crate) kind: String,
}

/// Files, folders and host paths that the volumes of a Pod need.
#[derive(Default)]
pub(crate) struct VolumeRequirements {
    pub(crate) files: Vec<PlannedFile>,
    pub(crate) folders: Vec<PlannedFolder>,
    pub(crate) host: Vec<HostEntry>,
}

/// Folders for the volumes of one Pod.
pub(super) struct VolumeFolders {
    /// Folder for files that the Pod is given.
    pub(super) given: PathBuf,
    /// Folder for files that the Pod writes.
    pub(super) written: PathBuf,
}

/// Location of each volume on this machine.
pub(super) struct VolumePaths {
    places: BTreeMap<String, PathBuf>,
    /// Folders in which everything belongs to this backend, so that it may be relabelled for containers.
    ours: [PathBuf; 2],
}

impl VolumePaths {
    /// Locates the volumes of a Pod, and adds what they need to `needs`.
    pub(super) fn of(
        spec: &PodSpec,
        places: &VolumeFolders,
        sources: &PodSources,
        needs: &mut VolumeRequirements,
        findings: &mut ManifestProblems,
    ) -> Self {
        let mut volumes = BTreeMap::new();
        for (index, volume) in spec.volumes.iter().enumerate() {
            let path = format!("spec.volumes[{index}]");
            if !is_label(&volume.name) {
                findings.refuse(
                    &format!("{path}.name"),
                    "must consist of lowercase letters, digits and '-'",
                );
                continue;
            }
            let place = place_of(spec, volume, &path, places, sources, needs, findings);
            if let Some(place) = place
                && volumes.insert(volume.name.clone(), place).is_some()
            {
                findings.refuse(
                    &format!("{path}.name"),
                    format_args!("is {}, which is already used by another volume", volume.name),
                );
            }
        }
        Self {
            places: volumes,
            ours: [places.given.clone(), places.written.clone()],
        }
    }

    /// Returns the arguments for the mounts of a container.
    pub(super) fn mounts(
        &self,
        container: &ContainerSpec,
        path: &str,
        runtime: ContainerRuntime,
        findings: &mut ManifestProblems,
    ) -> Vec<String> {
        let mut arguments = Vec::new();
        for (index, mount) in container.volume_mounts.iter().enumerate() {
            let path = format!("{path}.volumeMounts[{index}]");
            let Some(place) = self.places.get(&mount.name) else {
                let why = format_args!("is {:?}, which is not defined in spec.volumes", mount.name);
                findings.refuse(&format!("{path}.name"), why);
                continue;
            };
            let sub_path = Path::new(&mount.sub_path);
            if !stays_inside(sub_path) {
                findings.refuse(&format!("{path}.subPath"), "must be a path inside the volume");
            }
            let [given, _] = &self.ours;
            let is_given = place.starts_with(given.join("volumes"));
            if !mount.sub_path.is_empty() && !is_given {
                // A container that writes to the volume could create a link there, which the engine would follow out of
                // it.
                let why =
                    "is supported for ConfigMaps and Secrets only: mount the whole volume, or use a separate volume";
                findings.refuse(&format!("{path}.subPath"), why);
            }
            let source = if mount.sub_path.is_empty() {
                place.clone()
            } else {
                place.join(sub_path)
            };
            let is_ours = self.ours.iter().any(|ours| source.starts_with(ours));
            let source = source.to_string_lossy();
            if !mount.mount_path.starts_with('/') {
                findings.refuse(&format!("{path}.mountPath"), "must be an absolute path");
            }
            if [&*source, &mount.mount_path]
                .iter()
                .any(|path| path.contains([',', '"', '\n', '\0']))
            {
                findings.refuse(
                    &path,
                    "has a path with a comma, a quote or a line break, which the engine cannot mount",
                );
            }
            let mut argument = format!("--mount=type=bind,source={source},target={}", mount.mount_path);
            // Files that are given are always read-only, as in Kubernetes: a link that a container creates there would
            // lead this process out of the folder.
            if mount.read_only || is_given {
                argument.push_str(",readonly");
            }
            if is_ours && runtime == ContainerRuntime::Podman {
                // SELinux denies containers everything without their label; on other machines this has no effect.
                argument.push_str(",relabel=shared");
            }
            match mount.mount_propagation.as_deref() {
                None | Some("None") => {}
                Some("HostToContainer") => argument.push_str(",bind-propagation=rslave"),
                Some("Bidirectional") => argument.push_str(",bind-propagation=rshared"),
                Some(_) => findings.refuse(
                    &format!("{path}.mountPropagation"),
                    "must be None, HostToContainer or Bidirectional",
                ),
            }
            arguments.push(argument);
        }
        arguments
    }
}

fn place_of(
    spec: &PodSpec,
    volume: &Volume,
    path: &str,
    places: &VolumeFolders,
    sources: &PodSources,
    needs: &mut VolumeRequirements,
    findings: &mut ManifestProblems,
) -> Option<PathBuf> {
    let group = spec.security_context.fs_group;
    // A volume without a source is an empty folder.
    let default = EmptyDir::default();
    let sources_given = (&volume.host_path, &volume.config_map, &volume.secret);
    let is_default = matches!(sources_given, (None, None, None)) && !findings.is_refused_below(path);
    let empty_dir = volume.empty_dir.as_ref().or(is_default.then_some(&default));
    match (&volume.host_path, empty_dir, &volume.config_map, &volume.secret) {
        (Some(host), None, None, None) => host_path(host, path, needs, findings),
        (None, Some(empty), None, None) => {
            let in_memory = match &*empty.medium {
                "" => false,
                "Memory" => true,
                _ => {
                    findings.refuse(&format!("{path}.emptyDir.medium"), "must be empty or Memory");
                    return None;
                }
            };
            let below = if in_memory { &places.given } else { &places.written };
            let place = below.join("empty").join(&volume.name);
            needs.folders.push(PlannedFolder {
                path: place.clone(),
                mode: 0o777,
                group,
                is_ours: false,
            });
            Some(place)
        }
        (None, None, Some(files), None) => {
            let place = places.given.join("volumes").join(&volume.name);
            let from = (SourceKind::ConfigMap, files);
            given_files(
                spec,
                volume,
                &format!("{path}.configMap"),
                &place,
                from,
                sources,
                needs,
                findings,
            );
            Some(place)
        }
        (None, None, None, Some(files)) => {
            let place = places.given.join("volumes").join(&volume.name);
            let from = (SourceKind::Secret, files);
            given_files(
                spec,
                volume,
                &format!("{path}.secret"),
                &place,
                from,
                sources,
                needs,
                findings,
            );
            Some(place)
        }
        _ => {
            findings.refuse_unless_known(path, "must specify one of hostPath, emptyDir, configMap or secret");
            None
        }
    }
}

fn host_path(
    host: &HostPath,
    path: &str,
    needs: &mut VolumeRequirements,
    findings: &mut ManifestProblems,
) -> Option<PathBuf> {
    let place = PathBuf::from(&host.path);
    if !place.is_absolute() {
        findings.refuse(&format!("{path}.hostPath.path"), "must be an absolute path");
        return None;
    }
    if !HOST_PATH_KINDS.contains(&&*host.kind) {
        let known = HOST_PATH_KINDS[1..].join(", ");
        findings.refuse(&format!("{path}.hostPath.type"), format_args!("must be one of {known}"));
    }
    needs.host.push(HostEntry {
        field: format!("{path}.hostPath"),
        path: place.clone(),
        kind: host.kind.clone(),
    });
    Some(place)
}

#[allow(
    clippy::too_many_arguments,
    reason = "a volume stands between a Pod, its sources and its places"
)]
fn given_files(
    spec: &PodSpec,
    volume: &Volume,
    path: &str,
    place: &Path,
    (kind, from): (SourceKind, &FilesFrom),
    sources: &PodSources,
    needs: &mut VolumeRequirements,
    findings: &mut ManifestProblems,
) {
    let users = users_of(spec, &volume.name);
    let user = users.iter().next().copied().flatten().filter(|_| users.len() == 1);
    let group = spec.security_context.fs_group;
    let usual = match (kind, user) {
        // Root may become another user, as the entry points of many images do.
        (SourceKind::Secret, Some(1..)) => SECRET_MODE,
        _ => SHARED_MODE,
    };
    let mode = |mode: Option<u32>| {
        let mode = mode.or(from.default_mode).unwrap_or(usual) & 0o777;
        // The group may read what the owner may read.
        if group.is_some() {
            mode | (mode & 0o400) >> 3
        } else {
            mode
        }
    };
    needs.folders.push(PlannedFolder {
        path: place.to_owned(),
        mode: 0o755,
        group: None,
        is_ours: true,
    });
    let Some(data) = sources.need(kind, &from.name, from.optional, findings) else {
        return;
    };
    let mut add = |name: &str, mode: u32, content: &[u8]| {
        needs.files.push(PlannedFile {
            path: place.join(name),
            mode,
            user,
            group,
            content: content.to_vec(),
        });
    };
    if from.items.is_empty() {
        data.iter().for_each(|(key, content)| add(key, mode(None), content));
        return;
    }
    for (index, item) in from.items.iter().enumerate() {
        if item.path.is_empty() || !stays_inside(Path::new(&item.path)) {
            findings.refuse(
                &format!("{path}.items[{index}].path"),
                "must be a path inside the volume",
            );
            continue;
        }
        match data.get(&item.key) {
            Some(content) => add(&item.path, mode(item.mode), content),
            None if from.optional => {}
            None => findings
                .missing
                .push(format!("{} {} has no key {}", kind.name(), from.name, item.key)),
        }
    }
}

/// Returns the users of the containers that mount a volume; `None` is the image's own.
fn users_of(spec: &PodSpec, volume: &str) -> BTreeSet<Option<u32>> {
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let mounting = containers.filter(|container| container.volume_mounts.iter().any(|mount| mount.name == volume));
    let user = |container: &ContainerSpec| {
        container
            .security_context
            .run_as_user
            .or(spec.security_context.run_as_user)
    };
    mounting.map(user).collect()
}

fn stays_inside(path: &Path) -> bool {
    path.components()
        .all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}
