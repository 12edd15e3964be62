//! One job: its groups, its allocations with their tasks, and everything that keeps a part of it from running.
//!
//! Rejected: a view for each allocation, which puts one more click before its log.

use std::cmp::Reverse;

use askama::Template;
use revoada_client::Failure;
use revoada_client::nomad_answers::{Allocation, Deployment, Evaluation, Job, JobSummary};
use revoada_core::text::counted;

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
    let job: Job = read_nomad(visit, address.path(&[])).await?;
    let (summary, deployment, evaluations, all) = tokio::try_join!(
        read_nomad::<JobSummary>(visit, address.path(&["summary"])),
        read_nomad::<Option<Deployment>>(visit, address.path(&["deployment"])),
        read_nomad::<Vec<Evaluation>>(visit, address.path(&["evaluations"])),
        read_nomad::<Vec<Allocation>>(visit, address.path(&["allocations"])),
    )?;
    let mut stubs: Vec<&Allocation> = all.iter().collect();
    stubs.sort_by_key(|&stub| {
        (
            stub.has_ended().then_some(Reverse(stub.create_index)),
            stub.name.len(),
            &stub.name,
        )
    });
    let actions = if job.stop {
        Vec::new()
    } else {
        vec![
            PageAction::RestartJob(address.clone()),
            PageAction::StopJob(address.clone()),
        ]
    };
    let page = JobPage {
        state: job_badge(&job.status, job.stop),
        facts: facts(&job, &summary, deployment),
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

fn facts(job: &Job, summary: &JobSummary, deployment: Option<Deployment>) -> Vec<(String, String)> {
    let known = [
        ("Namespace", job.namespace.clone()),
        ("Type", job.kind.clone()),
        ("Version", job.version.to_string()),
        ("Deployment", deployment.unwrap_or_default().status_description),
    ];
    let known = known.into_iter().filter(|(_, value)| !value.is_empty());
    let groups = job.task_groups.iter().map(|group| {
        let counts = summary.group(&group.name);
        let counts = [
            ("running", counts.running),
            ("starting", counts.starting),
            ("queued", counts.queued),
            ("failed", counts.failed),
            ("lost", counts.lost),
            ("complete", counts.complete),
        ];
        let counts = counts.iter().filter(|(state, count)| *count > 0 || *state == "running");
        let counts: Vec<String> = counts.map(|(state, count)| format!("{count} {state}")).collect();
        (format!("Group {}", group.name), counts.join(", "))
    });
    known
        .map(|(name, value)| (name.to_owned(), value))
        .chain(groups)
        .collect()
}

/// Returns the reasons why groups wait, or have no node.
fn problems(summary: &JobSummary, evaluations: &[Evaluation]) -> Vec<PageProblem> {
    let waiting = summary.waiting.iter();
    let waiting = waiting.map(|(group, why)| PageProblem::new(&format!("The group {group} is waiting"), why));
    let unplaced = summary.unplaced(evaluations).into_iter().map(|(group, metrics)| {
        let reasons = metrics.reasons();
        PageProblem::new(&format!("The group {group} cannot be placed"), &reasons.join("; "))
    });
    waiting.chain(unplaced).collect()
}

fn allocation(visit: &PageVisit, job: &JobAddress, stub: &Allocation) -> AllocationRow {
    let (id, name, node) = (&*stub.id, &*stub.name, &*stub.node_name);
    let state = match &*stub.client_status {
        "running" if !stub.is_desired() => "stopping",
        "running" if stub.healthy() == Some(false) => "unhealthy",
        state => state,
    };
    let tasks = stub.task_states.iter().map(|(task, seen)| {
        let restarts = seen.restarts;
        let event = seen.events.last().filter(|_| !seen.is_running());
        let event = event.map(|event| cut(&event.display_message, SENTENCE_CHARS_MAX));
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
        created: PageTime::at(stub.create_time / 1_000_000, visit.now_ms),
        tasks: tasks.collect(),
        restart: restart.filter(|action| matches!(state, "running" | "unhealthy") && action.obstacle(visit).is_none()),
    }
}
