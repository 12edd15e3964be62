//! The choice of the snapshots that stay in the repository.

use std::collections::{BTreeMap, BTreeSet};

use revoada_scheduler::{NamespacedName, VolumeKey};

use crate::BackupRetention;
use crate::catalog::StoredBackup;

const DAY_MS: u64 = 86_400_000;

/// Gives the number of the period that a backup is in.
type PeriodOf = fn(&StoredBackup) -> String;

/// Returns the snapshots that stay. `backups` are those of one cluster, the newest first, and `volumes` its present volumes.
///
/// The backups of the whole cluster are one series, and those of each job another. No series pushes a backup of another out.
pub(crate) fn kept_snapshots<'a>(
    backups: &[&'a StoredBackup],
    keep: BackupRetention,
    volumes: &BTreeSet<VolumeKey>,
) -> BTreeSet<&'a str> {
    let mut series: BTreeMap<Option<&NamespacedName>, Vec<&'a StoredBackup>> = BTreeMap::new();
    for &backup in backups {
        series.entry(backup.head.job.as_ref()).or_default().push(backup);
    }
    let kept = series.values().flat_map(|one| kept_of_series(one, keep, volumes));
    kept.collect()
}

/// Returns the snapshots of one series that stay.
///
/// Each rule is applied to the complete backups, so that a series of failures never pushes one out. It is applied to all
/// backups too, so that one failing volume does not cost the others their history.
fn kept_of_series<'a>(
    backups: &[&'a StoredBackup],
    keep: BackupRetention,
    volumes: &BTreeSet<VolumeKey>,
) -> BTreeSet<&'a str> {
    let last = keep.last.max(1);
    let rules: [(u32, PeriodOf); 4] = [
        (last, |backup| backup.snapshot.clone()),
        (keep.daily, |backup| (backup.head.time_ms / DAY_MS).to_string()),
        // 1 January 1970 was a Thursday, and weeks begin on Monday.
        (keep.weekly, |backup| {
            ((backup.head.time_ms / DAY_MS + 3) / 7).to_string()
        }),
        (keep.monthly, |backup| backup.time()[.."YYYY-MM".len()].to_owned()),
    ];
    let mut whole: Vec<&StoredBackup> = backups.iter().copied().take(last as usize).collect();
    for (count, period_of) in rules {
        for must_be_complete in [true, false] {
            let mut periods = BTreeSet::new();
            let counts = |backup: &&StoredBackup| !backup.is_expired && (backup.head.is_complete || !must_be_complete);
            let counted = backups.iter().copied().filter(counts);
            whole.extend(
                counted
                    .filter(|backup| periods.insert(period_of(backup)))
                    .take(count as usize),
            );
        }
    }
    let mut kept = BTreeSet::new();
    for backup in whole {
        kept.extend(backup.parts().chain([backup.snapshot.as_str()]));
    }
    // The newest backup of each name stays, and that of each copy that still has a record, as those of a global service do.
    let (mut newer_names, mut newer_keys) = (BTreeSet::new(), BTreeSet::new());
    for backup in backups {
        let name_of = |key: &'a VolumeKey| (&key.namespace, &key.name);
        for volume in &backup.volumes {
            let key = &volume.origin.key;
            if (newer_keys.insert(key) && volumes.contains(key)) || !newer_names.contains(&name_of(key)) {
                kept.extend([volume.id.as_str(), backup.snapshot.as_str()]);
            }
        }
        newer_names.extend(backup.volumes.iter().map(|volume| name_of(&volume.origin.key)));
    }
    kept
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::WorkId;

    use super::*;
    use crate::catalog::VolumeSnapshot;

    fn key(name: &str, node: u128) -> VolumeKey {
        VolumeKey {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            node: WorkId(node),
        }
    }

    /// Its head is `hHOUR`, and each volume `NAME@NODE:HOUR`.
    fn backup(hour: u64, is_complete: bool, volumes: &[(&str, u128)]) -> StoredBackup {
        let mut backup = StoredBackup {
            snapshot: format!("h{hour}"),
            ..StoredBackup::default()
        };
        (backup.head.time_ms, backup.head.is_complete) = (hour * 3_600_000, is_complete);
        for (name, node) in volumes {
            let mut volume = VolumeSnapshot {
                id: format!("{name}@{node}:{hour}"),
                ..VolumeSnapshot::default()
            };
            volume.origin.key = key(name, *node);
            backup.volumes.push(volume);
        }
        backup
    }

    fn kept(backups: &[StoredBackup], [last, daily, weekly, monthly]: [u32; 4], present: &[VolumeKey]) -> String {
        let keep = BackupRetention {
            last,
            daily,
            weekly,
            monthly,
        };
        let kept = kept_snapshots(
            &Vec::from_iter(backups.iter().rev()),
            keep,
            &present.iter().cloned().collect(),
        );
        Vec::from_iter(kept).join(" ")
    }

    #[test]
    fn each_rule_keeps_the_last_backup_of_its_periods() {
        let backups = [1, 95, 96, 743, 744, 770, 771, 772].map(|hour| backup(hour, true, &[]));
        assert_eq!(kept(&backups, [2, 0, 0, 0], &[]), "h771 h772");
        assert_eq!(kept(&backups, [0, 3, 0, 0], &[]), "h743 h744 h772");
        assert_eq!(kept(&backups, [1, 0, 9, 0], &[]), "h744 h772 h95 h96");
        assert_eq!(kept(&backups, [1, 0, 0, 9], &[]), "h743 h772");
    }

    #[test]
    fn the_cluster_and_each_job_keep_their_own_backups() {
        let of_job = |(hour, job): (u64, Option<&str>)| {
            let mut one = backup(hour, true, &[("db", 1)]);
            one.head.job = job.map(|name| NamespacedName::new("default", name));
            one
        };
        let (shop, blog) = (Some("shop"), Some("blog"));
        let backups = [(1, blog), (2, None), (3, None), (4, shop), (5, shop)].map(of_job);
        assert_eq!(kept(&backups, [1, 0, 0, 0], &[]), "db@1:1 db@1:3 db@1:5 h1 h3 h5");
    }

    #[test]
    fn failures_push_no_complete_backup_out() {
        let backups =
            [(1, true), (2, true), (3, false), (4, false)].map(|(hour, is_complete)| backup(hour, is_complete, &[]));
        assert_eq!(kept(&backups, [1, 0, 0, 0], &[]), "h2 h4");
    }

    #[test]
    fn incomplete_backups_keep_their_daily_history() {
        let backups = [(1, true), (25, false), (26, false), (49, false)].map(|(hour, whole)| backup(hour, whole, &[]));
        assert_eq!(kept(&backups, [1, 2, 0, 0], &[]), "h1 h26 h49");
    }

    #[test]
    fn the_newest_backup_of_each_volume_stays_but_not_that_of_its_former_node() {
        let backups = [
            backup(1, true, &[("deleted", 1), ("global", 2)]),
            backup(2, true, &[("deleted", 1), ("moved", 1), ("global", 1), ("global", 2)]),
            backup(3, true, &[("moved", 2), ("global", 1)]),
        ];
        let present = [key("moved", 2), key("global", 1), key("global", 2)];
        assert_eq!(
            kept(&backups, [1, 0, 0, 0], &present),
            "deleted@1:2 global@1:3 global@2:2 h2 h3 moved@2:3"
        );
    }
}
