//! Permissions of users while authentication is enabled.

use revoada_etcd_proto::authpb::{Permission, permission::Type};
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::auth_client::AuthClient;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::v3electionpb::CampaignRequest;
use revoada_etcd_proto::v3electionpb::election_client::ElectionClient;
use revoada_etcd_proto::v3lockpb::LockRequest;
use revoada_etcd_proto::v3lockpb::lock_client::LockClient;
use revoada_etcd_server::{CertificateName, EtcdApiService, EtcdOptions};
use tonic::{Code, Request};

use crate::support::{assert_status, face_with, put, range};

const EMPTY: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";

/// Enables authentication, with the users root, and eve, who may read and write `foo`.
pub async fn with_users(face: &EtcdApiService) {
    let mut auth = AuthClient::new(face.clone());
    for (name, password, role) in [("root", "rootPass", "root"), ("eve", "pass", "foo")] {
        let user = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..pb::AuthUserAddRequest::default()
        };
        auth.user_add(user).await.unwrap();
        let role = role.to_owned();
        auth.role_add(pb::AuthRoleAddRequest { name: role.clone() })
            .await
            .unwrap();
        let user = name.to_owned();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role })
            .await
            .unwrap();
    }
    let perm = Permission {
        perm_type: Type::Readwrite as i32,
        key: "foo".into(),
        ..Permission::default()
    };
    let permission = pb::AuthRoleGrantPermissionRequest {
        name: "foo".to_owned(),
        perm: Some(perm),
    };
    auth.role_grant_permission(permission).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

/// Makes a request with the token of a user, or without one if there is no name.
pub async fn by<T>(face: &EtcdApiService, name: &str, request: T) -> Request<T> {
    let mut request = Request::new(request);
    if !name.is_empty() {
        let password = if name == "root" { "rootPass" } else { "pass" };
        let login = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let token = AuthClient::new(face.clone())
            .authenticate(login)
            .await
            .unwrap()
            .into_inner()
            .token;
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

pub fn cheap() -> EtcdOptions {
    EtcdOptions {
        bcrypt_cost: 4,
        ..EtcdOptions::default()
    }
}

#[tokio::test]
async fn each_call_requires_a_user_root_or_a_permission_as_in_etcd() {
    let face = face_with(cheap()).service();
    let mut lease = LeaseClient::new(face.clone());
    let mut kv = KvClient::new(face.clone());
    let mut maintenance = MaintenanceClient::new(face.clone());
    with_users(&face).await;

    let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
    let refused = lease.lease_grant(by(&face, "", grant).await).await.unwrap_err();
    assert_status(&refused, Code::InvalidArgument, EMPTY);
    let of_eve = lease
        .lease_grant(by(&face, "eve", grant).await)
        .await
        .unwrap()
        .into_inner()
        .id;
    let leased = pb::PutRequest {
        lease: of_eve,
        ..put("foo", "1")
    };
    kv.put(by(&face, "eve", leased).await).await.unwrap();
    lease
        .lease_leases(by(&face, "eve", pb::LeaseLeasesRequest {}).await)
        .await
        .unwrap();
    let of_root = lease
        .lease_grant(by(&face, "root", grant).await)
        .await
        .unwrap()
        .into_inner()
        .id;
    let leased = pb::PutRequest {
        lease: of_root,
        ..put("bar", "1")
    };
    kv.put(by(&face, "root", leased).await).await.unwrap();
    // One of the leases has a key that eve may not read, nor tie one of hers to.
    let leases = lease
        .lease_leases(by(&face, "eve", pb::LeaseLeasesRequest {}).await)
        .await;
    assert_status(&leases.unwrap_err(), Code::PermissionDenied, DENIED);
    let theirs = pb::PutRequest {
        lease: of_root,
        ..put("foo", "2")
    };
    let in_txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(theirs.clone())),
        }],
        ..pb::TxnRequest::default()
    };
    assert_status(
        &kv.put(by(&face, "eve", theirs).await).await.unwrap_err(),
        Code::PermissionDenied,
        DENIED,
    );
    assert_status(
        &kv.txn(by(&face, "eve", in_txn).await).await.unwrap_err(),
        Code::PermissionDenied,
        DENIED,
    );
    let leases = lease.lease_leases(by(&face, "", pb::LeaseLeasesRequest {}).await).await;
    assert_status(&leases.unwrap_err(), Code::InvalidArgument, EMPTY);
    assert_eq!(
        lease
            .lease_leases(by(&face, "root", pb::LeaseLeasesRequest {}).await)
            .await
            .unwrap()
            .into_inner()
            .leases
            .len(),
        2
    );

    let compact = pb::CompactionRequest {
        revision: 3,
        physical: true,
    };
    assert_status(
        &kv.compact(by(&face, "eve", compact).await).await.unwrap_err(),
        Code::PermissionDenied,
        DENIED,
    );
    kv.compact(by(&face, "root", compact).await).await.unwrap();

    let status = maintenance.status(by(&face, "", pb::StatusRequest {}).await).await;
    assert_status(&status.unwrap_err(), Code::InvalidArgument, EMPTY);
    maintenance
        .status(by(&face, "eve", pb::StatusRequest {}).await)
        .await
        .unwrap();
    let list = pb::AlarmRequest::default();
    maintenance.alarm(by(&face, "eve", list).await).await.unwrap();
    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        alarm: pb::AlarmType::Corrupt as i32,
        ..list
    };
    let raised = maintenance.alarm(by(&face, "eve", raise).await).await;
    assert_status(&raised.unwrap_err(), Code::PermissionDenied, DENIED);
    let snapshot = maintenance
        .snapshot(by(&face, "eve", pb::SnapshotRequest {}).await)
        .await;
    assert_status(&snapshot.unwrap_err(), Code::PermissionDenied, DENIED);
}

