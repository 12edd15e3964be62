//! The list of jobs, and what all views of jobs share.
//!
//! They read Nomad's API and not the scheduler's own records, because that API applies the permissions.

use askama::Template;
use revoada_client::nomad_answers::JobStub;
use revoada_client::{Failure, PathBuilder};
use revoada_core::declaration::FaceKind;
use serde::de::DeserializeOwned;

use crate::calls::{nomad_path, parse};
use crate::parts::{CommandChip, ListPager, PageTone, StateBadge};
use crate::paths::JobAddress;
use crate::visit::{PageView, PageVisit, ViewUpdates};

pub fn runs_jobs(visit: &PageVisit) -> bool {
    visit.request.page.dependencies.cluster_file.declaration().face().kind() == FaceKind::Nomad
}

/// Reads from Nomad's API; without a quorum, from this node's copy of the jobs.
pub async fn read_nomad<T: DeserializeOwned + Send + 'static>(
    visit: &PageVisit,
    path: PathBuilder,
) -> Result<T, Failure> {
    parse(visit.read_or_stale(path).await?.into_body()).await
}

/// Returns the state of a job, an allocation or a task in its colour.
pub fn state_badge(state: &str) -> StateBadge {
    let tone = match state {
        "running" => PageTone::Good,
        "pending" | "stopping" | "unknown" => PageTone::Warn,
        "failed" | "lost" | "unhealthy" => PageTone::Bad,
        _ => PageTone::Plain,
    };
    tone.badge(state)
}

pub fn job_badge(status: &str, is_stopped: bool) -> StateBadge {
    state_badge(if is_stopped { "stopped" } else { status })
}

struct JobRow {
    job: JobAddress,
    href: String,
    kind: String,
    state: StateBadge,
    running: u64,
    waiting: u64,
}

#[derive(Template)]
#[template(path = "jobs.html")]
struct JobsPage<'a> {
    /// The command that starts a cluster with jobs, if this one runs none.
    switch_on: Option<CommandChip>,
    filter: &'a str,
    jobs: Vec<JobRow>,
    pager: ListPager,
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    let mut page = JobsPage {
        switch_on: None,
        filter: visit.get("filter"),
        jobs: Vec::new(),
        pager: ListPager::default(),
    };
    if !runs_jobs(visit) {
        page.switch_on = Some(CommandChip::new("revoada up --api nomad"));
        return PageView::of("Jobs", "", ViewUpdates::Nodes, &page);
    }
    let all: Vec<JobStub> = read_nomad(visit, nomad_path(&["jobs"], "*")).await?;
    let wanted = page.filter.trim().to_lowercase();
    let matches = |stub: &&JobStub| {
        let words = [&*stub.id, &stub.namespace, &stub.kind, &stub.status];
        let badge = stub.stop.then_some("stopped");
        words
            .into_iter()
            .chain(badge)
            .any(|word| word.to_lowercase().contains(&wanted))
    };
    let mut stubs: Vec<&JobStub> = all.iter().filter(matches).collect();
    page.pager = ListPager::keep(&mut stubs, &visit.request.query, "/ui/jobs");
    page.jobs = stubs.into_iter().map(row).collect();
    PageView::of("Jobs", "revoada job list -A", ViewUpdates::Data, &page)
}

fn row(stub: &JobStub) -> JobRow {
    let job = JobAddress {
        name: stub.id.clone(),
        namespace: stub.namespace.clone(),
    };
    JobRow {
        href: job.link("/ui/job", &[]),
        job,
        kind: stub.kind.clone(),
        state: job_badge(&stub.status, stub.stop),
        running: stub.job_summary.total(|group| group.running),
        waiting: stub.job_summary.total(|group| group.queued + group.starting),
    }
}
