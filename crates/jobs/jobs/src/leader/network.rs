//! The leader's part in the network between containers: each node's stream of changes, and the records of Services.

use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::keyspace::KeyspaceView;
use revoada_core::resource::{self, ResourceRef};
use revoada_jobs_api::{JobsCluster as _, JobsUnavailable, WorkFailure};
use revoada_jobspec::pod_identity;
use revoada_scheduler::{
    JobRecord, NetworkCommand, NetworkFeed, NetworkView, PodService, TaskGroup, WorkCommand, WorkId, WorkRefused,
    WorkState,
};
use revoada_system::task;
use tokio::sync::watch;

use super::term::TermState;
use crate::assignment::network_item;
use crate::limits::CLUSTER_POLL_INTERVAL;
use crate::message::{ServicesRequest, encode, read_json};
use crate::roster::WorkRoster;

/// The changes of the network that one node receives.
pub(super) struct NodeNetworkStream {
    key: NodeId,
    roster: Arc<dyn WorkRoster>,
    cluster: watch::Receiver<NetworkView>,
    feed: NetworkFeed,
}

impl NodeNetworkStream {
    pub fn new(term: &TermState, key: NodeId) -> Self {
        Self {
            key,
            roster: term.roster.clone(),
            cluster: term.network.subscribe(),
            feed: NetworkFeed::new(WorkId::of_bytes(key.as_bytes())),
        }
    }

    /// Resolves when the cluster's network has changed, and fails when the term has ended. Cancel-safe.
    pub async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.cluster.changed().await
    }

    /// Returns the item that brings the node up to date; none if it is.
    pub fn next_item(&mut self) -> Option<Bytes> {
        let cluster = self.cluster.borrow_and_update().clone();
        let is_trusted = self.roster.standing(&self.key).is_some_and(|standing| standing.trusted);
        self.feed.next(&cluster, is_trusted).map(network_item)
    }
}

impl TermState {
    /// Tries or commits the Services of a request. Answers for each whether it changes its record.
    pub(super) async fn put_services(&self, body: Body) -> Result<Response, WorkFailure> {
        let request = read_json(body).await;
        let ServicesRequest { services, is_trial } =
            request.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        self.confirm().await?;
        // The request may overtake the leader's own commands, which follow a deleted Service.
        let is_settled = |state: &WorkState| deleted_services(state, &self.settings.keyspace.view_at_hand()).is_empty();
        let mut states = self.states();
        while !is_settled(&self.committed()) {
            // Applying a deleted Service again settles it too, and commits nothing here.
            let changed = tokio::time::timeout(CLUSTER_POLL_INTERVAL, states.changed()).await;
            changed.unwrap_or(Ok(())).map_err(|_| JobsUnavailable)?;
        }
        let (state, now_ns, tried) = (self.committed(), self.settings.now_ns(), services.clone());
        let changes = task::blocking(move || try_services(&state, tried, now_ns)).await?;
        let executions = services.into_iter().filter(|_| !is_trial);
        let executions =
            executions.map(|service| self.execute(WorkCommand::Network(NetworkCommand::PutService(service))));
        futures::future::try_join_all(executions).await?;
        Ok(encode(&changes).into_response())
    }
}

/// Puts Services into a copy of a state. Returns for each whether it changes the record.
fn try_services(state: &WorkState, services: Vec<PodService>, now_ns: u64) -> Result<Vec<bool>, WorkRefused> {
    let (mut trial, mut changes) = (state.clone(), Vec::new());
    for service in services {
        let (name, index) = (service.key.name.clone(), trial.index());
        let tried = trial.execute(WorkCommand::Network(NetworkCommand::PutService(service)), now_ns);
        let outcome = tried.map_err(|why| WorkRefused::Invalid(format!("Service/{name}: {why}")))?;
        changes.push(outcome.index != index);
    }
    Ok(changes)
}

/// Returns the commands that delete the records of the Services whose resources are gone.
pub(super) fn deleted_services(state: &WorkState, view: &KeyspaceView) -> Vec<WorkCommand> {
    let is_gone = |service: &PodService| {
        let reference = ResourceRef {
            group: String::new(),
            kind: "Service".to_owned(),
            namespace: service.stored_namespace.clone(),
            name: service.key.name.clone(),
        };
        view.get(&resource::key(&reference)).is_none()
    };
    let gone = state.all::<PodService>().filter(|service| is_gone(service));
    gone.map(|service| WorkCommand::Network(NetworkCommand::DeleteService(service.key.clone())))
        .collect()
}

/// Returns true if a job runs Pods whose labels it does not have, because an old version has submitted it.
pub(super) fn lacks_pod_identity(state: &WorkState, job: &JobRecord) -> bool {
    let is_known = |group: &TaskGroup| group.pod_identity().is_some();
    job.resource.as_ref().is_some_and(|resource| resource.pod.is_none())
        && (state.newest_version(&job.key)).is_some_and(|version| !version.job.task_groups.iter().any(is_known))
}

/// Returns the command that gives such a job the labels in its resource, so that Services select its running Pods.
pub(super) fn identification(job: &JobRecord, reference: &ResourceRef, view: &KeyspaceView) -> Option<WorkCommand> {
    let stored = resource::stored::decode(&view.get(&resource::key(reference))?.value, reference).ok()?;
    Some(WorkCommand::Network(NetworkCommand::IdentifyPods {
        job: job.key.clone(),
        pod: pod_identity(&stored.content),
    }))
}
