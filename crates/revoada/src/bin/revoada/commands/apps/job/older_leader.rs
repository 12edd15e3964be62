//! Makes the report on a job from Nomad's routes, for a leader of 0.7.0, which has no reports.
//!
//! Those routes do not tell whether checks pass now, so the report has no health.

use revoada::client::job_reports::{
    AllocationReport, DeploymentReport, GroupReport, JobProblem, JobReport, PortReport, ProblemKind, ReplicaState,
    TaskEventReport, TaskReport,
};
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{
    AllocatedPort, Allocation, Deployment, Evaluation, JobGroup, JobSummary, TaskEvent, TaskState,
};
use revoada_core::host_port::HostAndPort;
use revoada_core::timestamp::Timestamp;
use revoada_scheduler::JobDocument;

use super::api::{self, NamedJob};
use crate::connect::CommandContext;
use crate::failure::CliError;

/// Reads a job, its summary, its deployment, its evaluations and its allocations.
pub async fn report(context: &CommandContext, named: &NamedJob) -> Result<JobReport, CliError> {
    let job = named.read(context).await?;
    let summary: JobSummary = named.part(context, "summary").await?;
    let deployment: Option<Deployment> = named.part(context, "deployment").await?;
    let evaluations: Vec<Evaluation> = named.part(context, "evaluations").await?;
    let with_ports = NomadRequest::get(&["job", &named.name, "allocations"]).with("resources", "true");
    let allocations: Vec<Allocation> = named.call(context, with_ports).await?;
    let spec = JobDocument::parse(job.json().clone()).unwrap_or_default();
    let exclusive = spec.task_groups.iter().filter(|group| spec.is_exclusive(group));
    let unplaced = summary.unplaced(&evaluations).into_iter();
    let mut report = JobReport {
        name: named.name.clone(),
        namespace: named.namespace.clone(),
        kind: job.kind.clone(),
        status: job.status.clone(),
        stopped: job.stop,
        version: job.version,
        groups: job
            .task_groups
            .iter()
            .map(|one| group(one, &summary, deployment.as_ref()))
            .collect(),
        allocations: api::current(&allocations).into_iter().map(allocation).collect(),
        deployment: deployment.map(|deployment| DeploymentReport {
            id: deployment.id,
            version: deployment.job_version,
            status: deployment.status,
            description: deployment.status_description,
            time: String::new(),
        }),
        unplaced: unplaced.map(|(group, failure)| (group, failure.reasons())).collect(),
        exclusive: exclusive.map(|group| group.name.clone()).collect(),
        waiting: summary.waiting,
        ..JobReport::default()
    };
    let unplaced = report
        .unplaced
        .iter()
        .filter(|(group, _)| !report.waiting.contains_key(*group));
    let unplaced = unplaced.map(|(group, reasons)| (ProblemKind::Unplaced, group, reasons.join("; ")));
    let waiting = report
        .waiting
        .iter()
        .map(|(group, why)| (ProblemKind::Waiting, group, why.clone()));
    let problems = unplaced.chain(waiting).map(|(kind, group, detail)| JobProblem {
        kind,
        group: group.clone(),
        summary: format!("{group} cannot start"),
        detail,
    });
    report.problems = problems.collect();
    Ok(report)
}

fn group(group: &JobGroup, summary: &JobSummary, deployment: Option<&Deployment>) -> GroupReport {
    let counts = summary.group(&group.name);
    let deployed = deployment.and_then(|deployment| deployment.task_groups.get(&group.name));
    GroupReport {
        name: group.name.clone(),
        count: group.count,
        desired: group.count,
        // A deployment keeps its count after the allocations have ended.
        healthy: deployed.map(|deployed| deployed.healthy_allocs.min(counts.running)),
        queued: counts.queued,
        starting: counts.starting,
        running: counts.running,
        failed: counts.failed,
        complete: counts.complete,
        lost: counts.lost,
        ..GroupReport::default()
    }
}

fn allocation(stub: &Allocation) -> AllocationReport {
    let port = |port: &AllocatedPort| PortReport {
        label: port.label.clone(),
        address: port.host_ip.clone(),
        port: port.value,
        to: port.to,
        endpoint: HostAndPort {
            host: &port.host_ip,
            port: port.value,
        }
        .to_string(),
    };
    let event = |event: &TaskEvent| TaskEventReport {
        time: Timestamp::from_ns(event.time).rfc3339_seconds(),
        kind: event.kind.clone(),
        message: event.display_message.clone(),
    };
    let task = |(name, task): (&String, &TaskState)| TaskReport {
        name: name.clone(),
        state: task.state.clone(),
        failed: task.failed,
        restarts: task.restarts,
        events: task.events.iter().rev().map(event).collect(),
        ..TaskReport::default()
    };
    AllocationReport {
        id: stub.id.clone(),
        name: stub.instance(),
        group: stub.task_group.clone(),
        node: stub.node_name.clone(),
        version: stub.job_version,
        desired: stub.desired_status.clone(),
        status: stub.client_status.clone(),
        state: match &*stub.client_status {
            "pending" => ReplicaState::Pending,
            "running" => ReplicaState::Running,
            "complete" => ReplicaState::Complete,
            "failed" => ReplicaState::Failed,
            "lost" => ReplicaState::Lost,
            _ => ReplicaState::Unknown,
        },
        healthy: stub.healthy(),
        restarts: stub.task_states.values().map(|task| task.restarts).sum(),
        ports: stub.ports().iter().map(port).collect(),
        tasks: stub.task_states.iter().map(task).collect(),
        ..AllocationReport::default()
    }
}
