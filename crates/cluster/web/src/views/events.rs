//! The events of the nodes and the jobs, the newest first.
//!
//! Rejected: a feed of changed resources among them, which would bury a failure within seconds.

use askama::Template;
use revoada_client::Failure;
use revoada_client::job_reports::JobEvent;
use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use revoada_store::admin::{ClusterEvent, ClusterEventKind, ClusterEvents};

use super::applications::{read_aside, runs_jobs};
use crate::calls::nomad_path;
use crate::parts::{ListPager, PageProse, PageTime, PageTone, StateBadge};
use crate::paths::JobAddress;
use crate::query::link;
use crate::visit::{PageView, PageVisit, ViewUpdates};

/// An event of a node or of a job.
pub struct PageEvent {
    /// The node on which it happened; empty for none.
    pub node: String,
    id: String,
    time: String,
    kind: &'static str,
    tone: PageTone,
    subject: String,
    href: String,
    detail: String,
}

impl PageEvent {
    fn of_node(event: ClusterEvent) -> Self {
        use ClusterEventKind as Kind;
        Self {
            id: event.id,
            time: event.time,
            kind: event.event.name(),
            tone: match event.event {
                Kind::NodeDown | Kind::Quarantined | Kind::LowDisk | Kind::OutOfService | Kind::ComponentExited => {
                    PageTone::Bad
                }
                Kind::NodeBack | Kind::Restored | Kind::InService => PageTone::Good,
                Kind::LeaderChanged => PageTone::Accent,
                Kind::Joined | Kind::Removed => PageTone::Plain,
            },
            subject: event.node.clone(),
            href: link("/ui/node", &[("name", &event.node)]),
            node: event.node,
            detail: event.detail,
        }
    }

    fn of_job(event: JobEvent) -> Self {
        Self {
            kind: event.event.name(),
            tone: PageTone::of(event.event.severity()),
            subject: event.qualified_job(),
            href: JobAddress::new(&event.job, &event.namespace).link("/ui/job", &[]),
            id: event.id,
            time: event.time,
            node: event.node,
            detail: event.detail,
        }
    }
}

pub struct EventRow {
    pub id: String,
    pub time: PageTime,
    pub kind: StateBadge,
    pub subject: String,
    pub href: String,
    pub detail: PageProse,
}

#[derive(Template)]
#[template(path = "events.html")]
struct EventsPage<'a> {
    filter: &'a str,
    events: Vec<EventRow>,
    pager: ListPager,
}

async fn of_nodes(visit: &PageVisit) -> Result<Vec<ClusterEvent>, Failure> {
    let ClusterEvents { items } = visit.request.calls.read("/v1/events").await?;
    Ok(items)
}

/// Reads the events of the jobs that the visitor may see. The others are shown also if this fails.
async fn of_jobs(visit: &PageVisit) -> Vec<JobEvent> {
    match runs_jobs(visit) {
        true => read_aside(visit, nomad_path(&["revoada", "events"], "*"))
            .await
            .unwrap_or_default(),
        false => Vec::new(),
    }
}

fn newest_first(of_nodes: Vec<ClusterEvent>, of_jobs: Vec<JobEvent>) -> Vec<PageEvent> {
    let mut events: Vec<PageEvent> = of_nodes.into_iter().map(PageEvent::of_node).collect();
    events.extend(of_jobs.into_iter().map(PageEvent::of_job));
    events.sort_by(|one, other| one.time.cmp(&other.time));
    events.reverse();
    events
}

/// Reads the events for the side of another view, without repetitions. Somebody who may not read those of the nodes sees none
/// of them, and is not recorded as refused.
pub async fn read_if_allowed(visit: &PageVisit) -> Vec<PageEvent> {
    let permission = AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::NODES);
    let of_nodes = async {
        match &visit.request.standing {
            Ok(standing) if !standing.allows(&permission) => Vec::new(),
            _ => of_nodes(visit).await.unwrap_or_default(),
        }
    };
    let (of_nodes, of_jobs) = tokio::join!(of_nodes, of_jobs(visit));
    let mut events = newest_first(of_nodes, of_jobs);
    events.dedup_by(|one, other| (one.kind, &one.subject, &one.node) == (other.kind, &other.subject, &other.node));
    events
}

pub fn rows<'a>(visit: &PageVisit, events: impl Iterator<Item = &'a PageEvent>) -> Vec<EventRow> {
    let row = |event: &PageEvent| EventRow {
        id: blake3::hash(event.id.as_bytes()).to_hex()[..12].to_owned(),
        time: visit.time(&event.time),
        kind: event.tone.badge(event.kind),
        subject: event.subject.clone(),
        href: event.href.clone(),
        detail: PageProse::new(&event.detail),
    };
    events.map(row).collect()
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    let (of_nodes, of_jobs) = tokio::join!(of_nodes(visit), of_jobs(visit));
    let (mut events, filter) = (newest_first(of_nodes?, of_jobs), visit.get("filter"));
    let wanted = filter.trim().to_lowercase();
    events.retain(|event| {
        let words = [event.kind, &event.subject, &event.node, &event.detail];
        words.iter().any(|word| word.to_lowercase().contains(&wanted))
    });
    let page = EventsPage {
        filter,
        pager: ListPager::keep(&mut events, &visit.request.query, "/ui/events"),
        events: rows(visit, events.iter()),
    };
    PageView::of("Events", "revoada events", ViewUpdates::Nodes, &page)
}
