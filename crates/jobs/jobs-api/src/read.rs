//! Reads: check the permission, wait for the index, and render one snapshot on another thread.
//!
//! A read is a plain function of a snapshot, so none of them can forget a header or block the runtime. As in Nomad, a
//! read of one record has that record's index. Rejected: waking a list only for its own records. Nomad's clients have to
//! expect an unchanged answer with a new index anyway.

use std::sync::Arc;

use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use revoada_core::access::AccessVerb;
use revoada_scheduler::{
    Allocation, JobDeployment, JobEvaluation, JobRecord, JobVariable, NamespacedName, WorkId, WorkNode, WorkRecord,
    WorkState, WorkTable,
};
use revoada_store::access::CallerStanding;
use serde_json::Value;

use crate::call::{NomadAnswer, NomadCall, encode, parse_id, with_index};
use crate::limits::{QUERY_WAIT_DEFAULT, QUERY_WAIT_MAX};
use crate::permission::{JOBS, NomadPermission};
use crate::query::{ALL_NAMESPACES, NomadQuery};
use crate::refusal::{JSON, NomadRefusal, response_of};
use crate::streams::permission_lost;
use crate::{JobsCluster, JobsUnavailable};

/// The subject of a read, which decides about its permission.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadSubject {
    /// The job in the path, or this subresource of it.
    Job(&'static str),
    /// The jobs of the query's namespace.
    Jobs,
    /// The job of the allocation in the path.
    Allocation,
    /// The job of the evaluation in the path.
    Evaluation,
    /// The job of the deployment in the path.
    Deployment,
    Variable,
    Variables,
    Namespace,
    /// One of `cluster_resource`.
    Cluster(&'static str),
    /// Nothing in particular: the read leaves out what the caller may not see.
    Visible,
}

impl ReadSubject {
    /// Returns none if every caller may ask: for a record that does not exist, and for a list that is filtered.
    fn permission(self, state: &WorkState, query: &NomadQuery, name: &str) -> Option<NomadPermission> {
        let namespace = query.namespace();
        let of_job = |job: &NamespacedName| NomadPermission::on_job(AccessVerb::Get, JOBS, job);
        Some(match self {
            Self::Jobs | Self::Variables if namespace == ALL_NAMESPACES => return None,
            Self::Visible => return None,
            Self::Job(resource) => {
                NomadPermission::on_job(AccessVerb::Get, resource, &NamespacedName::new(namespace, name))
            }
            Self::Jobs => NomadPermission::list_jobs(namespace),
            Self::Allocation => of_job(&state.get::<Allocation>(&name.parse().ok()?)?.job),
            Self::Evaluation => of_job(&state.get::<JobEvaluation>(&name.parse().ok()?)?.job),
            Self::Deployment => of_job(&state.get::<JobDeployment>(&name.parse().ok()?)?.job),
            Self::Variable => NomadPermission::on_variable(AccessVerb::Get, namespace, name),
            Self::Variables => NomadPermission::on_variable(AccessVerb::List, namespace, ""),
            Self::Namespace => NomadPermission::on_own_namespace(AccessVerb::Get, name),
            Self::Cluster(resource) => NomadPermission::on_cluster(AccessVerb::Get, resource),
        })
    }
}

/// A route that reads.
#[derive(Clone, Copy)]
pub(crate) struct ReadRoute {
    pub subject: ReadSubject,
    /// The tables whose index it reports and waits for. Without any it never waits.
    pub tables: &'static [WorkTable],
    pub render: fn(&ReadView) -> NomadAnswer,
}

/// Everything that a read looks at.
pub(crate) struct ReadView {
    pub state: Arc<WorkState>,
    pub standing: CallerStanding,
    pub query: NomadQuery,
    /// The id or name in the path.
    pub name: String,
    pub cluster: Arc<dyn JobsCluster>,
    pub called_node: Option<WorkId>,
}

impl ReadView {
    pub fn key(&self) -> NamespacedName {
        NamespacedName::new(self.query.namespace(), &self.name)
    }

    /// Returns the record whose id is in the path. `kind` is Nomad's word for it.
    pub fn record<R: WorkRecord<Key = WorkId>>(&self, kind: &str) -> Result<&Arc<R>, NomadRefusal> {
        record_in(&self.state, kind, &self.name)
    }

    pub fn may_list_jobs(&self, namespace: &str) -> bool {
        NomadPermission::list_jobs(namespace).is_granted(&self.standing)
    }

    /// Returns true if a list shows what belongs to this job.
    pub fn lists(&self, job: &NamespacedName) -> bool {
        self.query.covers(&job.namespace) && self.may_list_jobs(&job.namespace)
    }

    pub fn json(&self, value: &Value) -> NomadAnswer {
        Ok(response_of(StatusCode::OK, JSON, encode(&self.query, value).into()))
    }
}

/// Returns the record with the id `text`. `kind` is Nomad's word for it.
pub(crate) fn record_in<'a, R: WorkRecord<Key = WorkId>>(
    state: &'a WorkState,
    kind: &str,
    text: &str,
) -> Result<&'a Arc<R>, NomadRefusal> {
    let record = state.get::<R>(&parse_id(kind, text)?);
    record.ok_or_else(|| NomadRefusal::not_found(format_args!("{kind} not found")))
}

