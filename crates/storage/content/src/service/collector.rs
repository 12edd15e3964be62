//! The leader's garbage collection of records.
//!
//! Marks are times of a clock of the collector's own: a record that the leader advances by the monotonic time that it has seen
//! pass. A change of the leader loses minutes of it, and a cluster that is down none. Rejected: the time of day, with which one
//! wrong clock would end every retention at once.

pub(super) mod graph;
mod plan;

use std::time::Duration;

use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, KeyspaceView, RangeQuery, Revision};
use revoada_core::timestamp::milliseconds;
use revoada_store::Consistency;
use tokio::time::Instant;

use self::graph::RecordGraph;
use self::plan::{CollectionPlan, RecordMark, plan_collection};
use super::limits::{CLOCK_STEP_MS_MAX, CLOCK_STORED_EVERY_MS, NEEDS_WAIT_MAX, RECORDS_PAGE, REST_FACTOR};
use super::reader::{page_of, read_view};
use super::record::{ContentChange, RecordBody, RecordLife, RecordSlot, put_record};
use super::{ContentService, keys};
use crate::{ContentError, NeededImage};

pub(super) async fn run(service: &ContentService) {
    let (mut collector, mut last_error) = (GarbageCollector::default(), None);
    loop {
        let rest = std::mem::take(&mut collector.computed) * REST_FACTOR;
        tokio::time::sleep(service.collection_pause().max(rest)).await;
        if !service.has_leaders_work() {
            continue;
        }
        let error = collector.collect(service).await.err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%error, "cannot delete unused content; the leader will retry");
        }
        last_error = error;
    }
}

#[derive(Default)]
pub(super) struct GarbageCollector {
    /// The revision of the clock's record, and the moment at which this node wrote it or first saw it.
    clock_seen: Option<(Revision, Instant)>,
    /// The time that the last plan took.
    computed: Duration,
    /// The last collection could not learn the images of the work.
    lacks_needs: bool,
}

/// A plan, with the state for which it was made.
pub(super) struct PlannedCollection {
    view: KeyspaceView,
    graph: RecordGraph,
    plan: CollectionPlan,
    clock: RecordSlot,
    now_ms: u64,
    planned: Instant,
}

impl GarbageCollector {
    pub async fn collect(&mut self, service: &ContentService) -> Result<(), ContentError> {
        let collection = self.plan(service).await?;
        self.execute(service, collection).await
    }

    pub async fn plan(&mut self, service: &ContentService) -> Result<PlannedCollection, ContentError> {
        let view = service.0.settings.keyspace.view(Consistency::Linearizable).await?;
        let queries = [
            RangeQuery::of(KeyRange::One(keys::clock())),
            page_of(keys::of("manifest/"), None, 1),
        ];
        let ranges = read_view(&view, &queries)?;
        let clock = RecordSlot::parse(keys::clock(), ranges[0].first())?;
        let planned = Instant::now();
        let seen = self.clock_seen.filter(|(revision, _)| *revision == clock.revision);
        let (_, seen) = *self.clock_seen.insert(seen.unwrap_or((clock.revision, planned)));
        let now_ms = clock.time_ms() + milliseconds(planned - seen).min(CLOCK_STEP_MS_MAX);
        let needed = match ranges[1].is_empty() {
            true => Some(Vec::new()),
            false => self.needed_images(service).await,
        };
        let (retention_ms, began) = (service.retention_ms(), Instant::now());
        let collection = tokio::task::spawn_blocking(move || {
            let graph = RecordGraph::read(&view, needed.as_deref())?;
            Ok(PlannedCollection {
                plan: plan_collection(&graph.records, now_ms, retention_ms),
                view,
                graph,
                clock,
                now_ms,
                planned,
            })
        });
        let collection = collection.await;
        self.computed = began.elapsed();
        collection.map_err(|error| ContentError::new(ErrorKind::Unavailable, error.to_string()))?
    }

    async fn needed_images(&mut self, service: &ContentService) -> Option<Vec<NeededImage>> {
        let needed = tokio::time::timeout(NEEDS_WAIT_MAX, service.0.settings.needs.images()).await;
        let needed = needed.unwrap_or_else(|_| Err(ContentError::new(ErrorKind::Unavailable, "there is no answer")));
        if let (Err(error), false) = (&needed, self.lacks_needs) {
            tracing::warn!(%error, "cannot list the images in use; no image is deleted until that succeeds");
        }
        self.lacks_needs = needed.is_err();
        needed.ok()
    }

    /// Writes the changes of a plan, up to the first that another writer has overtaken.
    pub async fn execute(
        &mut self,
        service: &ContentService,
        collection: PlannedCollection,
    ) -> Result<(), ContentError> {
        let PlannedCollection {
            view,
            graph,
            plan,
            clock,
            now_ms,
            planned,
        } = collection;
        let is_clock_due = plan.is_waiting && now_ms - clock.time_ms() >= CLOCK_STORED_EVERY_MS;
        if plan.marks.is_empty() && plan.deletions.is_empty() && !is_clock_due {
            return Ok(());
        }
        let mut tick = ContentChange::default();
        tick.put(&clock, RecordLife::default(), RecordBody::ClockMs(now_ms));
        let (clock_revision, answer) = service.0.settings.keyspace.txn(tick.into_txn()).await?;
        if !answer.succeeded {
            return Ok(());
        }
        self.clock_seen = Some((clock_revision, planned));
        // The clock's revision fences off another node that believes that it leads.
        let fenced = || {
            let mut change = ContentChange::default();
            change.expect(keys::clock(), clock_revision);
            change
        };
        for page in plan.deletions.chunks(RECORDS_PAGE) {
            let mut change = fenced();
            for key in keys::KEEPERS
                .map(|(name, _)| keys::side(name))
                .into_iter()
                .chain([keys::rescue()])
            {
                let revision = view.get(&key).map_or(0, |version| version.mod_revision);
                change.expect(key, revision);
            }
            for index in page {
                change.delete(&RecordSlot::of(&graph.entries[*index])?);
            }
            if !service.apply(change).await? {
                break;
            }
            tracing::info!(
                records = page.len(),
                "deleted content that was unused for the retention period"
            );
        }
        for page in plan.marks.chunks(RECORDS_PAGE) {
            let mut change = fenced();
            for RecordMark { index, life } in page {
                change.push(marking(RecordSlot::of(&graph.entries[*index])?, *life).into_operation());
            }
            if !service.apply(change).await? {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the change of one mark. It is no rescue: the collector has seen the reference that removes a mark.
fn marking(slot: RecordSlot, life: RecordLife) -> ContentChange {
    let mut change = ContentChange::default();
    if let Some(body) = slot.body {
        change.expect(slot.key.clone(), slot.revision);
        change.push(put_record(slot.key, life, body));
    }
    change
}
