//! The version to which a job returns after a failed rollout.
//!
//! A new version of a database may have migrated its files, which the old program would then misread. So a group whose new
//! version has run on its data stays, and only the others return. Rejected: returning all groups or none, which either endangers
//! the database or leaves a broken web server running.

use std::collections::BTreeSet;

use serde_json::Value;

use super::changes::needs_new_allocations;
use crate::jobs::project_inputs::inherited_source;
use crate::jobs::submissions::edited;
use crate::volumes::commands::GroupMounts;
use crate::volumes::data_claims::{NAMED_VOLUME, has_started, volumes_of};
use crate::{Allocation, JobRecord, JobSpec, JobVersion, MetaEntry, TaskGroup, WorkState};

/// An earlier version, with some groups of the newest one.
pub(crate) struct FallbackVersion {
    pub version: JobVersion,
    /// The names of those groups.
    pub kept_groups: Vec<String>,
}

fn shares_data(one: &TaskGroup, other: &TaskGroup) -> bool {
    !volumes_of(one, 0).is_disjoint(&volumes_of(other, 0))
}

impl WorkState {
    /// Returns the version to submit in order to return to `target`. Without `keeps_migrated`, that is `target` itself.
    /// The volumes in `untouched` hold nothing but the files of deploys, and keep no group from returning.
    pub(crate) fn fallback(
        &self,
        target: &JobVersion,
        keeps_migrated: bool,
        untouched: &BTreeSet<String>,
    ) -> FallbackVersion {
        let whole = || FallbackVersion {
            version: target.clone(),
            kept_groups: Vec::new(),
        };
        let Some(newest) = self.newest_version(&target.job.key()).filter(|_| keeps_migrated) else {
            return whole();
        };
        let groups = newest.job.task_groups.iter();
        let kept: Vec<&TaskGroup> = groups
            .filter(|group| self.stays(&newest.job, group, target, untouched))
            .collect();
        if kept.is_empty() {
            return whole();
        }
        // A group that was renamed must not return to its data under its old name.
        let gives_way = |old: &TaskGroup| {
            let is_gone = newest.job.group(&old.name).is_none();
            kept.iter()
                .any(|new| new.name == old.name || (is_gone && shares_data(old, new)))
        };
        let newest_json = newest.job.to_value();
        let mixed = edited(&target.job, |job| {
            let name = |group: &Value| group["Name"].as_str().unwrap_or_default().to_owned();
            let listed = |job: &Value| job["TaskGroups"].as_array().cloned().unwrap_or_default();
            let (new, old) = (listed(&newest_json), listed(job));
            let position = |group: &Value| new.iter().position(|other| other["Name"] == group["Name"]);
            let returning = old
                .into_iter()
                .filter(|group| !target.job.group(&name(group)).is_some_and(gives_way));
            let staying = new
                .iter()
                .filter(|group| kept.iter().any(|one| one.name == name(group)));
            let mut groups: Vec<Value> = returning.chain(staying.cloned()).collect();
            // In the order of the newest version, the result equals that if no group returns.
            groups.sort_by_key(position);
            // One of the two versions has only global services, which a service job has to mark.
            if target.job.kind != newest.job.kind {
                job["Type"] = "service".into();
                for group in &mut groups {
                    let stays = kept.iter().any(|one| one.name == name(group));
                    let origin = if stays { &newest.job } else { &target.job };
                    if origin.is_per_node(&name(group)) {
                        MetaEntry::Global.write_to(group);
                    }
                }
            }
            job["TaskGroups"] = groups.into();
        });
        FallbackVersion {
            version: JobVersion {
                job: mixed.unwrap_or_else(|_| newest.job.clone()),
                source: inherited_source(&[&target.source, &newest.source]),
                ..target.clone()
            },
            kept_groups: kept.iter().map(|group| group.name.clone()).collect(),
        }
    }

    /// Returns true if a group of the newest version must not return to `target`.
    fn stays(&self, job: &JobSpec, group: &TaskGroup, target: &JobVersion, untouched: &BTreeSet<String>) -> bool {
        let (key, mounts) = (job.key(), GroupMounts::new(job, group));
        let is_data = |entry: &String| {
            entry
                .strip_prefix(NAMED_VOLUME)
                .is_none_or(|name| !untouched.contains(name))
        };
        let mut recorded = self.volumes_in(&key.namespace);
        let has_data = volumes_of(group, 0).iter().any(is_data)
            || !group.written_shares().is_empty()
            || recorded.any(|one| mounts.uses(one) && !untouched.contains(&one.key.name));
        let mut earlier = target.job.task_groups.iter();
        let had_it = earlier.any(|old| old.name == group.name || shares_data(old, group));
        let created = self.get::<JobRecord>(&key).map_or(0, |record| record.indexes.create);
        let is_newer = |allocation: &Allocation| {
            let differs = |version: &JobVersion| needs_new_allocations(&target.job, &version.job, &group.name);
            allocation.job_create_index == created
                && allocation.job_version > target.version
                && self.version_of(allocation).is_none_or(|version| differs(version))
        };
        let own = || self.allocations_of_job(&key).filter(|one| one.group == group.name);
        // Ended allocations are deleted after an hour, so a version in between that has none may have run.
        let is_forgotten = |number: u64| {
            let version = self.get::<JobVersion>(&(key.clone(), number));
            version.is_none_or(|one| needs_new_allocations(&target.job, &one.job, &group.name))
                && !own().any(|one| one.job_create_index == created && one.job_version == number)
        };
        let newest = self.newest_version(&key).map_or(0, |one| one.version);
        let has_run =
            own().any(|one| has_started(one) && is_newer(one)) || (target.version + 1..newest).any(is_forgotten);
        has_data && had_it && has_run && !group.update.as_ref().is_some_and(|update| update.auto_revert)
    }
}
