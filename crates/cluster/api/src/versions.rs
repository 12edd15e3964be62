//! Routes for the last versions of resources, and for undoing a change.
//!
//! | method and path | function | permission on the resource |
//! |---|---|---|
//! | `GET /v1/versions/{kind}/{name}` | its last versions, with their differences | `get` |
//! | `POST /v1/versions/{kind}/{name}/undo` | return it to the version before | `get`, and that of an apply |
//!
//! Both take `group` and `namespace`; a list also takes `stale`, and an undo `if_revision` and `dry_run`.

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use revoada_client::versions::{ListedVersions, UndoChange, UndoneChange};
use serde::Deserialize;

use crate::extract::{PathSegments, QueryFlag, QueryParameters};
use crate::message::Target;
use crate::{Failure, NativeCaller, NativeFace};

pub(super) fn routes() -> Router<NativeFace> {
    Router::new()
        .route("/v1/versions/{kind}/{name}", get(list))
        .route("/v1/versions/{kind}/{name}/undo", post(undo))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VersionsParameters {
    group: Option<String>,
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    stale: QueryFlag,
}

async fn list(
    State(face): State<NativeFace>,
    caller: NativeCaller,
    PathSegments((kind, name)): PathSegments<(String, String)>,
    QueryParameters(parameters): QueryParameters<VersionsParameters>,
) -> Result<Json<ListedVersions>, Failure> {
    let target = Target {
        group: parameters.group,
        kind,
        namespace: parameters.namespace,
        name,
    };
    Ok(Json(
        face.resources(&caller).versions(target, parameters.stale.0).await?,
    ))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UndoParameters {
    group: Option<String>,
    #[serde(default)]
    namespace: String,
    if_revision: Option<u64>,
    #[serde(default)]
    dry_run: QueryFlag,
}

async fn undo(
    State(face): State<NativeFace>,
    caller: NativeCaller,
    PathSegments((kind, name)): PathSegments<(String, String)>,
    QueryParameters(parameters): QueryParameters<UndoParameters>,
) -> Result<Json<UndoneChange>, Failure> {
    let request = UndoChange {
        target: Target {
            group: parameters.group,
            kind,
            namespace: parameters.namespace,
            name,
        },
        if_revision: parameters.if_revision,
        dry_run: parameters.dry_run.0,
    };
    Ok(Json(face.resources(&caller).undo(request).await?))
}
