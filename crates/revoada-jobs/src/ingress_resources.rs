//! Hands the Kubernetes Ingresses that users apply to the leader, which makes routes of them.
//!
//! The leader first tries each one, so an Ingress whose host belongs to somebody else is refused before it is stored.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use revoada_core::resource::Resource;
use revoada_nomad::{JobsCluster, WorkFailure};
use revoada_scheduler::{
    AppliedIngress, DEFAULT_NAMESPACE, IngressCommand, NamespacedName, WorkCommand, WorkRefused, WorkState,
};
use revoada_store::{ApplyResult, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::message::{encode, path, post, read_body, read_json};
use crate::service::JobsService;

/// The annotation in which kubectl keeps a copy of the whole resource.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// An Ingress, on its way to the leader.
#[derive(Serialize, Deserialize)]
pub(crate) struct IngressSubmission {
    key: NamespacedName,
    ingress: AppliedIngress,
    /// The leader only says whether it would accept it.
    is_trial: bool,
}

impl IngressSubmission {
    /// Returns none for any other resource.
    pub fn of(resource: &Resource) -> Option<Self> {
        let (reference, content) = (&resource.reference, &resource.content);
        if !revoada_routes::is_ingress(&reference.group, &reference.kind) {
            return None;
        }
        let mut annotations = content["metadata"]["annotations"].clone();
        annotations.as_object_mut().map(|all| all.shift_remove(LAST_APPLIED));
        let namespace = Some(&*reference.namespace).filter(|namespace| !namespace.is_empty());
        Some(Self {
            key: NamespacedName::new(namespace.unwrap_or(DEFAULT_NAMESPACE), &reference.name),
            ingress: AppliedIngress {
                group: reference.group.clone(),
                stored_namespace: reference.namespace.clone(),
                revision: u64::MAX,
                document: Arc::new(json!({"metadata": {"annotations": annotations}, "spec": content["spec"]})),
            },
            is_trial: true,
        })
    }

    /// Answers it on the leader.
    pub async fn answer(cluster: &dyn JobsCluster, body: Body) -> Result<Response, WorkFailure> {
        let read = read_json(body)
            .await
            .map_err(|error| WorkRefused::Invalid(error.to_string()));
        let Self { key, ingress, is_trial } = read?;
        let command = WorkCommand::Ingress(IngressCommand::PutIngress(key, ingress));
        match is_trial {
            true => WorkState::clone(&*cluster.newest().await?).execute(command, cluster.now_ns())?,
            false => cluster.execute(command).await?,
        };
        Ok(Response::default())
    }
}

impl JobsService {
    async fn submit_ingress(&self, submission: &IngressSubmission) -> Result<(), StoreError> {
        let body = encode(submission);
        let answer = self.ask_leader(&mut || post(path::INGRESS, body.clone()), true).await;
        let (status, reason) = (answer.status(), read_body(answer.into_body()).await.unwrap_or_default());
        match status {
            StatusCode::OK => Ok(()),
            StatusCode::BAD_REQUEST => Err(StoreError::invalid(String::from_utf8_lossy(&reason))),
            _ => Err(StoreError::unavailable(String::from_utf8_lossy(&reason))),
        }
    }

    /// Returns an error unless the leader would accept these Ingresses, each of which has its position in its request.
    pub(crate) async fn try_ingresses(&self, all: &[(usize, IngressSubmission)]) -> Result<(), StoreError> {
        for (_, submission) in all {
            self.submit_ingress(submission).await?;
        }
        Ok(())
    }

    /// Hands them to the leader after they were stored.
    pub(crate) async fn record_ingresses(
        &self,
        all: Vec<(usize, IngressSubmission)>,
        results: &[ApplyResult],
    ) -> Result<(), StoreError> {
        for (position, mut submission) in all {
            (submission.ingress.revision, submission.is_trial) = (results[position].revision, false);
            if let Err(reason) = self.submit_ingress(&submission).await {
                return Err(StoreError::outcome_unknown(format_args!(
                    "all resources are stored, but {} and later Ingresses may have no routes ({reason}): apply them again",
                    results[position].reference
                )));
            }
        }
        Ok(())
    }
}
