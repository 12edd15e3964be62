//! Asks the nodes what they have at the host paths of a job, before it is submitted or planned.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use futures::StreamExt as _;
use revoada_scheduler::limits::HOST_PATHS_BYTES_MAX;
use revoada_scheduler::{HostPathAnswers, HostPathStates, JobDocument, WorkId};
use revoada_store::access::CallerStanding;

use crate::JobsCluster;
use crate::call::{NomadCall, read_body};
use crate::limits::{HOST_PATHS_NODES_MAX, HOST_PATHS_WAIT_MAX};
use crate::permission::NomadPermission;

/// Returns the answers that the submission of a job needs. The scheduler refuses it if one is missing.
pub async fn survey_host_paths(cluster: &dyn JobsCluster, job: &JobDocument) -> HostPathAnswers {
    let (state, job) = (Arc::clone(&cluster.states().borrow()), job.clone());
    let questions = tokio::task::spawn_blocking(move || state.host_path_questions(&job)).await;
    let answers = futures::stream::iter(questions.unwrap_or_default())
        .map(|(node, paths)| async move { (node, ask_node(cluster, node, paths).await.unwrap_or_default()) });
    answers
        .buffer_unordered(HOST_PATHS_NODES_MAX)
        .take_until(tokio::time::sleep(HOST_PATHS_WAIT_MAX))
        .collect()
        .await
}

async fn ask_node(cluster: &dyn JobsCluster, node: WorkId, paths: BTreeSet<String>) -> Option<HostPathStates> {
    let body = Body::from(serde_json::to_vec(&paths).ok()?);
    let request = Request::post("/v1/client/host-paths").body(body).ok()?;
    let response = cluster.ask_agent(node, request).await.ok()?;
    serde_json::from_slice(&read_body(response.into_body(), HOST_PATHS_BYTES_MAX).await.ok()?).ok()
}

/// Asks for a caller who has host access. Any other may not submit such a job, and learns nothing of the nodes' files by a plan.
pub(crate) async fn survey_for(
    call: &NomadCall,
    standing: &CallerStanding,
    job: &JobDocument,
) -> Option<HostPathAnswers> {
    if !NomadPermission::host_access(&job.namespace).is_granted(standing) {
        return None;
    }
    Some(survey_host_paths(call.cluster(), job).await)
}
