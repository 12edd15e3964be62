//! The JSON gateway, compared with what grpc-gateway of etcd 3.6.16 answered to the same requests.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{Request, Response, header};
use futures::channel::mpsc;
use http_body_util::BodyExt as _;
use revoada_etcd_server::{EtcdApiService, EtcdOptions};
use tower::ServiceExt as _;

use crate::auth::cheap;
use crate::support::{face, face_with};

/// The header of every response; only the revision differs.
fn head(revision: u64) -> String {
    format!(r#""header":{{"cluster_id":"7","member_id":"9","revision":"{revision}","raft_term":"3"}}"#)
}

async fn send(face: &EtcdApiService, path: &str, body: Body, token: Option<&str>) -> Response<Body> {
    let mut request = Request::post(path);
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, token);
    }
    face.clone().oneshot(request.body(body).unwrap()).await.unwrap()
}

async fn post(face: &EtcdApiService, path: &str, body: impl Into<Body>) -> (u16, String) {
    let response = send(face, path, body.into(), None).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// Returns the next line of a stream.
async fn line(body: &mut Body) -> String {
    let frame = tokio::time::timeout(Duration::from_secs(20), body.frame()).await;
    let frame = frame.expect("the stream goes on").expect("it has not ended").unwrap();
    String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn requests_and_responses_have_the_json_of_etcds_gateway() {
    let face = face();
    for (path, body, answer) in [
        (
            "/v3/kv/put",
            r#"{"key":"Zm9v","value":"YmFy"}"#,
            format!("{{{}}}", head(2)),
        ),
        (
            "/v3/kv/range",
            r#"{"key":"Zm9v","rangeEnd":"Zm9w","limit":"5","sort_order":"DESCEND","sortTarget":1,"x":{"a":["}"]}}"#,
            format!(
                r#"{{{},"kvs":[{{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}}],"count":"1"}}"#,
                head(2)
            ),
        ),
        // The old path, and what stands behind the request.
        (
            "/v3beta/kv/range",
            r#" {"key":"_-8","limit":1e1,"serializable":null} x"#,
            format!("{{{}}}", head(2)),
        ),
        (
            "/v3/kv/txn",
            r#"{"compare":[{"target":"VERSION","key":"Zm9v","version":"1"},{"target":"CREATE","key":"AA","createRevision":0}],
                "success":[{"requestPut":{"key":"YQ","value":"/+8=","prev_kv":true}},{"request_delete_range":{"key":"Zm9v"}}]}"#,
            format!(
                r#"{{{},"succeeded":true,"responses":[{{"response_put":{{{head}}}}},{{"response_delete_range":{{{head},"deleted":"1"}}}}]}}"#,
                head(3),
                head = r#""header":{"revision":"3"}"#
            ),
        ),
        (
            "/v3/lease/grant",
            r#"{"TTL":600,"ID":"7587"}"#,
            format!(r#"{{{},"ID":"7587","TTL":"600"}}"#, head(3)),
        ),
        (
            "/v3/kv/lease/leases",
            "",
            format!(r#"{{{},"leases":[{{"ID":"7587"}}]}}"#, head(3)),
        ),
        (
            "/v3/lease/keepalive",
            r#"{"ID":7587}{"ID":1}"#,
            format!(
                "{{\"result\":{{{head},\"ID\":\"7587\",\"TTL\":\"600\"}}}}\n{{\"result\":{{{head},\"ID\":\"1\"}}}}\n",
                head = head(3)
            ),
        ),
        ("/v3/lease/keepalive", "", String::new()),
        (
            "/v3/maintenance/alarm",
            r#"{"action":"ACTIVATE","alarm":"CORRUPT","memberID":"18446744073709551615"}"#,
            format!(
                r#"{{{},"alarms":[{{"memberID":"18446744073709551615","alarm":"CORRUPT"}}]}}"#,
                head(4)
            ),
        ),
    ] {
        assert_eq!(post(&face, path, body).await, (200, answer), "{path} {body}");
    }
}

#[tokio::test]
async fn errors_have_the_codes_and_texts_of_etcds_gateway() {
    let face = face();
    for (path, body, status, code, message) in [
        ("kv/range", "{}", 400, 3, "etcdserver: key is not provided"),
        (
            "kv/range",
            r#"{"key":"AA==","revision":"99"}"#,
            400,
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        (
            "lease/revoke",
            r#"{"ID":5}"#,
            404,
            5,
            "etcdserver: requested lease not found",
        ),
        ("auth/enable", "{}", 400, 9, "etcdserver: root user does not exist"),
        ("election/leader", r#"{"name":"AA=="}"#, 500, 2, "election: no leader"),
        ("nothing", "{}", 404, 5, "Not Found"),
        ("v3/kv/range", "{}", 404, 5, "Not Found"),
        ("", "{}", 404, 5, "Not Found"),
        (
            "kv/range",
            r#"{"key":"Zm9v","limit":5.5}"#,
            400,
            3,
            "proto: (line 1:23): invalid value for int64 field limit: 5.5",
        ),
        (
            "kv/range",
            r#"{"limit":" 5"}"#,
            400,
            3,
            r#"proto: (line 1:10): invalid value for int64 field limit: " 5""#,
        ),
        (
            "kv/range",
            r#"{"limit":9223372036854775808}"#,
            400,
            3,
            "proto: (line 1:10): invalid value for int64 field limit: 9223372036854775808",
        ),
        (
            "kv/range",
            "{\n\"key\":\"Zm9==\"}",
            400,
            3,
            r#"proto: (line 2:7): invalid value for bytes field key: "Zm9==""#,
        ),
        (
            "kv/range",
            r#"{"key":5}"#,
            400,
            3,
            "proto: (line 1:8): invalid value for bytes field key: 5",
        ),
        (
            "kv/range",
            r#"{"range_end":"AA","rangeEnd":"AA"}"#,
            400,
            3,
            r#"proto: (line 1:19): duplicate field "rangeEnd""#,
        ),
        (
            "kv/txn",
            r#"{"compare":[{"version":0,"value":"AA"}]}"#,
            400,
            3,
            r#"proto: (line 1:26): error parsing "value", oneof etcdserverpb.Compare.target_union is already set"#,
        ),
        (
            "kv/txn",
            r#"{"compare":[null]}"#,
            400,
            3,
            "proto: syntax error (line 1:13): unexpected token null",
        ),
        (
            "kv/txn",
            r#"{"compare":{}}"#,
            400,
            3,
            "proto: syntax error (line 1:12): unexpected token {",
        ),
        (
            "kv/range",
            "[]",
            400,
            3,
            "proto: syntax error (line 1:1): unexpected token [",
        ),
        ("kv/range", r#"{"key":"Zm9v""#, 400, 3, "unexpected EOF"),
        (
            "kv/range",
            "x",
            400,
            3,
            "invalid character 'x' looking for beginning of value",
        ),
        (
            "auth/user/add",
            r#"{"name":5}"#,
            400,
            3,
            "proto: (line 1:9): invalid value for string field name: 5",
        ),
    ] {
        let answer = serde_json::json!({"code": code, "message": message}).to_string();
        assert_eq!(
            post(&face, &format!("/v3/{path}"), body).await,
            (status, answer),
            "{path} {body}"
        );
    }
    let get = Request::get("/v3/kv/range").body(Body::empty()).unwrap();
    assert_eq!(face.clone().oneshot(get).await.unwrap().status(), 501);
}

#[tokio::test]
async fn a_request_above_the_limit_is_refused_whether_it_ends_or_not() {
    let options = EtcdOptions {
        request_bytes_max: 0,
        ..EtcdOptions::default()
    };
    let face = face_with(options).service();
    for (bytes, end) in [(700 << 10, "\"}"), (1_100 << 10, "")] {
        let request = format!(r#"{{"key":"AA==","value":"{}{end}"#, "A".repeat(bytes));
        let (status, answer) = post(&face, "/v3/kv/put", request).await;
        assert!(
            status == 429 && answer.contains("received message larger than max"),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn a_watch_accepts_several_requests_and_continues_after_the_request_body_ends() {
    let face = face();
    let (requests, body) = mpsc::unbounded::<Result<Bytes, std::io::Error>>();
    let ask = |part: &'static str| requests.unbounded_send(Ok(part.into())).unwrap();
    ask(r#"{"create_request":{"key":"#);
    ask(r#""YQ=="}}{"createRequest":{"key":"Yg==","watch_id":"5"}}"#);
    let response = send(&face, "/v3/watch", Body::from_stream(body), None).await;
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
    let mut watch = response.into_body();
    assert_eq!(
        line(&mut watch).await,
        format!("{{\"result\":{{{},\"created\":true}}}}\n", head(1))
    );
    assert_eq!(
        line(&mut watch).await,
        format!("{{\"result\":{{{},\"watch_id\":\"5\",\"created\":true}}}}\n", head(1))
    );
    requests.close_channel();
    post(&face, "/v3/kv/put", r#"{"key":"Yg=="}"#).await;
    post(&face, "/v3/kv/deleterange", r#"{"key":"Yg=="}"#).await;
    let event = |revision, event: &str| {
        format!(
            "{{\"result\":{{{},\"watch_id\":\"5\",\"events\":[{event}]}}}}\n",
            head(revision)
        )
    };
    let put = r#"{"kv":{"key":"Yg==","create_revision":"2","mod_revision":"2","version":"1"}}"#;
    let deleted = r#"{"type":"DELETE","kv":{"key":"Yg==","mod_revision":"3"}}"#;
    let both = line(&mut watch).await;
    if both != event(3, &format!("{put},{deleted}")) {
        assert_eq!([both, line(&mut watch).await], [event(2, put), event(3, deleted)]);
    }

    let (status, answer) = post(&face, "/v3/watch", "x").await;
    assert!(status == 400 && answer.starts_with(r#"{"code":3,"#), "{answer}");
}

#[tokio::test]
async fn a_login_is_needed_and_its_token_is_in_the_header() {
    let face = face_with(cheap()).service();
    for (path, body) in [
        ("user/add", r#"{"name":"root","password":"p"}"#),
        ("role/add", r#"{"name":"root"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", "{}"),
    ] {
        assert_eq!(post(&face, &format!("/v3/auth/{path}"), body).await.0, 200, "{path}");
    }
    let (status, answer) = post(&face, "/v3/auth/authenticate", r#"{"name":"root","password":"p"}"#).await;
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    assert_eq!(status, 200, "{answer}");
    for (token, status) in [(None, 400), (Some("none"), 401), (answer["token"].as_str(), 200)] {
        let response = send(&face, "/v3/kv/range", Body::from(r#"{"key":"AA=="}"#), token).await;
        assert_eq!(response.status(), status, "{token:?}");
    }
}

#[tokio::test]
async fn without_the_gateway_its_paths_are_unknown() {
    let options = EtcdOptions {
        json_gateway: false,
        ..EtcdOptions::default()
    };
    let answer = post(&face_with(options).service(), "/v3/kv/range", "{}").await;
    assert_eq!(answer, (404, "404 page not found\n".to_owned()));
}
