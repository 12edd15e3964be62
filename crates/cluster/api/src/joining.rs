//! Routes with which an operator lets machines join.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use revoada_store::admin::joining::{JoinPermitList, PermittedJoin};
use revoada_store::admin::untrusted::RevokedWithNodes;
use revoada_store::admin::{ApiTokenRenewal, ContactRequest, ContactedNode};

use crate::audit::AuditDetail;
use crate::extract::{PathSegments, json_body};
use crate::message::Done;
use crate::{Failure, NativeCaller, NativeFace};

pub async fn list(State(face): State<NativeFace>) -> Result<Json<JoinPermitList>, Failure> {
    Ok(Json(face.cluster.join_permits().await?))
}

pub async fn permit(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    headers: HeaderMap,
    body: Body,
) -> Result<(Extension<AuditDetail>, Json<PermittedJoin>), Failure> {
    let request = json_body(&headers, body, "the body is not a valid request for a join token").await?;
    tracing::info!(?caller, "an operator allowed a machine to join");
    let permitted = face.cluster.permit_join_as(caller.user(), request).await?;
    let detail = AuditDetail::Created(permitted.permit.id.clone());
    Ok((Extension(detail), Json(permitted)))
}

pub async fn renew_api_token(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Done>, Failure> {
    let ApiTokenRenewal { digest } = json_body(&headers, body, "the body has no valid digest").await?;
    tracing::info!(?caller, "an operator renewed the API token");
    face.cluster.renew_api_token(digest).await?;
    Ok(Json(Done {}))
}

pub async fn contact(
    State(face): State<NativeFace>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ContactedNode>, Failure> {
    let ContactRequest { address } = json_body(&headers, body, "the body has no valid address").await?;
    Ok(Json(face.cluster.contact(address).await?))
}

pub async fn revoke(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    PathSegments(id): PathSegments<String>,
) -> Result<Json<Done>, Failure> {
    tracing::info!(?caller, id, "an operator revoked a join token");
    face.cluster.revoke_join_permit(&id).await?;
    Ok(Json(Done {}))
}

pub async fn revoke_with_nodes(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    PathSegments(id): PathSegments<String>,
) -> Result<Json<RevokedWithNodes>, Failure> {
    tracing::info!(?caller, id, "an operator revoked a join token with its nodes");
    Ok(Json(
        face.cluster.revoke_join_permit_and_nodes(caller.user(), &id).await?,
    ))
}
