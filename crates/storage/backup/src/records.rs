//! The keys of backups in the keyspace. No snapshot holds them, and only the leader writes them.

use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, KeyspaceView, TxnOp};
use revoada_node::leadership::{LeaderTerm, TermWriter};
use revoada_restic::ResticRepository;
use revoada_store::{Consistency, Keyspace};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::to_json;
use crate::{BackupFailure, BackupPolicy, LastAttempt, RepositoryCheck, RepositoryPassword};

/// The repository with its credentials.
const REPOSITORY: &[u8] = b"\0backup/repository";
/// A generated password, until a setup has succeeded with it. A setup that fails may have created its repository.
const NEW_PASSWORD: &[u8] = b"\0backup/new-password";
/// The addresses and passwords of former repositories, the oldest first.
const FORMER: &[u8] = b"\0backup/former-repositories";
/// The [`BackupSchedule`].
const SCHEDULE: &[u8] = b"\0backup/schedule";
/// The last [`RepositoryCheck`].
const CHECK: &[u8] = b"\0backup/check";
/// The [`BackupAbsence`] of a cluster without a repository.
const ABSENCE: &[u8] = b"\0backup/absence";
/// The fence of the leader that may write them.
const WRITER: &[u8] = b"\0backup/writer";

/// The pause after the first failure. Each further failure doubles it.
const RETRY_MS_MIN: u64 = 60_000;
/// The most lines of each list of an attempt that are stored.
const LINES_KEPT: usize = 100;

/// The settings of backups, and how they have gone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupSchedule {
    pub policy: BackupPolicy,
    /// The time of the last setup.
    pub set_up_ms: u64,
    /// The end of the last attempt that has succeeded.
    pub succeeded_ms: Option<u64>,
    pub last: Option<LastAttempt>,
    /// Number of failed attempts in a row.
    pub failures: u32,
    /// The start of an attempt that has not ended.
    pub running_since_ms: Option<u64>,
    /// The time at which locks were last removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlocked_ms: Option<u64>,
    /// Backups were deleted, and their data is still in the repository.
    pub needs_prune: bool,
    /// The time at which such data was last deleted.
    pub pruned_ms: u64,
}

impl BackupSchedule {
    /// Returns true if the cluster should begin a backup by itself.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let every_ms = self.policy.every_ms;
        let Some(last) = &self.last else { return every_ms > 0 };
        let (since_ms, pause_ms) = match self.failures.checked_sub(1) {
            None => (last.began_ms, every_ms),
            Some(_) if last.ended_ms < self.set_up_ms => (last.ended_ms, 0),
            Some(doublings) => (last.ended_ms, every_ms.min(RETRY_MS_MIN << doublings.min(32))),
        };
        // After the clock was set back, the last attempt is in the future.
        every_ms > 0 && now_ms.checked_sub(since_ms).is_none_or(|age_ms| age_ms >= pause_ms)
    }

    /// Records the end of an attempt.
    pub fn end(&mut self, mut attempt: LastAttempt) {
        for lines in [&mut attempt.lacks, &mut attempt.failures, &mut attempt.warnings] {
            let more = lines.split_off(LINES_KEPT.min(lines.len())).len();
            lines.extend((more > 0).then(|| format!("and {more} more")));
        }
        if attempt.failures.is_empty() {
            (self.succeeded_ms, self.failures) = (Some(attempt.ended_ms), 0);
        } else {
            self.failures = self.failures.saturating_add(1);
        }
        (self.running_since_ms, self.last) = (None, Some(attempt));
    }

    /// Reads it from the state that this node has.
    pub fn at_hand(keyspace: &dyn Keyspace) -> Option<Self> {
        at_hand(keyspace, SCHEDULE)
    }

    pub async fn write(&self, writer: &TermWriter) -> Result<(), BackupFailure> {
        write(writer, vec![TxnOp::put(SCHEDULE, to_json(self))]).await
    }
}

impl RepositoryCheck {
    /// Reads it from the state that this node has.
    pub(crate) fn at_hand(keyspace: &dyn Keyspace) -> Option<Self> {
        at_hand(keyspace, CHECK)
    }

