//! The stored state of rollouts, and how it excludes `upgrade finish`.
//!
//! Raising the feature level is a log entry of its own, which no comparison can guard. So `upgrade finish` first stores the
//! level in a record, and rollouts treat that level as raised. Each write of that record or of the rollout's requires that
//! neither has changed since it was read. Of a rollback and a finish that run at the same time, even under different leaders,
//! one therefore fails.

use revoada_content::{ContentError, ContentService};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::Revision;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::model::{RECORD, RolloutRecord};

/// The name of the record with the level that `upgrade finish` has decided to raise the cluster to.
const DECIDED_LEVEL: &str = "upgrade-level";

/// The records of rollouts, as they were read.
pub(super) struct StoredRollout {
    /// The last rollout.
    pub record: Option<RolloutRecord>,
    /// The feature level that the cluster has, or is about to get.
    pub feature_level: u32,
    record_revision: Revision,
    level_revision: Revision,
}

impl StoredRollout {
    /// Reads the records of a cluster whose committed feature level is `level`.
    pub async fn read(content: &ContentService, level: u32) -> Result<Self, ContentError> {
        let (record, decided) = futures::try_join!(read(content, RECORD), read::<u32>(content, DECIDED_LEVEL))?;
        Ok(Self {
            record: record.value,
            feature_level: decided.value.unwrap_or_default().max(level),
            record_revision: record.revision,
            level_revision: decided.revision,
        })
    }

    /// Replaces the rollout, unless a record has changed since it was read.
    pub async fn write(&self, content: &ContentService, record: &RolloutRecord) -> Result<(), ContentError> {
        self.replace(content, RECORD, record).await
    }

    /// Ends the way back to programs below `level`, unless a record has changed since it was read.
    pub async fn decide_level(&self, content: &ContentService, level: u32) -> Result<(), ContentError> {
        self.replace(content, DECIDED_LEVEL, &level).await
    }

    async fn replace(&self, content: &ContentService, name: &str, value: &impl Serialize) -> Result<(), ContentError> {
        let value = serde_json::to_vec(value).expect("a record has string keys only");
        let expected = [(RECORD, self.record_revision), (DECIDED_LEVEL, self.level_revision)];
        let is_written = content.replace_record_if(name, Some(value.into()), &expected).await?;
        let raced = || ContentError::new(ErrorKind::Unavailable, "the rollout has just changed: try again");
        is_written.then_some(()).ok_or_else(raced)
    }
}

/// A record with its revision, which is 0 if it does not exist.
struct ReadRecord<T> {
    value: Option<T>,
    revision: Revision,
}

async fn read<T: DeserializeOwned>(content: &ContentService, name: &str) -> Result<ReadRecord<T>, ContentError> {
    let stored = content.record(name).await?;
    let value = stored.as_ref().map(|stored| serde_json::from_slice(&stored.value));
    let value = value.transpose().map_err(|error| {
        let message = format!("this version cannot read the {name} record: {error}");
        ContentError::new(ErrorKind::Unsupported, message)
    })?;
    let revision = stored.map_or(0, |stored| stored.revision);
    Ok(ReadRecord { value, revision })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use revoada_core::declaration::FabricStrategy;
    use revoada_store::MemoryKeyspace;

    use super::*;
    use crate::program_upgrade::model::RolloutPhase;

    #[tokio::test]
    async fn of_a_rollback_and_a_finish_that_have_read_the_same_records_only_the_first_commits() {
        let record = |phase| RolloutRecord {
            phase,
            ..crate::program_upgrade::pinned::record()
        };
        for is_finish_first in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let (strategy, keyspace) = (FabricStrategy::prescribed_homelab().content, MemoryKeyspace::default());
            let content = ContentService::alone(folder.path().to_owned(), strategy, Arc::new(keyspace));
            let content = content.await.unwrap();
            let read = async || StoredRollout::read(&content, 6).await.unwrap();
            read().await.write(&content, &record(RolloutPhase::Done)).await.unwrap();

            let (for_rollback, for_finish, reverting) = (read().await, read().await, record(RolloutPhase::Reverting));
            let rollback = for_rollback.write(&content, &reverting);
            let finish = for_finish.decide_level(&content, 7);
            let (first, second, expected) = if is_finish_first {
                (finish.await, rollback.await, (7, RolloutPhase::Done))
            } else {
                (rollback.await, finish.await, (6, RolloutPhase::Reverting))
            };
            first.unwrap();
            assert_eq!(second.unwrap_err().kind, ErrorKind::Unavailable);
            let after = read().await;
            assert_eq!((after.feature_level, after.record.unwrap().phase), expected);
        }
    }
}
