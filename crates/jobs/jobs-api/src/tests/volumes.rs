//! Tests of the routes of volumes.

use std::sync::Arc;

use revoada_scheduler::{VolumeCommand, VolumeReport, WorkCommand, engine_volume_name};
use revoada_store::audit::{AuditLog, CHANGES_LOG_FOLDER, read_page};

use super::cluster::{Fixture, NODE, job};

#[tokio::test]
async fn viewers_list_editors_delete_administrators_adopt_and_the_audit_log_has_the_changes() {
    let folder = tempfile::tempdir().unwrap();
    let log = AuditLog::of_changes(&folder.path().join(CHANGES_LOG_FOLDER), Arc::new(|| 7));
    let api = Fixture::with_audit_log(Some(log.clone())).await;
    let own = ["default", "other"].map(|namespace| engine_volume_name(NODE, namespace, "data"));
    let report = VolumeReport {
        engine: "podman".to_owned(),
        present: own
            .into_iter()
            .chain(["revoada.00000001.default.old".to_owned()])
            .collect(),
        ..VolumeReport::default()
    };
    for command in [VolumeCommand::Enable, VolumeCommand::Report { node: NODE, report }] {
        api.cluster.apply(WorkCommand::Volume(command)).unwrap();
    }
    let (viewer, editor) = (
        api.user("vic", "view", "default").await,
        api.user("ed", "edit", "default").await,
    );
    let (local_admin, admin) = (
        api.user("lou", "admin", "default").await,
        api.user("ada", "admin", "").await,
    );
    let listed = api
        .ask(&viewer, "GET /v1/revoada/volumes?namespace=*&sizes=true", "")
        .await
        .json();
    assert!(listed[0]["namespace"] == "default" && listed[1].is_null(), "{listed}");
    for (caller, request, status) in [
        (&viewer, "GET /v1/revoada/volume/data", 200),
        (&viewer, "GET /v1/revoada/volume/none", 404),
        (&viewer, "GET /v1/revoada/volume/data?namespace=other", 403),
        (&viewer, "GET /v1/revoada/volumes?namespace=other", 403),
        (&viewer, "DELETE /v1/revoada/volume/data", 403),
        (&editor, "GET /v1/revoada/volume/data/deletable", 200),
        (&editor, "DELETE /v1/revoada/volume/data?node=node-2", 404),
        (&editor, "DELETE /v1/revoada/volume/data?node=node-1", 200),
        (&local_admin, "PUT /v1/revoada/volume/old/adopt?to=node-1", 403),
        (&admin, "PUT /v1/revoada/volume/old/adopt", 400),
        (&admin, "PUT /v1/revoada/volume/old/adopt?to=node-1", 200),
    ] {
        let answer = api.ask(caller, request, "").await;
        assert_eq!(answer.status, status, "{request}: {}", answer.text);
    }
    log.flush().await.unwrap();
    let lines = read_page(folder.path(), &Default::default()).unwrap().items.into_iter();
    let lines = lines.filter(|line| line.reference.as_ref().is_some_and(|it| it.starts_with("Volume")));
    let lines = lines.map(|line| {
        format!(
            "{} {} {}: {}",
            line.who,
            line.verb,
            line.reference.unwrap(),
            line.outcome
        )
    });
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    let expected = [
        "ada adopt Volume default/old: ok",
        "ed delete Volume default/data: ok",
        "lou adopt Volume default/old: denied",
        "vic delete Volume default/data: denied",
    ];
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn a_job_is_refused_until_its_external_volume_exists() {
    let api = Fixture::start().await;
    let body = serde_json::json!({"Job": job("web", "docker"), "ExternalVolumes": ["data"]}).to_string();
    let refused = api.ask(&api.root, "PUT /v1/jobs", &body).await;
    assert!(refused.text.contains("revoada volume create data"), "{}", refused.text);
    let report = VolumeReport {
        engine: "podman".to_owned(),
        present: [engine_volume_name(NODE, "default", "data")].into(),
        ..VolumeReport::default()
    };
    for command in [VolumeCommand::Enable, VolumeCommand::Report { node: NODE, report }] {
        api.cluster.apply(WorkCommand::Volume(command)).unwrap();
    }
    let accepted = api.ask(&api.root, "PUT /v1/jobs", &body).await;
    assert_eq!(accepted.status, 200, "{}", accepted.text);
}
