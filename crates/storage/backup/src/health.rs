//! The health check. Every user may read it, so it names no repository and no volume.

use std::time::Duration;

use revoada_core::keyspace::{KeyRange, RangeQuery, space};
use revoada_scheduler::WorkTable;
use revoada_store::{HealthCheck, Keyspace};

use crate::RepositoryCheck;
use crate::records::{BackupAbsence, BackupSchedule};

const NAME: &str = "backup";
/// The beginning of a backup's warning about its deletion of old ones.
pub(crate) const NOT_DELETED: &str = "old backups were not deleted";
/// The least time that a backup may take before it is overdue.
const GRACE_MS_MIN: u64 = 60_000;

/// Returns the checks by the state that this node has.
pub(crate) fn checks(keyspace: &dyn Keyspace, now_ms: u64) -> Vec<HealthCheck> {
    match BackupSchedule::at_hand(keyspace) {
        Some(schedule) => {
            let mut checks = problems(&schedule, now_ms);
            if RepositoryCheck::at_hand(keyspace).is_some_and(|check| check.failure.is_some()) {
                let detail = "the last check of the repository has failed; `revoada backup list` shows the reason";
                checks.push(failed(detail.to_owned()));
            }
            checks
        }
        None => Vec::from_iter(without_backups(BackupAbsence::at_hand(keyspace), has_volumes(keyspace))),
    }
}

/// Looks for a stored record, because only the leader has the scheduler's state.
fn has_volumes(keyspace: &dyn Keyspace) -> bool {
    let prefix = [space::JOBS, &[WorkTable::Volumes as u8, b'/']].concat();
    let query = RangeQuery {
        limit: 1,
        ..RangeQuery::of(KeyRange::Prefix(prefix.into()))
    };
    let mut has_some = false;
    keyspace.look(&mut |view| has_some = view.range(&query).is_ok_and(|read| !read.entries.is_empty()));
    has_some
}

fn failed(detail: String) -> HealthCheck {
    HealthCheck {
        name: NAME.to_owned(),
        ok: false,
        detail,
    }
}

/// Returns the check of a cluster that has no repository.
fn without_backups(absence: Option<BackupAbsence>, has_volumes: bool) -> Option<HealthCheck> {
    let remedy = "run `revoada backup setup --repository ADDRESS`, or `revoada backup disable` if you need none";
    match absence {
        Some(BackupAbsence::Restored) => Some(failed(format!(
            "the cluster was restored, and makes no backups: {remedy}"
        ))),
        None if has_volumes => Some(HealthCheck::warning(
            NAME,
            &format!("the cluster has volumes, and makes no backups: {remedy}"),
        )),
        Some(BackupAbsence::Disabled) | None => None,
    }
}

/// Returns the problems of a cluster's backups.
fn problems(schedule: &BackupSchedule, now_ms: u64) -> Vec<HealthCheck> {
    let warnings = schedule.last.as_ref().map_or(&[][..], |last| last.warnings.as_slice());
    let warning = match warnings.iter().any(|warning| warning.starts_with(NOT_DELETED)) {
        true => "old backups could not be deleted; `revoada backup list` shows the reason",
        false => "the last backup has warnings; `revoada backup list` shows them",
    };
    let warning = (!warnings.is_empty()).then(|| HealthCheck::warning(NAME, warning));
    failure(schedule, now_ms).into_iter().chain(warning).collect()
}

/// Returns a failed check if the last backup has failed, or the next one is overdue.
fn failure(schedule: &BackupSchedule, now_ms: u64) -> Option<HealthCheck> {
    let every_ms = schedule.policy.every_ms;
    let age = |time_ms: u64| humantime::format_duration(Duration::from_secs(now_ms.saturating_sub(time_ms) / 1_000));
    let newest = match schedule.succeeded_ms {
        Some(succeeded_ms) => format!("the newest complete one is {} old", age(succeeded_ms)),
        None => "there is no complete one".to_owned(),
    };
    let since_ms = schedule.succeeded_ms.unwrap_or_default().max(schedule.set_up_ms);
    let what = if schedule.failures > 0 {
        "the last backup has failed"
    } else if every_ms > 0 && now_ms.saturating_sub(since_ms) > every_ms.saturating_add(every_ms.max(GRACE_MS_MIN)) {
        "a backup is overdue"
    } else {
        return None;
    };
    Some(failed(format!(
        "{what}, and {newest}; `revoada backup list` shows more"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LastAttempt;

    #[test]
    fn without_backups_a_restored_cluster_fails_and_one_with_volumes_warns() {
        use BackupAbsence::{Disabled, Restored};
        let cases = [
            (None, false),
            (None, true),
            (Some(Restored), false),
            (Some(Disabled), true),
        ];
        let passes = cases.map(|(absence, has_volumes)| without_backups(absence, has_volumes).map(|check| check.ok));
        assert_eq!(passes, [None, Some(true), Some(false), None]);
    }

    #[test]
    fn a_failed_backup_does_not_hide_a_failed_deletion() {
        let mut schedule = BackupSchedule::default();
        schedule.end(LastAttempt {
            failures: vec!["no space".to_owned()],
            warnings: vec!["old backups were not deleted".to_owned()],
            ..LastAttempt::default()
        });
        let checks = problems(&schedule, 0)
            .into_iter()
            .map(|check| (check.ok, check.is_warning()));
        assert_eq!(checks.collect::<Vec<_>>(), [(false, false), (true, true)]);
    }

    #[test]
    fn the_check_fails_after_a_failure_and_after_two_intervals() {
        let (mut schedule, hour) = (BackupSchedule::default(), 3_600_000);
        let detail = |schedule: &BackupSchedule, hours: u64| {
            failure(schedule, hours * hour).map(|check| (check.ok, check.detail))
        };
        let mut attempt = LastAttempt {
            ended_ms: hour,
            ..LastAttempt::default()
        };
        schedule.end(attempt.clone());
        assert_eq!(detail(&schedule, 13), None);
        let overdue = "a backup is overdue, and the newest complete one is 13h old; `revoada backup list` shows more";
        assert_eq!(detail(&schedule, 14), Some((false, overdue.to_owned())));
        attempt.failures.push("the volume secret_plans: no space".to_owned());
        schedule.end(attempt);
        let failed =
            "the last backup has failed, and the newest complete one is 1h old; `revoada backup list` shows more";
        assert_eq!(detail(&schedule, 2), Some((false, failed.to_owned())));
        schedule.policy.every_ms = 0;
        assert_eq!(detail(&schedule, 2), Some((false, failed.to_owned())));
    }
}
