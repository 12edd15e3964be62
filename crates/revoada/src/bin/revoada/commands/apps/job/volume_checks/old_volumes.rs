//! Matches the volumes that Docker Compose has made for a project with those that its job will mount.
//!
//! A named volume has the same name on both sides. An anonymous one has a random name, so only the container that mounts it
//! tells whose it is.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use revoada_jobspec::compose::{DeclaredVolume, group_name};
use revoada_scheduler::{GroupFields, ImageFolder, MetaFields as _, VolumeOfImage, VolumeSummary};
use serde_json::Value;

use super::mounts::{VolumeMount, items, replicas_of, text};
use super::stored::StoredVolumes;
use crate::commands::apps::image::engine::volumes::LocalContainer;

const SERVICE_LABEL: &str = "com.docker.compose.service";
const NUMBER_LABEL: &str = "com.docker.compose.container-number";
/// It is `True` for a container of `docker compose run`.
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// A volume of the engine, and its place in the cluster.
#[derive(Debug)]
pub struct OldVolume {
    pub engine_name: String,
    /// Its name in the cluster.
    pub name: String,
    /// Its name for the user, who does not know that of an anonymous volume.
    pub described: String,
    pub of_image: Option<VolumeOfImage>,
}

/// The volumes of an engine, and the containers of the project.
pub struct EngineContents {
    pub volumes: BTreeSet<String>,
    pub containers: Vec<LocalContainer>,
}

impl EngineContents {
    /// Returns the volumes for which the job has a place, and that the cluster does not have.
    pub fn wanted_by(&self, job: &Value, declared: &[DeclaredVolume], stored: &StoredVolumes) -> Vec<OldVolume> {
        let mut found: Vec<OldVolume> = Vec::new();
        for mount in VolumeMount::all_of(job) {
            found.extend(self.of_mount(&mount, declared.iter().any(|volume| volume.name == mount.source)));
        }
        for group in items(&job["TaskGroups"]) {
            // The cluster knows the folder of a volume that a node has found only once a task has mounted it.
            let of_images = stored.of_images(text(&job["ID"]), text(&group["Name"]));
            let may_have_them = of_images.iter().any(|volume| volume.image_folder.is_none());
            if !may_have_them && !GroupFields::of_json(group).discards_image_volumes {
                found.extend(items(&group["Tasks"]).flat_map(|task| self.of_image(job, group, task)));
            }
        }
        let mut names = BTreeSet::new();
        found.retain(|volume| !stored.has(&volume.name) && names.insert(volume.name.clone()));
        found
    }

    /// Returns the names of the cluster's volumes that no job uses, and whose originals a container has mounted since their import.
    pub fn outdated_in(&self, job: &Value, declared: &[DeclaredVolume], stored: &StoredVolumes) -> Vec<String> {
        let mut names = Vec::new();
        for old in self.wanted_by(job, declared, &StoredVolumes::default()) {
            let mounts_it = |one: &&LocalContainer| one.volumes.values().any(|name| *name == old.engine_name);
            let users = self.containers.iter().filter(mounts_it);
            let started = users.filter_map(|one| one.started).max();
            let is_outdated = |copy: &VolumeSummary| {
                // The cluster gives the time in whole seconds.
                let recorded = humantime::parse_rfc3339(&copy.recorded);
                copy.users.is_empty() && recorded.is_ok_and(|time| started > Some(time + Duration::from_secs(1)))
            };
            if stored.named(&old.name).into_iter().any(is_outdated) {
                names.push(old.name);
            }
        }
        names
    }

    /// Returns the containers of a service, in the order of their numbers.
    fn replicas(&self, task: &str) -> Vec<&LocalContainer> {
        let mut own: Vec<&LocalContainer> = self.containers.iter().collect();
        own.retain(|one| group_name(text(&one.labels[SERVICE_LABEL])) == task && one.labels[ONE_OFF_LABEL] != "True");
        own.sort_by_key(|one| text(&one.labels[NUMBER_LABEL]).parse::<u32>().ok());
        own
    }

    fn of_mount(&self, mount: &VolumeMount, is_declared: bool) -> Vec<OldVolume> {
        let volume = |index: u32, engine_name: &str, described: String| OldVolume {
            engine_name: engine_name.to_owned(),
            name: mount.volume_of(index),
            described,
            of_image: None,
        };
        if is_declared && self.volumes.contains(&mount.source) {
            return vec![volume(0, &mount.source, mount.source.clone())];
        }
        let count = match (mount.is_per_replica(), is_declared) {
            (true, _) => mount.replicas,
            // The file may have named the volume since the container was created.
            (false, true) => 1,
            // The volume of a relative folder is filled from that folder.
            (false, false) => 0,
        };
        let mut found = Vec::new();
        for (index, container) in (0..count).zip(self.replicas(&mount.task)) {
            if let Some(engine_name) = container.volumes.get(&mount.target) {
                found.push(volume(index, engine_name, describe(container, &mount.target)));
            }
        }
        found
    }

    fn of_image(&self, job: &Value, group: &Value, task: &Value) -> Vec<OldVolume> {
        let mut found = Vec::new();
        for (index, container) in (0..replicas_of(group)).zip(self.replicas(text(&task["Name"]))) {
            for (folder, engine_name) in &container.volumes {
                if !is_anonymous(engine_name) || has_mount_at(task, folder) {
                    continue;
                }
                let of_image = VolumeOfImage {
                    job: text(&job["ID"]).to_owned(),
                    group: text(&group["Name"]).to_owned(),
                    index,
                    image: ImageFolder {
                        task: text(&task["Name"]).to_owned(),
                        folder: folder.to_string_lossy().trim_end_matches('/').to_owned(),
                    },
                };
                found.push(OldVolume {
                    engine_name: engine_name.clone(),
                    name: of_image.name(),
                    described: describe(container, folder),
                    of_image: Some(of_image),
                });
            }
        }
        found
    }
}

fn describe(container: &LocalContainer, folder: &Path) -> String {
    format!("{} of {}", folder.display(), container.name)
}

/// Both engines name an anonymous volume by 64 hexadecimal digits.
fn is_anonymous(engine_name: &str) -> bool {
    engine_name.len() == 64 && engine_name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns true if a task mounts anything at a folder, so that a volume of its image is not used there.
fn has_mount_at(task: &Value, folder: &Path) -> bool {
    let config = &task["Config"];
    let blocks = items(&config["mount"]).map(|block| text(&block["target"]));
    let binds = items(&config["volumes"]).filter_map(|bind| text(bind).split(':').nth(1));
    let in_memory = items(&config["tmpfs"]).filter_map(|tmpfs| text(tmpfs).split(':').next());
    blocks
        .chain(binds)
        .chain(in_memory)
        .any(|target| Path::new(target) == folder)
}
