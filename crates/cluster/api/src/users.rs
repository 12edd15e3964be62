//! Routes for users, tokens and `revoada can`. The operations check the caller's permissions themselves.
//!
//! | method and path | function |
//! |---|---|
//! | `GET` `POST /v1/users` | list users; create one, or add keys and roles to it |
//! | `DELETE /v1/users/{name}` | delete a user with its tokens |
//! | `POST /v1/users/{name}/remove` | take keys and roles from a user |
//! | `GET` `POST /v1/tokens` | list tokens; create one |
//! | `POST /v1/tokens/local` | return a token of a day to the caller of a control socket |
//! | `POST /v1/tokens/revoke` | revoke tokens |
//! | `GET /v1/can` | decide a request of a user, and name the rule |

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use revoada_core::error::ErrorKind;
use revoada_store::access::users::{
    AddedUser, ListedTokens, ListedUsers, PermissionAnswer, PermissionQuestion, TokenRevocation,
};

use crate::extract::{PathSegments, QueryParameters, json_body};
use crate::message::Done;
use crate::{Failure, NativeCaller, NativeFace};

pub(super) fn routes() -> Router<NativeFace> {
    Router::new()
        .route("/v1/users", get(list_users).post(add_user))
        .route("/v1/users/{name}", delete(remove_user))
        .route("/v1/users/{name}/remove", post(remove_from_user))
        .route("/v1/tokens", get(list_tokens).post(create_token))
        .route("/v1/tokens/local", post(local_token))
        .route("/v1/tokens/revoke", post(revoke_tokens))
        .route("/v1/can", get(can))
}

async fn list_users(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
) -> Result<Json<ListedUsers>, Failure> {
    Ok(Json(face.backends.access.list_users(&caller).await?))
}

async fn add_user(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AddedUser>, Failure> {
    let addition = json_body(&headers, body, "the body is not a valid user request").await?;
    Ok(Json(face.backends.access.add_user(&caller, &addition).await?))
}

async fn remove_user(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    PathSegments(name): PathSegments<String>,
) -> Result<Json<Done>, Failure> {
    face.backends.access.remove_user(&caller, &name).await?;
    Ok(Json(Done {}))
}

async fn remove_from_user(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    PathSegments(name): PathSegments<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Done>, Failure> {
    let removal = json_body(&headers, body, "the body is not a valid list of keys and roles").await?;
    face.backends.access.remove_from_user(&caller, &name, &removal).await?;
    Ok(Json(Done {}))
}

async fn list_tokens(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
) -> Result<Json<ListedTokens>, Failure> {
    Ok(Json(face.backends.access.list_tokens(&caller).await?))
}

async fn create_token(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let creation = json_body(&headers, body, "the body is not a valid token request").await?;
    let created = face.backends.access.create_token(&caller, &creation).await?;
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(created)).into_response())
}

async fn local_token(State(face): State<NativeFace>, NativeCaller(caller): NativeCaller) -> Result<Response, Failure> {
    // The previous version reads the token's document, but grants it nothing.
    let upgrade = face.cluster.status().await?.cluster.upgrade;
    if let Some(outdated) = upgrade.as_ref().and_then(|upgrade| upgrade.waits_for.first()) {
        let message = format!(
            "{} would refuse this token until it runs the new version: upgrade it, or use a token from `revoada token \
             create`",
            outdated.node
        );
        return Err(Failure::new(ErrorKind::Unsupported, message));
    }
    let created = face.backends.access.local_token(&caller).await?;
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(created)).into_response())
}

async fn revoke_tokens(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Done>, Failure> {
    let TokenRevocation { ids } = json_body(&headers, body, "the body is not a valid list of ids").await?;
    face.backends.access.revoke_tokens(&caller, &ids).await?;
    Ok(Json(Done {}))
}

async fn can(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    QueryParameters(question): QueryParameters<PermissionQuestion>,
) -> Result<Json<PermissionAnswer>, Failure> {
    Ok(Json(face.backends.access.explain(&caller, question).await?))
}