#[tokio::test]
async fn a_certificates_common_name_authenticates_if_enabled_and_no_token_is_sent() {
    for wanted in [true, false] {
        let options = EtcdOptions {
            certificate_names: wanted,
            ..cheap()
        };
        let face = face_with(options);
        let plain = face.clone().service();
        with_users(&plain).await;
        let named = face.with_callers(|call| drop(call.insert(CertificateName("eve".into()))));
        let mut kv = KvClient::new(named.service());
        let of_eve = kv.range(range("foo", "")).await;
        if wanted {
            of_eve.unwrap();
            assert_status(
                &kv.range(range("bar", "")).await.unwrap_err(),
                Code::PermissionDenied,
                DENIED,
            );
        } else {
            assert_status(&of_eve.unwrap_err(), Code::InvalidArgument, EMPTY);
        }
        kv.range(by(&plain, "root", range("bar", "")).await).await.unwrap();
    }
}

/// Renews a lease once, and returns its TTL in seconds.
async fn kept_alive(face: &EtcdApiService, asking: &Request<()>, id: i64) -> Result<i64, tonic::Status> {
    let asks = futures::stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let mut request = Request::new(asks);
    *request.metadata_mut() = asking.metadata().clone();
    let mut answers = LeaseClient::new(face.clone())
        .lease_keep_alive(request)
        .await?
        .into_inner();
    Ok(answers.message().await?.expect("an answer to each request").ttl)
}

#[tokio::test]
async fn a_lease_keep_alive_requires_write_permission_on_its_keys() {
    let face = face_with(cheap()).service();
    with_users(&face).await;
    let mut kv = KvClient::new(face.clone());
    let mut leases = [0; 2];
    for (lease, key) in leases.iter_mut().zip(["foo", "bar"]) {
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
        let granted = LeaseClient::new(face.clone())
            .lease_grant(by(&face, "root", grant).await)
            .await;
        *lease = granted.unwrap().into_inner().id;
        let leased = pb::PutRequest {
            lease: *lease,
            ..put(key, "1")
        };
        kv.put(by(&face, "root", leased).await).await.unwrap();
    }
    let [foo, bar] = leases;

    let nobody = Request::new(());
    // The answer must not reveal whether such a lease exists.
    for id in [foo, 4_711] {
        let refused = kept_alive(&face, &nobody, id).await.unwrap_err();
        assert_status(&refused, Code::InvalidArgument, EMPTY);
    }
    for token in ["wrong", ""] {
        let mut forged = Request::new(());
        forged.metadata_mut().insert("token", token.parse().unwrap());
        let refused = kept_alive(&face, &forged, foo).await.unwrap_err();
        assert_status(&refused, Code::Unauthenticated, "etcdserver: invalid auth token");
    }
    let eve = by(&face, "eve", ()).await;
    assert_status(
        &kept_alive(&face, &eve, bar).await.unwrap_err(),
        Code::PermissionDenied,
        DENIED,
    );
    assert_eq!(kept_alive(&face, &eve, foo).await.unwrap(), 60);
    let root = by(&face, "root", ()).await;
    assert_eq!(kept_alive(&face, &root, bar).await.unwrap(), 60);
}

