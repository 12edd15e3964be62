use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, RaftLogReader};
use revoada_core::declaration::RaftPosition;

use super::super::types::{CommandBatch, Entry, RaftTypes};
use super::*;

fn entry(term: u64, index: u64) -> Entry {
    let body = Bytes::from(format!("{term}/{index}").into_bytes());
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(CommandBatch(body)),
    }
}

fn open(folder: &Path) -> LogStore {
    let options = RaftLogOptions {
        segment_bytes: 1 << 16,
        ..RaftLogOptions::default()
    };
    LogStore::new(
        LogEngine::open(folder, options).unwrap().engine,
        NodeId::from_bytes([0; 32]),
    )
    .unwrap()
}

fn open_with_faults(folder: &Path, script: &str) -> (LogStore, Arc<crate::log::ScriptedFaults>) {
    let faults = Arc::new(script.parse::<crate::log::ScriptedFaults>().unwrap());
    let options = RaftLogOptions {
        faults: Some(faults.clone()),
        ..RaftLogOptions::default()
    };
    let engine = LogEngine::open(folder, options).unwrap().engine;
    (LogStore::new(engine, NodeId::from_bytes([0; 32])).unwrap(), faults)
}

fn reopen(store: LogStore, folder: &Path) -> LogStore {
    store.engine().close().unwrap();
    drop(store);
    open(folder)
}

async fn append(store: &mut LogStore, entries: impl IntoIterator<Item = (u64, u64)>) {
    let (done, flushed) = RaftTypes::<Tokio>::oneshot();
    let entries: Vec<_> = entries.into_iter().map(|(term, index)| entry(term, index)).collect();
    store
        .append(entries, IOFlushed::<RaftTypes<Tokio>>::signal(done))
        .await
        .unwrap();
    flushed.await.unwrap().unwrap();
}

/// Terms and indexes from 0 on, read whole and piece by piece.
async fn held(store: &mut LogStore) -> Vec<(u64, u64)> {
    let of = |entries: &[Entry]| -> Vec<_> {
        entries
            .iter()
            .map(|entry| {
                let (term, index) = (entry.log_id.committed_leader_id().term, entry.index());
                assert_eq!(entry.payload, super::log_store::entry(term, index).payload);
                (term, index)
            })
            .collect()
    };
    let all = of(&store.try_get_log_entries(0..=u64::MAX - 1).await.unwrap());
    if let Some((_, first)) = all.first() {
        let end = first + all.len() as u64;
        let streamed: Vec<_> = {
            use futures::TryStreamExt as _;
            store.entries_stream(*first..end).await.try_collect().await.unwrap()
        };
        assert_eq!(of(&streamed), all);
        for (at, start) in (*first..end).enumerate() {
            assert_eq!(of(&store.limited_get_log_entries(start, end).await.unwrap()), all[at..]);
        }
    }
    all
}

#[tokio::test]
async fn a_restart_finds_entries_vote_and_committed() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    assert_eq!(store.read_vote().await.unwrap(), None);
    store.save_vote(&Vote::new(3, id(2))).await.unwrap();
    append(&mut store, (0..5).map(|index| (2, index))).await;
    store.save_committed(Some(log_id(2, 3))).await.unwrap();
    let mut store = reopen(store, dir.path());
    assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(3, id(2))));
    assert_eq!(store.read_committed().await.unwrap(), Some(log_id(2, 3)));
    assert_eq!(store.position(), RaftPosition { term: 3, index: 4 });
    assert_eq!(
        held(&mut store).await,
        (0..5).map(|index| (2, index)).collect::<Vec<_>>()
    );
    // Half of it is in memory now, and half on disk.
    append(&mut store, (5..8).map(|index| (3, index))).await;
    let expected: Vec<_> = (0..5)
        .map(|index| (2, index))
        .chain((5..8).map(|index| (3, index)))
        .collect();
    assert_eq!(held(&mut store).await, expected);
}

#[tokio::test]
async fn the_position_reports_a_new_term_only_once_the_vote_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, faults) = open_with_faults(dir.path(), "hang-sync=1");
    let mut clone = store.clone();
    let vote = Vote::new(9, id(1));
    let mut saved = Box::pin(clone.save_vote(&vote));
    // The first poll starts the write.
    let is_pending = futures::poll!(saved.as_mut()).is_pending();
    if is_pending {
        faults.wait_until_hanging();
    }
    let term_before_sync = store.position().term;
    // Released before any assertion, because the engine cannot close while its sync hangs.
    faults.release();
    assert!(is_pending, "the vote was acknowledged before its sync");
    assert_eq!(term_before_sync, 0);
    timeout(SOON, saved).await.unwrap().unwrap();
    assert_eq!(store.position().term, 9);
    assert_eq!(store.read_vote().await.unwrap(), Some(vote));
}

#[tokio::test]
async fn a_vote_whose_sync_fails_is_not_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, _) = open_with_faults(dir.path(), "fail-sync=1");
    store.save_vote(&Vote::new(9, id(1))).await.unwrap_err();
    assert_eq!(store.position().term, 0);
    assert_eq!(store.read_vote().await.unwrap(), None);
}

#[tokio::test]
async fn purged_entries_stay_purged_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    append(&mut store, (0..9).map(|index| (1, index))).await;
    store.purge(log_id(1, 4)).await.unwrap();
    let expected: Vec<_> = (5..9).map(|index| (1, index)).collect();
    assert_eq!(held(&mut store).await, expected);
    let mut store = reopen(store, dir.path());
    assert_eq!(held(&mut store).await, expected);
    let state = store.get_log_state().await.unwrap();
    assert_eq!(
        (state.last_purged_log_id, state.last_log_id),
        (Some(log_id(1, 4)), Some(log_id(1, 8)))
    );
}

