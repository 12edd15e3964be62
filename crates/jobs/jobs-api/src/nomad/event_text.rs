//! An event as JSON, and as a line of a log.

use revoada_scheduler::{NamespacedName, WorkId, WorkState};
use revoada_store::access::CallerStanding;
use serde_json::Value;

use super::render;
use crate::events::{EventSubject, WorkEvent};
use crate::json::{null_if_empty, object_of, word_of};
use crate::shown::ShownVersion;

pub(crate) const NODE_TOPIC: &str = "Node";
pub(crate) const JOB_TOPICS: [&str; 5] = ["Job", "Evaluation", "Deployment", "Allocation", "Service"];

impl WorkEvent {
    pub fn topic(&self) -> &'static str {
        match self.subject {
            EventSubject::Job(..) => "Job",
            EventSubject::Evaluation(_) => "Evaluation",
            EventSubject::Deployment(_) => "Deployment",
            EventSubject::Allocation(_) => "Allocation",
            EventSubject::Node(_) => NODE_TOPIC,
            EventSubject::Service(..) => "Service",
        }
    }

    /// Returns the job that it belongs to; none for a node.
    pub fn job(&self) -> Option<&NamespacedName> {
        match &self.subject {
            EventSubject::Job(job, _) => Some(&job.key),
            EventSubject::Evaluation(one) => Some(&one.job),
            EventSubject::Deployment(one) => Some(&one.job),
            EventSubject::Allocation(one) => Some(&one.job),
            EventSubject::Node(_) => None,
            EventSubject::Service(offer, _) => Some(&offer.job),
        }
    }

    pub fn node(&self) -> Option<WorkId> {
        match &self.subject {
            EventSubject::Job(..) | EventSubject::Deployment(_) => None,
            EventSubject::Evaluation(one) => one.node,
            EventSubject::Allocation(one) => Some(one.node),
            EventSubject::Node(node) => Some(node.id),
            EventSubject::Service(offer, _) => Some(offer.node),
        }
    }

    pub fn key(&self) -> String {
        match &self.subject {
            EventSubject::Job(job, _) => job.key.name.clone(),
            EventSubject::Evaluation(one) => one.id.to_string(),
            EventSubject::Deployment(one) => one.id.to_string(),
            EventSubject::Allocation(one) => one.id.to_string(),
            EventSubject::Node(node) => node.id.to_string(),
            EventSubject::Service(offer, _) => render::service_id(offer),
        }
    }

    /// Returns the further keys by which a listener selects it.
    pub fn filter_keys(&self) -> Vec<String> {
        let other = match &self.subject {
            EventSubject::Job(..) | EventSubject::Node(_) => return Vec::new(),
            EventSubject::Evaluation(one) => one.deployment.map(|id| id.to_string()),
            EventSubject::Deployment(_) => None,
            EventSubject::Allocation(one) => one.deployment.map(|id| id.to_string()),
            EventSubject::Service(offer, _) => Some(offer.service.name.clone()),
        };
        self.job()
            .map(|job| job.name.clone())
            .into_iter()
            .chain(other)
            .collect()
    }

    pub fn render(&self, index: u64, state: &WorkState, standing: &CallerStanding) -> Value {
        let payload = match &self.subject {
            EventSubject::Job(job, version) => render::job(job, &ShownVersion::new(standing, version)),
            EventSubject::Evaluation(one) => render::evaluation(one),
            EventSubject::Deployment(one) => render::deployment(one),
            EventSubject::Allocation(one) => render::allocation(state, one, None),
            EventSubject::Node(node) => render::node(node),
            EventSubject::Service(offer, indexes) => render::service(offer, *indexes),
        };
        object! {
            Topic: self.topic(), Type: self.kind, Key: self.key(), Namespace: self.job().map_or("", |job| &job.namespace),
            FilterKeys: null_if_empty(self.filter_keys().into()), Index: index,
            Payload: object_of(vec![(self.topic(), payload)]),
        }
    }

    /// Returns the fields of its line in a log.
    pub fn log_fields(&self) -> Value {
        let fields = match &self.subject {
            EventSubject::Job(job, _) => object! { version: job.version, status: word_of(&job.status) },
            EventSubject::Evaluation(one) => {
                object! { eval_id: self.key(), triggered_by: &*one.triggered_by, status: word_of(&one.status) }
            }
            EventSubject::Deployment(one) => {
                object! { deployment_id: self.key(), status: word_of(&one.status), description: &*one.description }
            }
            EventSubject::Allocation(one) => {
                let events = one.state.tasks.values().filter_map(|task| task.events.last());
                object! {
                    alloc_id: self.key(), node: &*one.node_name, desired: word_of(&one.desired),
                    status: word_of(&one.state.status),
                    event: events.max_by_key(|event| event.time_ns).map_or("", |event| &event.message),
                }
            }
            EventSubject::Node(node) => {
                object! { node: &*node.name, status: word_of(&node.status), drain: node.drain.is_some() }
            }
            EventSubject::Service(offer, _) => {
                object! { service: &*offer.service.name, alloc_id: offer.allocation.to_string() }
            }
        };
        match self.job() {
            Some(job) => crate::json::merged(object! { namespace: &*job.namespace, job_id: &*job.name }, fields),
            None => fields,
        }
    }
}
