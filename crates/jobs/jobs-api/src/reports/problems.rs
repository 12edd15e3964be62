//! The problems of a job, in the words that every command and the web page use.

use std::collections::BTreeMap;
use std::sync::Arc;

use revoada_client::job_reports::{
    AllocationReport, GroupReport, JobProblem, ProblemKind, ReplicaHealth, ReplicaState,
};
use revoada_client::nomad_answers::{FailedPlacement, FailedPlacements};
use revoada_core::text::counted;
use revoada_scheduler::{
    Allocation, ClientStatus, DeploymentStatus, JobDeployment, JobRecord, JobVersion, PlacementMetrics, WorkState,
};

use super::clause;

/// Returns the problem of an allocation, and the words for it after one subject and after several.
fn of_allocation(allocation: &AllocationReport) -> Option<(ProblemKind, [&'static str; 2])> {
    Some(match (allocation.state, allocation.health) {
        (ReplicaState::CrashLoop, _) => (ProblemKind::CrashLoop, ["is in a crash loop", "are in a crash loop"]),
        (ReplicaState::Restarting, _) => (ProblemKind::Restarting, ["has crashed", "have crashed"]),
        (ReplicaState::Failed, _) => (ProblemKind::Failed, ["has failed", "have failed"]),
        (ReplicaState::Unknown, _) => (ProblemKind::Unreachable, ["is unreachable", "are unreachable"]),
        (_, Some(ReplicaHealth::Unhealthy)) => (ProblemKind::Unhealthy, ["is unhealthy", "are unhealthy"]),
        _ => return None,
    })
}

/// Returns a clause about `count` replicas of a group: `web is …` for its only one, or else `2 of 3 replicas of web are …`.
fn about_replicas(group: &GroupReport, count: u64, [one, several]: [&str; 2]) -> String {
    let (name, total) = (&group.name, group.desired.max(count));
    match (count, total) {
        (_, 1) => format!("{name} {one}"),
        (1, _) => format!("1 of {total} replicas of {name} {one}"),
        _ => format!("{count} of {total} replicas of {name} {several}"),
    }
}

/// Returns one problem for each kind that allocations of a group have, with the reason of the first of them.
pub(super) fn of_allocations(group: &GroupReport, allocations: &[AllocationReport]) -> Vec<JobProblem> {
    let mut troubled: Vec<_> = allocations
        .iter()
        .filter_map(|one| Some((of_allocation(one)?, one)))
        .collect();
    troubled.sort_by_key(|((kind, _), _)| *kind);
    let alike = troubled.chunk_by(|(one, _), (next, _)| one == next);
    let problems = alike.map(|alike| {
        let ((kind, words), first) = alike[0];
        let restarts = counted(alike.iter().map(|(_, one)| one.restarts).sum(), "restart", "restarts");
        JobProblem {
            kind,
            group: group.name.clone(),
            summary: about_replicas(group, alike.len() as u64, words),
            detail: match kind {
                ProblemKind::CrashLoop => format!("{} ({restarts})", first.reason),
                _ => first.reason.clone(),
            },
        }
    });
    problems.collect()
}

/// Returns the groups that still have replicas without a node, by the newest evaluation that has failures.
pub(super) fn failed_placements(state: &WorkState, job: &JobRecord) -> FailedPlacements {
    let evaluations = state.evaluations_of_job(&job.key).filter(|one| !one.failed.is_empty());
    let newest = evaluations.max_by_key(|one| one.indexes.modify);
    let failed = newest.into_iter().flat_map(|evaluation| &evaluation.failed);
    let queued = failed.filter(|(group, _)| job.summary.get(*group).is_some_and(|counts| counts.queued > 0));
    queued
        .map(|(group, metrics)| (group.clone(), failure_of(metrics)))
        .collect()
}

pub(super) fn failure_of(metrics: &PlacementMetrics) -> FailedPlacement {
    let entry = |(reason, nodes): (&String, &u32)| (reason.clone(), u64::from(*nodes));
    FailedPlacement {
        nodes_evaluated: metrics.nodes_evaluated.into(),
        coalesced_failures: metrics.coalesced_failures.into(),
        constraint_filtered: metrics.constraint_filtered.iter().map(entry).collect(),
        dimension_exhausted: metrics.dimension_exhausted.iter().map(entry).collect(),
    }
}

/// Returns the problems of a group whose replicas have no node. The reason for which it waits is not repeated as a failure.
pub(super) fn of_placement(
    group: &GroupReport,
    failure: Option<&FailedPlacement>,
    waiting: Option<&String>,
) -> Vec<JobProblem> {
    let problem = |kind, words, detail| JobProblem {
        kind,
        group: group.name.clone(),
        summary: about_replicas(group, group.queued.max(1), words),
        detail,
    };
    let is_news = |failure: &&FailedPlacement| waiting.is_none() || failure.nodes_evaluated > 0;
    let mut reasons = failure
        .filter(is_news)
        .map(FailedPlacement::reasons)
        .unwrap_or_default();
    reasons.retain(|reason| Some(reason) != waiting);
    let unplaced = (!reasons.is_empty()).then(|| {
        problem(
            ProblemKind::Unplaced,
            ["has no node", "have no node"],
            reasons.join("; "),
        )
    });
    let waits = waiting.map(|why| problem(ProblemKind::Waiting, ["cannot start"; 2], why.clone()));
    unplaced.into_iter().chain(waits).collect()
}

/// Returns a problem for each group with an allocation for which there is a reason.
fn of_groups<'a>(
    allocations: impl Iterator<Item = &'a Arc<Allocation>>,
    (kind, words): (ProblemKind, &str),
    reason_of: impl Fn(&Allocation) -> Option<String>,
) -> Vec<JobProblem> {
    let reasons = allocations.filter_map(|one| Some((&one.group, reason_of(one)?)));
    let problem = |(group, detail): (&String, String)| JobProblem {
        kind,
        group: group.clone(),
        summary: format!("{group} {words}"),
        detail,
    };
    BTreeMap::from_iter(reasons).into_iter().map(problem).collect()
}

