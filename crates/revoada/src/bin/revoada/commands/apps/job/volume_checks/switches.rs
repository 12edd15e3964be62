//! Finds the places at which a new volume would take over from one that holds files, or from a host path.

use std::path::Path;

use revoada_core::text::enumerated;
use revoada_scheduler::{VolumeStatus, VolumeSummary};

use super::mounts::VolumeMount;
use super::stored::StoredVolumes;

/// Describes each such place among the `mounts` of a job's next version. Only a volume that `starts_empty` counts.
pub fn describe(
    job: &str,
    mounts: &[VolumeMount],
    stored: &StoredVolumes,
    starts_empty: &dyn Fn(&VolumeMount) -> bool,
) -> Vec<String> {
    let mut found = Vec::new();
    for mount in mounts.iter().filter(|mount| starts_empty(mount)) {
        let mut held: Vec<String> = Vec::new();
        for volume in replaced_by(job, mount, mounts, stored) {
            if holds_files(volume) && !held.contains(&volume.name) {
                held.push(volume.name.clone());
            }
        }
        // Nothing measures a host path, so each one counts.
        let paths = stored.host_paths.iter();
        let covered =
            paths.filter(|old| old.group == mount.group && old.task == mount.task && old.target == mount.target);
        held.extend(covered.map(|old| old.described.clone()));
        if !held.is_empty()
            && let Some(new) = mount.volumes().find(|name| !stored.has(name))
        {
            found.push(format!(
                "{} would get the new, empty volume {new} at {}, while its files are in {}",
                mount.task,
                mount.target.display(),
                enumerated(&held)
            ));
        }
    }
    found
}

/// A volume that was not measured counts too.
fn holds_files(volume: &VolumeSummary) -> bool {
    volume.status == VolumeStatus::Active && !volume.missing && volume.size_bytes != Some(0)
}

/// Returns the other volumes that the stored job has in the place of `new`.
fn replaced_by<'a>(
    job: &str,
    new: &VolumeMount,
    mounts: &[VolumeMount],
    stored: &'a StoredVolumes,
) -> Vec<&'a VolumeSummary> {
    let is_of_task = |other: &VolumeMount| other.group == new.group && other.task == new.task;
    let (mut replaced, mut was_mounted) = (Vec::new(), false);
    for old in stored.mounts.iter().flatten().filter(|old| is_of_task(old)) {
        // As when /var/lib/postgresql/data becomes /var/lib/postgresql.
        let is_nested = old.target.starts_with(&new.target) || new.target.starts_with(&old.target);
        let stays = mounts.iter().any(|next| is_of_task(next) && next.source == old.source);
        was_mounted |= old.target == new.target;
        if old.source != new.source && (old.target == new.target || (is_nested && !stays)) {
            replaced.extend(old.volumes().flat_map(|name| stored.named(&name)));
        }
    }
    if !was_mounted {
        let mut of_images = stored.of_images(job, &new.group);
        of_images.retain(|volume| {
            volume
                .image_folder
                .as_deref()
                .is_some_and(|folder| new.target.as_path() == Path::new(folder))
        });
        replaced.extend(of_images);
    }
    replaced
}
