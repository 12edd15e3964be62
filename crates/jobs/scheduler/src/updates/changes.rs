//! The changes of a job that a running allocation can follow, and those that need a new one.

use crate::{JobSpec, RestartedExits, TaskGroup, TaskSpec};

/// Returns true if running allocations of a group have to be replaced to get from one version of a job to another.
pub fn needs_new_allocations(old: &JobSpec, new: &JobSpec, group: &str) -> bool {
    let (Some(before), Some(after)) = (old.group(group), new.group(group)) else {
        return true;
    };
    let is_kept = |task: &TaskSpec| after.tasks.iter().any(|other| runs_the_same(task, other));
    old.meta != new.meta
        || old.affinities != new.affinities
        || old.spreads != new.spreads
        // The options of a mirrored volume change while it is mounted, so only its name counts.
        || !before.meta.eq_ignoring_mirror_options(&after.meta)
        || before.affinities != after.affinities
        || before.spreads != after.spreads
        || before.ephemeral_disk != after.ephemeral_disk
        || before.networks != after.networks
        || !before.connects_like(after)
        || before.volumes != after.volumes
        || before.tasks.len() != after.tasks.len()
        || !before.tasks.iter().all(is_kept)
}

/// Returns true if a global service gets other health checks. It has no deployment that could try them in place, so its
/// allocations are replaced, on one node first.
pub(crate) fn needs_trial(old: &JobSpec, new: &JobSpec, group: &str) -> bool {
    let (Some(before), Some(after)) = (old.group(group), new.group(group)) else {
        return false;
    };
    let is_kept = |task: &TaskSpec| after.tasks.iter().any(|other| is_checked_the_same(task, other));
    new.is_from_compose() && new.is_per_node(group) && !before.tasks.iter().all(is_kept)
}

fn is_checked_the_same(before: &TaskSpec, after: &TaskSpec) -> bool {
    let [old, new] = [before, after].map(|task| task.services.iter().flat_map(|service| &service.checks));
    before.name == after.name && before.meta.image_check == after.meta.image_check && old.eq(new)
}

fn runs_the_same(before: &TaskSpec, after: &TaskSpec) -> bool {
    before.name == after.name
        && before.driver == after.driver
        && before.user == after.user
        && before.config == after.config
        && before.env == after.env
        && before.meta.of_container().eq(after.meta.of_container())
        && before.affinities == after.affinities
        && before.resources == after.resources
        && before.lifecycle == after.lifecycle
        && before.artifacts == after.artifacts
        && before.templates == after.templates
        && before.volume_mounts == after.volume_mounts
        && before.dispatch_payload == after.dispatch_payload
        // It chooses the log driver of a container.
        && before.log_config.disabled == after.log_config.disabled
}

/// Returns true if the rules for restarts let all main tasks of a group end, so that its allocations are not replaced then. A
/// group with a limit of failures is tried again up to that limit.
pub(crate) fn may_end(group: &TaskGroup) -> bool {
    if group.meta.failures_max.is_some() {
        return false;
    }
    group.tasks.iter().filter(|task| task.lifecycle.is_none()).all(|task| {
        let rule = task.meta.restart.or(group.meta.restart);
        rule.is_some_and(|rule| rule != RestartedExits::Always)
    })
}
