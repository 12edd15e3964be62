use openraft::EntryPayload;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use revoada_core::roles::RoleNote;

use super::super::types::{CommandBatch, Entry};
use super::*;
use crate::consensus::checkpoint::OpenedCheckpoints;

fn machine(folder: &Path) -> ClusterStateMachine {
    let OpenedCheckpoints { checkpoints, loaded } =
        CheckpointFolder::open(Arc::new(crate::files::SystemFiles::default()), folder, cluster_file()).unwrap();
    ClusterStateMachine::new(&cluster_file(), Arc::new(checkpoints), loaded, nobodys_seats())
}

/// Applies the entries from 1 to `last`, each with the command for its index.
async fn apply(machine: &mut ClusterStateMachine, last: u64, command: impl Fn(u64) -> ClusterCommand + Sync) {
    let entries = (1..=last).map(|index| {
        let batch = ClusterCommand::encode_batch(&[command(index)]);
        let entry = Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Normal(CommandBatch(batch)),
        };
        Ok((entry, None))
    });
    machine.apply(futures::stream::iter(entries)).await.unwrap();
}

/// Returns the number of turns that another task gets while a machine applies these entries.
async fn turns_of_others(entries: u64, command: impl Fn(u64) -> ClusterCommand + Sync) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = machine(dir.path());
    let turns = Arc::new(Mutex::new(0));
    let counted = turns.clone();
    let other = tokio::spawn(async move {
        loop {
            *counted.lock() += 1;
            tokio::task::yield_now().await;
        }
    });
    apply(&mut machine, entries, command).await;
    other.abort();
    assert_eq!(machine.shared().applied().borrow_watched().index, entries);
    *turns.lock()
}

#[tokio::test]
async fn applying_large_entries_yields_to_other_tasks() {
    let value = vec![7; limits::APPLY_BYTES_PER_TURN / 4];
    let turns = turns_of_others(40, |index| put(&format!("key-{index}"), &value)).await;
    assert!(turns >= 10, "{turns} turns");
}

#[tokio::test]
async fn short_commands_yield_to_others_only_if_they_are_about_members() {
    let entries = 10 * limits::APPLY_MEMBER_COMMANDS_PER_TURN as u64;
    let turns = turns_of_others(entries, |_| ClusterCommand::Note(RoleNote::Confirm { node: id(1) })).await;
    assert!(turns >= 10, "{turns} turns");
    assert_eq!(turns_of_others(entries, |_| put("key", b"value")).await, 0);
}

#[tokio::test]
async fn a_snapshot_builder_releases_the_state_after_writing_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = machine(dir.path());
    apply(&mut machine, 10, |index| put(&format!("key-{index}"), b"value")).await;
    let mut builder = machine.get_snapshot_builder().await;
    let snapshot = builder.build_snapshot().await.unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 10)));
    assert!(builder.state.is_none());
    // The released state cannot be written again.
    builder.build_snapshot().await.unwrap_err();
}
