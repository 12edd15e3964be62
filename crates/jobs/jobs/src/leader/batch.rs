//! The contents of one commit: as many commands, and as much of the scheduler's work, as the keyspace takes at once.
//!
//! Sizes are measured, because one allocation may take a hundred times the bytes of another. Rejected: to let the keyspace
//! refuse. The scheduler would then offer the same work with every command, and all of them would fail.

use std::collections::BTreeMap;

use revoada_jobs_api::WorkFailure;
use revoada_scheduler::limits::SETTLE_RECORDS_MAX;
use revoada_scheduler::{StoredWorkRecord, WorkOutcome, WorkState};

use super::{CommandAnswer, QueuedCommand};
use crate::limits::RECORD_BYTES_MIN;

/// The result of a command, which holds once its batch is committed.
pub struct ExecutedCommand {
    /// The receiver of the result, if a caller waits for it.
    pub answer: Option<CommandAnswer>,
    pub result: Result<WorkOutcome, WorkFailure>,
}

/// A batch whose changes are not committed yet.
pub struct ExecutedBatch {
    /// The state after it.
    pub state: WorkState,
    pub results: Vec<ExecutedCommand>,
    /// The commands that wait for the next commit.
    pub deferred: Vec<QueuedCommand>,
    /// The time at which the scheduler has something to do.
    pub due_ns: Option<u64>,
    /// The changed records, each once.
    pub changes: Vec<StoredWorkRecord>,
}

/// Takes the changes of a state, and returns them with their size.
fn take_changes(state: &mut WorkState) -> (Vec<StoredWorkRecord>, usize) {
    let changes = if state.has_changes() {
        state.take_changes()
    } else {
        Vec::new()
    };
    let size = |record: &StoredWorkRecord| record.key.len() + record.value.as_ref().map_or(0, Vec::len);
    let bytes = changes.iter().map(|record| size(record).max(RECORD_BYTES_MIN)).sum();
    (changes, bytes)
}

impl ExecutedBatch {
    /// Executes commands and runs the scheduler, for a commit of at most `bytes_max`.
    pub fn of(mut state: WorkState, batch: Vec<QueuedCommand>, now_ns: u64, bytes_max: usize) -> Self {
        // The commands may fill an eighth, and the last of them six more. The scheduler has the rest.
        let (full_bytes, command_bytes_max) = (bytes_max / 8, bytes_max / 8 * 6);
        let (mut batch, mut results, mut written, mut bytes) = (batch.into_iter(), Vec::new(), Vec::new(), 0);
        while bytes < full_bytes
            && let Some(QueuedCommand { command, answer }) = batch.next()
        {
            let mut next = state.clone();
            let result = next.execute(command, now_ns).map_err(WorkFailure::from);
            let (changes, more) = take_changes(&mut next);
            if more > command_bytes_max {
                let why = format!("the change has {more} bytes, and the limit is {command_bytes_max}");
                let result = Err(WorkFailure::NotStored(why));
                results.push(ExecutedCommand { answer, result });
                continue;
            }
            (state, bytes) = (next, bytes + more);
            written.extend(changes);
            results.push(ExecutedCommand { answer, result });
        }
        let mut records_max = SETTLE_RECORDS_MAX;
        loop {
            let mut next = state.clone();
            let due_ns = next.settle_some(now_ns, records_max);
            let (changes, more) = take_changes(&mut next);
            if bytes + more > bytes_max && records_max > 1 {
                records_max = records_max.min(changes.len() as u64).div_ceil(4);
                continue;
            }
            let newest = written
                .into_iter()
                .chain(changes)
                .map(|record| (record.key, record.value));
            let mut merged = BTreeMap::new();
            merged.extend(newest);
            return Self {
                state: next,
                results,
                deferred: batch.collect(),
                due_ns,
                changes: merged
                    .into_iter()
                    .map(|(key, value)| StoredWorkRecord { key, value })
                    .collect(),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{Allocation, JobVariable, NamespacedName, WorkCommand};

    use super::super::fixtures::{cluster, register};
    use super::*;

    const BYTES_MAX: usize = 64 << 10;

    /// Commits until nothing is left. Returns the state that the next leader loads, the refusals, and the number of commits.
    fn commit_all(commands: Vec<WorkCommand>) -> (WorkState, usize, usize) {
        let (mut state, mut stored, mut refusals) = (cluster(1), BTreeMap::new(), 0);
        let mut first = state.take_changes();
        let queued = |command| QueuedCommand { command, answer: None };
        let mut batch = commands.into_iter().map(queued).collect();
        for commits in 1..100 {
            let executed = ExecutedBatch::of(state, batch, 1, BYTES_MAX);
            let values = executed.changes.iter().flat_map(|record| &record.value);
            assert!(values.map(Vec::len).sum::<usize>() <= BYTES_MAX);
            stored.extend(
                first
                    .drain(..)
                    .chain(executed.changes)
                    .map(|record| (record.key, record.value)),
            );
            refusals += executed.results.iter().filter(|one| one.result.is_err()).count();
            (state, batch) = (executed.state, executed.deferred);
            if batch.is_empty() && executed.due_ns != Some(1) {
                let mut records = stored
                    .iter()
                    .filter_map(|(key, value)| Some((&key[..], value.as_deref()?)));
                let loaded = WorkState::load([1; 32], &mut records).unwrap();
                assert_eq!(loaded.index(), state.index());
                return (loaded, refusals, commits);
            }
        }
        panic!("the commits never end");
    }

    #[test]
    fn a_plan_that_is_too_large_for_one_commit_takes_several() {
        let (state, refusals, commits) = commit_all(vec![register("web", 300, "n1", false)]);
        assert_eq!((state.all::<Allocation>().len(), refusals), (300, 0));
        assert!(commits > 1);
    }

    #[test]
    fn large_commands_wait_their_turn_and_one_that_never_fits_fails_alone() {
        let put = |(number, bytes): (usize, usize)| WorkCommand::PutVariable {
            key: NamespacedName::new("default", format!("v{number}")),
            items: [("text".to_owned(), "x".repeat(bytes))].into(),
            check_index: None,
        };
        let sizes = [60_000, 30_000, 30_000, 30_000];
        let (state, refusals, commits) = commit_all(sizes.into_iter().enumerate().map(put).collect());
        assert_eq!((state.all::<JobVariable>().len(), refusals, commits), (3, 1, 3));
    }
}
