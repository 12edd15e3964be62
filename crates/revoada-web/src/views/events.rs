//! The events of the nodes, the newest first.
//!
//! Rejected: a feed of changed resources among them, which would bury a failure within seconds.

use askama::Template;
use revoada_client::Failure;
use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use revoada_store::admin::{ClusterEvent, ClusterEventKind, ClusterEvents};

use crate::parts::{ListPager, PageProse, PageTime, PageTone, StateBadge};
use crate::query::link;
use crate::visit::{PageView, PageVisit, ViewUpdates};

pub struct EventRow {
    pub id: String,
    pub time: PageTime,
    pub kind: StateBadge,
    pub node: String,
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

/// Reads the events, the newest first.
async fn read(visit: &PageVisit) -> Result<Vec<ClusterEvent>, Failure> {
    let ClusterEvents { mut items } = visit.request.calls.read("/v1/events").await?;
    items.reverse();
    Ok(items)
}

/// Reads the events for the side of another view. Somebody who may not read them sees none, and is not recorded as refused.
pub async fn read_if_allowed(visit: &PageVisit) -> Vec<ClusterEvent> {
    let permission = AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::NODES);
    match &visit.request.standing {
        Ok(standing) if !standing.allows(&permission) => Vec::new(),
        _ => read(visit).await.unwrap_or_default(),
    }
}

pub fn rows<'a>(visit: &PageVisit, events: impl Iterator<Item = &'a ClusterEvent>) -> Vec<EventRow> {
    use ClusterEventKind as Kind;
    let row = |event: &ClusterEvent| {
        let tone = match event.event {
            Kind::NodeDown | Kind::Quarantined | Kind::LowDisk | Kind::OutOfService => PageTone::Bad,
            Kind::NodeBack | Kind::Restored | Kind::InService => PageTone::Good,
            Kind::LeaderChanged => PageTone::Accent,
            Kind::Joined | Kind::Removed => PageTone::Plain,
        };
        EventRow {
            id: blake3::hash(event.id.as_bytes()).to_hex()[..12].to_owned(),
            time: visit.time(&event.time),
            kind: tone.badge(event.event.name()),
            node: event.node.clone(),
            href: link("/ui/node", &[("name", &event.node)]),
            detail: PageProse::new(&event.detail),
        }
    };
    events.map(row).collect()
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    let (mut events, filter) = (read(visit).await?, visit.get("filter"));
    let wanted = filter.trim().to_lowercase();
    events.retain(|event| {
        let words = [event.event.name(), event.node.as_str(), event.detail.as_str()];
        words.iter().any(|word| word.to_lowercase().contains(&wanted))
    });
    let page = EventsPage {
        filter,
        pager: ListPager::keep(&mut events, &visit.request.query, "/ui/events"),
        events: rows(visit, events.iter()),
    };
    PageView::of("Events", "revoada events", ViewUpdates::Nodes, &page)
}
