//! `network_mode: service:NAME`, with which a service runs in the network of another one.
//!
//! Only the tasks of one group share a network. So such a service is translated like any other, and then becomes a sidecar in
//! the group of the network's owner. It starts when the owner runs, and is updated and moved with it.

use std::collections::BTreeMap;

use revoada_scheduler::{GroupFields, MetaEntry, MetaFields as _};
use serde_json::{Value, json};

use super::fields::ComposeSection;

/// Returns true for a `network_mode` that names another container.
pub fn is_joining(mode: &str) -> bool {
    mode.starts_with("service:") || mode.starts_with("container:")
}

/// The owner of the network of each service that has none of its own.
#[derive(Clone, Default)]
pub struct SharedNetworks<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> SharedNetworks<'a> {
    pub fn read(services: &[(&'a str, ComposeSection<'a>)]) -> Self {
        let mut joined = BTreeMap::new();
        for (name, service) in services {
            let mode = service.get("network_mode");
            let named = mode.value.as_str().filter(|mode| is_joining(mode));
            let Some((kind, wanted)) = named.and_then(|mode| mode.split_once(':')) else {
                continue;
            };
            let found = services.iter().find(|(other, section)| match kind {
                "service" => *other == wanted,
                _ => section.field.value["container_name"] == wanted,
            });
            match found {
                Some((other, _)) => drop(joined.insert(*name, *other)),
                None => mode.refuse(format!(
                    "this project has no {kind} {wanted:?}, or its profile is not enabled"
                )),
            }
        }
        let mut owners = BTreeMap::new();
        for (name, service) in services.iter().filter(|(name, _)| joined.contains_key(name)) {
            let chain = std::iter::successors(Some(*name), |inner| joined.get(inner).copied());
            let owner = chain.take(services.len()).find(|outer| !joined.contains_key(outer));
            match owner {
                Some(owner) => drop(owners.insert(*name, owner)),
                None => service.get("network_mode").refuse("forms a cycle"),
            }
        }
        Self(owners)
    }

    /// Returns the service in whose group a service runs, which is usually itself.
    pub fn owner_of<'n>(&self, service: &'n str) -> &'n str
    where
        'a: 'n,
    {
        self.0.get(service).copied().unwrap_or(service)
    }

    /// Returns true if a service's group has other services too.
    pub fn is_shared_by(&self, service: &str) -> bool {
        self.0
            .iter()
            .any(|(guest, owner)| *guest == service || *owner == service)
    }

    /// Moves the tasks of the services without a network into the groups of the owners. Each service has one of `groups`.
    pub fn join_groups(&self, services: &[(&str, ComposeSection<'_>)], mut groups: Vec<Value>) -> Vec<Value> {
        for (at, (name, service)) in services.iter().enumerate() {
            let owner = self.0.get(*name);
            if let Some(into) = services.iter().position(|(other, _)| Some(other) == owner) {
                let guest = groups[at].take();
                join(service, guest, services[into].0, &mut groups[into]);
            }
        }
        groups.retain(|group| !group.is_null());
        groups
    }
}

fn join(service: &ComposeSection<'_>, mut guest: Value, owner: &str, group: &mut Value) {
    let (keys, deploy) = (&service.field, service.field.child("deploy"));
    if !guest["Networks"].is_null() {
        (keys.child("ports")).refuse(format!("move them to {owner}, whose network this service uses"));
    }
    for count in [deploy.child("replicas"), keys.child("scale")] {
        if count.is_set() && guest["Count"] != group["Count"] {
            count.refuse(format!("must be that of {owner}, whose network this service uses"));
        }
    }
    let of_group = [
        deploy.child("update_config"),
        deploy.child("placement").child("preferences"),
    ];
    for key in of_group.iter().filter(|key| key.is_set()) {
        key.warn(format!("has no effect: the service is placed and updated with {owner}"));
    }
    let of_guest = GroupFields::of_json(&guest);
    if of_guest.discards_image_volumes != GroupFields::of_json(group).discards_image_volumes {
        let rule = keys.child("x-revoada").child("image_volumes");
        match rule.is_set() {
            true => rule.refuse(format!(
                "has no effect here: it belongs in services.{owner}.x-revoada, which counts for both"
            )),
            false => keys.warn(format!("discards the volumes of its image, as {owner} does")),
        }
    }
    super::routes::join(guest["Ingress"].take(), group);
    let mut task = guest["Tasks"][0].take();
    task["Lifecycle"] = json!({"Hook": "poststart", "Sidecar": true});
    if let Some(exits) = of_guest.restart {
        MetaEntry::Restart(exits).write_to(&mut task);
    }
    task["RestartPolicy"] = guest["RestartPolicy"].take();
    if let Some(mode) = group["Tasks"][0]["Config"].get("network_mode") {
        task["Config"]["network_mode"] = mode.clone();
    }
    let disk_mb = |group: &Value| group["EphemeralDisk"]["SizeMB"].as_u64().unwrap_or_default();
    group["EphemeralDisk"]["SizeMB"] = (disk_mb(group) + disk_mb(&guest)).into();
    if let (Some(all), Some(more)) = (group["Constraints"].as_array_mut(), guest["Constraints"].as_array_mut()) {
        all.append(more);
    }
    if let Some(tasks) = group["Tasks"].as_array_mut() {
        tasks.push(task);
    }
}
