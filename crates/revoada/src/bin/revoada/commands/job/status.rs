//! `job status`: the state of a job, and everything that keeps a part of it from running.

use std::collections::{BTreeMap, BTreeSet};

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{
    AllocatedPort, Allocation, Deployment, Evaluation, FailedPlacements, Job, JobGroup, JobSummary, TaskEvent,
    TaskState, Whole,
};
use revoada_core::host_port::HostAndPort;
use revoada_core::timestamp::Timestamp;
use revoada_scheduler::{JobDocument, KEPT_FILES_EVENT};
use serde::Serialize;
use serde_json::Value;

use super::api::{self, NamedJob, if_found, short_id};
use super::{documents, placement};
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable, note, printable};

/// The most allocations whose ports are read one by one.
const PORTS_READ_MAX: usize = 100;
/// The most failing tasks whose events are shown, and the events of each.
const TASKS_SHOWN_MAX: usize = 5;
const EVENTS_SHOWN_MAX: usize = 4;
/// The cases in which a lease alone does not keep work from running twice.
const WITHOUT_WATCHDOG: &str = "\
without a `watchdog` on its node, a task can still run twice if it survives
SIGKILL, or if the node's process and the task's supervisor both die
";

/// The result, as `-o json` prints it.
#[derive(Default, Serialize)]
struct JobStatus {
    name: String,
    namespace: String,
    #[serde(rename = "type")]
    kind: String,
    status: String,
    stopped: bool,
    version: u64,
    groups: Vec<GroupStatus>,
    allocations: Vec<AllocationStatus>,
    deployment: Option<DeploymentStatus>,
    unplaced: Value,
    exclusive: Vec<String>,
    waiting: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct DeploymentStatus {
    id: String,
    version: u64,
    status: String,
    description: String,
}

#[derive(Serialize)]
struct GroupStatus {
    name: String,
    count: u64,
    queued: u64,
    starting: u64,
    running: u64,
    failed: u64,
    complete: u64,
    lost: u64,
    healthy: Option<u64>,
}

#[derive(Serialize)]
struct AllocationStatus {
    id: String,
    name: String,
    group: String,
    node: String,
    version: u64,
    desired: String,
    status: String,
    healthy: Option<bool>,
    ports: Vec<PortStatus>,
    tasks: Vec<TaskStatus>,
}

#[derive(Serialize)]
struct PortStatus {
    label: String,
    address: String,
    port: u16,
    to: u16,
}

#[derive(Serialize)]
struct TaskStatus {
    name: String,
    state: String,
    failed: bool,
    restarts: u64,
    /// Newest first.
    events: Vec<EventStatus>,
}

#[derive(Serialize)]
struct EventStatus {
    time: String,
    #[serde(rename = "type")]
    kind: String,
    message: String,
}

pub async fn run(context: &CommandContext, named: &NamedJob) -> CommandOutcome {
    let job = named.read(context).await?;
    let summary: JobSummary = named.part(context, "summary").await?;
    let deployment: Option<Deployment> = named.part(context, "deployment").await?;
    let evaluations: Vec<Evaluation> = named.part(context, "evaluations").await?;
    let all = named.allocations(context).await?;
    let mut allocations = Vec::new();
    for (position, stub) in api::current(&all).into_iter().enumerate() {
        let mut whole: Option<Allocation> = None;
        if position < PORTS_READ_MAX && !stub.has_ended() {
            whole = if_found(named.call(context, NomadRequest::get(&["allocation", &stub.id])).await)?;
        }
        allocations.push(allocation(stub, whole.unwrap_or_default().ports()));
    }
    let groups = job.task_groups.iter();
    let failed = summary.unplaced(&evaluations);
    let status = JobStatus {
        name: named.name.clone(),
        namespace: named.namespace.clone(),
        kind: job.kind.clone(),
        status: job.status.clone(),
        stopped: job.stop,
        version: job.version,
        groups: groups.map(|one| group(one, &summary, deployment.as_ref())).collect(),
        allocations,
        deployment: deployment.map(|deployment| DeploymentStatus {
            id: deployment.id,
            version: deployment.job_version,
            status: deployment.status,
            description: deployment.status_description,
        }),
        unplaced: placement::reasons_by_group(&failed),
        exclusive: exclusive_groups(&job),
        waiting: summary.waiting,
    };
    context
        .out
        .value(&status, || render(&status, &failed, context.out.device()))?;
    if job.has_launches() && !context.out.is_json() {
        note(documents::LAUNCHES);
        if let Some(obstacle) = job.json()["StatusDescription"].as_str().filter(|text| !text.is_empty()) {
            context.out.warn(&printable(obstacle));
        }
    }
    Ok(CommandExit::Done)
}

fn group(group: &JobGroup, summary: &JobSummary, deployment: Option<&Deployment>) -> GroupStatus {
    let counts = summary.group(&group.name);
    let deployed = deployment.and_then(|deployment| deployment.task_groups.get(&group.name));
    GroupStatus {
        name: group.name.clone(),
        count: group.count,
        queued: counts.queued,
        starting: counts.starting,
        running: counts.running,
        failed: counts.failed,
        complete: counts.complete,
        lost: counts.lost,
        // A deployment keeps its count after the allocations have ended.
        healthy: deployed.map(|deployed| deployed.healthy_allocs.min(counts.running)),
    }
}

/// Returns the names of the groups that must not run twice.
fn exclusive_groups(job: &Whole<Job>) -> Vec<String> {
    // The node has parsed the same document, so only a job of a later version can fail here.
    let job = JobDocument::parse(job.json().clone()).unwrap_or_default();
    let groups = job.task_groups.iter().filter(|group| job.is_exclusive(group));
    groups.map(|group| group.name.clone()).collect()
}

fn allocation(stub: &Allocation, ports: &[AllocatedPort]) -> AllocationStatus {
    let port = |port: &AllocatedPort| PortStatus {
        label: port.label.clone(),
        address: port.host_ip.clone(),
        port: port.value,
        to: port.to,
    };
    let event = |event: &TaskEvent| EventStatus {
        time: Timestamp::from_ns(event.time).rfc3339_seconds(),
        kind: event.kind.clone(),
        message: event.display_message.clone(),
    };
    let task = |(name, task): (&String, &TaskState)| TaskStatus {
        name: name.clone(),
        state: task.state.clone(),
        failed: task.failed,
        restarts: task.restarts,
        events: task.events.iter().rev().map(event).collect(),
    };
    AllocationStatus {
        id: stub.id.clone(),
        name: stub.instance(),
        group: stub.task_group.clone(),
        node: stub.node_name.clone(),
        version: stub.job_version,
        desired: stub.desired_status.clone(),
        status: stub.client_status.clone(),
        healthy: stub.healthy(),
        ports: ports.iter().map(port).collect(),
        tasks: stub.task_states.iter().map(task).collect(),
    }
}

fn render(status: &JobStatus, failed: &FailedPlacements, device: OutputDevice) -> String {
    let line = |text: String| printable(&text) + "\n";
    let JobStatus {
        name,
        namespace,
        kind,
        version,
        ..
    } = status;
    let state = documents::status_text(&status.status, status.stopped);
    let mut head = line(format!("{name} in {namespace}: {state} ({kind}, version {version})"));
    if let Some(deployment) = &status.deployment {
        let (id, version) = (short_id(&deployment.id), deployment.version);
        head += &line(format!(
            "deployment {id} of version {version}: {}",
            deployment.description
        ));
    }
    for group in &status.exclusive {
        head += &line(format!(
            "group {group} is exclusive: it stops when its node's lease expires"
        ));
    }
    if !status.exclusive.is_empty() {
        head += WITHOUT_WATCHDOG;
    }
    let waiting = status
        .waiting
        .iter()
        .map(|(group, why)| line(format!("group {group}: {why}")));
    let mut parts = vec![head, groups_table(status).render(device)];
    if !status.allocations.is_empty() {
        parts.push(allocations_table(status).render(device));
    }
    parts.extend([placement::explain(&beyond_waiting(failed, status)), waiting.collect()]);
    parts.push(kept_files(status));
    let mut failing = failing_tasks(status, device);
    if !failing.is_empty() {
        let more = failing.len().saturating_sub(TASKS_SHOWN_MAX);
        failing.truncate(TASKS_SHOWN_MAX);
        failing.push(advice(name, namespace, more));
    }
    parts.extend(failing);
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// Returns a line for each volume in which a task has found files that differ from those of the job.
fn kept_files(status: &JobStatus) -> String {
    let mut lines = BTreeSet::new();
    for one in &status.allocations {
        let events = one.tasks.iter().flat_map(|task| &task.events);
        let kept = events.filter(|event| event.message.starts_with(KEPT_FILES_EVENT));
        lines.extend(kept.map(|event| printable(&format!("group {}: {}", one.group, event.message)) + "\n"));
    }
    lines.into_iter().collect()
}

/// Returns the failures of the groups that have another reason than the one that they wait for.
fn beyond_waiting(failed: &FailedPlacements, status: &JobStatus) -> FailedPlacements {
    let mut failed = failed.clone();
    failed.retain(|group, failure| {
        status.waiting.get(group).is_none_or(|why| {
            !failure.dimension_exhausted.is_empty() || failure.constraint_filtered.keys().any(|other| other != why)
        })
    });
    failed
}

/// Returns the lines after the failing tasks, of which `more` are not shown.
fn advice(name: &str, namespace: &str, more: usize) -> String {
    let job = NamedJob::new(name, Some(namespace)).as_arguments();
    let logs = printable(&format!("`revoada logs job/{job}` prints the output of the tasks"));
    match more {
        0 => format!("{logs}\n"),
        _ => format!("-o json shows the events of the other failing tasks ({more})\n{logs}\n"),
    }
}

fn groups_table(status: &JobStatus) -> TextTable {
    let mut table = TextTable::new(&[
        "GROUP", "COUNT", "QUEUED", "STARTING", "RUNNING", "HEALTHY", "FAILED", "COMPLETE",
    ]);
    for group in &status.groups {
        let healthy = group.healthy.map_or("-".to_owned(), |count| count.to_string());
        let cells = [
            group.name.clone(),
            group.count.to_string(),
            group.queued.to_string(),
            group.starting.to_string(),
            group.running.to_string(),
            healthy,
            group.failed.to_string(),
            group.complete.to_string(),
        ];
        table.row(cells.map(TableCell::from));
    }
    table
}

fn allocations_table(status: &JobStatus) -> TextTable {
    let mut table = TextTable::new(&["ALLOC", "GROUP", "NODE", "VERSION", "STATUS", "PORTS"]).wrapped();
    let port = |port: &PortStatus| {
        let address = HostAndPort {
            host: &port.address,
            port: port.port,
        };
        match port.to {
            0 => address.to_string(),
            to => format!("{address}->{to}"),
        }
    };
    for one in &status.allocations {
        let state = match &*one.status {
            "running" if one.healthy == Some(false) => TableCell::styled("unhealthy", TextStyle::Bad),
            state @ ("running" | "complete") => TableCell::styled(state, TextStyle::Good),
            state @ "pending" => TableCell::styled(state, TextStyle::Warn),
            state => TableCell::styled(state, TextStyle::Bad),
        };
        table.row([
            short_id(&one.id).into(),
            one.name.as_str().into(),
            one.node.as_str().into(),
            one.version.to_string().into(),
            state,
            one.ports.iter().map(port).collect::<Vec<_>>().join(" ").into(),
        ]);
    }
    table
}

/// Returns the newest events of each task that has failed, was restarted, is unhealthy or has not started.
fn failing_tasks(status: &JobStatus, device: OutputDevice) -> Vec<String> {
    let mut parts = Vec::new();
    for one in &status.allocations {
        let is_failing = |task: &&TaskStatus| {
            let is_unwell = task.failed || task.restarts > 0 || one.healthy == Some(false);
            (is_unwell || task.state == "pending") && !task.events.is_empty()
        };
        for task in one.tasks.iter().filter(is_failing) {
            let mut table = TextTable::new(&["TIME", "EVENT", "MESSAGE"]).wrapped();
            for event in task.events.iter().take(EVENTS_SHOWN_MAX) {
                table.row([&event.time, &event.kind, &event.message].map(|cell| cell.as_str().into()));
            }
            let heading = printable(&format!("task {} of {} on {}:", task.name, one.name, one.node));
            parts.push(format!("{heading}\n{}", table.render(device)));
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn the_status_of_a_failing_job_fits_a_terminal_and_has_its_newest_event_first() {
        let events = json!([
            {"Type": "Received", "Time": 1, "DisplayMessage": "Task received by client"},
            {"Type": "Driver Failure", "Time": 2, "DisplayMessage": "cannot pull the image: ".repeat(5)},
        ]);
        let stub = json!({
            "ID": "0123abcd-0000", "Name": "shop.storefront[0]", "TaskGroup": "storefront", "NodeName": "node-1",
            "JobVersion": 3, "ClientStatus": "pending", "TaskStates": {"web": {"State": "pending", "Events": events}},
        });
        let port = json!({"HostIP": "192.168.100.200", "Value": 28080, "To": 8080});
        let ports: Vec<AllocatedPort> = serde_json::from_value(json!([port, port])).unwrap();
        let storefront = serde_json::from_value(json!({"Name": "storefront", "Count": 1})).unwrap();
        let status = JobStatus {
            name: "shop".to_owned(),
            waiting: [("db".to_owned(), "its node is down".to_owned())].into(),
            exclusive: vec!["db".to_owned()],
            groups: vec![group(&storefront, &JobSummary::default(), None)],
            allocations: vec![allocation(&serde_json::from_value(stub).unwrap(), &ports)],
            ..JobStatus::default()
        };
        let text = render(&status, &FailedPlacements::new(), OutputDevice::PLAIN);
        assert_fits(&text);
        assert!(
            text.contains("192.168.100.200:28080->8080") && text.contains("group db: its node is down"),
            "{text}"
        );
        assert!(
            text.find("Driver Failure").unwrap() < text.find("Received").unwrap(),
            "{text}"
        );
    }
}
