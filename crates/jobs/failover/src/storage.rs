//! The scheduler's records in the keyspace.
//!
//! A leader first writes a record of its own, and each commit compares that record's revision. So a former leader commits
//! nothing, although its transactions would be forwarded to the new one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceView, RangeQuery, Revision, Txn, TxnOp, space,
};
use revoada_core::limits::TXN_OPS_MAX;
use revoada_core::timestamp::milliseconds;
use revoada_scheduler::{StoredWorkRecord, VolumeCommand, WORK_COUNTERS_KEY, WorkCommand, WorkState};
use revoada_store::{Consistency, Keyspace, KeyspaceError, StoreError};
use serde::{Deserialize, Serialize};

/// More indexes than a revision uses on average: a commit has one for each of its commands.
const INDEXES_PER_REVISION: u64 = 1_000;

/// The record of the last leader. It is in no snapshot.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
struct JobsLeaderRecord {
    /// The longest lease that any leader has granted.
    hold_ms: u64,
    /// The revision that created the records for whose allocations leases were granted. A restore creates them again.
    leased_for: Revision,
}

/// The records after a leader has taken them.
pub struct TakenWorkStorage {
    /// Writes the records as that leader.
    pub storage: WorkStorage,
    /// The keyspace after the takeover.
    pub view: KeyspaceView,
}

/// The scheduler's state at the start of a term.
pub struct LoadedWork {
    /// The state.
    pub state: WorkState,
    /// The records that the takeover has changed. The leader commits them before it uses the state.
    pub changes: Vec<StoredWorkRecord>,
}

/// One leader's access to the records. Cloning it is cheap.
#[derive(Clone)]
pub struct WorkStorage {
    keyspace: Arc<dyn Keyspace>,
    record: JobsLeaderRecord,
    /// The revision of the leader's record.
    pub epoch: Revision,
    /// The revision that created the counters.
    created: Revision,
}

fn counters_key() -> Bytes {
    [space::JOBS, WORK_COUNTERS_KEY].concat().into()
}

fn created_in(view: &KeyspaceView) -> Revision {
    view.get(&counters_key()).map_or(0, |counters| counters.create_revision)
}

/// Returns true if the first leader created the records at this revision, and not a restore.
fn is_first(view: &KeyspaceView, created: Revision) -> bool {
    view.get(space::JOBS_LEADER)
        .is_some_and(|record| record.create_revision == created)
}

fn compare(key: Bytes, target: CompareTarget) -> Compare {
    Compare {
        range: KeyRange::One(key),
        target,
        relation: CompareRelation::Equal,
    }
}

impl WorkStorage {
    /// Takes the records from any other leader. This one grants leases that last for `hold`. With `allows_leases` it
    /// states that no lease from before a restore can still be valid.
    pub async fn take(
        keyspace: Arc<dyn Keyspace>,
        hold: Duration,
        allows_leases: Option<Revision>,
    ) -> Result<TakenWorkStorage, StoreError> {
        let before = keyspace.view(Consistency::Linearizable).await?;
        let former = before.get(space::JOBS_LEADER);
        let mut record: JobsLeaderRecord = former
            .and_then(|former| serde_json::from_slice(&former.value).ok())
            .unwrap_or_default();
        record.hold_ms = record.hold_ms.max(milliseconds(hold));
        let created = created_in(&before);
        if allows_leases == Some(created) {
            record.leased_for = created;
        }
        let encoded = serde_json::to_vec(&record).unwrap_or_else(|_| unreachable!("the record has only numbers"));
        let mut then = vec![TxnOp::put(space::JOBS_LEADER, Bytes::from(encoded))];
        if created == 0 {
            then.push(TxnOp::put(counters_key(), "{}"));
        }
        let compares = vec![
            compare(
                space::JOBS_LEADER.into(),
                CompareTarget::Mod(former.map_or(0, |former| former.mod_revision)),
            ),
            compare(counters_key(), CompareTarget::Create(created)),
        ];
        let (epoch, answer) = keyspace
            .txn(Txn {
                compares,
                then,
                otherwise: Vec::new(),
            })
            .await?;
        if !answer.succeeded {
            return Err(StoreError::unavailable(
                "another leader took over the jobs at the same time",
            ));
        }
        let view = keyspace.view(Consistency::Linearizable).await?;
        let created = if created == 0 { epoch } else { created };
        let storage = Self {
            keyspace,
            record,
            epoch,
            created,
        };
        Ok(TakenWorkStorage { storage, view })
    }

    /// Returns the revision of the last commit in a view; none if the view has no jobs.
    pub fn last_commit(view: &KeyspaceView) -> Option<Revision> {
        view.get(&counters_key()).map(|counters| counters.mod_revision)
    }

    /// Reads the records. It takes a while for many.
    pub fn load(view: &KeyspaceView, seed: [u8; 32]) -> Result<WorkState, StoreError> {
        const UNREAD: &str = "the jobs cannot be read";
        let read = view.range(&RangeQuery::of(KeyRange::Prefix(space::JOBS.into())));
        let entries = read
            .map_err(|error| StoreError::unavailable_because(UNREAD, error))?
            .entries;
        let mut stored = entries
            .iter()
            .map(|entry| (&entry.key[space::JOBS.len()..], &entry.version.value[..]));
        let mut state =
            WorkState::load(seed, &mut stored).map_err(|error| StoreError::invalid_because(UNREAD, error))?;
        // Clients compare indexes, so those that a restore has dropped must not return.
        if !is_first(view, created_in(view)) {
            state.skip_to(created_in(view).saturating_mul(INDEXES_PER_REVISION));
        }
        Ok(state)
    }

