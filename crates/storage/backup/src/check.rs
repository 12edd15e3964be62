//! The weekly check of the repository: all of its structure, and another part of its data each time.
//!
//! It locks nothing, so the backups of other clusters go on. It has this cluster's turn, which keeps the own prune away, and
//! gives that up for any command.

use std::time::Duration;

use revoada_node::leadership::LeaderTerm;
use revoada_restic::ResticRepository;

use crate::node::{BackupNode, ProgressReporter};
use crate::records::{BackupRecords, BackupSchedule};
use crate::{BackupFailure, RepositoryCheck};

const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// The pause after the first failure, which another cluster's prune may have caused. Each further failure doubles it.
const RETRY_MS_MIN: u64 = 10 * 60_000;
/// The time limit of a check. Scheduled backups wait for it.
const CHECK_TIME_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The most packs that a part has on average. That is half of 1 GiB, because restic divides them by their random ids.
const PACKS_PER_PART: u64 = 32;
/// The most parts that restic can make, and the size of the random sample that is read of a larger repository.
const PARTS_MAX: u64 = 256;
const SAMPLE: &str = "768M";

/// Returns the data that the check after so many successful ones reads, in the form of `--read-data-subset`.
fn subset(packs: u64, passed: u64) -> String {
    // restic takes the first byte of an id modulo this number, so only a power of two gives equal parts.
    match packs.div_ceil(PACKS_PER_PART).next_power_of_two() {
        parts @ ..=PARTS_MAX => format!("{}/{parts}", passed % parts + 1),
        _ => SAMPLE.to_owned(),
    }
}

/// Returns true if the cluster should begin a check by itself. Without a schedule, only a recent backup shows that the repository
/// is still in use.
pub(crate) fn is_due(schedule: &BackupSchedule, last: Option<&RepositoryCheck>, now_ms: u64) -> bool {
    let since_ms = last.map_or(schedule.set_up_ms, |last| last.ended_ms);
    let failures = last.map_or(0, |last| last.failures);
    let pause_ms = failures
        .checked_sub(1)
        .map_or(WEEK_MS, |doublings| WEEK_MS.min(RETRY_MS_MIN << doublings.min(32)));
    let is_in_use = schedule.policy.every_ms > 0
        || schedule
            .last
            .as_ref()
            .is_some_and(|attempt| now_ms.abs_diff(attempt.ended_ms) < WEEK_MS);
    (is_in_use || failures > 0) && now_ms.abs_diff(since_ms) >= pause_ms
}

impl BackupNode {
    /// Checks the repository, and records how it went. The caller has the turn.
    pub async fn check(
        &self,
        term: &LeaderTerm,
        progress: &ProgressReporter,
    ) -> Result<RepositoryCheck, BackupFailure> {
        let writer = BackupRecords::writer(term).await?;
        let records = BackupRecords::read(&*self.keyspace).await?;
        let (repository, mut check) = (records.own_repository()?, records.check.unwrap_or_default());
        progress.step("checking the repository");
        let outcome = tokio::time::timeout(CHECK_TIME_MAX, self.read_part(repository, check.passed)).await;
        let outcome = outcome.unwrap_or_else(|_| Err(BackupFailure::unavailable("it has not ended within six hours")));
        check.ended_ms = self.now_ms();
        match outcome {
            Ok(()) => (check.passed, check.failures, check.failure) = (check.passed + 1, 0, None),
            Err(failure) => {
                tracing::warn!(reason = %failure, "the check of the repository failed");
                (check.failures, check.failure) = (check.failures.saturating_add(1), Some(failure.message));
            }
        }
        check.write(&writer).await?;
        Ok(check)
    }

    async fn read_part(&self, repository: ResticRepository, passed: u64) -> Result<(), BackupFailure> {
        let restic = self.restic(repository)?;
        // It fails soon if the repository does not answer.
        restic.repository_id().await?;
        let subset = subset(restic.count_packs().await?, passed);
        Ok(restic.check(&subset).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_rotate_and_grow_in_number_with_the_repository() {
        let cases = [
            (0, 5),
            (32, 5),
            (33, 0),
            (33, 1),
            (33, 2),
            (100, 6),
            (8_192, 255),
            (8_193, 0),
        ];
        let expected = ["1/1", "1/1", "1/2", "2/2", "1/2", "3/4", "256/256", "768M"];
        assert_eq!(cases.map(|(packs, passed)| subset(packs, passed)), expected);
    }

    #[test]
    fn a_check_is_due_after_a_week_and_sooner_after_failures() {
        let mut schedule = BackupSchedule::default();
        let due_minute = |schedule: &BackupSchedule, failures: u32| {
            let last = RepositoryCheck {
                failures,
                ..RepositoryCheck::default()
            };
            (0..20_000).find(|minutes| is_due(schedule, Some(&last), minutes * 60_000))
        };
        let minutes = [0, 1, 2, 99].map(|failures| due_minute(&schedule, failures));
        assert_eq!(minutes, [Some(10_080), Some(10), Some(20), Some(10_080)]);
        schedule.policy.every_ms = 0;
        assert_eq!(due_minute(&schedule, 0), None, "nothing uses the repository");
    }
}
