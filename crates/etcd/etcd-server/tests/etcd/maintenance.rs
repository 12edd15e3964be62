//! Maintenance: quota and alarms, hashes, snapshots, downgrades, automatic compaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use revoada_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use revoada_etcd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, DowngradeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseTimeToLiveRequest, PutRequest, SnapshotRequest, StatusRequest, StatusResponse,
};
use revoada_etcd_proto::v3lockpb::LockRequest;
use revoada_etcd_proto::v3lockpb::lock_client::LockClient;
use revoada_etcd_server::{AutoCompaction, EtcdApiService, EtcdOptions};
use revoada_store::{MemoryBackend, MemoryKeyspace, StoreBackend};
use sha2::{Digest, Sha256};
use tonic::Code;

use crate::support::{assert_status, face, face_over, face_with, put, range};

fn maintenance(face: &EtcdApiService) -> MaintenanceClient<EtcdApiService> {
    MaintenanceClient::new(face.clone())
}

async fn status(face: &EtcdApiService) -> StatusResponse {
    maintenance(face).status(StatusRequest {}).await.unwrap().into_inner()
}

fn alarm(action: AlarmAction, member_id: u64, alarm: AlarmType) -> AlarmRequest {
    AlarmRequest {
        action: action as i32,
        member_id,
        alarm: alarm as i32,
    }
}

#[tokio::test]
async fn a_full_keyspace_raises_an_alarm_that_refuses_puts_until_it_is_disarmed() {
    let options = EtcdOptions {
        quota_bytes: Some(40_000),
        ..EtcdOptions::default()
    };
    let face = face_with(options).service();
    let mut kv = KvClient::new(face.clone());
    let large = put("large", &"b".repeat(4_096));
    let mut puts = 0;
    let status_of_full = loop {
        match kv.put(large.clone()).await {
            Ok(_) => puts += 1,
            Err(status) => break status,
        }
    };
    assert!((5..10).contains(&puts), "{puts} puts of 4 KiB");
    let full = "etcdserver: mvcc: database space exceeded";
    assert_status(&status_of_full, Code::ResourceExhausted, full);
    let raised = maintenance(&face)
        .alarm(alarm(AlarmAction::Get, 0, AlarmType::None))
        .await
        .unwrap()
        .into_inner()
        .alarms;
    assert_eq!(raised.len(), 1);
    assert_eq!((raised[0].member_id, raised[0].alarm), (9, AlarmType::Nospace as i32));
    let received = status(&face).await;
    assert_eq!(received.errors, ["memberID:9 alarm:NOSPACE "]);
    assert!(received.db_size > received.db_size_in_use && received.db_size_quota == 40_000);
    // Even a put that would fit is refused.
    assert_status(
        &kv.put(put("small", "a")).await.unwrap_err(),
        Code::ResourceExhausted,
        full,
    );
    let granted = LeaseClient::new(face.clone())
        .lease_grant(LeaseGrantRequest { id: 0, ttl: 60 })
        .await;
    assert_status(&granted.unwrap_err(), Code::ResourceExhausted, full);
    // Requests that free space are served.
    let delete = DeleteRangeRequest {
        key: Bytes::from_static(b"large"),
        ..DeleteRangeRequest::default()
    };
    kv.delete_range(delete).await.unwrap();
    let revision = status(&face).await.header.unwrap().revision;
    let compact = CompactionRequest {
        revision,
        physical: true,
    };
    kv.compact(compact).await.unwrap();
    let end = alarm(AlarmAction::Deactivate, 9, AlarmType::Nospace);
    let ended = maintenance(&face).alarm(end).await.unwrap().into_inner().alarms;
    assert_eq!(ended, raised);
    kv.put(put("small", "a")).await.unwrap();
    let again = maintenance(&face).alarm(end).await.unwrap().into_inner().alarms;
    assert!(again.is_empty(), "it was ended already");
}

#[tokio::test]
async fn a_corrupt_alarm_refuses_writes_and_allows_reads() {
    let face = face();
    let mut kv = KvClient::new(face.clone());
    kv.put(put("a", "1")).await.unwrap();
    let raise = alarm(AlarmAction::Activate, 4, AlarmType::Corrupt);
    assert_eq!(
        maintenance(&face).alarm(raise).await.unwrap().into_inner().alarms.len(),
        1
    );
    let corrupt = "etcdserver: corrupt cluster";
    assert_status(&kv.put(put("a", "2")).await.unwrap_err(), Code::DataLoss, corrupt);
    let delete = DeleteRangeRequest {
        key: Bytes::from_static(b"a"),
        ..DeleteRangeRequest::default()
    };
    assert_status(&kv.delete_range(delete).await.unwrap_err(), Code::DataLoss, corrupt);
    let lock = LockRequest {
        name: Bytes::from_static(b"a"),
        lease: 0,
    };
    let refused = LockClient::new(face.clone()).lock(lock).await.unwrap_err();
    assert_status(&refused, Code::DataLoss, corrupt);
    assert_eq!(kv.range(range("a", "")).await.unwrap().into_inner().count, 1);
    let nospace = alarm(AlarmAction::Get, 0, AlarmType::Nospace);
    assert!(
        maintenance(&face)
            .alarm(nospace)
            .await
            .unwrap()
            .into_inner()
            .alarms
            .is_empty()
    );
}