#[tokio::test]
async fn locks_and_campaigns_refuse_a_lease_whose_keys_the_user_may_not_write() {
    let face = face_with(cheap()).service();
    with_users(&face).await;
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
    let granted = LeaseClient::new(face.clone())
        .lease_grant(by(&face, "root", grant).await)
        .await;
    let lease = granted.unwrap().into_inner().id;
    let leased = pb::PutRequest {
        lease,
        ..put("bar", "1")
    };
    KvClient::new(face.clone())
        .put(by(&face, "root", leased).await)
        .await
        .unwrap();
    let queue = Permission {
        perm_type: Type::Readwrite as i32,
        key: "foo/".into(),
        range_end: "foo0".into(),
    };
    let permission = pb::AuthRoleGrantPermissionRequest {
        name: "foo".to_owned(),
        perm: Some(queue),
    };
    AuthClient::new(face.clone())
        .role_grant_permission(by(&face, "root", permission).await)
        .await
        .unwrap();

    let lock = |lease| LockRequest {
        name: "foo".into(),
        lease,
    };
    let mut locks = LockClient::new(face.clone());
    let refused = locks.lock(by(&face, "eve", lock(lease)).await).await.unwrap_err();
    assert_status(&refused, Code::PermissionDenied, DENIED);
    let campaign = CampaignRequest {
        name: "foo".into(),
        lease,
        ..CampaignRequest::default()
    };
    let mut elections = ElectionClient::new(face.clone());
    let refused = elections.campaign(by(&face, "eve", campaign).await).await.unwrap_err();
    assert_status(&refused, Code::PermissionDenied, DENIED);
    locks.lock(by(&face, "eve", lock(0)).await).await.unwrap();
}

#[tokio::test]
async fn a_bearer_token_is_accepted_in_the_authorization_header() {
    let face = face_with(cheap()).service();
    with_users(&face).await;
    let request = by(&face, "eve", ()).await;
    let token = request.metadata().get("token").unwrap().to_str().unwrap();
    let mut bearer = Request::new(range("foo", ""));
    let header = format!("Bearer {token}").parse().unwrap();
    bearer.metadata_mut().insert("authorization", header);
    KvClient::new(face).range(bearer).await.unwrap();
}

#[tokio::test]
async fn a_password_longer_than_72_bytes_is_refused() {
    const TEXT: &str = "bcrypt: password length exceeds 72 bytes";
    let mut auth = AuthClient::new(face_with(cheap()).service());
    let user = |length: usize| pb::AuthUserAddRequest {
        name: "eve".to_owned(),
        password: "x".repeat(length),
        ..pb::AuthUserAddRequest::default()
    };
    assert_status(&auth.user_add(user(73)).await.unwrap_err(), Code::Unknown, TEXT);
    auth.user_add(user(72)).await.unwrap();
    let change = pb::AuthUserChangePasswordRequest {
        name: "eve".to_owned(),
        password: "x".repeat(73),
        ..pb::AuthUserChangePasswordRequest::default()
    };
    let refused = auth.user_change_password(change).await.unwrap_err();
    assert_status(&refused, Code::Unknown, TEXT);
}

#[tokio::test]
async fn a_password_change_gives_no_password_to_a_user_created_without_one() {
    let face = face_with(cheap()).service();
    with_users(&face).await;
    let mut auth = AuthClient::new(face.clone());
    let user = pb::AuthUserAddRequest {
        name: "certified".to_owned(),
        options: Some(revoada_etcd_proto::authpb::UserAddOptions { no_password: true }),
        ..pb::AuthUserAddRequest::default()
    };
    auth.user_add(by(&face, "root", user).await).await.unwrap();
    let change = pb::AuthUserChangePasswordRequest {
        name: "certified".to_owned(),
        password: "pass".to_owned(),
        ..pb::AuthUserChangePasswordRequest::default()
    };
    auth.user_change_password(by(&face, "root", change).await)
        .await
        .unwrap();
    let login = pb::AuthenticateRequest {
        name: "certified".to_owned(),
        password: "pass".to_owned(),
    };
    let refused = auth.authenticate(login).await.unwrap_err();
    assert!(refused.message().contains("no password"), "{refused}");
}