/// Returns the problems of the groups that are frozen.
pub(super) fn of_freezes(state: &WorkState, job: &JobRecord) -> Vec<JobProblem> {
    let guarded = state
        .allocations_of_job(&job.key)
        .filter(|one| one.guarded && one.state.status == ClientStatus::Running);
    of_groups(guarded, (ProblemKind::Frozen, "is frozen"), |one| {
        state.freeze_reason(one)
    })
}

/// Returns the problems of the groups that fail over slowly. They leave the state of the job as it is.
pub(super) fn of_failover(state: &WorkState, job: &JobRecord) -> Vec<JobProblem> {
    let leased = state.allocations_of_job(&job.key).filter(|one| one.exclusive);
    of_groups(leased, (ProblemKind::SlowFailover, "fails over slowly"), |one| {
        state.slow_failover_of(one)
    })
}

/// Returns the problem of a job whose newest version could not be deployed.
pub(super) fn of_deployment(deployment: &JobDeployment, newest: &JobVersion) -> Option<JobProblem> {
    let has_failed = deployment.status == DeploymentStatus::Failed && deployment.job_version == newest.version;
    has_failed.then(|| JobProblem {
        kind: ProblemKind::DeployFailed,
        group: String::new(),
        summary: format!("the deployment of version {} has failed", newest.version),
        detail: failure_reason(deployment),
    })
}

/// Returns the reason of a failed deployment, which the scheduler has in Nomad's words.
pub(super) fn failure_reason(deployment: &JobDeployment) -> String {
    clause(&deployment.description)
        .replace("failed due to unhealthy allocations", "its replicas were unhealthy")
        .replace(
            "failed due to progress deadline",
            "its replicas did not become healthy in time",
        )
}
