//! `job status`: the state of a job, and everything that keeps a part of it from running.

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_json::{fields, items, number, text, unplaced_groups};
use revoada_core::host_port::HostAndPort;
use revoada_core::timestamp::Timestamp;
use revoada_scheduler::JobDocument;
use serde_json::{Value, json};

use super::api::{self, NamedJob, if_found, short_id};
use super::{documents, placement};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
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

pub async fn run(context: &CommandContext, named: &NamedJob) -> CommandOutcome {
    let job = named.read(context).await?;
    let summary = named.part(context, "summary").await?;
    let deployment = named.part(context, "deployment").await?;
    let evaluations = named.part(context, "evaluations").await?;
    let all = named.part(context, "allocations").await?;
    let mut allocations = Vec::new();
    for (position, stub) in api::current(&all).into_iter().enumerate() {
        let ports = match position < PORTS_READ_MAX && !api::has_ended(stub) {
            true => ports(context, named, stub).await?,
            false => Vec::new(),
        };
        allocations.push(allocation(stub, &ports));
    }
    let groups: Vec<Value> = items(&job["TaskGroups"])
        .iter()
        .map(|one| group(one, &summary, &deployment))
        .collect();
    let failed = failed_placements(&evaluations, &summary);
    let status = json!({
        "name": named.name, "namespace": named.namespace, "type": job["Type"], "status": job["Status"],
        "stopped": job["Stop"], "version": job["Version"], "groups": groups, "allocations": allocations,
        "deployment": deployment.is_object().then(|| json!({
            "id": deployment["ID"], "version": deployment["JobVersion"], "status": deployment["Status"],
            "description": deployment["StatusDescription"],
        })),
        "unplaced": placement::reasons_by_group(&failed), "exclusive": exclusive_groups(&job),
        "waiting": summary["Waiting"].as_object().cloned().unwrap_or_default(),
    });
    let state = documents::status_of(&job);
    context
        .out
        .value(&status, || render(&status, &state, &failed, context.out.device()))?;
    if documents::has_launches(&job) && !context.out.is_json() {
        note(documents::LAUNCHES);
    }
    Ok(CommandExit::Done)
}

async fn ports(context: &CommandContext, named: &NamedJob, stub: &Value) -> Result<Vec<Value>, CliError> {
    let whole = named
        .call(context, NomadRequest::get(&["allocation", text(&stub["ID"])]))
        .await;
    let whole = if_found(whole)?.unwrap_or_default();
    let port = |port: &Value| json!({"label": port["Label"], "address": port["HostIP"], "port": port["Value"], "to": port["To"]});
    Ok(items(&whole["AllocatedResources"]["Shared"]["Ports"])
        .iter()
        .map(port)
        .collect())
}

fn group(group: &Value, summary: &Value, deployment: &Value) -> Value {
    let name = text(&group["Name"]);
    let count = |field: &str| number(&summary["Summary"][name][field]);
    // A deployment keeps its count after the allocations have ended.
    let healthy = deployment["TaskGroups"][name]["HealthyAllocs"].as_u64();
    json!({
        "name": name, "count": group["Count"], "queued": count("Queued"), "starting": count("Starting"),
        "running": count("Running"), "failed": count("Failed"), "complete": count("Complete"), "lost": count("Lost"),
        "healthy": healthy.map(|healthy| healthy.min(count("Running"))),
    })
}

/// Returns the names of the groups that must not run twice.
fn exclusive_groups(job: &Value) -> Vec<String> {
    // The node has parsed the same document, so only a job of a later version can fail here.
    let job = JobDocument::parse(job.clone()).unwrap_or_default();
    let groups = job.task_groups.iter().filter(|group| job.is_exclusive(group));
    groups.map(|group| group.name.clone()).collect()
}

fn allocation(stub: &Value, ports: &[Value]) -> Value {
    let event = |event: &Value| {
        let time = Timestamp::from_ns(number(&event["Time"])).rfc3339_seconds();
        json!({"time": time, "type": event["Type"], "message": event["DisplayMessage"]})
    };
    let task = |(name, task): (&String, &Value)| {
        let events: Vec<Value> = items(&task["Events"]).iter().rev().map(event).collect();
        json!({"name": name, "state": task["State"], "failed": task["Failed"], "restarts": task["Restarts"], "events": events})
    };
    json!({
        "id": stub["ID"], "name": api::instance(stub), "group": stub["TaskGroup"], "node": stub["NodeName"],
        "version": stub["JobVersion"], "desired": stub["DesiredStatus"], "status": stub["ClientStatus"],
        "healthy": stub["DeploymentStatus"]["Healthy"], "ports": ports,
        "tasks": fields(&stub["TaskStates"]).map(task).collect::<Vec<_>>(),
    })
}

/// Returns the newest failures of the groups that still have allocations without a node.
fn failed_placements(evaluations: &Value, summary: &Value) -> Value {
    unplaced_groups(evaluations, summary)
        .map(|(group, metrics)| (group.clone(), metrics.clone()))
        .collect()
}

