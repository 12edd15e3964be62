//! Permissions on a node without a current copy of the keyspace: it neither votes nor replicates, or has not caught up.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use revoada_core::keyspace::KeyspaceView;
use revoada_etcd_proto::database::SNAPSHOT_FORMAT;
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use revoada_etcd_proto::etcdserverpb::auth_client::AuthClient;
use revoada_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::etcdserverpb::request_op::Request as Op;
use revoada_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use revoada_etcd_proto::v3electionpb::LeaderRequest;
use revoada_etcd_proto::v3electionpb::election_client::ElectionClient;
use revoada_etcd_server::{EtcdApiService, EtcdFace, NodeOperator};
use revoada_store::{Keyspace, MemoryKeyspace};
use tonic::{Code, Request, Status};

use crate::auth::{by, cheap, with_users};
use crate::lagging_keyspace::LaggingKeyspace;
use crate::support::{assert_status, create, face_on, face_over, keys, next, put, range, watching};

const NOT_REPLICATING: &str = "etcdserver: this node has no current copy of the users and their permissions: use a node \
                               that replicates, a voter or a standby in `revoada members`";

/// Returns a cluster, and the API of one of its nodes that has caught up.
fn cluster() -> (Arc<MemoryKeyspace>, EtcdApiService) {
    let cluster = Arc::new(MemoryKeyspace::new());
    (cluster.clone(), face_over(cluster, cheap()).service())
}

fn lagging(cluster: &Arc<MemoryKeyspace>) -> EtcdFace {
    face_on(LaggingKeyspace::of(cluster), cheap())
}

/// Returns a follower that has applied the log up to `state`, and applies the rest for a linearizable read.
fn follower_at(cluster: &Arc<MemoryKeyspace>, state: &KeyspaceView) -> EtcdApiService {
    let keyspace = LaggingKeyspace::of(cluster);
    *keyspace.state.lock().unwrap() = state.clone();
    keyspace.replicates.store(true, Ordering::Relaxed);
    keyspace.has_contact.store(true, Ordering::Relaxed);
    face_on(keyspace, cheap()).service()
}

fn in_etcds_format(mut request: Request<pb::SnapshotRequest>) -> Request<pb::SnapshotRequest> {
    request.metadata_mut().insert(SNAPSHOT_FORMAT, "etcd".parse().unwrap());
    request
}

fn root_for_eve() -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest {
        user: "eve".to_owned(),
        role: "root".to_owned(),
    }
}

fn delete(key: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        ..pb::DeleteRangeRequest::default()
    }
}

fn txn(key: &str) -> pb::TxnRequest {
    let put = pb::RequestOp {
        request: Some(Op::RequestPut(put(key, "txn"))),
    };
    pb::TxnRequest {
        success: vec![put],
        ..pb::TxnRequest::default()
    }
}

/// Makes a change of each kind, and returns the results.
async fn changes(face: &EtcdApiService, lease: i64) -> Vec<Result<(), Status>> {
    let (mut kv, mut leases) = (KvClient::new(face.clone()), LeaseClient::new(face.clone()));
    vec![
        kv.put(put("bar", "put")).await.map(drop),
        kv.txn(txn("bar")).await.map(drop),
        kv.delete_range(delete("bar")).await.map(drop),
        leases
            .lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 60 })
            .await
            .map(drop),
        leases
            .lease_revoke(pb::LeaseRevokeRequest { id: lease })
            .await
            .map(drop),
    ]
}

async fn granted(face: &EtcdApiService, name: &str) -> i64 {
    let grant = by(face, name, pb::LeaseGrantRequest { id: 0, ttl: 60 }).await;
    LeaseClient::new(face.clone())
        .lease_grant(grant)
        .await
        .unwrap()
        .into_inner()
        .id
}

async fn lease_with_key_of_root(member: &EtcdApiService) -> i64 {
    let lease = granted(member, "root").await;
    let leased = pb::PutRequest {
        lease,
        ..put("bar", "of root")
    };
    KvClient::new(member.clone())
        .put(by(member, "root", leased).await)
        .await
        .unwrap();
    lease
}

