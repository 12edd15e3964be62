//! The volumes that belong to a job, for its own backups and restores.

use super::commands::GroupMounts;
use crate::{NamespacedName, VolumeRecord, WorkState};

impl WorkState {
    /// Returns true if the newest version of a job uses a volume. A job that is no longer stored has those that it has created.
    ///
    /// The record may be that of a backup.
    pub fn is_volume_of_job(&self, job: &NamespacedName, volume: &VolumeRecord) -> bool {
        if volume.key.namespace != job.namespace {
            return false;
        }
        let Some(version) = self.newest_version(job) else {
            return volume.job == job.name;
        };
        // In job files, two jobs on different nodes may each have their own volume of a name.
        let is_of_other = !volume.job.is_empty() && volume.job != job.name && !volume.is_mirrored();
        let is_claimed = || self.claims_on(volume).iter().any(|claim| claim.key.job == *job);
        version.job.task_groups.iter().any(|group| {
            let follows_names =
                version.job.is_from_compose() || group.meta.is_pod || version.job.is_per_node(&group.name);
            GroupMounts::new(&version.job, group).uses(volume) && (follows_names || !is_of_other || is_claimed())
        })
    }
}
