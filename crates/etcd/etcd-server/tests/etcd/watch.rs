//! Watches at scale: each watch gets every event once and in order, however many there are and however slowly they
//! read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::watch_client::WatchClient;
use revoada_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use revoada_etcd_proto::etcdserverpb::{
    self as pb, CompactionRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use revoada_etcd_server::{EtcdApiService, EtcdOptions};
use revoada_store::MemoryKeyspace;
use tonic::{Code, Request, Streaming};

use crate::support::{Alone, assert_status, create, face, face_of, face_over, face_with, next, put, range, watching};

type Asks = futures::channel::mpsc::UnboundedSender<WatchRequest>;

fn ask(asks: &Asks, request: RequestUnion) {
    let request_union = Some(request);
    asks.unbounded_send(WatchRequest { request_union }).unwrap();
}

/// Opens a stream and creates a watch for each of these requests.
async fn stream(face: &EtcdApiService, creates: Vec<WatchCreateRequest>) -> (Asks, Streaming<WatchResponse>) {
    let count = creates.len();
    let requests = creates.into_iter().map(RequestUnion::CreateRequest).collect();
    let (asks, mut answers) = watching(face.clone(), requests).await;
    for _ in 0..count {
        let created = next(&mut answers).await;
        assert!(created.created && !created.canceled, "{created:?}");
    }
    (asks, answers)
}

/// Waits until every watch has caught up, by a progress request.
async fn settle(asks: &Asks, answers: &mut Streaming<WatchResponse>) {
    ask(asks, RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let settled = next(answers).await;
    assert_eq!((settled.watch_id, settled.events.len()), (-1, 0));
}

async fn puts(face: &EtcdApiService, key: &str, count: usize) {
    let mut kv = KvClient::new(face.clone());
    for n in 0..count {
        kv.put(put(key, &n.to_string())).await.unwrap();
    }
}

/// Reads until each of `watches` watches has enough events, and returns them by revision.
async fn received(answers: &mut Streaming<WatchResponse>, watches: usize, events: usize) -> BTreeMap<i64, Vec<i64>> {
    let mut received: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    while received.len() < watches || received.values().any(|revisions| revisions.len() < events) {
        let answer = next(answers).await;
        let revisions = answer
            .events
            .iter()
            .map(|event| event.kv.as_ref().unwrap().mod_revision);
        received.entry(answer.watch_id).or_default().extend(revisions);
    }
    received
}

#[tokio::test]
async fn a_thousand_watchers_of_one_key_or_of_distinct_keys_receive_each_event_once() {
    let face = face();
    let mut of_one = Vec::new();
    let mut of_many = Vec::new();
    for stream_number in 0..10 {
        of_one.push(stream(&face, vec![create("one", ""); 100]).await);
        let keys = (0..100).map(|n| create(&format!("many/{}", stream_number * 100 + n), ""));
        of_many.push(stream(&face, keys.collect()).await);
    }
    puts(&face, "one", 20).await;
    for n in 0..1_000 {
        puts(&face, &format!("many/{n}"), 2).await;
    }
    let expected: Vec<i64> = (2..22).collect();
    for (_, answers) in &mut of_one {
        for revisions in received(answers, 100, 20).await.into_values() {
            assert_eq!(revisions, expected);
        }
    }
    for (stream_number, (_, answers)) in of_many.iter_mut().enumerate() {
        for (id, revisions) in received(answers, 100, 2).await {
            let first = 22 + 2 * (stream_number as i64 * 100 + id);
            assert_eq!(revisions, [first, first + 1], "stream {stream_number}, watch {id}");
        }
    }
}

#[tokio::test]
async fn a_stream_that_does_not_read_falls_behind_and_misses_nothing() {
    let face = face();
    // More bytes than a queue holds, however few batches they come in: 20 watches receive 700 times 16 KiB.
    let (asks, mut answers) = stream(&face, vec![create("a", "b"); 20]).await;
    settle(&asks, &mut answers).await;
    let mut kv = KvClient::new(face.clone());
    let large = "x".repeat(16 << 10);
    for _ in 0..700 {
        kv.put(put("a", &large)).await.unwrap();
    }
    let expected: Vec<i64> = (2..702).collect();
    for (id, revisions) in received(&mut answers, 20, 700).await {
        assert_eq!(revisions, expected, "watch {id}");
    }
    // It gets later events as before.
    puts(&face, "a", 1).await;
    assert_eq!(
        received(&mut answers, 20, 1)
            .await
            .into_values()
            .flatten()
            .collect::<Vec<_>>(),
        [702; 20]
    );
}

#[tokio::test]
async fn queued_events_are_batched_into_few_responses_per_watch() {
    let face = face();
    let (asks, mut answers) = stream(&face, vec![create("a", ""); 20]).await;
    settle(&asks, &mut answers).await;
    puts(&face, "a", 100).await;
    let mut received = BTreeMap::from_iter((0..20).map(|id| (id, Vec::new())));
    let mut count = 0;
    while received.values().any(|revisions| revisions.len() < 100) {
        let answer = next(&mut answers).await;
        let revisions = answer
            .events
            .iter()
            .map(|event| event.kv.as_ref().unwrap().mod_revision);
        received.get_mut(&answer.watch_id).unwrap().extend(revisions);
        count += 1;
    }
    let expected: Vec<i64> = (2..102).collect();
    assert!(
        received.values().all(|revisions| *revisions == expected),
        "{received:?}"
    );
    // The first of them may have been on its way already.
    assert!(count <= 3 * 20, "{count} answers");
}

#[tokio::test]
async fn a_progress_notification_never_overtakes_pending_events() {
    let face = face();
    let (asks, mut answers) = stream(&face, vec![create("a", ""); 20]).await;
    settle(&asks, &mut answers).await;
    for round in 0..5 {
        puts(&face, "a", 300).await;
        ask(&asks, RequestUnion::ProgressRequest(WatchProgressRequest {}));
        puts(&face, "a", 10).await;
        let mut reached: BTreeMap<i64, i64> = BTreeMap::new();
        loop {
            let answer = next(&mut answers).await;
            let revision = answer.header.unwrap().revision;
            if answer.watch_id == -1 {
                assert!(revision > 300 + round * 310, "round {round}: {revision}");
                assert_eq!(reached.len(), 20);
                assert!(
                    reached.values().all(|received| *received == revision),
                    "{revision}: {reached:?}"
                );
                break;
            }
            reached.insert(answer.watch_id, revision);
        }
    }
}

#[tokio::test]
async fn a_watch_that_falls_behind_a_compaction_is_cancelled_with_the_compact_revision() {
    let face = face();
    let (asks, mut answers) = stream(&face, vec![create("a", ""); 20]).await;
    settle(&asks, &mut answers).await;
    puts(&face, "a", 400).await;
    let compact = CompactionRequest {
        revision: 400,
        physical: true,
    };
    KvClient::new(face.clone()).compact(compact).await.unwrap();
    let mut ended = 0;
    while ended < 20 {
        let answer = next(&mut answers).await;
        if answer.canceled {
            assert_eq!(answer.compact_revision, 400);
            ended += 1;
        } else {
            let kv = answer.events[0].kv.as_ref().unwrap();
            assert!(kv.mod_revision < 400, "a watch has a gap: {answer:?}");
        }
    }
}

#[tokio::test]
async fn a_reused_watch_id_receives_no_events_of_the_cancelled_watch() {
    let face = face();
    let numbered = WatchCreateRequest {
        watch_id: 5,
        ..create("a", "")
    };
    let (asks, mut answers) = stream(&face, vec![numbered.clone()]).await;
    settle(&asks, &mut answers).await;
    puts(&face, "a", 100).await;
    ask(&asks, RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 5 }));
    let other = WatchCreateRequest {
        key: "b".into(),
        ..numbered
    };
    ask(&asks, RequestUnion::CreateRequest(other));
    while !next(&mut answers).await.created {}
    settle(&asks, &mut answers).await;
    puts(&face, "b", 1).await;
    let answer = next(&mut answers).await;
    assert_eq!(&answer.events[0].kv.as_ref().unwrap().key[..], b"b");
}

