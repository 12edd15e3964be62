//! The routes about the CA: `GET /v1/login`, `GET /v1/certs` and `POST /v1/certs/rotate`. The native API checks the caller's
//! permission before them.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures::{FutureExt as _, StreamExt as _};
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_core::timestamp::Timestamp;
use revoada_store::access::AuthenticatedCaller;
use revoada_store::access::login::{LOGIN_PATH, LoginInfo};
use revoada_store::admin::https::{
    HTTPS_CERTS_PATH, HTTPS_ROTATE_PATH, HttpsAuthorityStatus, HttpsNodeStatus, HttpsStatus, ShownCertificate,
};
use revoada_store::admin::{ClusterAdmin, NodeStatus};
use tokio::time::{Instant, sleep};

use super::ca_rotation::HttpsKeeper;
use crate::listen::error_response;

#[derive(Clone)]
struct HttpsRouteState {
    keeper: Arc<HttpsKeeper>,
    admin: Arc<dyn ClusterAdmin>,
}

/// Returns the routes, which every node serves.
pub(crate) fn routes(keeper: Arc<HttpsKeeper>, admin: Arc<dyn ClusterAdmin>) -> Router {
    Router::new()
        .route(LOGIN_PATH, get(login))
        .route(HTTPS_CERTS_PATH, get(status))
        .route(HTTPS_ROTATE_PATH, post(rotate))
        .with_state(HttpsRouteState { keeper, admin })
}

async fn login(State(node): State<HttpsRouteState>, Extension(caller): Extension<AuthenticatedCaller>) -> Response {
    let deadline = Instant::now() + limits::HTTPS_CA_WAIT_MAX;
    let authority = loop {
        match node.keeper.newest().await {
            None if node.keeper.is_needed() && Instant::now() < deadline => sleep(limits::HTTPS_FIRST_CA_POLL).await,
            found => break found,
        }
    };
    let mut nodes = match node.admin.status().await {
        Ok(status) => status.nodes,
        Err(error) => return error_response(error.kind(), &error.to_string()),
    };
    nodes.sort_by_key(|node| {
        (
            !node.voter && !node.learner,
            node.membership != MemberLiveness::Alive,
            !node.voter,
        )
    });
    // Nodes on several machines may all listen on loopback.
    let mut seen = BTreeSet::new();
    let endpoints = nodes.into_iter().filter_map(|node| node.https);
    let (ca, ca_sha256) = authority.map(|ca| (ca.certificate, ca.sha256)).unwrap_or_default();
    let cluster_file = &node.keeper.cluster_file;
    let info = LoginInfo {
        name: cluster_file.declaration().name().to_owned(),
        cluster: cluster_file.digest(),
        user: caller.user().to_string(),
        ca,
        ca_sha256,
        endpoints: endpoints.filter(|url| seen.insert(url.clone())).collect(),
    };
    Json(info).into_response()
}

async fn rotate(State(node): State<HttpsRouteState>) -> Response {
    match node.keeper.rotate().await {
        // Each node adopts the new CA before it reports.
        Ok(()) => status(State(node)).await,
        Err(failure) => error_response(failure.kind, &failure.message),
    }
}

async fn status(State(node): State<HttpsRouteState>) -> Response {
    let ca = node.keeper.newest().await.map(|authority| HttpsAuthorityStatus {
        valid_until: Timestamp::from_ms(authority.valid_until_ms).rfc3339_seconds(),
        sha256: authority.sha256,
        certificate: authority.certificate,
    });
    let nodes = match node.admin.status().await {
        Ok(status) => status.nodes,
        Err(error) => return error_response(error.kind(), &error.to_string()),
    };
    let sha256 = ca.as_ref().map(|ca| ca.sha256.clone());
    let mut asked = Vec::new();
    for other in nodes {
        asked.push(node_status(&node.keeper, other, sha256.clone()).boxed());
    }
    let reports = futures::stream::iter(asked).buffered(limits::HTTPS_REPORTS_AT_ONCE);
    let nodes = reports.collect::<Vec<_>>().await.into_iter().flatten().collect();
    Json(HttpsStatus { ca, nodes }).into_response()
}

/// Asks a node that serves HTTPS for its certificate. `sha256` is the digest of the cluster's CA.
async fn node_status(keeper: &HttpsKeeper, node: NodeStatus, sha256: Option<String>) -> Option<HttpsNodeStatus> {
    let url = node.https?;
    let report = match node.membership {
        MemberLiveness::Dead => None,
        _ => keeper.report_of(node.id, sha256.clone()).await,
    };
    let shows = match &report {
        None => ShownCertificate::Unknown,
        Some(report) if report.is_own => ShownCertificate::Own,
        Some(report) if sha256.is_some() && report.sha256 == sha256 => ShownCertificate::Cluster,
        Some(_) => ShownCertificate::Pending,
    };
    Some(HttpsNodeStatus {
        name: node.name,
        url,
        shows,
        names: report.map(|report| report.names).unwrap_or_default(),
    })
}
