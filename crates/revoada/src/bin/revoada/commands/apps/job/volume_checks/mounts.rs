//! The volumes and the host paths that a job mounts.

use std::path::PathBuf;

use revoada_scheduler::{host_paths_with_targets, shares_with_targets};
use serde_json::Value;

/// The part of a volume's name that gives each replica its own.
const REPLICA_INDEX: &str = "${NOMAD_ALLOC_INDEX}";

/// A `mount` block of the type `volume`.
#[derive(Debug, Clone)]
pub struct VolumeMount {
    pub group: String,
    /// The number of the group's replicas. One that is scaled to 0 counts as 1, because it keeps its volumes.
    pub replicas: u32,
    pub task: String,
    /// The name of the volume, with its variables.
    pub source: String,
    pub target: PathBuf,
}

/// A path of the node or a network share in which a task keeps data.
#[derive(Debug)]
pub struct HostMount {
    pub group: String,
    pub task: String,
    /// Such as `the host path /srv/db`.
    pub described: String,
    pub target: PathBuf,
}

impl HostMount {
    /// Returns those of a job in Nomad's JSON.
    pub fn all_of(job: &Value) -> Vec<Self> {
        let mut all = Vec::new();
        for group in items(&job["TaskGroups"]) {
            for task in items(&group["Tasks"]) {
                let Some(config) = task["Config"].as_object() else {
                    continue;
                };
                let paths = host_paths_with_targets(config).into_iter();
                let paths = paths.map(|(path, target)| (format!("the host path {path}"), target));
                let shares =
                    shares_with_targets(config).map(|(name, target)| (format!("the network share {name}"), target));
                all.extend(paths.chain(shares).map(|(described, target)| Self {
                    group: text(&group["Name"]).to_owned(),
                    task: text(&task["Name"]).to_owned(),
                    described,
                    target: target.into(),
                }));
            }
        }
        all
    }
}

/// Returns the items of a list; none for anything else.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a string; an empty one for anything else.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns [`VolumeMount::replicas`] of a group in Nomad's JSON.
pub fn replicas_of(group: &Value) -> u32 {
    let count = group["Count"].as_u64().and_then(|count| u32::try_from(count).ok());
    count
        .unwrap_or(1)
        .clamp(1, revoada_scheduler::limits::JOB_ALLOCATIONS_MAX)
}

impl VolumeMount {
    /// Returns those of a job in Nomad's JSON, except the ones whose names only a node knows.
    pub fn all_of(job: &Value) -> Vec<Self> {
        let mut all = Vec::new();
        for group in items(&job["TaskGroups"]) {
            for task in items(&group["Tasks"]) {
                let blocks = items(&task["Config"]["mount"]).chain(items(&task["Config"]["mounts"]));
                let volumes = blocks.filter(|block| matches!(text(&block["type"]), "" | "volume"));
                all.extend(volumes.map(|block| Self {
                    group: text(&group["Name"]).to_owned(),
                    replicas: replicas_of(group),
                    task: text(&task["Name"]).to_owned(),
                    source: text(&block["source"]).to_owned(),
                    target: text(&block["target"]).into(),
                }));
            }
        }
        all.retain(|mount| !mount.source.is_empty() && !mount.volume_of(0).contains("${"));
        all
    }

    /// Returns true if each replica has its own volume.
    pub fn is_per_replica(&self) -> bool {
        self.source.contains(REPLICA_INDEX)
    }

    /// Returns the name of the volume of one replica.
    pub fn volume_of(&self, index: u32) -> String {
        self.source.replace(REPLICA_INDEX, &index.to_string())
    }

    /// Returns the names of the volumes of all replicas.
    pub fn volumes(&self) -> impl Iterator<Item = String> {
        let count = if self.is_per_replica() { self.replicas } else { 1 };
        (0..count).map(|index| self.volume_of(index))
    }
}
