//! The top-level `volumes` of a project.

use serde_json::Value;

use super::ComposeModel;
use super::driver_options::VolumeDevice;
use super::extension::EXTENSION;
use super::fields::{ComposeField, ComposeReport, ComposeSection};
use crate::admission::items;

/// An entry of the top-level `volumes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredVolume {
    /// Its name in the cluster, which is also the one that Docker Compose gives it.
    pub name: String,
    /// It has to exist before the project runs.
    pub is_external: bool,
}

impl DeclaredVolume {
    fn read(project: &str, key: &str, volume: &ComposeSection<'_>) -> Self {
        volume.get(EXTENSION);
        volume.ignore("labels", "");
        volume.get("driver_opts");
        if !matches!(volume.get("driver").text(), None | Some("local")) {
            volume.refuse("driver", ": use the driver local");
        }
        let (external, name) = (volume.get("external"), volume.get("name").text());
        let (is_external, name) = match external.value.is_object() {
            true => (true, external.section().get("name").text().or(name)),
            false => (external.flag() == Some(true), name),
        };
        let name = match (name, is_external) {
            (Some(name), _) => name.to_owned(),
            (None, true) => key.to_owned(),
            (None, false) => format!("{project}_{key}"),
        };
        Self { name, is_external }
    }
}

/// Reads the volume with this key, and returns its name in the cluster.
pub(super) fn volume_name(project: &str, key: &str, volume: &ComposeSection<'_>) -> String {
    DeclaredVolume::read(project, key, volume).name
}

/// Reads the `driver_opts` of a volume, and refuses the keys that contradict them.
pub(super) fn volume_device<'a>(volume: &ComposeField<'a>) -> Option<VolumeDevice<'a>> {
    let device = VolumeDevice::read(&volume.child("driver_opts"))?;
    let (own, external) = (volume.child(EXTENSION), volume.child("external"));
    if own.is_set() {
        own.refuse("has no effect: a volume with driver_opts is never mirrored");
    }
    if external.value.is_object() || external.flag() == Some(true) {
        external.refuse("cannot be set beside driver_opts");
    }
    Some(device)
}

/// Returns the sources in the `volumes` of all services of a file, whatever their profiles are.
pub(super) fn mount_sources(tree: &Value) -> impl Iterator<Item = &str> {
    let services = tree["services"].as_object().into_iter().flatten();
    let mounts = services.flat_map(|(_, service)| items(&service["volumes"]));
    mounts.filter_map(|mount| match mount.as_str() {
        Some(short) => short.split(':').next(),
        None => mount["source"].as_str(),
    })
}

impl ComposeModel {
    /// Returns its top-level volumes, mounted or not. [`translate_compose`](super::translate_compose) reports their mistakes.
    pub fn declared_volumes(&self) -> Vec<DeclaredVolume> {
        let unreported = ComposeReport::default();
        let volumes = ComposeField::root(&self.tree["volumes"], &unreported).entries();
        let mut declared = Vec::new();
        for (key, volume) in volumes {
            declared.push(DeclaredVolume::read(&self.name, key, &volume.section()));
        }
        declared
    }
}
