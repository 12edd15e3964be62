//! Events: the differences between successive states.
//!
//! An event keeps a pointer to its record, and becomes JSON only for a listener, so a cluster without one pays for a diff of
//! persistent maps. Commits that follow each other faster than the recorder runs count as one. Rejected: events from the
//! scheduler, which each of its rules would have to remember.

use std::collections::VecDeque;
use std::sync::Arc;

use revoada_scheduler::{
    Allocation, ClientStatus, DesiredStatus, JobDeployment, JobEvaluation, JobRecord, JobVersion, NamespaceService,
    RecordChange, RecordIndexes, ServiceInstance, WorkNode, WorkState,
};
use tokio::sync::watch;

use crate::limits::{EVENT_BATCHES_KEPT, EVENTS_KEPT};

/// The record that an event is about.
pub(crate) enum EventSubject {
    Job(Arc<JobRecord>, Arc<JobVersion>),
    Evaluation(Arc<JobEvaluation>),
    Deployment(Arc<JobDeployment>),
    Allocation(Arc<Allocation>),
    Node(Arc<WorkNode>),
    Service(Box<NamespaceService>, RecordIndexes),
}

pub(crate) struct WorkEvent {
    /// Nomad's `Type`.
    pub kind: &'static str,
    pub subject: EventSubject,
}

/// The events of one commit.
pub(crate) struct EventBatch {
    pub index: u64,
    pub events: Vec<WorkEvent>,
}

#[derive(Default)]
pub(crate) struct KeptEvents {
    pub batches: VecDeque<Arc<EventBatch>>,
    count: usize,
    /// The index of the newest batch that was dropped.
    pub dropped_index: u64,
}

impl KeptEvents {
    fn push(&mut self, batch: EventBatch) {
        while (self.batches.len() >= EVENT_BATCHES_KEPT || self.count > EVENTS_KEPT)
            && let Some(oldest) = self.batches.pop_front()
        {
            self.count -= oldest.events.len();
            self.dropped_index = oldest.index;
        }
        self.count += batch.events.len();
        self.batches.push_back(Arc::new(batch));
    }
}

/// The newest events. Its channel closes when this node no longer leads.
#[derive(Clone)]
pub(crate) struct EventBuffer(watch::Receiver<KeptEvents>);

impl EventBuffer {
    /// Records the changes of `states` until that channel closes.
    pub fn start(mut states: watch::Receiver<Arc<WorkState>>) -> Self {
        let (kept, buffer) = watch::channel(KeptEvents::default());
        let mut older = Arc::clone(&states.borrow_and_update());
        tokio::spawn(async move {
            while states.changed().await.is_ok() {
                let newer = Arc::clone(&states.borrow_and_update());
                let (index, events) = (newer.index(), events_between(&older, &newer));
                if !events.is_empty() {
                    kept.send_modify(|kept| kept.push(EventBatch { index, events }));
                }
                older = newer;
            }
        });
        Self(buffer)
    }

    /// Returns a receiver of the kept events.
    pub fn subscribe(&self) -> watch::Receiver<KeptEvents> {
        self.0.clone()
    }
}

