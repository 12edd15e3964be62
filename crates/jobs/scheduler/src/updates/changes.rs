//! The changes of a job that a running allocation can follow, and those that need a new one.

use crate::{JobSpec, META_FAILURES_MAX, META_MIRRORS, META_RESTART, TaskGroup, TaskSpec};

/// Returns true if running allocations of a group have to be replaced to get from one version of a job to another.
pub fn needs_new_allocations(old: &JobSpec, new: &JobSpec, group: &str) -> bool {
    let (Some(before), Some(after)) = (old.group(group), new.group(group)) else {
        return true;
    };
    let is_kept = |task: &TaskSpec| after.tasks.iter().any(|other| runs_the_same(task, other));
    old.meta != new.meta
        || old.affinities != new.affinities
        || old.spreads != new.spreads
        || !has_same_meta(before, after)
        || before.affinities != after.affinities
        || before.spreads != after.spreads
        || before.ephemeral_disk != after.ephemeral_disk
        || before.networks != after.networks
        || !before.connects_like(after)
        || before.volumes != after.volumes
        || before.tasks.len() != after.tasks.len()
        || !before.tasks.iter().all(is_kept)
}

/// The options of a mirrored volume change while it is mounted, so only its name counts.
fn has_same_meta(before: &TaskGroup, after: &TaskGroup) -> bool {
    let is_other = |(key, _): &(&String, &String)| *key != META_MIRRORS;
    let [old, new] = [before, after].map(|group| group.declared_mirrors().unwrap_or_default());
    old.keys().eq(new.keys()) && (before.meta.iter().filter(is_other)).eq(after.meta.iter().filter(is_other))
}

fn runs_the_same(before: &TaskSpec, after: &TaskSpec) -> bool {
    before.name == after.name
        && before.driver == after.driver
        && before.user == after.user
        && before.config == after.config
        && before.env == after.env
        && before.meta == after.meta
        && before.affinities == after.affinities
        && before.resources == after.resources
        && before.lifecycle == after.lifecycle
        && before.artifacts == after.artifacts
        && before.templates == after.templates
        && before.volume_mounts == after.volume_mounts
        && before.dispatch_payload == after.dispatch_payload
}

/// Returns true if [`META_RESTART`] lets all main tasks of a group end, so that its allocations are not replaced then. A
/// group with a limit of failures is tried again up to that limit.
pub(crate) fn may_end(group: &TaskGroup) -> bool {
    if group.meta.contains_key(META_FAILURES_MAX) {
        return false;
    }
    group.tasks.iter().filter(|task| task.lifecycle.is_none()).all(|task| {
        let rule = task.meta.get(META_RESTART).or_else(|| group.meta.get(META_RESTART));
        rule.is_some_and(|rule| rule == "on-failure" || rule == "never")
    })
}
