//! The bytes of a call that one node forwards to another, and of its answer.

use super::*;
use crate::pinned_file::compare_pinned;

#[tokio::test]
async fn a_forwarded_call_is_pinned() {
    let call = ForwardedCall {
        method: "GET".to_owned(),
        uri: "/v1/kubernetes/certs".to_owned(),
    };
    let call = serde_json::to_vec(&call).unwrap();
    let mut stored = Vec::new();
    compare_pinned("passed-call.txt", |file| {
        stored = file.written("call", &call);
        file.written("number of passed on", &[PASSED_ON]);
    });
    let router = Router::new().route("/v1/kubernetes/certs", axum::routing::get(async || "certificates"));
    let answered = answer(Some(router), &stored).await;
    compare_pinned("passed-answer.txt", |file| stored = file.written("answer", &answered));
    let answered = whole(&Bytes::from(stored));
    assert_eq!(answered.status(), StatusCode::OK);
    assert_eq!(answered.headers()[header::CONTENT_TYPE], "text/plain; charset=utf-8");
    assert_eq!(to_bytes(answered.into_body(), 100).await.unwrap(), "certificates");
}
