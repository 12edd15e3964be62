//! The decisions of `job restore`: its backup, and the node of each volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::text::enumerated;
use revoada_scheduler::{NamespacedName, VolumeKey, VolumeRecord, VolumeStatus, WorkNode, WorkState};

use crate::catalog::{BackupCatalog, StoredBackup, VolumeOrigin, VolumeSnapshot};
use crate::volume_restore::{PlannedVolume, no_node};
use crate::{BackupChoice, BackupFailure};

/// A job, in the present state of its cluster.
#[derive(Clone, Copy)]
pub(crate) struct RestoredJob<'a> {
    pub state: &'a WorkState,
    pub key: &'a NamespacedName,
}

/// The volumes of a job that a backup brings back.
#[derive(Default)]
pub(crate) struct JobVolumePlan<'a> {
    pub volumes: Vec<PlannedVolume<'a>>,
    pub warnings: Vec<String>,
}

/// Returns as much of a volume's record as its snapshot has.
pub(crate) fn record_of(origin: &VolumeOrigin) -> VolumeRecord {
    VolumeRecord {
        key: origin.key.clone(),
        node_name: origin.node_name.clone(),
        job: origin.owner.job.clone(),
        image: origin.owner.image.clone(),
        ..VolumeRecord::default()
    }
}

