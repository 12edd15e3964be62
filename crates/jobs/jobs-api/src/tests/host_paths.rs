//! Tests of the questions about host paths. The node of the fixture gives no answer to them.

use axum::http::StatusCode;
use serde_json::json;

use super::cluster::{Fixture, job};

#[tokio::test]
async fn a_silent_node_refuses_a_submission_and_its_plan_but_is_not_asked_without_host_access() {
    let api = Fixture::start().await;
    let editor = api.user("ed", "edit", "default").await;
    let mut db = job("db", "docker");
    db["TaskGroups"][0]["Tasks"][0]["Config"]["volumes"] = json!(["/srv/db:/d"]);
    let body = json!({"Job": db}).to_string();
    for (request, of_editor) in [
        ("PUT /v1/jobs", StatusCode::FORBIDDEN),
        ("PUT /v1/job/db/plan", StatusCode::OK),
    ] {
        let refusal = api.ask(&api.root, request, &body).await.text;
        assert!(refusal.contains("no answer from node-1"), "{refusal}");
        assert!(refusal.ends_with("`${node.unique.name} != node-1`"), "{refusal}");
        assert_eq!(api.ask(&editor, request, &body).await.status, of_editor, "{request}");
    }
}