#[tokio::test]
async fn a_watch_from_a_future_revision_starts_at_that_revision() {
    let face = face();
    let later = WatchCreateRequest {
        start_revision: 5,
        ..create("a", "")
    };
    let (_asks, mut answers) = stream(&face, vec![later, create("a", "")]).await;
    puts(&face, "a", 5).await;
    let mut received: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    while received.values().map(Vec::len).sum::<usize>() < 7 {
        let answer = next(&mut answers).await;
        let revisions = answer
            .events
            .iter()
            .map(|event| event.kv.as_ref().unwrap().mod_revision);
        received.entry(answer.watch_id).or_default().extend(revisions);
    }
    assert_eq!(received, BTreeMap::from([(0, vec![5, 6]), (1, vec![2, 3, 4, 5, 6])]));
}

#[tokio::test(start_paused = true)]
async fn an_idle_watch_with_progress_notify_receives_progress_notifications() {
    let options = EtcdOptions {
        progress_interval: Duration::from_secs(5),
        ..EtcdOptions::default()
    };
    let face = face_with(options).service();
    let wants = WatchCreateRequest {
        progress_notify: true,
        ..create("a", "")
    };
    let (_asks, mut answers) = stream(&face, vec![wants, create("a", "")]).await;
    puts(&face, "b", 3).await;
    for _ in 0..2 {
        let before = tokio::time::Instant::now();
        let progress = next(&mut answers).await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (0, 4));
        assert!(progress.events.is_empty());
        assert!(before.elapsed() >= Duration::from_secs(4));
    }
}

#[tokio::test]
async fn a_watch_continues_after_the_client_closes_its_request_stream() {
    let face = face();
    let (asks, mut answers) = stream(&face, vec![create("a", "")]).await;
    drop(asks);
    puts(&face, "a", 3).await;
    assert_eq!(received(&mut answers, 1, 3).await, BTreeMap::from([(0, vec![2, 3, 4])]));
}