    pub(crate) async fn write(&self, writer: &TermWriter) -> Result<(), BackupFailure> {
        write(writer, vec![TxnOp::put(CHECK, to_json(self))]).await
    }
}

/// The reason why a cluster has no repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BackupAbsence {
    /// It was restored from a backup, so its owner counts on backups.
    Restored,
    /// An administrator wants none.
    Disabled,
}

impl BackupAbsence {
    /// Reads it from the state that this node has.
    pub fn at_hand(keyspace: &dyn Keyspace) -> Option<Self> {
        at_hand(keyspace, ABSENCE)
    }

    /// Returns the write that stores it.
    pub fn record(self) -> TxnOp {
        TxnOp::put(ABSENCE, to_json(&self))
    }
}

/// All records.
#[derive(Default)]
pub(crate) struct BackupRecords {
    /// None before the first setup.
    pub repository: Option<ResticRepository>,
    /// The repositories of earlier setups, the oldest first, without the credentials of their servers.
    pub former: Vec<ResticRepository>,
    pub new_password: Option<String>,
    pub schedule: BackupSchedule,
    pub check: Option<RepositoryCheck>,
}

fn decode<T: DeserializeOwned>(view: &KeyspaceView, key: &[u8]) -> Result<Option<T>, BackupFailure> {
    let decoded = view
        .get(key)
        .map(|stored| serde_json::from_slice(&stored.value))
        .transpose();
    decoded.map_err(|_| {
        BackupFailure::new(
            ErrorKind::Unsupported,
            "this version cannot read the settings of backups",
        )
    })
}

fn at_hand<T: DeserializeOwned>(keyspace: &dyn Keyspace, key: &[u8]) -> Option<T> {
    let mut stored = None;
    keyspace.look(&mut |view| stored = view.get(key).map(|stored| stored.value.clone()));
    serde_json::from_slice(&stored?).ok()
}

async fn write(writer: &TermWriter, operations: Vec<TxnOp>) -> Result<(), BackupFailure> {
    writer.commit(operations).await?;
    Ok(())
}

impl BackupRecords {
    /// Ends the writes of all earlier operations and leaders. The caller has the turn, and reads the records after this.
    pub async fn writer(term: &LeaderTerm) -> Result<TermWriter, BackupFailure> {
        Ok(term.writer(WRITER).await?)
    }

    pub async fn read(keyspace: &dyn Keyspace) -> Result<Self, BackupFailure> {
        let view = keyspace.view(Consistency::Linearizable).await?;
        Ok(Self {
            repository: decode(&view, REPOSITORY)?,
            former: decode(&view, FORMER)?.unwrap_or_default(),
            new_password: decode(&view, NEW_PASSWORD)?,
            schedule: decode(&view, SCHEDULE)?.unwrap_or_default(),
            check: decode(&view, CHECK)?,
        })
    }

    /// Returns the cluster's own repository.
    pub fn own_repository(&self) -> Result<ResticRepository, BackupFailure> {
        let message = "this cluster has no repository for backups: run `revoada backup setup --repository ADDRESS`";
        self.repository.clone().ok_or_else(|| BackupFailure::invalid(message))
    }

    /// Fills in the credentials that a user has left out: the password that the address had last, or else the present one. The
    /// keys of a server never go to another address.
    pub fn keep_credentials(&self, named: &mut ResticRepository) {
        let own = self.repository.as_ref();
        let mut newest_first = own.into_iter().chain(self.former.iter().rev());
        let same = newest_first.find(|stored| stored.location == named.location);
        if let (true, Some(stored)) = (named.password.is_empty(), same.or(own)) {
            named.password.clone_from(&stored.password);
        }
        if let (true, Some(stored)) = (named.environment.is_empty(), same) {
            named.environment.clone_from(&stored.environment);
        }
    }

    /// Returns the former repositories once `next` has replaced the present one.
    fn former_with(&self, next: Option<&ResticRepository>) -> Vec<ResticRepository> {
        let mut former = self.former.clone();
        former.extend(self.repository.iter().map(|own| ResticRepository {
            location: own.location.clone(),
            password: own.password.clone(),
            ..ResticRepository::default()
        }));
        former.retain(|one| next.is_none_or(|next| (&next.location, &next.password) != (&one.location, &one.password)));
        former
    }

