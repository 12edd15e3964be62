//! The problems of the cluster, each with its remedy, in the words of `status` and `health`.
//!
//! Rejected: checks of the page's own, which would disagree with the commands sooner or later.

use askama::Template;
use askama::filters::HtmlSafe;
use revoada_client::Failure;
use revoada_client::job_reports::{JobProblem, JobReport, ProblemKind};
use revoada_core::roles::MemberLiveness;
use revoada_store::HealthCheck;
use revoada_store::admin::{HealthReport, NodeStatus, QuorumState};

use crate::limits::SUMMARY_ITEMS_MAX;
use crate::parts::{PageProse, PageTime};
use crate::paths::JobAddress;
use crate::text::{listed, sentence};
use crate::visit::PageVisit;

pub struct PageProblem {
    title: String,
    /// The view of its subject, unless that is the present one.
    href: Option<String>,
    since: PageTime,
    remedy: PageProse,
}

impl PageProblem {
    pub fn new(title: &str, remedy: &str) -> Self {
        Self {
            title: title.to_owned(),
            href: None,
            since: PageTime::default(),
            remedy: PageProse::new(remedy),
        }
    }

    /// Returns a problem of a job, for the job's own view.
    pub fn of_job(problem: &JobProblem) -> Self {
        let remedy = match problem.kind {
            // Its reason ends in the command that helps.
            ProblemKind::Waiting | ProblemKind::SlowFailover | ProblemKind::Frozen => {
                return Self::new(&problem.summary, &problem.detail);
            }
            ProblemKind::Unplaced => "It starts as soon as a node fits.",
            ProblemKind::Unreachable => "Check that machine.",
            ProblemKind::DeployFailed => "Deploy a corrected version, or roll back.",
            _ => "Read its log, and roll back if a new version is the cause.",
        };
        match &*problem.detail {
            "" => Self::new(&problem.summary, remedy),
            detail => Self::new(&problem.summary, &format!("{} {remedy}", sentence(detail))),
        }
    }
}

/// The first problems, and the number of all.
#[derive(Template)]
#[template(path = "problems.html")]
pub struct ProblemList {
    shown: Vec<PageProblem>,
    pub count: u64,
    omitted: usize,
}

impl HtmlSafe for ProblemList {}

impl ProblemList {
    pub fn of(mut shown: Vec<PageProblem>) -> Self {
        let count = shown.len();
        shown.truncate(SUMMARY_ITEMS_MAX);
        Self {
            omitted: count - shown.len(),
            count: count as u64,
            shown,
        }
    }
}

pub fn of_node(visit: &PageVisit, node: &NodeStatus) -> Vec<PageProblem> {
    let problem = |state: &str, since: &str, remedy: &str| PageProblem {
        since: visit.time(since),
        ..PageProblem::new(&format!("{} is {state}", node.name), remedy)
    };
    let down = node
        .down
        .iter()
        .map(|down| problem("down", &down.since, &sentence(&down.remedy)));
    let held = node.quarantine.iter();
    let held = held.map(|held| problem("quarantined", &held.since, &format!("{}: {}", held.reason, held.remedy)));
    down.chain(held).collect()
}

fn of_application(job: &JobReport) -> impl Iterator<Item = PageProblem> {
    job.problems.iter().map(|problem| PageProblem {
        title: format!("{}: {}", job.qualified_name(), problem.summary),
        href: Some(JobAddress::new(&job.name, &job.namespace).link("/ui/job", &[])),
        ..PageProblem::of_job(problem)
    })
}

/// Lists the problems by the health checks or, without those, by the warnings of the status; and then those of the
/// applications.
pub fn of_cluster(
    visit: &PageVisit,
    health: Option<Result<&HealthReport, &Failure>>,
    applications: Option<&Result<Vec<JobReport>, Failure>>,
) -> ProblemList {
    let status = &visit.status;
    let mut problems: Vec<PageProblem> = quorum(visit).into_iter().collect();
    if let Some(Err(failure)) = health {
        problems.push(PageProblem::new(
            "The health checks did not run",
            &sentence(&failure.message),
        ));
    }
    let checks = health
        .and_then(Result::ok)
        .map_or(&status.warnings, |health| &health.checks);
    let failed = checks.iter().filter(|check| !check.ok || check.is_warning());
    problems.extend(failed.filter_map(|check| of_check(visit, check)));
    problems.extend(status.nodes.iter().flat_map(|node| of_node(visit, node)));
    let silent = status
        .untrusted
        .iter()
        .filter(|node| node.membership == MemberLiveness::Dead);
    problems.extend(silent.map(|node| {
        let remedy = format!("Start it, or run `revoada remove {}` if it will not return.", node.name);
        PageProblem::new(&format!("{} is down", node.name), &remedy)
    }));
    if status.cluster.upgrade.is_some() {
        let remedy =
            "`revoada upgrade status` shows what it is waiting for, and `revoada upgrade finish` completes it.";
        problems.push(PageProblem::new("An upgrade is not finished", remedy));
    }
    match applications {
        Some(Ok(applications)) => problems.extend(applications.iter().flat_map(of_application)),
        Some(Err(failure)) if visit.has_quorum() => problems.push(PageProblem::new(
            "The state of the applications is unknown",
            &sentence(&failure.message),
        )),
        _ => {}
    }
    ProblemList::of(problems)
}

fn quorum(visit: &PageVisit) -> Option<PageProblem> {
    let nodes = visit.status.nodes.iter();
    let down = nodes.filter(|node| node.voter && node.membership != MemberLiveness::Alive);
    let down = match listed(&down.map(|node| node.name.clone()).collect::<Vec<_>>()) {
        names if names.is_empty() => "the voters that are down".to_owned(),
        names => names,
    };
    match visit.status.cluster.state {
        QuorumState::Formed => None,
        QuorumState::Forming => Some(PageProblem::new(
            "The cluster is not bootstrapped yet",
            "Start the initial members, and check that they can reach each other.",
        )),
        QuorumState::NoQuorum => Some(PageProblem::new(
            "Nothing can be written",
            &format!("Start {down}. If a majority of the voters is permanently down, see `revoada recover --help`."),
        )),
    }
}

/// Returns none for a check that another problem covers.
fn of_check(visit: &PageVisit, check: &HealthCheck) -> Option<PageProblem> {
    let (nodes, detail) = (&visit.status.nodes, &check.detail);
    let is_unexplained = |node: &NodeStatus| node.membership != MemberLiveness::Alive && node.down.is_none();
    match check.name.as_str() {
        "state" => None,
        "redundancy" => visit.has_quorum().then(|| {
            let remedy = format!("{detail}. Start the nodes that are down, or add one with `revoada join`.");
            PageProblem::new("Voters are missing", &remedy)
        }),
        "nodes" => nodes.iter().any(is_unexplained).then(|| {
            let remedy = format!("{detail}. Check their machines and the network.");
            PageProblem::new("Nodes are not responding", &remedy)
        }),
        "content" => Some(PageProblem::new("Files or images have no copy", detail)),
        "shape" => Some(PageProblem::new("The desired topology is not met", detail)),
        name if detail.starts_with("since ") && nodes.iter().any(|node| node.name == name) => None,
        name => Some(PageProblem::new(&format!("The check “{name}” is failing"), detail)),
    }
}