fn events_between(older: &WorkState, newer: &WorkState) -> Vec<WorkEvent> {
    let mut events = Vec::new();
    let mut add = |kind, subject| events.push(WorkEvent { kind, subject });
    for RecordChange { before, after } in newer.changes_since::<WorkNode>(older) {
        if let Some(node) = after.or(before) {
            add(node_kind(before, after), EventSubject::Node(Arc::clone(node)));
        }
    }
    for RecordChange { before, after } in newer.changes_since::<JobRecord>(older) {
        // A change of its summary alone is no event of the job.
        let identity = |job: &Arc<JobRecord>| (job.indexes.create, job.version, job.status);
        let (job, state) = (after.or(before), if after.is_some() { newer } else { older });
        if before.map(identity) != after.map(identity)
            && let Some((job, version)) = job.and_then(|job| Some((job, state.newest_version(&job.key)?)))
        {
            let kind = job_kind(before, after, version.stop);
            add(kind, EventSubject::Job(Arc::clone(job), Arc::clone(version)));
        }
    }
    for RecordChange { after, .. } in newer.changes_since::<JobEvaluation>(older) {
        if let Some(evaluation) = after {
            add("EvaluationUpdated", EventSubject::Evaluation(Arc::clone(evaluation)));
        }
    }
    for RecordChange { before, after } in newer.changes_since::<JobDeployment>(older) {
        if let Some(after) = after {
            let kind = deployment_kind(before, after);
            add(kind, EventSubject::Deployment(Arc::clone(after)));
        }
    }
    for RecordChange { before, after } in newer.changes_since::<Allocation>(older) {
        if let Some(after) = after {
            let kind = match before {
                None => "PlanResult",
                Some(before) if before.desired != after.desired => "AllocationUpdateDesiredStatus",
                Some(_) => "AllocationUpdated",
            };
            add(kind, EventSubject::Allocation(Arc::clone(after)));
        }
        for (kind, one, other) in [
            ("ServiceDeregistration", before, after),
            ("ServiceRegistration", after, before),
        ] {
            let Some(allocation) = one else { continue };
            for service in offered(one).iter().filter(|one| !offered(other).contains(one)) {
                // One that only changes is registered again, and never withdrawn.
                let is_same = |other: &ServiceInstance| {
                    (&other.name, &other.task, &other.port_label) == (&service.name, &service.task, &service.port_label)
                };
                if kind == "ServiceRegistration" || !offered(after).iter().any(is_same) {
                    add(kind, service_subject(newer, allocation, service));
                }
            }
        }
    }
    events
}

/// Names an event after its cause, as Nomad does: a new status alone is no submission.
fn job_kind(before: Option<&Arc<JobRecord>>, after: Option<&Arc<JobRecord>>, is_stopped: bool) -> &'static str {
    let submission = |job: &Arc<JobRecord>| (job.indexes.create, job.version);
    match after {
        Some(_) if before.map(submission) == after.map(submission) => "AllocationUpdated",
        Some(_) if !is_stopped => "JobRegistered",
        _ => "JobDeregistered",
    }
}

fn node_kind(before: Option<&Arc<WorkNode>>, after: Option<&Arc<WorkNode>>) -> &'static str {
    match (before, after) {
        (_, None) => "NodeDeregistration",
        (Some(before), Some(after)) if before.drain != after.drain => "NodeDrain",
        (Some(before), Some(after)) if before.ineligible != after.ineligible => "NodeEligibility",
        (Some(before), Some(after)) if before.status != after.status => "NodeStreamEvent",
        _ => "NodeRegistration",
    }
}

fn deployment_kind(before: Option<&Arc<JobDeployment>>, after: &JobDeployment) -> &'static str {
    let promoted = |deployment: &JobDeployment| deployment.groups.values().filter(|group| group.promoted).count();
    match before {
        None => "PlanResult",
        Some(before) if before.status == after.status && promoted(before) < promoted(after) => "DeploymentPromotion",
        Some(_) => "DeploymentStatusUpdate",
    }
}

/// Returns the services of an allocation that should run, and does.
fn offered(allocation: Option<&Arc<Allocation>>) -> &[ServiceInstance] {
    let live = allocation.filter(|one| one.desired == DesiredStatus::Run && one.state.status == ClientStatus::Running);
    live.map_or(&[], |one| &one.state.services)
}

fn service_subject(state: &WorkState, allocation: &Allocation, service: &ServiceInstance) -> EventSubject {
    let node = state.get::<WorkNode>(&allocation.node);
    let offer = NamespaceService {
        job: allocation.job.clone(),
        allocation: allocation.id,
        node: allocation.node,
        node_name: allocation.node_name.clone(),
        datacenter: node.map(|node| node.fingerprint.datacenter.clone()).unwrap_or_default(),
        service: service.clone(),
    };
    EventSubject::Service(Box::new(offer), allocation.indexes)
}
