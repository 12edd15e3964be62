//! `x-revoada` of a volume, with which it asks to be mirrored.

use std::collections::{BTreeMap, BTreeSet};

use revoada_scheduler::limits::MIRROR_COPIES_MAX;
use revoada_scheduler::{MetaEntry, MirrorOptions, is_plain_volume_name};
use serde_json::Value;

use super::fields::ComposeField;
use crate::admission::items;

/// The mirrored volumes of a project, by their names in the cluster.
#[derive(Default)]
pub struct ProjectMirrors {
    mirrored: BTreeMap<String, MirrorOptions>,
    /// The volumes with `copies: 1`.
    ordinary: BTreeSet<String>,
    /// `copies` at the top of the file.
    copies: Option<u32>,
}

impl ProjectMirrors {
    /// Reads `x-revoada` at the top of a file, if it has nothing but `copies`.
    pub fn read_default(&mut self, own: &ComposeField<'_>) {
        if is_default_of_copies(own.value) {
            let is_valid = |text: &str| {
                text.parse()
                    .ok()
                    .filter(|copies| (1..=MIRROR_COPIES_MAX).contains(copies))
            };
            self.copies = own
                .child("copies")
                .parsed(&format!("a number from 1 to {MIRROR_COPIES_MAX}"), is_valid);
        }
    }

    /// Reads `x-revoada` of the volume with this name.
    pub fn read(&mut self, name: &str, own: &ComposeField<'_>) {
        if !own.is_set() {
            return;
        }
        let section = own.section();
        let size = section.get("size");
        let (copies, min_copies) = (section.get("copies").count(), section.get("min_copies").count());
        let size_bytes = size.size_bytes();
        if copies == Some(1) && !size.is_set() && min_copies.is_none() {
            self.ordinary.insert(name.to_owned());
            return;
        }
        match MirrorOptions::validate(size_bytes, copies, min_copies) {
            _ if !is_plain_volume_name(name) => {
                own.refuse("the name of a mirrored volume may contain only letters, digits, ., - and _");
            }
            Ok(options) => drop(self.mirrored.insert(name.to_owned(), options)),
            Err(error) => own.refuse(error),
        }
    }

    /// Mirrors a volume that the file does not declare. Returns false if it is mirrored already.
    pub fn add(&mut self, name: &str, options: MirrorOptions) -> bool {
        let is_new = !self.mirrored.contains_key(name);
        self.mirrored.entry(name.to_owned()).or_insert(options);
        is_new
    }

    /// Names those that a group mounts in its metadata.
    pub fn add_to(&self, group: &mut Value) {
        let mounts = items(&group["Tasks"])
            .iter()
            .flat_map(|task| items(&task["Config"]["mount"]));
        let volumes = mounts.filter(|mount| mount["type"] == "volume");
        let ordinary = volumes
            .clone()
            .filter_map(|mount| self.ordinary.get(mount["source"].as_str()?));
        let ordinary = Vec::from_iter(ordinary.map(String::as_str));
        let mounted: BTreeMap<_, _> = volumes
            .filter_map(|mount| self.mirrored.get_key_value(mount["source"].as_str()?))
            .map(|(name, options)| (name.clone(), *options))
            .collect();
        MetaEntry::Mirrors(&mounted).write_to(group);
        MetaEntry::OrdinaryVolumes(&ordinary).write_to(group);
        if let Some(copies) = self.copies {
            MetaEntry::Copies(copies).write_to(group);
        }
    }
}

/// Returns true if `x-revoada` at the top of a file sets the copies of its new volumes.
pub fn is_default_of_copies(own: &Value) -> bool {
    own.as_object()
        .is_some_and(|keys| keys.len() == 1 && keys.contains_key("copies"))
}
