//! One job: its groups, its allocations with their tasks, and everything that keeps a part of it from running.
//!
//! Rejected: a view for each allocation, which puts one more click before its log.

use std::cmp::Reverse;

use askama::Template;
use revoada_client::Failure;
use revoada_client::nomad_json::{fields, items, number, placement_failures, text, unplaced_groups};
use revoada_core::text::counted;
use serde_json::Value;

use super::jobs::{job_badge, read_nomad, state_badge};
use super::problems::{PageProblem, ProblemList};
use crate::actions::{ActionList, PageAction};
use crate::limits::SENTENCE_CHARS_MAX;
use crate::parts::{ListPager, PageTime, StateBadge};
use crate::paths::JobAddress;
use crate::query::link;
use crate::text::cut;
use crate::visit::{PageView, PageVisit, ViewUpdates};

struct TaskRow {
    name: String,
    log: String,
    /// Its restarts, and its last event if it is not simply running.
    remark: String,
}

struct AllocationRow {
    id: String,
    name: String,
    node: String,
    node_href: String,
    state: StateBadge,
    created: PageTime,
    tasks: Vec<TaskRow>,
    restart: Option<PageAction>,
}

#[derive(Template)]
#[template(path = "job.html")]
struct JobPage {
    state: StateBadge,
    facts: Vec<(String, String)>,
    problems: ProblemList,
    allocations: Vec<AllocationRow>,
    pager: ListPager,
    actions: ActionList,
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    let address = JobAddress::of(&visit.request.query);
    // On its own, so that a refusal is one line of the audit log.
    let job = read_nomad(visit, address.path(&[])).await?;
    let (summary, deployment, evaluations, all) = tokio::try_join!(
        read_nomad(visit, address.path(&["summary"])),
        read_nomad(visit, address.path(&["deployment"])),
        read_nomad(visit, address.path(&["evaluations"])),
        read_nomad(visit, address.path(&["allocations"])),
    )?;
    let mut stubs: Vec<&Value> = items(&all).iter().collect();
    stubs.sort_by_key(|stub| {
        let has_ended = !matches!(text(&stub["ClientStatus"]), "pending" | "running");
        let name = text(&stub["Name"]);
        (
            has_ended.then(|| Reverse(number(&stub["CreateIndex"]))),
            name.len(),
            name.to_owned(),
        )
    });
    let actions = match job["Stop"] == true {
        true => Vec::new(),
        false => vec![
            PageAction::RestartJob(address.clone()),
            PageAction::StopJob(address.clone()),
        ],
    };
    let page = JobPage {
        state: job_badge(&job),
        facts: facts(&job, &summary, &deployment),
        problems: ProblemList::of(problems(&summary, &evaluations)),
        pager: ListPager::keep(&mut stubs, &visit.request.query, "/ui/job"),
        allocations: stubs
            .into_iter()
            .map(|stub| allocation(visit, &address, stub))
            .collect(),
        actions: ActionList::of(visit, &actions),
    };
    PageView::of(
        &address.name,
        &address.command("revoada job status"),
        ViewUpdates::Data,
        &page,
    )
}

fn facts(job: &Value, summary: &Value, deployment: &Value) -> Vec<(String, String)> {
    let known = [
        ("Namespace", text(&job["Namespace"]).to_owned()),
        ("Type", text(&job["Type"]).to_owned()),
        ("Version", number(&job["Version"]).to_string()),
        ("Deployment", text(&deployment["StatusDescription"]).to_owned()),
    ];
    let known = known.into_iter().filter(|(_, value)| !value.is_empty());
    let groups = items(&job["TaskGroups"]).iter().map(|group| {
        let name = text(&group["Name"]);
        let counts = ["Running", "Starting", "Queued", "Failed", "Lost", "Complete"]
            .map(|state| (state, number(&summary["Summary"][name][state])));
        let counts = counts.iter().filter(|(state, count)| *count > 0 || *state == "Running");
        let counts: Vec<String> = counts
            .map(|(state, count)| format!("{count} {}", state.to_lowercase()))
            .collect();
        (format!("Group {name}"), counts.join(", "))
    });
    known
        .map(|(name, value)| (name.to_owned(), value))
        .chain(groups)
        .collect()
}

/// Returns the reasons why groups wait, or have no node.
fn problems(summary: &Value, evaluations: &Value) -> Vec<PageProblem> {
    let waiting = fields(&summary["Waiting"]);
    let waiting = waiting.map(|(group, why)| PageProblem::new(&format!("The group {group} is waiting"), text(why)));
    let unplaced = unplaced_groups(evaluations, summary).map(|(group, metrics)| {
        let reasons = placement_failures(metrics);
        PageProblem::new(&format!("The group {group} cannot be placed"), &reasons.join("; "))
    });
    waiting.chain(unplaced).collect()
}

fn allocation(visit: &PageVisit, job: &JobAddress, stub: &Value) -> AllocationRow {
    let [id, name, node] = ["ID", "Name", "NodeName"].map(|field| text(&stub[field]));
    let state = match text(&stub["ClientStatus"]) {
        "running" if stub["DesiredStatus"] != "run" => "stopping",
        "running" if stub["DeploymentStatus"]["Healthy"] == false => "unhealthy",
        state => state,
    };
    let tasks = fields(&stub["TaskStates"]).map(|(task, seen)| {
        let restarts = number(&seen["Restarts"]);
        let event = items(&seen["Events"]).last().filter(|_| seen["State"] != "running");
        let event = event.map(|event| cut(text(&event["DisplayMessage"]), SENTENCE_CHARS_MAX));
        let remarks: Vec<String> = (restarts > 0)
            .then(|| counted(restarts, "restart", "restarts"))
            .into_iter()
            .chain(event)
            .collect();
        TaskRow {
            name: task.clone(),
            log: job.link("/ui/log", &[("allocation", id), ("task", task)]),
            remark: remarks.join("; "),
        }
    });
    let restart = Some(PageAction::RestartAllocation(job.clone(), id.to_owned()));
    AllocationRow {
        id: id.get(..8).unwrap_or(id).to_owned(),
        name: name.strip_prefix(&format!("{}.", job.name)).unwrap_or(name).to_owned(),
        node: node.to_owned(),
        node_href: link("/ui/node", &[("name", node)]),
        state: state_badge(state),
        created: PageTime::at(number(&stub["CreateTime"]) / 1_000_000, visit.now_ms),
        tasks: tasks.collect(),
        restart: restart.filter(|action| matches!(state, "running" | "unhealthy") && action.obstacle(visit).is_none()),
    }
}
