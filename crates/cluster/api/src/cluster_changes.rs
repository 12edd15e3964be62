//! Routes with which an operator changes the cluster.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use revoada_core::error::ErrorKind;
use revoada_core::roles::with_requester;
use revoada_store::admin::declaring::DeclarationRequest;
use revoada_store::admin::departure::{Departure, DepartureProgress};
use revoada_store::admin::{RoleRequest, UpgradeFinished};
use serde::Deserialize;

use crate::audit::AuditDetail;
use crate::extract::{PathSegments, QueryFlag, QueryParameters, json_body};
use crate::message::{Done, RecoverRequest};
use crate::{Failure, NativeCaller, NativeFace};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleRequestParameters {
    #[serde(default)]
    wait: QueryFlag,
    #[serde(default)]
    force: QueryFlag,
}

pub async fn request_role(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    PathSegments((node, action)): PathSegments<(String, String)>,
    QueryParameters(parameters): QueryParameters<RoleRequestParameters>,
) -> Result<Response, Failure> {
    let (QueryFlag(wait), QueryFlag(force)) = (parameters.wait, parameters.force);
    let departure = match (action.as_str(), force) {
        ("try-drain", false) => Some(Departure::Drain),
        ("try-remove", false) => Some(Departure::Remove),
        ("try-remove", true) => Some(Departure::ForcedRemove),
        (_, false) => None,
        (_, true) => {
            return Err(Failure::new(
                ErrorKind::Invalid,
                "only `try-remove` has the parameter `force`",
            ));
        }
    };
    if let Some(departure) = departure {
        let progress = face.cluster.depart(caller.user(), &node, departure, wait).await?;
        // Clients repeat a request that is blocked.
        let detail = match progress {
            DepartureProgress::Granted(_) => {
                tracing::info!(
                    ?caller,
                    node,
                    ?departure,
                    "an operator's request for a role change was granted"
                );
                None
            }
            DepartureProgress::Blocked(_) if departure == Departure::Drain => Some(AuditDetail::Verb("evict-pods")),
            DepartureProgress::Blocked(_) => Some(AuditDetail::DryRun),
        };
        return Ok((detail.map(Extension), Json(progress)).into_response());
    }
    let role_request = match action.as_str() {
        "promote" => RoleRequest::Promote,
        "demote" => RoleRequest::Demote,
        "drain" => RoleRequest::Drain,
        "quarantine" => RoleRequest::Quarantine,
        "restore" => RoleRequest::Restore,
        "remove" => RoleRequest::Remove,
        "trust" => {
            tracing::info!(?caller, node, "an operator requested to trust a node");
            return Ok(Json(face.cluster.trust_node(caller.user(), &node).await?).into_response());
        }
        "excuse" => {
            face.cluster.excuse(&node).await?;
            return Ok(Json(Done {}).into_response());
        }
        other => {
            return Err(Failure::new(
                ErrorKind::NotFound,
                format!(
                    "unknown request `{other}`: a node supports promote, demote, drain, quarantine, restore, remove, try-drain, try-remove, trust and excuse"
                ),
            ));
        }
    };
    tracing::info!(
        ?caller,
        node,
        request = role_request.name(),
        "an operator requested a role change"
    );
    Ok(Json(
        face.cluster
            .role_wish_as(caller.user(), &node, role_request, wait)
            .await?,
    )
    .into_response())
}

pub async fn shutdown(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
) -> Result<Json<Done>, Failure> {
    tracing::info!(?caller, "an operator requested the shutdown of this node");
    face.cluster.shutdown().await?;
    Ok(Json(Done {}))
}

pub async fn declare(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let request: DeclarationRequest = json_body(&headers, body, "the body is not a valid declaration change").await?;
    if !request.dry_run {
        tracing::info!(?caller, "an operator requested to change the declaration");
    }
    let detail = request.dry_run.then_some(Extension(AuditDetail::DryRun));
    let planned = face.cluster.change_declaration(request).await;
    Ok((detail, planned.map(Json).map_err(Failure::from)).into_response())
}

pub async fn finish_upgrade(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
) -> Result<Json<UpgradeFinished>, Failure> {
    tracing::info!(?caller, "an operator requested to finish the upgrade");
    Ok(Json(face.cluster.finish_upgrade().await?))
}

/// The query of a recovery. Older nodes ignore a query, and would refuse an unknown field of the body.
#[derive(Deserialize)]
pub struct RecoverParameters {
    /// The name of the node that the operator means.
    node: Option<String>,
}

pub async fn recover(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    QueryParameters(RecoverParameters { node }): QueryParameters<RecoverParameters>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Done>, Failure> {
    let RecoverRequest { reason } = json_body(&headers, body, "the body is not a valid recovery request").await?;
    tracing::warn!(?caller, reason, "an operator requested recovery without a quorum");
    let reason = with_requester(reason, Some(caller.user()));
    match node {
        Some(node) => face.cluster.recover_from(&node, &reason).await?,
        None => face.cluster.recover(&reason).await?,
    }
    Ok(Json(Done {}))
}
