//! HTTP requests of probes, scripts and load balancers, and errors for unknown paths.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use futures::StreamExt;
use revoada_etcd_proto::etcdserverpb::AlarmRequest;
use revoada_etcd_proto::etcdserverpb::AlarmType;
use revoada_etcd_proto::etcdserverpb::LeaseKeepAliveRequest;
use revoada_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::etcdserverpb::watch_client::WatchClient;
use revoada_etcd_proto::healthpb::HealthCheckRequest;
use revoada_etcd_proto::healthpb::health_check_response::ServingStatus;
use revoada_etcd_proto::healthpb::health_client::HealthClient;
use revoada_etcd_server::{EtcdApiService, EtcdOptions};
use tonic::Code;
use tower::ServiceExt as _;

use crate::support::{Alone, assert_status, face, face_of, put, range};

async fn ask(face: &EtcdApiService, method: &str, path: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
    let response = face.clone().oneshot(request).await.unwrap();
    let status = response.status();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

async fn get(face: &EtcdApiService, path: &str) -> (u16, String) {
    let (status, body) = ask(face, "GET", path).await;
    (status.as_u16(), body)
}

async fn raise(face: &EtcdApiService, alarm: AlarmType) {
    let raise = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: 9,
        alarm: alarm as i32,
    };
    MaintenanceClient::new(face.clone()).alarm(raise).await.unwrap();
}

#[tokio::test]
async fn calls_are_counted_with_their_duration_and_streams_when_they_end() {
    let face = face();
    KvClient::new(face.clone()).put(put("a", "1")).await.unwrap();
    let mut lease = LeaseClient::new(face.clone());
    let renewals = futures::stream::iter([LeaseKeepAliveRequest { id: 4 }]);
    let renewed = lease.lease_keep_alive(renewals).await.unwrap().into_inner();
    assert_eq!(renewed.count().await, 1);
    let watch = WatchClient::new(face.clone()).watch(futures::stream::pending()).await;
    let metrics = get(&face, "/metrics").await.1;
    let count = |metrics: &str, sample: &str| metrics.lines().filter(|line| *line == sample).count();
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    let renew = r#"grpc_method="LeaseKeepAlive",grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream""#;
    for labels in [put, renew] {
        for sample in [
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 1"),
            format!("grpc_server_handling_seconds_bucket{{le=\"10\",{labels}}} 1"),
            format!("grpc_server_handling_seconds_count{{{labels}}} 1"),
        ] {
            assert_eq!(count(&metrics, &sample), 1, "{sample} in {metrics}");
        }
    }
    let watched = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"} 1"#;
    assert_eq!(count(&metrics, watched), 0, "the stream is open");
    drop(watch);
    assert_eq!(count(&get(&face, "/metrics").await.1, watched), 1);
}

#[tokio::test]
async fn unknown_paths_return_404_and_unknown_services_return_unimplemented() {
    let face = face();
    for path in [
        "/",
        "/v2/keys/a",
        "/v3alpha/kv/range",
        "/healthz",
        "/metrics/x",
        "/livez/linearizable_read",
    ] {
        assert_eq!(get(&face, path).await.0, 404, "{path}");
    }
    let call = Request::post("/etcdserverpb.Nothing/Do").header("content-type", "application/grpc");
    let refused = face.oneshot(call.body(Body::empty()).unwrap()).await.unwrap();
    let refused = tonic::Status::from_header_map(refused.headers()).unwrap();
    assert_status(&refused, Code::Unimplemented, "unknown service etcdserverpb.Nothing");
}

#[tokio::test]
async fn liveness_asks_the_member_alone_and_readiness_the_group() {
    let group = Arc::new(Alone::default());
    let face = face_of(group.clone(), EtcdOptions::default()).service();
    let healthy = (200, r#"{"health":"true","reason":""}"#.to_owned());
    assert_eq!(get(&face, "/health").await, healthy);
    let ok = (200, "ok\n".to_owned());
    assert_eq!(get(&face, "/readyz").await, ok);
    let every = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
    assert_eq!(get(&face, "/readyz?verbose").await, (200, every.to_owned()));

    group.leaderless.store(true, Ordering::Relaxed);
    for alive in ["/livez", "/livez/serializable_read", "/readyz/serializable_read"] {
        assert_eq!(get(&face, alive).await, ok, "{alive}");
    }
    assert_eq!(get(&face, "/health?serializable=true").await, healthy);
    let (status, body) = get(&face, "/health").await;
    assert!(status == 503 && body.contains("RAFT NO LEADER"), "{body}");
    let (status, body) = get(&face, "/readyz").await;
    assert!(
        status == 503 && body.contains("[-]linearizable_read failed: etcdserver: no leader"),
        "{body}"
    );
    assert_eq!(get(&face, "/readyz/linearizable_read").await.0, 503);
    assert_eq!(get(&face, "/readyz?exclude=linearizable_read").await, ok);

    group.leaderless.store(false, Ordering::Relaxed);
    group.learner.store(true, Ordering::Relaxed);
    assert_eq!(get(&face, "/readyz/non_learner").await.0, 503);
    assert_eq!(get(&face, "/readyz?exclude=non_learner").await, ok);
}

#[tokio::test]
async fn an_alarm_makes_a_member_unhealthy_unless_it_is_excluded() {
    let face = face();
    raise(&face, AlarmType::Nospace).await;
    let (status, body) = get(&face, "/health?serializable=true").await;
    assert!(status == 503 && body.contains("ALARM NOSPACE"), "{body}");
    assert_eq!(get(&face, "/health?exclude=NOSPACE").await.0, 200);
    assert_eq!(get(&face, "/readyz").await.0, 200, "it can still be read");
    raise(&face, AlarmType::Corrupt).await;
    let (status, body) = get(&face, "/health?exclude=NOSPACE").await;
    assert!(status == 503 && body.contains("ALARM CORRUPT"), "{body}");
    assert_eq!(get(&face, "/health?exclude=NOSPACE&exclude=CORRUPT").await.0, 200);
    assert_eq!(get(&face, "/readyz/data_corruption").await.0, 503);
}

#[tokio::test]
async fn the_grpc_health_service_reports_serving() {
    let mut health = HealthClient::new(face());
    let server = HealthCheckRequest::default();
    let serving = ServingStatus::Serving as i32;
    assert_eq!(health.check(server.clone()).await.unwrap().into_inner().status, serving);
    let mut received = health.watch(server).await.unwrap().into_inner();
    assert_eq!(received.next().await.unwrap().unwrap().status, serving);
    let other = HealthCheckRequest {
        service: "etcdserverpb.KV".to_owned(),
    };
    assert_status(
        &health.check(other).await.unwrap_err(),
        Code::NotFound,
        "unknown service",
    );
}

#[tokio::test]
async fn a_request_above_the_limit_is_refused_as_gos_server_does() {
    let mut kv = KvClient::new(face());
    let refused = kv.put(put("a", &"b".repeat(3 << 20))).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let text = refused.message();
    assert!(
        text.starts_with("grpc: received message larger than max (") && text.ends_with(" vs. 2097152)"),
        "{text}"
    );
    assert_eq!(kv.range(range("a", "")).await.unwrap().into_inner().count, 0);
}
