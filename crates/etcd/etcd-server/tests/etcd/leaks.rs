//! Clients of the etcd API must not be able to read resources or the secret that signs login tokens, to change the
//! nodes of a declared cluster, or to use an account whose password was removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_core::snapshot::SnapshotContent;
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::auth_client::AuthClient;
use revoada_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::v3electionpb::election_client::ElectionClient;
use revoada_etcd_proto::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest};
use revoada_etcd_proto::v3lockpb::UnlockRequest;
use revoada_etcd_proto::v3lockpb::lock_client::LockClient;
use revoada_etcd_server::{EtcdApiService, EtcdFace, NodeOperator};
use revoada_store::{
    ApplyRequest, Keyspace as _, ListRequest, MemoryBackend, MemoryKeyspace, StoreBackend, verify_snapshot,
};
use tonic::{Code, Request};

use crate::auth::{by, cheap, with_users};
use crate::support::{assert_status, face, face_of, face_over, put, range};

const RESOURCE: &str = "kind: Secret\nmetadata: { name: api }\ndata: { password: c2VjcmV0 }\n";

/// An etcd API on a keyspace that also has one resource of the native API.
async fn beside_a_secret() -> (Arc<MemoryKeyspace>, MemoryBackend, EtcdFace) {
    let keyspace = Arc::new(MemoryKeyspace::new());
    let backend = MemoryBackend::over(keyspace.clone());
    let secret = Resource::parse(RESOURCE.into(), ResourceFormat::Yaml).unwrap();
    backend.apply(ApplyRequest::one(secret)).await.unwrap();
    let face = face_over(keyspace.clone(), cheap());
    (keyspace, backend, face)
}

async fn resources(backend: &MemoryBackend) -> usize {
    backend.list(ListRequest::default()).await.unwrap().items.len()
}

/// The file of `etcdctl snapshot save`.
async fn saved(face: &EtcdApiService, request: Request<pb::SnapshotRequest>) -> Vec<u8> {
    let mut pieces = MaintenanceClient::new(face.clone())
        .snapshot(request)
        .await
        .unwrap()
        .into_inner();
    let mut saved = Vec::new();
    while let Some(piece) = pieces.next().await {
        saved.extend_from_slice(&piece.unwrap().blob);
    }
    saved
}

fn has(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(text.len()).any(|window| window == text)
}

/// The secret that signs logins, as the record of users holds it.
fn login_secret(keyspace: &MemoryKeyspace) -> Vec<u8> {
    let view = keyspace.view_at_hand();
    let record = &view.get(revoada_core::keyspace::space::ETCD_USERS).unwrap().value;
    let at = record.windows(6).position(|window| window == b"secret").unwrap();
    // A list of 32 numbers, whose first ones distinguish it from all others.
    record[at + 6..at + 6 + 16].to_vec()
}

#[tokio::test]
async fn a_snapshot_over_etcds_port_holds_keys_of_etcd_clients_alone_and_restores_only_them() {
    let (_, backend, face) = beside_a_secret().await;
    let mut kv = KvClient::new(face.clone().service());
    kv.put(put("key", "one")).await.unwrap();
    let file = saved(&face.clone().service(), Request::new(pb::SnapshotRequest {})).await;
    assert!(!has(&file, b"password") && !has(&file, b"Secret"));
    let verified = verify_snapshot(&mut file.as_slice()).unwrap();
    assert_eq!(
        (verified.contents, verified.inspection.entries, verified.keys),
        (vec![SnapshotContent::EtcdKeys], 0, 1)
    );

    kv.put(put("key", "two")).await.unwrap();
    backend.restore(&mut file.as_slice()).await.unwrap();
    assert_eq!(resources(&backend).await, 1, "resources are as they were");
    let key = kv.range(range("key", "")).await.unwrap().into_inner();
    assert_eq!(&key.kvs[0].value[..], b"one");
}

#[tokio::test]
async fn an_operator_gets_everything_on_the_control_socket() {
    let (_, _, face) = beside_a_secret().await;
    let operators = face.with_callers(|call| {
        call.insert(NodeOperator);
    });
    let file = saved(&operators.service(), Request::new(pb::SnapshotRequest {})).await;
    let verified = verify_snapshot(&mut file.as_slice()).unwrap();
    assert_eq!(
        (verified.contents, verified.inspection.entries),
        (SnapshotContent::ALL.to_vec(), 1)
    );
}

#[tokio::test]
async fn no_snapshot_holds_the_secret_that_signs_logins_and_a_restore_ends_them() {
    let (keyspace, backend, face) = beside_a_secret().await;
    let face = face.service();
    with_users(&face).await;
    let mut everything = Vec::new();
    backend.snapshot(&mut everything).await.unwrap();
    let of_root = saved(&face, by(&face, "root", pb::SnapshotRequest {}).await).await;
    let secret = login_secret(&keyspace);
    assert!(has(
        &keyspace
            .view_at_hand()
            .get(revoada_core::keyspace::space::ETCD_USERS)
            .unwrap()
            .value,
        &secret
    ));
    let before = by(&face, "eve", range("foo", "")).await;
    for file in [everything, of_root] {
        assert!(has(&file, b"eve"), "users are there");
        assert!(!has(&file, &secret));
        backend.restore(&mut file.as_slice()).await.unwrap();
    }
    let mut kv = KvClient::new(face.clone());
    let refused = kv.range(before).await.unwrap_err();
    assert_status(&refused, Code::Unauthenticated, "etcdserver: invalid auth token");
    // A keyspace in memory has no random numbers, so there is nothing to sign logins with.
    let login = pb::AuthenticateRequest {
        name: "eve".to_owned(),
        password: "pass".to_owned(),
    };
    let refused = AuthClient::new(face).authenticate(login).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
}