#[tokio::test]
async fn a_purge_past_the_end_leaves_an_empty_log_that_keeps_its_last_log_id() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    append(&mut store, (0..3).map(|index| (1, index))).await;
    store.purge(log_id(4, 100)).await.unwrap();
    for _ in 0..2 {
        let state = store.get_log_state().await.unwrap();
        assert_eq!(
            (state.last_purged_log_id, state.last_log_id),
            (Some(log_id(4, 100)), Some(log_id(4, 100)))
        );
        assert_eq!(held(&mut store).await, []);
        store = reopen(store, dir.path());
    }
    append(&mut store, [(5, 101)]).await;
    assert_eq!(held(&mut store).await, [(5, 101)]);
    let mut store = reopen(store, dir.path());
    assert_eq!(held(&mut store).await, [(5, 101)]);
}

#[tokio::test]
async fn truncated_entries_are_replaced_in_memory_and_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    append(&mut store, (0..6).map(|index| (1, index))).await;
    store.truncate_after(Some(log_id(1, 2))).await.unwrap();
    assert_eq!(held(&mut store).await, [(1, 0), (1, 1), (1, 2)]);
    append(&mut store, [(2, 3), (2, 4)]).await;
    let expected = [(1, 0), (1, 1), (1, 2), (2, 3), (2, 4)];
    assert_eq!(held(&mut store).await, expected);
    let mut store = reopen(store, dir.path());
    assert_eq!(held(&mut store).await, expected);
    // Behind a restart the window in memory begins in the middle of the log.
    append(&mut store, [(2, 5)]).await;
    store.truncate_after(Some(log_id(2, 3))).await.unwrap();
    append(&mut store, [(3, 4)]).await;
    assert_eq!(held(&mut store).await, [(1, 0), (1, 1), (1, 2), (2, 3), (3, 4)]);
    store.truncate_after(None).await.unwrap();
    assert_eq!(held(&mut store).await, []);
    let state = store.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (None, None));
}

#[tokio::test]
async fn the_window_in_memory_is_bounded_and_evicted_entries_are_read_from_disk() {
    let dir = tempfile::tempdir().unwrap();
    let options = RaftLogOptions {
        segment_bytes: 1 << 20,
        cache_bytes: 0,
        ..RaftLogOptions::default()
    };
    let mut store = LogStore::new(
        LogEngine::open(dir.path(), options).unwrap().engine,
        NodeId::from_bytes([0; 32]),
    )
    .unwrap();
    let body = Bytes::from(vec![7; 1 << 20]);
    let count = limits::LOG_RECENT_BYTES_MAX as u64 / (1 << 20) + 2;
    for index in 0..count {
        let (done, flushed) = RaftTypes::<Tokio>::oneshot();
        let entry = Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Normal(CommandBatch(body.clone())),
        };
        store
            .append([entry], IOFlushed::<RaftTypes<Tokio>>::signal(done))
            .await
            .unwrap();
        flushed.await.unwrap().unwrap();
    }
    for index in [0, 1, count - 1] {
        let read = store.limited_get_log_entries(index, index + 1).await.unwrap();
        assert_eq!(read.len(), 1);
        assert_eq!(read[0].payload, EntryPayload::Normal(CommandBatch(body.clone())));
    }
    // A read takes what fits an append, and at least one entry.
    let read = store.limited_get_log_entries(0, count).await.unwrap();
    assert!((1..=4).contains(&read.len()), "{}", read.len());

    store.release_to(count - 3);
    assert_eq!(store.recent_bytes() >> 20, 2);
    store.release_to(count - 1);
    assert_eq!(store.recent_bytes(), 0);
    let read = store.limited_get_log_entries(count - 1, count).await.unwrap();
    assert_eq!(read[0].payload, EntryPayload::Normal(CommandBatch(body)));
}

#[tokio::test]
async fn a_disk_read_does_not_block_the_callers_thread() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    append(&mut store, (0..5).map(|index| (1, index))).await;
    let mut store = reopen(store, dir.path());
    // A disk that takes long, as the thread that reads sees it.
    let (release, busy) = std::sync::mpsc::channel::<()>();
    store.engine().read_then(0..1, 1, move |read| {
        read.unwrap();
        busy.recv_timeout(SOON).unwrap();
    });
    let mut other = store.clone();
    {
        let mut streamed = Box::pin(other.entries_stream(0..5).await);
        let mut reading = Box::pin(store.limited_get_log_entries(0, 5));
        assert!(futures::poll!(futures::StreamExt::next(&mut streamed)).is_pending());
        assert!(futures::poll!(reading.as_mut()).is_pending());
        release.send(()).unwrap();
        assert_eq!(timeout(SOON, reading).await.unwrap().unwrap().len(), 5);
        let first = timeout(SOON, futures::StreamExt::next(&mut streamed)).await.unwrap();
        assert_eq!(first.unwrap().unwrap(), entry(1, 0));
    }
    append(&mut store, [(1, 5)]).await;
    assert_eq!(held(&mut store).await.len(), 6);
}

#[tokio::test]
async fn a_purge_does_not_wait_for_a_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, faults) = open_with_faults(dir.path(), "hang-sync=2");
    append(&mut store, (0..5).map(|index| (1, index))).await;
    let cut = timeout(SOON, store.purge(log_id(1, 2))).await;
    faults.release();
    cut.expect("it does not wait for the sync").unwrap();
    assert_eq!(held(&mut store).await, [(1, 3), (1, 4)]);
    let mut store = reopen(store, dir.path());
    assert_eq!(held(&mut store).await, [(1, 3), (1, 4)]);
    // A closed log returns an error.
    store.engine().close().unwrap();
    store.purge(log_id(1, 3)).await.unwrap_err();
}