    /// Returns the passwords of all repositories, the present one last.
    pub fn passwords(&self) -> Vec<RepositoryPassword> {
        let former = self.former.iter().map(|one| (one, false));
        let all = former.chain(self.repository.iter().map(|own| (own, true)));
        let shown = all.map(|(repository, current)| RepositoryPassword {
            repository: repository.shown(),
            password: repository.password.clone(),
            current,
        });
        shown.collect()
    }

    pub async fn write_new_password(writer: &TermWriter, password: &str) -> Result<(), BackupFailure> {
        write(writer, vec![TxnOp::put(NEW_PASSWORD, to_json(&password))]).await
    }

    /// Stores the result of a setup. The last check counts only if the repository `is_same`.
    pub async fn write_setup(
        &self,
        writer: &TermWriter,
        repository: &ResticRepository,
        schedule: &BackupSchedule,
        is_same: bool,
    ) -> Result<(), BackupFailure> {
        let mut operations = vec![
            TxnOp::put(REPOSITORY, to_json(repository)),
            TxnOp::put(FORMER, to_json(&self.former_with(Some(repository)))),
            TxnOp::put(SCHEDULE, to_json(schedule)),
            TxnOp::delete(KeyRange::One(NEW_PASSWORD.into())),
            TxnOp::delete(KeyRange::One(ABSENCE.into())),
        ];
        operations.extend((!is_same).then(|| TxnOp::delete(KeyRange::One(CHECK.into()))));
        write(writer, operations).await
    }

    /// Ends the backups. The repository becomes a former one.
    pub async fn write_disabled(&self, writer: &TermWriter) -> Result<(), BackupFailure> {
        let operations = vec![
            TxnOp::put(FORMER, to_json(&self.former_with(None))),
            TxnOp::delete(KeyRange::One(REPOSITORY.into())),
            TxnOp::delete(KeyRange::One(SCHEDULE.into())),
            BackupAbsence::Disabled.record(),
        ];
        write(writer, operations).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_setup_forgets_a_password_and_no_key_goes_to_another_address() {
        let at = |location: &str, password: &str| ResticRepository {
            location: location.to_owned(),
            password: password.to_owned(),
            ..ResticRepository::default()
        };
        let mut records = BackupRecords::default();
        for (location, password) in [
            ("/a", "1"),
            ("/b", "2"),
            ("/b", "3"),
            ("/a", "1"),
            ("/a", "1"),
            ("/c", "4"),
        ] {
            let mut next = at(location, password);
            next.environment.insert("KEY".to_owned(), "k".to_owned());
            records.former = records.former_with(Some(&next));
            records.repository = Some(next);
        }
        assert_eq!(records.former, [at("/b", "2"), at("/b", "3"), at("/a", "1")]);
        let filled = ["/a", "/b", "/c", "/new"].map(|location| {
            let mut named = at(location, "");
            records.keep_credentials(&mut named);
            format!("{} {}", named.password, named.environment.len())
        });
        assert_eq!(filled, ["1 0", "3 0", "4 1", "4 0"]);
    }

    #[test]
    fn backups_are_due_at_the_interval_and_sooner_after_failures() {
        let (mut schedule, minute) = (BackupSchedule::default(), 60_000);
        assert!(schedule.is_due(0));
        let mut due_after = |failures: &[&str]| {
            schedule.end(LastAttempt {
                began_ms: 9 * minute,
                ended_ms: 10 * minute,
                failures: failures.iter().map(|text| (*text).to_owned()).collect(),
                ..LastAttempt::default()
            });
            assert!(schedule.is_due(minute), "the clock was set back");
            (10..).find(|minutes| schedule.is_due(minutes * minute)).unwrap()
        };
        let outcomes: [&[&str]; 5] = [&[], &["x"], &["x"], &["x"], &[]];
        assert_eq!(outcomes.map(&mut due_after), [369, 11, 12, 14, 369]);
        schedule.policy.every_ms = 0;
        assert!(!schedule.is_due(u64::MAX));
    }
}
