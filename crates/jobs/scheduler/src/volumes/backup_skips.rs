//! The data that opts out of backups: that of a whole group, or that of single mounts.

use std::borrow::Cow;
use std::path::Path;

use serde_json::Value;

use crate::{BackupMethod, JobSpec, TaskGroup, TaskSpec};

fn is_listed(targets: &[String], target: &str) -> bool {
    // Nomad takes the destination of a host volume from the root.
    let target = Path::new("/").join(target);
    targets.iter().any(|listed| Path::new(listed) == target)
}

/// Returns true if a task of a group leaves out the volume that its image declares at this folder.
pub(crate) fn skips_image_folder(group: &TaskGroup, folder: &str) -> bool {
    !folder.is_empty()
        && group
            .tasks
            .iter()
            .any(|task| is_listed(&task.meta.backup_skips, folder))
}

fn remove_skipped_mounts(task: &mut TaskSpec) {
    let targets = &task.meta.backup_skips;
    let is_skipped = |mount: &Value| {
        let target = match mount {
            Value::String(bind) => bind.split(':').nth(1),
            block => block["target"].as_str(),
        };
        target.is_some_and(|target| is_listed(targets, target))
    };
    for option in ["mount", "mounts", "volumes"] {
        match task.config.get_mut(option) {
            Some(Value::Array(mounts)) => mounts.retain(|mount| !is_skipped(mount)),
            Some(mount) if is_skipped(&*mount) => *mount = Value::Null,
            _ => {}
        }
    }
    task.volume_mounts
        .retain(|mount| !is_listed(targets, &mount.destination));
}

/// Returns a group without the mounts that have opted out; none if all its tasks have.
pub(crate) fn backed_up_part<'a>(job: &JobSpec, group: &'a TaskGroup) -> Option<Cow<'a, TaskGroup>> {
    let opts_out = |task: &TaskSpec| BackupMethod::of(job, group, task) == BackupMethod::Skip;
    if group.tasks.iter().all(opts_out) {
        return None;
    } else if group.tasks.iter().all(|task| task.meta.backup_skips.is_empty()) {
        return Some(Cow::Borrowed(group));
    }
    let mut part = group.clone();
    part.tasks.iter_mut().for_each(remove_skipped_mounts);
    let is_mounted = |tasks: &[TaskSpec], name: &String| {
        let mut mounts = tasks.iter().flat_map(|task| &task.volume_mounts);
        mounts.any(|mount| mount.volume == *name)
    };
    let TaskGroup { volumes, tasks, .. } = &mut part;
    volumes.retain(|name, _| is_mounted(tasks, name) || !is_mounted(&group.tasks, name));
    Some(Cow::Owned(part))
}