    /// Reads the records, and prepares them for this leader. It takes a while for many. If they were just restored, the
    /// commands `after_restore` run before anything is scheduled.
    pub fn take_over(
        &self,
        view: &KeyspaceView,
        seed: [u8; 32],
        now_ns: u64,
        after_restore: Vec<VolumeCommand>,
    ) -> Result<LoadedWork, StoreError> {
        let mut state = Self::load(view, seed)?;
        state.take_over(now_ns);
        if self.restored(view).is_some() {
            // A snapshot of version 0.7.0 has no records of volumes, and the other commands change those.
            let commands = [VolumeCommand::Enable].into_iter().chain(after_restore);
            for command in commands.chain([VolumeCommand::CancelDeletions]) {
                drop(state.execute(WorkCommand::Volume(command), now_ns));
            }
        }
        // The counters are always among the changes, and need no commit by themselves.
        let changes = Some(state.take_changes()).filter(|changes| changes.len() > 1);
        Ok(LoadedWork {
            state,
            changes: changes.unwrap_or_default(),
        })
    }

    /// Returns the longest lease that any leader may have granted.
    pub const fn hold(&self) -> Duration {
        Duration::from_millis(self.record.hold_ms)
    }

    /// Returns the revision that created the records, if leases for other records may still be valid: after a restore.
    pub fn restored(&self, view: &KeyspaceView) -> Option<Revision> {
        (!is_first(view, self.created) && self.record.leased_for != self.created).then_some(self.created)
    }

    /// Returns true if neither another leader nor a restore has taken the records in a view.
    fn is_own(&self, view: &KeyspaceView) -> bool {
        view.get(space::JOBS_LEADER)
            .is_some_and(|record| record.mod_revision == self.epoch)
            && created_in(view) == self.created
    }

    /// Returns true until this node has applied a takeover by another leader, or a restore.
    pub fn is_current(&self) -> bool {
        let mut is_own = false;
        self.keyspace.look(&mut |view| is_own = self.is_own(view));
        is_own
    }

    /// Returns true if a majority confirms that the records were still this leader's at the time of the call.
    pub async fn confirm(&self) -> bool {
        let view = self.keyspace.view(Consistency::Linearizable).await;
        view.is_ok_and(|view| self.is_own(&view))
    }

    /// Commits changes. Returns false if the records are no longer this leader's.
    pub async fn commit(&self, changes: Vec<StoredWorkRecord>) -> Result<bool, KeyspaceError> {
        let mut operations = changes.into_iter().map(|StoredWorkRecord { key, value }| {
            let key = Bytes::from([space::JOBS, &key].concat());
            match value {
                Some(value) => TxnOp::put(key, value.into_boxed_slice()),
                None => TxnOp::delete(KeyRange::One(key)),
            }
        });
        let mut then = Vec::new();
        while operations.len() > 0 {
            let part = operations.by_ref().take(TXN_OPS_MAX).collect();
            then.push(TxnOp::Txn(Box::new(Txn::always(part))));
        }
        let compares = vec![
            compare(space::JOBS_LEADER.into(), CompareTarget::Mod(self.epoch)),
            compare(counters_key(), CompareTarget::Create(self.created)),
        ];
        let (_, answer) = self
            .keyspace
            .txn(Txn {
                compares,
                then,
                otherwise: Vec::new(),
            })
            .await?;
        Ok(answer.succeeded)
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::keyspace::{KeyspaceOperation, KeyspaceRestore};
    use revoada_store::MemoryKeyspace;

    use super::*;

    const HOLD: Duration = Duration::from_secs(20);

    fn change() -> Vec<StoredWorkRecord> {
        WorkState::default().take_changes()
    }

    #[tokio::test]
    async fn a_former_leader_commits_nothing_and_its_longer_leases_count() {
        let keyspace: Arc<dyn Keyspace> = Arc::new(MemoryKeyspace::default());
        let first = WorkStorage::take(keyspace.clone(), 2 * HOLD, None)
            .await
            .unwrap()
            .storage;
        assert!(first.commit(change()).await.unwrap());
        let TakenWorkStorage { storage: second, view } = WorkStorage::take(keyspace, HOLD, None).await.unwrap();
        assert!(!first.is_own(&view) && !first.commit(change()).await.unwrap());
        assert!(second.is_own(&view) && second.commit(change()).await.unwrap());
        assert_eq!((second.hold(), second.restored(&view)), (2 * HOLD, None));
    }

    #[tokio::test]
    async fn a_restore_ends_the_term_and_every_leader_knows_of_it_until_one_has_waited() {
        let keyspace: Arc<dyn Keyspace> = Arc::new(MemoryKeyspace::default());
        let TakenWorkStorage { storage: first, view } = WorkStorage::take(keyspace.clone(), HOLD, None).await.unwrap();
        let index = |view| WorkStorage::load(&view, [0; 32]).unwrap().index();
        assert_eq!(index(view), 0);
        let restore = KeyspaceRestore {
            prefix: space::JOBS.into(),
            entries: vec![(counters_key(), "{}".into())],
            ..KeyspaceRestore::default()
        };
        keyspace.execute(KeyspaceOperation::Restore(restore)).await.unwrap();
        assert!(!first.commit(change()).await.unwrap());
        let mut restored = None;
        for _ in 0..2 {
            let TakenWorkStorage { storage: next, view } =
                WorkStorage::take(keyspace.clone(), HOLD, None).await.unwrap();
            restored = next.restored(&view);
            assert!(restored.is_some());
        }
        for waited in [restored, None] {
            let TakenWorkStorage { storage: next, view } =
                WorkStorage::take(keyspace.clone(), HOLD, waited).await.unwrap();
            assert_eq!(next.restored(&view), None);
            assert!(index(view) > INDEXES_PER_REVISION, "earlier indexes do not return");
        }
    }
}
