//! `x-revoada` of a volume, with which it asks to be mirrored.

use std::collections::BTreeMap;

use revoada_scheduler::{MetaEntry, MirrorOptions, is_plain_volume_name};
use serde_json::Value;

use super::fields::ComposeField;
use crate::admission::items;

/// The mirrored volumes of a project, by their names in the cluster.
#[derive(Default)]
pub struct ProjectMirrors(BTreeMap<String, MirrorOptions>);

impl ProjectMirrors {
    /// Reads `x-revoada` of the volume with this name.
    pub fn read(&mut self, name: &str, own: &ComposeField<'_>) {
        if !own.is_set() {
            return;
        }
        let section = own.section();
        let size = section.get("size");
        let (copies, min_copies) = (section.get("copies").count(), section.get("min_copies").count());
        let size_bytes = size.size_bytes();
        match MirrorOptions::validate(size_bytes, copies, min_copies) {
            _ if !is_plain_volume_name(name) => {
                own.refuse("the name of a mirrored volume may contain only letters, digits, ., - and _");
            }
            Ok(options) => drop(self.0.insert(name.to_owned(), options)),
            // The form of the size was refused already.
            Err(_) if size.is_set() && size_bytes.is_none() => {}
            Err(error) => own.refuse(error),
        }
    }

    /// Mirrors a volume that the file does not declare. Returns false if it is mirrored already.
    pub fn add(&mut self, name: &str, options: MirrorOptions) -> bool {
        let is_new = !self.0.contains_key(name);
        self.0.entry(name.to_owned()).or_insert(options);
        is_new
    }

    /// Names those that a group mounts in its metadata.
    pub fn add_to(&self, group: &mut Value) {
        let mounts = items(&group["Tasks"])
            .iter()
            .flat_map(|task| items(&task["Config"]["mount"]));
        let volumes = mounts.filter(|mount| mount["type"] == "volume");
        let mounted: BTreeMap<_, _> = volumes
            .filter_map(|mount| self.0.get_key_value(mount["source"].as_str()?))
            .map(|(name, options)| (name.clone(), *options))
            .collect();
        MetaEntry::Mirrors(&mounted).write_to(group);
    }
}