#[tokio::test]
async fn digests_are_of_a_revision_that_can_be_read() {
    let (one, other) = (face(), face());
    for face in [&one, &other] {
        let mut kv = KvClient::new(face.clone());
        for value in ["1", "2", "3"] {
            kv.put(put("a", value)).await.unwrap();
        }
    }
    KvClient::new(other.clone()).put(put("b", "1")).await.unwrap();
    let hash = |face: &EtcdApiService, revision: i64| {
        let mut maintenance = maintenance(face);
        async move { maintenance.hash_kv(HashKvRequest { revision }).await }
    };
    let newest = hash(&one, 0).await.unwrap().into_inner();
    assert_eq!((newest.hash_revision, newest.compact_revision), (4, 0));
    assert_eq!(newest.hash, hash(&other, 4).await.unwrap().into_inner().hash);
    assert_ne!(newest.hash, hash(&other, 0).await.unwrap().into_inner().hash);
    assert_ne!(newest.hash, hash(&one, 3).await.unwrap().into_inner().hash);
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_status(&hash(&one, 5).await.unwrap_err(), Code::OutOfRange, future);
    let compact = CompactionRequest {
        revision: 3,
        physical: true,
    };
    KvClient::new(one.clone()).compact(compact).await.unwrap();
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_status(&hash(&one, 2).await.unwrap_err(), Code::OutOfRange, compacted);
    assert_eq!(hash(&one, 4).await.unwrap().into_inner().compact_revision, 3);
}