#[tokio::test]
async fn each_enabling_of_authentication_ends_the_logins_from_before() {
    let face = face_over(Arc::new(MemoryKeyspace::new()), cheap()).service();
    with_users(&face).await;
    let mut kv = KvClient::new(face.clone());
    let mut auth = AuthClient::new(face.clone());
    let first = by(&face, "eve", range("foo", "")).await;
    auth.auth_disable(by(&face, "root", pb::AuthDisableRequest {}).await)
        .await
        .unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let refused = kv.range(first).await.unwrap_err();
    assert_status(&refused, Code::Unauthenticated, "etcdserver: invalid auth token");
    let second = by(&face, "eve", range("foo", "")).await;
    auth.auth_enable(by(&face, "root", pb::AuthEnableRequest {}).await)
        .await
        .unwrap();
    assert!(kv.range(second).await.is_err(), "it was enabled already");
    kv.range(by(&face, "eve", range("foo", "")).await).await.unwrap();
}

#[tokio::test]
async fn anonymous_clients_change_no_node_of_a_declared_cluster() {
    let group = Arc::new(crate::support::Alone::default());
    let face = face_of(group.clone(), cheap()).service();
    let mut cluster = ClusterClient::new(face.clone());
    let remove = pb::MemberRemoveRequest { id: 9 };
    let passed = "clients cannot change the addresses of this cluster's nodes; change them in the config of each node";
    assert_status(
        &cluster.member_remove(remove).await.unwrap_err(),
        Code::Unimplemented,
        passed,
    );
    group.declared.store(true, Ordering::Relaxed);
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
        ..pb::MemberAddRequest::default()
    };
    let update = pb::MemberUpdateRequest {
        id: 9,
        peer_ur_ls: add.peer_ur_ls.clone(),
    };
    for refused in [
        cluster.member_remove(remove).await.unwrap_err(),
        cluster
            .member_promote(pb::MemberPromoteRequest { id: 9 })
            .await
            .unwrap_err(),
        cluster.member_add(add).await.unwrap_err(),
        cluster.member_update(update).await.unwrap_err(),
    ] {
        assert_eq!(refused.code(), Code::PermissionDenied);
        assert!(refused.message().contains("`revoada drain`"), "{refused}");
    }
    with_users(&face).await;
    let refused = cluster.member_remove(by(&face, "eve", remove).await).await.unwrap_err();
    assert_status(&refused, Code::PermissionDenied, "etcdserver: permission denied");
    let root = cluster
        .member_remove(by(&face, "root", remove).await)
        .await
        .unwrap_err();
    assert_status(&root, Code::Unimplemented, passed);
}

#[tokio::test]
async fn an_empty_password_locks_the_account_until_another_one_is_set() {
    let face = face_over(Arc::new(MemoryKeyspace::new()), cheap()).service();
    with_users(&face).await;
    let mut auth = AuthClient::new(face.clone());
    for (password, opens) in [("", false), ("new", true)] {
        let change = pb::AuthUserChangePasswordRequest {
            name: "eve".to_owned(),
            password: password.to_owned(),
            ..pb::AuthUserChangePasswordRequest::default()
        };
        auth.user_change_password(by(&face, "root", change).await)
            .await
            .unwrap();
        let login = pb::AuthenticateRequest {
            name: "eve".to_owned(),
            password: password.to_owned(),
        };
        assert_eq!(auth.authenticate(login).await.is_ok(), opens, "{password:?}");
    }
}

#[tokio::test]
async fn unlock_resign_and_proclaim_refuse_an_empty_key() {
    let face: EtcdApiService = face();
    let mut kv = KvClient::new(face.clone());
    kv.put(put("key", "one")).await.unwrap();
    let empty = "etcdserver: key is not provided";
    let unlocked = LockClient::new(face.clone()).unlock(UnlockRequest::default()).await;
    assert_status(&unlocked.unwrap_err(), Code::InvalidArgument, empty);
    let leader = Some(LeaderKey::default());
    let mut elections = ElectionClient::new(face);
    let resigned = elections.resign(ResignRequest { leader: leader.clone() }).await;
    assert_status(&resigned.unwrap_err(), Code::InvalidArgument, empty);
    let proclaimed = ProclaimRequest {
        leader,
        ..ProclaimRequest::default()
    };
    let proclaimed = elections.proclaim(proclaimed).await;
    assert_status(&proclaimed.unwrap_err(), Code::InvalidArgument, empty);
}