/// Returns the node with this name or id.
pub(crate) fn node_named<'a>(state: &'a WorkState, name: &str) -> Result<&'a Arc<WorkNode>, NomadRefusal> {
    let mut nodes = state.all::<WorkNode>().filter(|node| !node.purged);
    let found = nodes.find(|node| node.name == name || node.id.short() == name || name.parse() == Ok(node.id));
    found.ok_or_else(|| NomadRefusal::not_found(format_args!("there is no node {name:?}")))
}

impl ReadRoute {
    /// Returns the index of the one record that it reads; none for a list, and for a record that does not exist.
    fn record_index(&self, state: &WorkState, key: &NamespacedName) -> Option<u64> {
        let id = || key.name.parse::<WorkId>().ok();
        let indexes = match (self.subject, self.tables) {
            (ReadSubject::Job(_), [WorkTable::Jobs] | [WorkTable::Jobs, WorkTable::Versions]) => {
                let versions = state.versions_of(key).map(|version| version.indexes.modify);
                return Some(versions.fold(state.get::<JobRecord>(key)?.indexes.modify, u64::max));
            }
            (ReadSubject::Allocation, _) => state.get::<Allocation>(&id()?)?.indexes,
            (ReadSubject::Evaluation, [WorkTable::Evaluations]) => state.get::<JobEvaluation>(&id()?)?.indexes,
            (ReadSubject::Deployment, [WorkTable::Deployments]) => state.get::<JobDeployment>(&id()?)?.indexes,
            (ReadSubject::Variable, _) => state.get::<JobVariable>(key)?.indexes,
            _ => return None,
        };
        Some(indexes.modify)
    }

    fn index_in(&self, state: &WorkState, key: &NamespacedName) -> u64 {
        let indexes = self.tables.iter().map(|table| state.index_of(*table));
        let index = self.record_index(state, key).or_else(|| indexes.max());
        index.unwrap_or_else(|| state.index())
    }

    pub async fn answer(self, call: &NomadCall, name: &str) -> NomadAnswer {
        let (after, wait) = (call.query.number("index")?.unwrap_or(0), call.query.wait()?);
        let mut state = match call.query.is_stale()? || self.tables.is_empty() {
            true => call.committed(),
            false => call.newest().await?,
        };
        let key = NamespacedName::new(call.query.namespace(), name);
        let needed = |state: &WorkState| Vec::from_iter(self.subject.permission(state, &call.query, name));
        if after > 0 && !self.tables.is_empty() && self.index_in(&state, &key) <= after {
            let lost = permission_lost(&call.caller, needed(&state));
            // A query that waits must not keep an old snapshot alive.
            drop(state);
            let wait = wait.unwrap_or(QUERY_WAIT_DEFAULT).min(QUERY_WAIT_MAX);
            let mut states = call.cluster().states();
            let passed = states.wait_for(|state| self.index_in(state, &key) > after);
            tokio::select! {
                biased;
                error = lost => return Err(error.into()),
                is_leader = async { passed.await.is_ok() } => is_leader.then_some(()).ok_or(JobsUnavailable)?,
                () = tokio::time::sleep(wait) => {}
            }
            state = call.committed();
        }
        let index = self.index_in(&state, &key);
        let view = ReadView {
            standing: call.require_all(&needed(&state)).await?,
            state,
            query: call.query.clone(),
            name: name.to_owned(),
            cluster: Arc::clone(&call.server.cluster),
            called_node: call.called_node(),
        };
        match call.server.offload(Box::new(move || (self.render)(&view))).await {
            Ok(response) => Ok(with_read_headers(response, index)),
            // A client may wait for what is missing.
            Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
                Ok(with_read_headers(refusal.into_response(), index))
            }
            Err(refusal) => Err(refusal),
        }
    }
}

pub(crate) fn with_read_headers(mut response: Response, index: u64) -> Response {
    let headers = response.headers_mut();
    headers.insert("x-nomad-knownleader", HeaderValue::from_static("true"));
    headers.insert("x-nomad-lastcontact", HeaderValue::from_static("0"));
    with_index(response, index)
}