fn render(status: &Value, state: &str, failed: &Value, device: OutputDevice) -> String {
    let line = |text: String| printable(&text) + "\n";
    let [name, namespace, kind] = ["name", "namespace", "type"].map(|field| text(&status[field]));
    let mut head = line(format!(
        "{name} in {namespace}: {state} ({kind}, version {})",
        status["version"]
    ));
    if let deployment @ Value::Object(_) = &status["deployment"] {
        let (id, description) = (short_id(&deployment["id"]), text(&deployment["description"]));
        head += &line(format!(
            "deployment {id} of version {}: {description}",
            deployment["version"]
        ));
    }
    for group in items(&status["exclusive"]) {
        head += &line(format!(
            "group {} is exclusive: it stops when its node's lease expires",
            text(group)
        ));
    }
    if !items(&status["exclusive"]).is_empty() {
        head += WITHOUT_WATCHDOG;
    }
    let waiting = fields(&status["waiting"]).map(|(group, why)| line(format!("group {group}: {}", text(why))));
    let mut parts = vec![head, groups_table(status).render(device)];
    if !items(&status["allocations"]).is_empty() {
        parts.push(allocations_table(status).render(device));
    }
    parts.extend([placement::explain(&beyond_waiting(failed, status)), waiting.collect()]);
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

/// Returns the failures of the groups that have another reason than the one that they wait for.
fn beyond_waiting(failed: &Value, status: &Value) -> Value {
    let has_other = |(group, metrics): &(&String, &Value)| {
        let why = status["waiting"][group.as_str()].as_str();
        why.is_none()
            || fields(&metrics["DimensionExhausted"]).next().is_some()
            || fields(&metrics["ConstraintFiltered"]).any(|(constraint, _)| why != Some(constraint.as_str()))
    };
    fields(failed)
        .filter(has_other)
        .map(|(group, metrics)| (group.clone(), metrics.clone()))
        .collect()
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

fn groups_table(status: &Value) -> TextTable {
    let mut table = TextTable::new(&[
        "GROUP", "COUNT", "QUEUED", "STARTING", "RUNNING", "HEALTHY", "FAILED", "COMPLETE",
    ]);
    for group in items(&status["groups"]) {
        let counts = [
            "count", "queued", "starting", "running", "healthy", "failed", "complete",
        ];
        let counts = counts.map(|field| group[field].as_u64().map_or("-".to_owned(), |count| count.to_string()));
        table.row(std::iter::once(text(&group["name"]).into()).chain(counts.map(TableCell::from)));
    }
    table
}

fn allocations_table(status: &Value) -> TextTable {
    let mut table = TextTable::new(&["ALLOC", "GROUP", "NODE", "VERSION", "STATUS", "PORTS"]).wrapped();
    let port = |port: &Value| {
        let address = HostAndPort {
            host: text(&port["address"]),
            port: number(&port["port"]).try_into().unwrap_or_default(),
        };
        match number(&port["to"]) {
            0 => address.to_string(),
            to => format!("{address}->{to}"),
        }
    };
    for one in items(&status["allocations"]) {
        let state = match text(&one["status"]) {
            "running" if one["healthy"] == false => TableCell::styled("unhealthy", TextStyle::Bad),
            state @ ("running" | "complete") => TableCell::styled(state, TextStyle::Good),
            state @ "pending" => TableCell::styled(state, TextStyle::Warn),
            state => TableCell::styled(state, TextStyle::Bad),
        };
        table.row([
            short_id(&one["id"]).into(),
            text(&one["name"]).into(),
            text(&one["node"]).into(),
            one["version"].to_string().into(),
            state,
            items(&one["ports"])
                .iter()
                .map(port)
                .collect::<Vec<_>>()
                .join(" ")
                .into(),
        ]);
    }
    table
}

/// Returns the newest events of each task that has failed, was restarted, is unhealthy or has not started.
fn failing_tasks(status: &Value, device: OutputDevice) -> Vec<String> {
    let mut parts = Vec::new();
    for one in items(&status["allocations"]) {
        let is_failing = |task: &&Value| {
            let is_unwell = task["failed"] == true || number(&task["restarts"]) > 0 || one["healthy"] == false;
            (is_unwell || task["state"] == "pending") && !items(&task["events"]).is_empty()
        };
        for task in items(&one["tasks"]).iter().filter(is_failing) {
            let mut table = TextTable::new(&["TIME", "EVENT", "MESSAGE"]).wrapped();
            for event in items(&task["events"]).iter().take(EVENTS_SHOWN_MAX) {
                table.row(["time", "type", "message"].map(|field| text(&event[field]).into()));
            }
            let [task, name, node] = [&task["name"], &one["name"], &one["node"]].map(text);
            let heading = printable(&format!("task {task} of {name} on {node}:"));
            parts.push(format!("{heading}\n{}", table.render(device)));
        }
    }
    parts
}

#[cfg(test)]
mod tests {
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
        let port = json!({"address": "192.168.100.200", "port": 28080, "to": 8080});
        let status = json!({
            "name": "shop", "namespace": "default", "type": "service", "version": 3, "waiting": {"db": "its node is down"},
            "exclusive": ["db"],
            "groups": [group(&json!({"Name": "storefront", "Count": 1}), &Value::Null, &Value::Null)],
            "allocations": [allocation(&stub, &[port.clone(), port])],
        });
        let text = render(&status, "pending", &Value::Null, OutputDevice::PLAIN);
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