#[tokio::test(start_paused = true)]
async fn a_watch_receives_no_progress_until_its_start_revision_is_next() {
    let options = EtcdOptions {
        progress_interval: Duration::from_secs(5),
        ..EtcdOptions::default()
    };
    let face = face_with(options).service();
    let later = WatchCreateRequest {
        start_revision: 4,
        progress_notify: true,
        ..create("a", "")
    };
    let (asks, mut answers) = stream(&face, vec![later]).await;
    ask(&asks, RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let silence = tokio::time::timeout(Duration::from_secs(60), next(&mut answers)).await;
    assert!(silence.is_err(), "{silence:?}");
    puts(&face, "b", 2).await;
    // Nothing has to happen at the revision where it begins.
    let progress = next(&mut answers).await;
    assert_eq!(progress.header.unwrap().revision, 3);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_needs_a_leader_ends_without_one() {
    let group = Arc::new(Alone::default());
    let face = face_of(group.clone(), EtcdOptions::default()).service();
    let open = || async {
        let asked = futures::stream::iter([WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create("a", ""))),
        }]);
        let mut request = Request::new(asked.chain(futures::stream::pending()));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        WatchClient::new(face.clone()).watch(request).await
    };
    let mut answers = open().await.unwrap().into_inner();
    assert!(next(&mut answers).await.created);
    group.leaderless.store(true, Ordering::Relaxed);
    let status = answers.next().await.unwrap().unwrap_err();
    assert_status(&status, Code::Unavailable, "etcdserver: no leader");
    let status = open().await.unwrap_err();
    assert_status(&status, Code::Unavailable, "etcdserver: no leader");
    // Every other call that requires a leader fails too; without `hasleader`, a serializable read is served locally.
    let stale = || pb::RangeRequest {
        serializable: true,
        ..range("a", "")
    };
    let mut request = Request::new(stale());
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut kv = KvClient::new(face.clone());
    let status = kv.range(request).await.unwrap_err();
    assert_status(&status, Code::Unavailable, "etcdserver: no leader");
    kv.range(stale()).await.unwrap();
}

#[tokio::test]
async fn a_watch_of_an_empty_range_is_refused() {
    let face = face();
    let (asks, mut answers) = stream(&face, vec![create("a", "")]).await;
    ask(&asks, RequestUnion::CreateRequest(create("b", "a")));
    let refused = next(&mut answers).await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    assert_eq!(refused.cancel_reason, "mvcc: watcher range is empty");
}

#[tokio::test]
async fn a_duplicate_watch_id_is_refused_with_etcds_reason_and_the_first_watch_continues() {
    let face = face();
    let numbered = |key: &'static str| WatchCreateRequest {
        watch_id: 5,
        ..create(key, "")
    };
    let (asks, mut answers) = stream(&face, vec![numbered("a")]).await;
    ask(&asks, RequestUnion::CreateRequest(numbered("b")));
    let refused = next(&mut answers).await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    // etcd's `mvcc.ErrWatcherDuplicateID`.
    assert_eq!(
        refused.cancel_reason,
        "mvcc: duplicate watch ID provided on the WatchStream"
    );
    puts(&face, "b", 1).await;
    puts(&face, "a", 1).await;
    let answer = next(&mut answers).await;
    assert_eq!((answer.watch_id, answer.events.len()), (5, 1));
    assert_eq!(&answer.events[0].kv.as_ref().unwrap().key[..], b"a");
}

#[tokio::test]
async fn a_watch_from_below_the_first_revision_is_refused_as_one_from_a_compacted_one() {
    let negative = WatchCreateRequest {
        start_revision: -1,
        ..create("a", "")
    };
    let (_asks, mut answers) = watching(face(), vec![RequestUnion::CreateRequest(negative)]).await;
    let refused = next(&mut answers).await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    assert_eq!(
        refused.cancel_reason,
        "etcdserver: mvcc: required revision has been compacted"
    );
}

#[tokio::test]
async fn fragments_are_as_large_as_requests_may_be() {
    let options = EtcdOptions {
        // 512 KiB more may a message have that is read.
        request_bytes_max: 0,
        ..EtcdOptions::default()
    };
    let keyspace = Arc::new(MemoryKeyspace::default());
    let filled = face_over(keyspace.clone(), EtcdOptions::default()).service();
    let large = |key: &str| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put(key, &"b".repeat(200_000)))),
    };
    let txn = pb::TxnRequest {
        success: ["a1", "a2", "a3", "a4", "a5"].map(large).into(),
        ..pb::TxnRequest::default()
    };
    KvClient::new(filled).txn(txn).await.unwrap();
    let fragmented = WatchCreateRequest {
        start_revision: 1,
        fragment: true,
        ..create("a", "b")
    };
    let (_asks, mut answers) = stream(&face_over(keyspace, options).service(), vec![fragmented]).await;
    let mut parts = Vec::new();
    while parts.last().is_none_or(|(_, more)| *more) {
        let answer = next(&mut answers).await;
        if !answer.created {
            parts.push((answer.events.len(), answer.fragment));
        }
    }
    assert_eq!(parts, [(2, true), (2, true), (1, false)]);
}
