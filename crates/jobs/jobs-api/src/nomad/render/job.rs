//! Jobs, evaluations and deployments.

use std::collections::BTreeMap;

use revoada_scheduler::{GroupDeployment, JobDeployment, JobEvaluation, JobRecord, JobVersion, PlacementMetrics};
use serde_json::Value;
use serde_json::Value::Null;

use super::with_indexes;
use crate::json::{id_of, map_of, merged, null_if_empty, strings_of, time_of, word_of};
use crate::shown::ShownVersion;

/// Returns the fields of a version that the server keeps.
fn kept_fields(record: &JobRecord, version: &JobVersion) -> Value {
    let modify_index = match version.version == record.version {
        true => version.indexes.modify.max(record.indexes.modify),
        false => version.indexes.modify,
    };
    let obstacle = version.job.periodic.as_ref().and_then(revoada_jobspec::launch_obstacle);
    let waiting: Vec<&str> = record.waiting.values().chain(&obstacle).map(String::as_str).collect();
    object! {
        Stop: version.stop, Status: word_of(&record.status), StatusDescription: waiting.join("; "),
        SubmitTime: version.submit_ns, CreateIndex: record.indexes.create, ModifyIndex: modify_index,
        JobModifyIndex: version.indexes.create,
    }
}

pub(crate) fn job(record: &JobRecord, version: &ShownVersion<'_>) -> Value {
    let more = object! {
        Stable: version.stable, Version: version.version,
        Payload: Some(&*version.payload).filter(|payload| !payload.is_empty()),
        DispatchIdempotencyToken: &*record.idempotency_token,
    };
    merged(merged(version.job.to_value(), more), kept_fields(record, version))
}

pub(crate) fn job_stub(record: &JobRecord, version: &JobVersion, with_meta: bool) -> Value {
    let job = &version.job;
    let mut stub = object! {
        ID: &*job.id, ParentID: &*job.parent_id, Name: &*job.name, Namespace: &*job.namespace,
        Datacenters: &*job.datacenters, NodePool: &*job.node_pool, Multiregion: Null, Type: word_of(&job.kind),
        Priority: job.priority, Periodic: job.periodic.is_some(),
        ParameterizedJob: job.parameterized_job.is_some() && !job.dispatched, JobSummary: summary(record),
    };
    if with_meta {
        stub["Meta"] = null_if_empty(strings_of(job.meta.entries()));
    }
    merged(stub, kept_fields(record, version))
}

pub(crate) fn summary(record: &JobRecord) -> Value {
    let groups = map_of(&record.summary, &|group| {
        object! {
            Queued: group.queued, Complete: group.complete, Failed: group.failed, Running: group.running,
            Starting: group.starting, Lost: group.lost, Unknown: 0,
        }
    });
    let children = &record.children;
    let fields = object! {
        JobID: &*record.key.name, Namespace: &*record.key.namespace, Summary: groups,
        Children: object! { Pending: children.pending, Running: children.running, Dead: children.dead },
        Waiting: strings_of(&record.waiting),
    };
    with_indexes(fields, record.indexes)
}

fn counts(counts: &BTreeMap<String, u32>) -> Value {
    null_if_empty(map_of(counts, &|count| (*count).into()))
}

pub(super) fn metrics(metrics: &PlacementMetrics) -> Value {
    object! {
        NodesEvaluated: metrics.nodes_evaluated, NodesFiltered: metrics.nodes_filtered,
        NodesInPool: metrics.nodes_in_pool, NodesAvailable: counts(&metrics.nodes_available), ClassFiltered: Null,
        ConstraintFiltered: counts(&metrics.constraint_filtered), NodesExhausted: metrics.nodes_exhausted,
        ClassExhausted: Null, DimensionExhausted: counts(&metrics.dimension_exhausted), QuotaExhausted: Null,
        ResourcesExhausted: Null, Scores: Null, ScoreMetaData: Null, AllocationTime: 0,
        CoalescedFailures: metrics.coalesced_failures,
    }
}

pub(crate) fn failed_groups(failed: &BTreeMap<String, PlacementMetrics>) -> Value {
    null_if_empty(map_of(failed, &metrics))
}

pub(crate) fn evaluation(evaluation: &JobEvaluation) -> Value {
    let fields = object! {
        ID: evaluation.id.to_string(), Namespace: &*evaluation.job.namespace, Priority: evaluation.priority,
        Type: word_of(&evaluation.job_type), TriggeredBy: &*evaluation.triggered_by, JobID: &*evaluation.job.name,
        JobModifyIndex: evaluation.job_modify_index, NodeID: id_of(evaluation.node), NodeModifyIndex: 0,
        DeploymentID: id_of(evaluation.deployment), Status: word_of(&evaluation.status),
        StatusDescription: &*evaluation.description, Wait: 0,
        WaitUntil: (evaluation.wait_until_ns > 0).then(|| time_of(evaluation.wait_until_ns)),
        NextEval: "", PreviousEval: id_of(evaluation.previous), BlockedEval: id_of(evaluation.blocked),
        RelatedEvals: Null, FailedTGAllocs: failed_groups(&evaluation.failed), ClassEligibility: Null,
        QuotaLimitReached: "", EscapedComputedClass: false, AnnotatePlan: false,
        QueuedAllocations: counts(&evaluation.queued), SnapshotIndex: evaluation.indexes.modify,
        CreateTime: evaluation.create_ns, ModifyTime: evaluation.modify_ns,
    };
    with_indexes(fields, evaluation.indexes)
}

fn group_deployment(group: &GroupDeployment) -> Value {
    let canaries = group.placed_canaries.iter().map(ToString::to_string);
    object! {
        AutoRevert: group.auto_revert, AutoPromote: group.auto_promote, ProgressDeadline: group.progress_deadline_ns,
        RequireProgressBy: time_of(group.require_progress_by_ns), Promoted: group.promoted,
        PlacedCanaries: null_if_empty(canaries.collect()), DesiredCanaries: group.desired_canaries,
        DesiredTotal: group.desired_total, PlacedAllocs: group.placed, HealthyAllocs: group.healthy,
        UnhealthyAllocs: group.unhealthy,
    }
}

pub(crate) fn deployment(deployment: &JobDeployment) -> Value {
    let fields = object! {
        ID: deployment.id.to_string(), Namespace: &*deployment.job.namespace, JobID: &*deployment.job.name,
        JobVersion: deployment.job_version, JobModifyIndex: deployment.job_modify_index,
        JobSpecModifyIndex: deployment.job_modify_index, JobCreateIndex: deployment.job_create_index,
        IsMultiregion: false, TaskGroups: map_of(&deployment.groups, &group_deployment),
        Status: word_of(&deployment.status), StatusDescription: &*deployment.description,
    };
    with_indexes(fields, deployment.indexes)
}
