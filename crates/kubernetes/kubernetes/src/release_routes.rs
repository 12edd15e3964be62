//! The routes that show and replace the release of a cluster with `managedPrograms`. Only administrators may replace it.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::Revision;
use revoada_kubernetes_release::{ClusterRelease, KubernetesRelease, PartVersion, ReleasePart};

use super::KubernetesHost;
use super::kubelet::KUBELET;
use super::refusal::refused;
use super::release::{ReleaseStore, ReleaseStoreError};

pub(super) fn routes() -> Router<Arc<KubernetesHost>> {
    Router::new()
        .route("/v1/kubernetes/release", get(show))
        .route("/v1/kubernetes/release/{revision}", post(replace))
}

async fn show(State(host): State<Arc<KubernetesHost>>) -> Response {
    respond(cluster_release(&host).await)
}

async fn replace(State(host): State<Arc<KubernetesHost>>, Path(revision): Path<Revision>, body: Bytes) -> Response {
    respond(replace_release(&host, revision, &body).await)
}

fn respond(answer: Result<ClusterRelease, ReleaseStoreError>) -> Response {
    match answer {
        Ok(cluster) => Json(cluster).into_response(),
        Err(error) => refused(error.kind, &error.message),
    }
}

fn refusal(kind: ErrorKind, message: impl ToString) -> ReleaseStoreError {
    let message = message.to_string();
    ReleaseStoreError { kind, message }
}

fn store(host: &KubernetesHost) -> Result<&dyn ReleaseStore, ReleaseStoreError> {
    let own = "this cluster was not created with `init --download` or `--from`: upgrade its Kubernetes by replacing the \
               programs on each machine";
    let managed = host.managed.as_ref();
    Ok(&*managed.ok_or_else(|| refusal(ErrorKind::Unsupported, own))?.store)
}

async fn cluster_release(host: &KubernetesHost) -> Result<ClusterRelease, ReleaseStoreError> {
    let recorded = store(host)?.read().await?;
    let kubelets = host.programs_of_all().into_iter().filter_map(|(node, programs)| {
        let version = PartVersion::in_output(&programs.iter().find(|seen| seen.name == KUBELET)?.version)?;
        let name = host
            .consensus
            .read(|state| state.roles().get(&node).map(|record| record.name.clone()));
        Some((name.unwrap_or_else(|| node.to_string()), version))
    });
    Ok(ClusterRelease {
        release: recorded.release,
        revision: recorded.revision,
        reached_minor: host.programs.as_ref().map_or(0, |programs| programs.reached().number()),
        kubelets: kubelets.collect(),
    })
}

async fn replace_release(
    host: &KubernetesHost,
    revision: Revision,
    body: &[u8],
) -> Result<ClusterRelease, ReleaseStoreError> {
    let release: KubernetesRelease = serde_json::from_slice(body)
        .map_err(|error| refusal(ErrorKind::Invalid, format!("the request is not a release: {error}")))?;
    release.validate().map_err(|error| refusal(ErrorKind::Invalid, error))?;
    let cluster = cluster_release(host).await?;
    let former = cluster.release.as_ref().map(|former| former.architecture);
    if let Some(former) = former.filter(|former| *former != release.architecture) {
        let message = format!(
            "the cluster is for {former}, and the release for {}",
            release.architecture
        );
        return Err(refusal(ErrorKind::Conflict, message));
    }
    if let Some(target) = release.version(ReleasePart::Kubernetes) {
        cluster
            .admits(target)
            .map_err(|error| refusal(ErrorKind::Conflict, error))?;
    }
    store(host)?.replace(revision, &release).await?;
    // The change is committed, so this failure must not look like one of the request.
    let replaced = cluster_release(host).await;
    replaced.map_err(|error| refusal(ErrorKind::OutcomeUnknown, error))
}