impl RestoredJob<'_> {
    fn uses(self, volume: &VolumeRecord) -> bool {
        volume.status == VolumeStatus::Active && self.state.is_volume_of_job(self.key, volume)
    }

    /// Returns the snapshots of the job's volumes in a backup. `records` are those of that backup, which tell the released ones.
    pub fn sources<'b>(self, backup: &'b StoredBackup, records: &[VolumeRecord]) -> Vec<&'b VolumeSnapshot> {
        let sources = backup.volumes.iter().filter(|VolumeSnapshot { origin, .. }| {
            let recorded = records.iter().find(|record| record.key == origin.key);
            self.uses(recorded.unwrap_or(&record_of(origin)))
        });
        sources.collect()
    }

    /// Returns the backups that fit a choice and have a volume of the job, the newest first. Those of other clusters count only if
    /// this one has none.
    pub fn candidates<'b>(
        self,
        catalog: &'b BackupCatalog,
        choice: &BackupChoice,
        now_ms: u64,
    ) -> Vec<&'b StoredBackup> {
        // The backup of another job has only the volumes that the two share.
        let of_job = catalog.job_backups.iter();
        let of_job = of_job.filter(|backup| backup.head.job.as_ref() == Some(self.key));
        let mut found = Vec::from_iter(catalog.backups.iter().chain(of_job));
        found.retain(|backup| !self.sources(backup, &[]).is_empty());
        let has_own = found.iter().any(|backup| backup.is_own) && !matches!(choice, BackupChoice::Id(_));
        found.retain(|backup| backup.fits(choice, now_ms) && (backup.is_own || !has_own));
        found.sort_by_key(|backup| std::cmp::Reverse(backup.head.time_ms));
        found
    }

    /// Returns a volume that the job had at the time of a backup, and that is not among the `sources` of that backup.
    pub fn lacking<'r>(self, sources: &[&VolumeSnapshot], records: &'r [VolumeRecord]) -> Option<&'r VolumeRecord> {
        let needed = records.iter().filter(|record| self.uses(record));
        let needed = Vec::from_iter(needed.filter(|record| !self.state.is_left_out_of_backups(record)));
        needed.iter().copied().find(|record| {
            // A global service has one on each node. Any other volume may have changed its node during the backup.
            let is_of_node = needed.iter().filter(|other| other.key.name == record.key.name).count() > 1
                && self.state.get::<WorkNode>(&record.key.node).is_some();
            !sources.iter().any(|source| {
                source.origin.is_named_as(&record.key) && (!is_of_node || source.origin.key.node == record.key.node)
            })
        })
    }

    /// Gives each snapshot one of `nodes`: that of its volume, or else that of the backup, or else the same one as all such others.
    pub fn plan<'b>(
        self,
        sources: &[&'b VolumeSnapshot],
        nodes: &[&WorkNode],
    ) -> Result<JobVolumePlan<'b>, BackupFailure> {
        let mut plan = JobVolumePlan::default();
        for &source in sources {
            let VolumeOrigin {
                key, node_name, owner, ..
            } = &source.origin;
            let named = self.state.volumes_named(&key.namespace, &key.name);
            let present = Vec::from_iter(named.map(Arc::as_ref).filter(|record| self.uses(record)));
            let is_alone = present.len() <= 1 && sources.iter().filter(|one| one.origin.is_named_as(key)).count() == 1;
            let same = present.iter().find(|record| is_alone || record.key == *key);
            let replaced = same.or_else(|| present.iter().find(|record| record.node_name == *node_name));
            let (home, home_name) = replaced.map_or((key.node, node_name), |one| (one.key.node, &one.node_name));
            let at_home = nodes.iter().find(|node| node.id == home);
            let to = match at_home.or_else(|| nodes.iter().find(|node| node.name == *home_name)) {
                Some(node) => node.id,
                None if is_alone => nodes.first().ok_or_else(no_node)?.id,
                None if self.state.get::<WorkNode>(&home).is_some() => {
                    return Err(BackupFailure::unavailable(format!(
                        "{home_name} has its own volume {:?}, and cannot get it back now; wait for that node, or restore the \
                         others with `revoada volume restore --node`",
                        key.name
                    )));
                }
                None => {
                    plan.warnings.push(format!(
                        "the volume {:?} of {home_name} is left out, because that node was removed",
                        key.name
                    ));
                    continue;
                }
            };
            plan.volumes.push(PlannedVolume {
                source,
                volume: replaced.map_or_else(
                    || VolumeKey {
                        node: to,
                        ..key.clone()
                    },
                    |one| one.key.clone(),
                ),
                to,
                owner: owner.clone(),
                precedes_snapshot: false,
            });
        }
        Ok(plan)
    }

    /// Returns the job's present data that a plan does not bring back, for a message; none if there is none.
    pub fn other_data(self, plan: &JobVolumePlan<'_>) -> Option<String> {
        let is_planned = |record: &VolumeRecord| plan.volumes.iter().any(|planned| planned.volume == record.key);
        let volumes = self.state.volumes_in(&self.key.namespace).map(Arc::as_ref);
        let volumes = volumes.filter(|record| self.uses(record) && !is_planned(record));
        let names = Vec::from_iter(volumes.map(|record| format!("{:?} on {}", record.key.name, record.node_name)));
        (!names.is_empty()).then(|| enumerated(&names))
    }

    /// Returns the other jobs that use the volumes of a plan.
    pub fn other_users(self, plan: &JobVolumePlan<'_>) -> Vec<String> {
        let planned = plan.volumes.iter();
        let records = planned.filter_map(|planned| self.state.get::<VolumeRecord>(&planned.volume));
        let users = records.flat_map(|record| self.state.volume_users(record));
        let jobs: BTreeSet<String> = users.map(|user| user.job).filter(|job| *job != self.key.name).collect();
        jobs.into_iter().map(|job| format!("{job:?}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::WorkId;

    use super::*;

    /// Returns a volume that the job `shop` has made.
    fn snapshot(name: &str, node: u128) -> VolumeSnapshot {
        let mut snapshot = VolumeSnapshot::default();
        snapshot.origin.key = VolumeKey {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            node: WorkId(node),
        };
        (snapshot.origin.node_name, snapshot.origin.owner.job) = (format!("n{node}"), "shop".to_owned());
        snapshot
    }

    fn with_shop(check: impl FnOnce(RestoredJob<'_>)) {
        check(RestoredJob {
            state: &WorkState::default(),
            key: &NamespacedName::new("default", "shop"),
        });
    }

    #[test]
    fn the_backups_of_the_cluster_and_of_the_job_count_and_never_those_of_another_job() {
        let mut catalog = BackupCatalog::default();
        let all = [
            (1, None, true),
            (2, Some("shop"), true),
            (3, Some("blog"), true),
            (4, None, false),
        ];
        for (time_ms, job, is_own) in all {
            let mut backup = StoredBackup {
                is_own,
                volumes: vec![snapshot("db", 1)],
                ..StoredBackup::default()
            };
            (backup.head.id, backup.head.time_ms) = (format!("b{time_ms}"), time_ms);
            backup.head.job = job.map(|name| NamespacedName::new("default", name));
            catalog.add(backup);
        }
        with_shop(|job| {
            let ids = |choice: BackupChoice| {
                let found = job.candidates(&catalog, &choice, 10).into_iter();
                Vec::from_iter(found.map(|backup| backup.head.id.clone())).join(" ")
            };
            assert_eq!(ids(BackupChoice::Newest), "b2 b1");
            assert_eq!(ids(BackupChoice::AgeMs(9)), "b1");
            assert_eq!(ids(BackupChoice::Id("b4".to_owned())), "b4");
        });
    }

    #[test]
    fn a_backup_needs_each_volume_that_the_job_had_and_gives_no_released_one() {
        let backup = StoredBackup {
            volumes: vec![snapshot("db", 1), snapshot("db", 2)],
            ..StoredBackup::default()
        };
        let mut records =
            [("db", 1), ("db", 2), ("files", 1)].map(|(name, node)| record_of(&snapshot(name, node).origin));
        records[1].status = VolumeStatus::Released;
        with_shop(|job| {
            let sources = job.sources(&backup, &records);
            assert_eq!(sources, [&backup.volumes[0]]);
            assert_eq!(job.lacking(&sources, &records), Some(&records[2]));
            assert_eq!(job.lacking(&sources, &records[..2]), None);
        });
    }

    #[test]
    fn volumes_of_a_lost_node_stay_together_and_never_replace_those_of_another_node() {
        let nodes = [7, 2].map(|id| WorkNode {
            id: WorkId(id),
            name: format!("n{id}"),
            ..WorkNode::default()
        });
        let snapshots = [("db", 1), ("log", 1), ("global", 1), ("global", 2)].map(|(name, node)| snapshot(name, node));
        with_shop(|job| {
            let plan = job.plan(&Vec::from_iter(&snapshots), &Vec::from_iter(&nodes)).unwrap();
            let places = plan
                .volumes
                .iter()
                .map(|one| format!("{}@{}", one.volume.name, one.to.0));
            assert_eq!(Vec::from_iter(places), ["db@7", "log@7", "global@2"]);
            assert_eq!(plan.warnings.len(), 1);
        });
    }
}
