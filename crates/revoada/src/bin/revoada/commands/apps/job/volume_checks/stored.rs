//! The volumes that the cluster has for a job.

use revoada::client::nomad::NomadRequest;
use revoada_scheduler::{VolumeStatus, VolumeSummary, engine_name_part};

use super::mounts::{HostMount, VolumeMount};
use crate::commands::access::permissions;
use crate::commands::apps::job::api::NamedJob;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// A stored job, and the volumes of its namespace.
#[derive(Debug, Default)]
pub struct StoredVolumes {
    /// The mounts of the job's present version; none if there is no such job.
    pub mounts: Option<Vec<VolumeMount>>,
    /// The host paths that this version writes.
    pub host_paths: Vec<HostMount>,
    /// The volumes that are not being deleted.
    pub volumes: Vec<VolumeSummary>,
    /// The user may list volumes. Otherwise `volumes` has only the names that the stored job mounts.
    pub is_listed: bool,
}

impl StoredVolumes {
    /// Asks the cluster. With `sizes`, the nodes measure their volumes.
    pub async fn read(context: &CommandContext, named: &NamedJob, sizes: bool) -> Result<Self, CliError> {
        let job = named.find(context).await?;
        let mounts = job.as_ref().map(|job| VolumeMount::all_of(job.json()));
        let host_paths = job.map(|job| HostMount::all_of(job.json())).unwrap_or_default();
        let is_listed = permissions::may_list_volumes(context, &named.namespace).await;
        let mut volumes: Vec<VolumeSummary> = if is_listed {
            let request = NomadRequest::get(&["revoada", "volumes"]).with("sizes", &sizes.to_string());
            named.call(context, request).await?
        } else {
            let names = mounts.iter().flatten().flat_map(|mount| mount.volumes());
            let unknown = |name| VolumeSummary {
                name,
                ..VolumeSummary::default()
            };
            names.map(unknown).collect()
        };
        volumes.retain(|volume| volume.status != VolumeStatus::Deleting);
        Ok(Self {
            mounts,
            host_paths,
            volumes,
            is_listed,
        })
    }

    /// Returns the volumes that a job's name for one means. One that a node has found may have the engine's form of it.
    pub fn named(&self, name: &str) -> Vec<&VolumeSummary> {
        let in_engine = engine_name_part(name);
        let all = self.volumes.iter();
        all.filter(|volume| volume.name == name || volume.name == in_engine)
            .collect()
    }

    pub fn has(&self, name: &str) -> bool {
        !self.named(name).is_empty()
    }

    /// Returns the volumes that the images of a group declare.
    pub fn of_images(&self, job: &str, group: &str) -> Vec<&VolumeSummary> {
        let is_used = |volume: &VolumeSummary| volume.users.iter().any(|user| user.job == job && user.group == group);
        let all = self.volumes.iter();
        all.filter(|volume| volume.from_image && is_used(volume)).collect()
    }
}
