//! Tests of the permission for the images of a job.

use axum::http::StatusCode;
use serde_json::json;

use super::cluster::{Fixture, job};

#[tokio::test]
async fn a_submission_and_its_plan_need_the_permission_to_pull_and_a_rollback_does_not() {
    let api = Fixture::start().await;
    let (guest, editor) = (
        api.user("guest", "edit", "default").await,
        api.user("ed", "edit", "").await,
    );
    for (image, caller, expected) in [
        ("localhost:5555/finance/payroll:1", &guest, StatusCode::FORBIDDEN),
        ("localhost:5555/${NOMAD_JOB_ID}", &guest, StatusCode::FORBIDDEN),
        ("localhost:5555/finance/payroll:1", &editor, StatusCode::OK),
        ("localhost:5555/shop:1", &guest, StatusCode::OK),
    ] {
        let mut web = job("web", "docker");
        web["TaskGroups"][0]["Tasks"][0]["Config"]["image"] = image.into();
        for request in ["PUT /v1/job/web/plan", "PUT /v1/jobs"] {
            let answer = api.ask(caller, request, &json!({"Job": web}).to_string()).await;
            assert_eq!(answer.status, expected, "{request} {image}: {}", answer.text);
        }
    }
    let reverted = api.ask(&guest, "PUT /v1/job/web/revert", r#"{"JobVersion":0}"#).await;
    assert_eq!(reverted.status, StatusCode::OK, "{}", reverted.text);
}