#[tokio::test]
async fn a_node_that_does_not_replicate_refuses_every_change_while_authentication_is_enabled() {
    let (cluster, member) = cluster();
    with_users(&member).await;
    let lease = lease_with_key_of_root(&member).await;
    let before = cluster.view_at_hand();
    let node = lagging(&cluster).service();
    for refused in changes(&node, lease).await {
        assert_status(&refused.unwrap_err(), Code::Unavailable, NOT_REPLICATING);
    }
    // A valid token does not help: the node cannot tell which permissions its user has.
    let of_root = by(&member, "root", put("bar", "2")).await;
    let refused = KvClient::new(node.clone()).put(of_root).await.unwrap_err();
    assert_status(&refused, Code::Unavailable, NOT_REPLICATING);
    assert_eq!(cluster.view_at_hand(), before, "nothing was changed");
}

#[tokio::test]
async fn a_node_that_does_not_replicate_serves_changes_while_authentication_is_disabled() {
    let (cluster, member) = cluster();
    let node = lagging(&cluster).service();
    let lease = granted(&member, "").await;
    for served in changes(&node, lease).await {
        served.unwrap();
    }
    with_users(&member).await;
    let lease = granted(&member, "root").await;
    let disable = by(&member, "root", pb::AuthDisableRequest {}).await;
    AuthClient::new(member).auth_disable(disable).await.unwrap();
    for served in changes(&node, lease).await {
        served.unwrap();
    }
}

#[tokio::test]
async fn an_operator_changes_everything_on_a_node_that_does_not_replicate() {
    let (cluster, member) = cluster();
    with_users(&member).await;
    let lease = granted(&member, "root").await;
    let operators = lagging(&cluster).with_callers(|call| {
        call.insert(NodeOperator);
    });
    for served in changes(&operators.service(), lease).await {
        served.unwrap();
    }
}

#[tokio::test]
async fn a_lagging_node_authorizes_requests_against_the_current_users() {
    let (cluster, member) = cluster();
    with_users(&member).await;
    let of_eve = [
        by(&member, "eve", put("foo", "1")).await,
        by(&member, "eve", put("bar", "1")).await,
    ];
    let stored = by(&member, "root", put("bar", "secret")).await;
    KvClient::new(member).put(stored).await.unwrap();
    for request in of_eve {
        let keyspace = LaggingKeyspace::of(&cluster);
        keyspace.replicates.store(true, Ordering::Relaxed);
        let mut kv = KvClient::new(face_on(keyspace.clone(), cheap()).service());
        let anonymous = kv.put(put("foo", "1")).await.unwrap_err();
        assert_status(&anonymous, Code::InvalidArgument, "etcdserver: user name is empty");

        *keyspace.state.lock().unwrap() = KeyspaceView::new();
        let is_allowed = request.get_ref().key == "foo";
        match kv.put(request).await {
            Ok(_) => assert!(is_allowed),
            Err(refused) => {
                assert!(!is_allowed);
                assert_status(&refused, Code::PermissionDenied, "etcdserver: permission denied");
            }
        }

        // Its old state has no entries that anybody has to be kept from, and a linearizable read has the present users.
        *keyspace.state.lock().unwrap() = KeyspaceView::new();
        let stale = pb::RangeRequest {
            serializable: true,
            ..range("bar", "")
        };
        assert!(keys(&kv.range(stale).await.unwrap().into_inner()).is_empty());
        let anonymous = kv.range(range("bar", "")).await.unwrap_err();
        assert_status(&anonymous, Code::InvalidArgument, "etcdserver: user name is empty");
    }
}

#[tokio::test]
async fn a_watch_created_on_a_lagging_node_leaks_no_event_to_an_anonymous_client() {
    let (cluster, member) = cluster();
    with_users(&member).await;
    let keyspace = LaggingKeyspace::of(&cluster);
    let node = face_on(keyspace.clone(), cheap()).service();
    let (_asks, mut answers) = watching(node, vec![RequestUnion::CreateRequest(create("foo", ""))]).await;
    assert!(next(&mut answers).await.created);
    let event = by(&member, "eve", put("foo", "secret")).await;
    KvClient::new(member).put(event).await.unwrap();
    keyspace.catch_up();
    let ended = answers.next().await.unwrap().unwrap_err();
    assert_status(&ended, Code::Unavailable, "etcdserver: no leader");
}

