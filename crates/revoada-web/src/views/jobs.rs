//! The list of jobs, and what all views of jobs share.
//!
//! Answers stay untyped JSON, as in the commands: they are Nomad's, and a view needs few of their fields. Rejected: the
//! scheduler's own records, to which Nomad's API applies the permissions.

use askama::Template;
use revoada_client::nomad_json::{fields, items, number, text};
use revoada_client::{Failure, PathBuilder};
use revoada_core::access::{AccessRequest, AccessVerb};
use revoada_core::declaration::FaceKind;
use revoada_core::jobs::DEFAULT_NAMESPACE;
use serde_json::Value;

use crate::calls::{nomad_path, parse};
use crate::parts::{CommandChip, ListPager, PageTone, StateBadge};
use crate::query::{PageQuery, link};
use crate::text::command;
use crate::visit::{PageView, PageVisit, ViewUpdates};

/// The name and the namespace of a job.
#[derive(Clone)]
pub struct JobAddress {
    pub name: String,
    pub namespace: String,
}

impl JobAddress {
    pub fn of(query: &PageQuery) -> Self {
        let namespace = Some(query.get("namespace")).filter(|given| !given.is_empty());
        Self {
            name: query.get("name").to_owned(),
            namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned(),
        }
    }

    /// Returns its namespace; empty for the default one.
    pub fn namespace_option(&self) -> &str {
        if self.namespace == DEFAULT_NAMESPACE {
            ""
        } else {
            &self.namespace
        }
    }

    pub fn link(&self, path: &str, more: &[(&str, &str)]) -> String {
        let own = [("name", self.name.as_str()), ("namespace", self.namespace_option())];
        link(path, &[&own[..], more].concat())
    }

    /// Returns its path in Nomad's API, or that of a part.
    pub fn path(&self, part: &[&str]) -> PathBuilder {
        nomad_path(&[&["job", self.name.as_str()][..], part].concat(), &self.namespace)
    }

    pub fn command(&self, program: &str) -> String {
        command(program, &[&self.name], &[("-n", self.namespace_option())])
    }

    pub fn request(&self, verb: AccessVerb) -> AccessRequest<'_> {
        AccessRequest {
            verb,
            group: "nomad.revoada.dev",
            resource: "jobs",
            namespace: &self.namespace,
            name: &self.name,
        }
    }
}

pub fn runs_jobs(visit: &PageVisit) -> bool {
    visit.request.page.surroundings.genesis.declaration().face().kind() == FaceKind::Nomad
}

/// Reads from Nomad's API; without a quorum, from this node's copy of the jobs.
pub async fn read_nomad(visit: &PageVisit, path: PathBuilder) -> Result<Value, Failure> {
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

pub fn job_badge(job: &Value) -> StateBadge {
    state_badge(if job["Stop"] == true {
        "stopped"
    } else {
        text(&job["Status"])
    })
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
    let all = read_nomad(visit, nomad_path(&["jobs"], "*")).await?;
    let wanted = page.filter.trim().to_lowercase();
    let matches = |stub: &&Value| {
        let words = ["ID", "Namespace", "Type", "Status"].map(|field| text(&stub[field]));
        let badge = (stub["Stop"] == true).then_some("stopped");
        words
            .into_iter()
            .chain(badge)
            .any(|word| word.to_lowercase().contains(&wanted))
    };
    let mut stubs: Vec<&Value> = items(&all).iter().filter(matches).collect();
    page.pager = ListPager::keep(&mut stubs, &visit.request.query, "/ui/jobs");
    page.jobs = stubs.into_iter().map(row).collect();
    PageView::of("Jobs", "revoada job list -A", ViewUpdates::Data, &page)
}

fn row(stub: &Value) -> JobRow {
    let total = |field: &str| -> u64 {
        fields(&stub["JobSummary"]["Summary"])
            .map(|(_, group)| number(&group[field]))
            .sum()
    };
    let job = JobAddress {
        name: text(&stub["ID"]).to_owned(),
        namespace: text(&stub["Namespace"]).to_owned(),
    };
    JobRow {
        href: job.link("/ui/job", &[]),
        job,
        kind: text(&stub["Type"]).to_owned(),
        state: job_badge(stub),
        running: total("Running"),
        waiting: total("Queued") + total("Starting"),
    }
}