#[tokio::test]
async fn a_snapshot_has_the_checksum_that_etcdctl_expects_and_can_be_restored() {
    let face = face();
    let mut kv = KvClient::new(face.clone());
    for n in 0..2_000 {
        kv.put(put(&format!("key/{n:04}"), &"v".repeat(40))).await.unwrap();
    }
    let lease = LeaseGrantRequest { id: 77, ttl: 600 };
    LeaseClient::new(face.clone()).lease_grant(lease).await.unwrap();
    let leased = PutRequest {
        lease: 77,
        ..put("leased", "1")
    };
    let taken_at = kv.put(leased).await.unwrap().into_inner().header.unwrap().revision;
    let mut pieces = maintenance(&face)
        .snapshot(SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let mut blobs = Vec::new();
    let mut remaining = Vec::new();
    while let Some(piece) = pieces.next().await {
        let piece = piece.unwrap();
        assert_eq!(piece.version, "3.6.0");
        remaining.push(piece.remaining_bytes);
        blobs.push(piece.blob);
    }
    assert_eq!(remaining.pop(), Some(0));
    assert!(remaining.iter().all(|left| *left > 0));
    // As `etcdctl snapshot save` and `etcdutl` look at it: sectors, and the digest of them.
    let saved = blobs.concat();
    assert_eq!(saved.len() % 512, 32);
    let (content, digest) = saved.split_at(saved.len() - 32);
    assert_eq!(Sha256::digest(content)[..], *digest);

    for snapshot in [content, &saved] {
        let keyspace = Arc::new(MemoryKeyspace::new());
        let other = face_over(keyspace.clone(), EtcdOptions::default()).service();
        let mut kv = KvClient::new(other.clone());
        kv.put(put("key/that-goes", "1")).await.unwrap();
        let backend = MemoryBackend::over(keyspace);
        let restored = backend.restore(&mut &snapshot[..]).await.unwrap();
        assert!(restored.revision > taken_at as u64, "no revision goes back");
        let all = kv.range(range("key/", "key0")).await.unwrap().into_inner();
        assert_eq!(all.count, 2_000);
        assert!(
            all.kvs
                .iter()
                .all(|kv| kv.value.len() == 40 && kv.mod_revision > taken_at)
        );
        let received = LeaseTimeToLiveRequest { id: 77, keys: true };
        let received = LeaseClient::new(other)
            .lease_time_to_live(received)
            .await
            .unwrap()
            .into_inner();
        assert_eq!(
            (received.granted_ttl, received.keys),
            (600, vec![Bytes::from_static(b"leased")])
        );
    }
    let mut damaged = content.to_vec();
    damaged[content.len() / 2] ^= 1;
    let nobody = MemoryBackend::new().restore(&mut &damaged[..]).await;
    assert!(nobody.is_err(), "a snapshot that was changed is not restored");
}

#[tokio::test]
async fn a_downgrade_is_validated_as_in_etcd_and_reported_in_the_status() {
    let face = face();
    let ask = |action: DowngradeAction, version: &str| {
        let mut maintenance = maintenance(&face);
        let request = DowngradeRequest {
            action: action as i32,
            version: version.to_owned(),
        };
        async move { maintenance.downgrade(request).await }
    };
    let wrong = "etcdserver: wrong downgrade target version format";
    assert_status(
        &ask(DowngradeAction::Validate, "3").await.unwrap_err(),
        Code::InvalidArgument,
        wrong,
    );
    let invalid = "etcdserver: invalid downgrade target version";
    assert_status(
        &ask(DowngradeAction::Enable, "3.4.0").await.unwrap_err(),
        Code::InvalidArgument,
        invalid,
    );
    let valid = ask(DowngradeAction::Validate, "3.5").await.unwrap().into_inner();
    assert_eq!(valid.version, "3.6");
    assert!(!status(&face).await.downgrade_info.unwrap().enabled);
    ask(DowngradeAction::Enable, "3.5.0").await.unwrap();
    let received = status(&face).await.downgrade_info.unwrap();
    assert_eq!((received.enabled, &received.target_version[..]), (true, "3.5.0"));
    let under_way = "etcdserver: cluster has a downgrade job in progress";
    assert_status(
        &ask(DowngradeAction::Validate, "3.5").await.unwrap_err(),
        Code::FailedPrecondition,
        under_way,
    );
    ask(DowngradeAction::Cancel, "").await.unwrap();
    assert!(!status(&face).await.downgrade_info.unwrap().enabled);
}

#[tokio::test(start_paused = true)]
async fn the_leader_compacts_revisions_older_than_the_retention() {
    let options = EtcdOptions {
        auto_compaction: Some(AutoCompaction::Periodic(Duration::from_secs(10))),
        ..EtcdOptions::default()
    };
    let served = face_with(options);
    let face = served.clone().service();
    let house = tokio::spawn(served.run_maintenance());
    let mut kv = KvClient::new(face.clone());
    let first = kv
        .put(put("a", "0"))
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap()
        .revision;
    let old = revoada_etcd_proto::etcdserverpb::RangeRequest {
        revision: first,
        ..range("a", "")
    };
    kv.range(old.clone()).await.unwrap();
    let begun = tokio::time::Instant::now();
    let status = loop {
        assert!(begun.elapsed() < Duration::from_secs(60), "nothing was compacted");
        kv.put(put("a", "1")).await.unwrap();
        tokio::time::advance(Duration::from_secs(1)).await;
        match kv.range(old.clone()).await {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_status(&status, Code::OutOfRange, compacted);
    assert!(begun.elapsed() >= Duration::from_secs(10));
    house.abort();
}

#[tokio::test(start_paused = true)]
async fn a_full_keyspace_with_automatic_recovery_accepts_puts_again_once_space_is_free() {
    let options = EtcdOptions {
        quota_bytes: Some(40_000),
        recovers: true,
        ..EtcdOptions::default()
    };
    let served = face_with(options);
    let face = served.clone().service();
    let house = tokio::spawn(served.run_maintenance());
    let mut kv = KvClient::new(face.clone());
    let large = put("large", &"b".repeat(4_096));
    while kv.put(large.clone()).await.is_ok() {}
    let minute = Duration::from_secs(60);
    tokio::time::sleep(minute).await;
    // Most of it was history, which is so until keys alone take all there is.
    let mut number = 0;
    let refused = loop {
        number += 1;
        let Err(refused) = kv.put(put(&number.to_string(), &"b".repeat(512))).await else {
            continue;
        };
        tokio::time::sleep(minute).await;
        if kv.put(put("small", "a")).await.is_err() {
            break refused;
        }
    };
    let full = "etcdserver: mvcc: database space exceeded";
    assert_status(&refused, Code::ResourceExhausted, full);
    let delete = DeleteRangeRequest {
        key: Bytes::from_static(b"0"),
        range_end: Bytes::from_static(b":"),
        ..DeleteRangeRequest::default()
    };
    kv.delete_range(delete).await.unwrap();
    tokio::time::sleep(minute).await;
    kv.put(put("small", "a")).await.unwrap();
    house.abort();
}