#[tokio::test]
async fn a_follower_that_lacks_a_revocation_refuses_the_former_root() {
    let (cluster, member) = cluster();
    with_users(&member).await;
    let mut auth = AuthClient::new(member.clone());
    auth.user_grant_role(by(&member, "root", root_for_eve()).await)
        .await
        .unwrap();
    let lease = lease_with_key_of_root(&member).await;
    let old = cluster.view_at_hand();
    let compaction = pb::CompactionRequest {
        revision: old.revision() as i64,
        physical: true,
    };
    let compact = by(&member, "eve", compaction).await;
    let list = by(&member, "eve", pb::AuthUserListRequest {}).await;
    let end_lease = by(&member, "eve", pb::LeaseRevokeRequest { id: lease }).await;
    let get = pb::RequestOp {
        request: Some(Op::RequestRange(range("bar", ""))),
    };
    let only_get = pb::TxnRequest {
        success: vec![get],
        ..pb::TxnRequest::default()
    };
    let read = by(&member, "eve", only_get).await;
    let leader = by(&member, "eve", LeaderRequest { name: "bar".into() }).await;
    let corrupt = pb::AlarmRequest {
        action: AlarmAction::Activate as i32,
        alarm: pb::AlarmType::Corrupt as i32,
        member_id: 1,
    };
    let alarm = by(&member, "eve", corrupt).await;
    let remove = by(&member, "eve", pb::MemberRemoveRequest { id: 1 }).await;
    let export = in_etcds_format(by(&member, "eve", pb::SnapshotRequest {}).await);
    let regain = by(&member, "eve", root_for_eve()).await;
    let revocation = pb::AuthUserRevokeRoleRequest {
        name: "eve".to_owned(),
        role: "root".to_owned(),
    };
    auth.user_revoke_role(by(&member, "root", revocation).await)
        .await
        .unwrap();

    let before = cluster.view_at_hand();
    let follower = || follower_at(&cluster, &old);
    let refusals = [
        KvClient::new(follower()).txn(read).await.err(),
        ElectionClient::new(follower()).leader(leader).await.err(),
        KvClient::new(follower()).compact(compact).await.err(),
        AuthClient::new(follower()).user_list(list).await.err(),
        LeaseClient::new(follower()).lease_revoke(end_lease).await.err(),
        MaintenanceClient::new(follower()).snapshot(export).await.err(),
        MaintenanceClient::new(follower()).alarm(alarm).await.err(),
        ClusterClient::new(follower()).member_remove(remove).await.err(),
        AuthClient::new(follower()).user_grant_role(regain).await.err(),
    ];
    let codes = refusals.map(|refusal| refusal.map(|status| status.code()));
    assert_eq!(codes, [Some(Code::PermissionDenied); 9]);
    assert_eq!(cluster.view_at_hand(), before, "nothing was changed");
}

#[tokio::test]
async fn a_follower_that_missed_auth_enable_refuses_an_anonymous_auth_disable() {
    let (cluster, member) = cluster();
    let follower = follower_at(&cluster, &cluster.view_at_hand());
    with_users(&member).await;
    let refused = AuthClient::new(follower).auth_disable(pb::AuthDisableRequest {}).await;
    assert_status(
        &refused.unwrap_err(),
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
}

#[tokio::test]
async fn a_follower_that_missed_auth_enable_refuses_an_anonymous_export() {
    let (cluster, member) = cluster();
    let follower = follower_at(&cluster, &cluster.view_at_hand());
    with_users(&member).await;
    let export = in_etcds_format(Request::new(pb::SnapshotRequest {}));
    let refused = MaintenanceClient::new(follower).snapshot(export).await;
    assert_status(
        &refused.unwrap_err(),
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
}
