//! The places of `x-revoada` and of its keys.
//!
//! Any other `x-…` is allowed everywhere, and means nothing. This one is refused where it has no effect: its author would
//! believe that a volume is mirrored, or that a database is dumped for its backups.

use std::collections::BTreeSet;

use revoada_scheduler::{GroupFields, MetaFields as _};
use serde_json::Value;

use super::fields::{ComposeField, ComposeSection};
use super::volumes::{mount_sources, volume_name};

/// The key of revoada's own settings.
pub const EXTENSION: &str = "x-revoada";

/// The keys of the extension, by the place in which they count.
const PLACES: [(&[&str], &str); 2] = [
    (
        &["backup", "exclusive", "image_volumes", "labels", "proxy_protocol"],
        "services.NAME.x-revoada",
    ),
    (&["size", "copies", "min_copies"], "volumes.NAME.x-revoada"),
];

fn place_of(key: &str) -> Option<&'static str> {
    let found = PLACES.iter().find(|(keys, _)| keys.contains(&key));
    found.map(|(_, place)| *place)
}

/// Refuses a key of `parent` that nothing reads. If it is the extension or one of its keys, names the right place.
pub fn refuse_unread(parent: &ComposeField<'_>, key: &str) {
    let field = parent.child(key);
    if key == EXTENSION {
        let keys = field.value.as_object().into_iter().flat_map(|settings| settings.keys());
        let moves = keys.filter_map(|key| Some(format!("{key} belongs in {}", place_of(key)?)));
        let advice = moves.reduce(|all, next| format!("{all}; {next}"));
        let advice = advice.unwrap_or_else(|| format!("it belongs in {} or {}", PLACES[0].1, PLACES[1].1));
        return field.refuse(format!("has no effect here: {advice}"));
    }
    match place_of(key).filter(|_| parent.path.ends_with(EXTENSION)) {
        Some(place) => field.refuse(format!("has no effect here: it belongs in {place}")),
        None => field.refuse("is an unknown key"),
    }
}

/// Refuses the extension at the top of a file, and in a volume that nothing mounts. `groups` are those of the job.
pub fn refuse_unused(top: &ComposeSection<'_>, project: &str, job: &Value) {
    let members = |section: &str| top.field.value[section].as_object().into_iter().flatten();
    let own = top.get(EXTENSION);
    // It may only hold an anchor, which services or volumes refer to.
    let mut places = members("services").chain(members("volumes"));
    if own.is_set()
        && !super::mirrors::is_default_of_copies(own.value)
        && !places.any(|(_, member)| member[EXTENSION] == *own.value)
    {
        refuse_unread(&top.field, EXTENSION);
    }
    let mut mirrored = BTreeSet::<String>::new();
    for group in job["TaskGroups"].as_array().into_iter().flatten() {
        if let Some(Ok(mirrors)) = GroupFields::of_json(group).mirrors {
            mirrored.extend(mirrors.into_keys());
        }
    }
    let sources: BTreeSet<&str> = mount_sources(top.field.value).collect();
    for (key, volume) in top.get("volumes").entries() {
        let own = volume.child(EXTENSION);
        if own.is_set() && !sources.contains(key) && !mirrored.contains(&volume_name(project, key, &volume.section())) {
            own.refuse(format!(
                "has no effect: no service mounts this volume; add `{key}:/PATH` to the volumes of a service"
            ));
        }
    }
}
