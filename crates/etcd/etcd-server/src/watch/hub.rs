//! The hub: reads each event once for all watches of a node.
//!
//! A watch that has caught up is in the hub's index, and the hub puts events of its keys into the queue of its stream.
//! Queues are bounded: a watch of a slow stream is removed from the index and falls behind at no cost. Its stream later
//! reads the missed events from the history and joins again. A watch can join only if it has all events up to the hub's
//! position. That is checked under the lock that the hub holds while it distributes events, so no event is missed or
//! sent twice.
//!
//! Watches of one stream with the same range share items in the queue, and consecutive items for the same watches
//! become one response to each.
//!
//! Rejected: a queue that blocks the hub when it is full, because all watches would wait for the slowest stream; and a
//! channel for each watch, because a stream with a thousand watches would be woken for each.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_core::keyspace::{KeyRange, KeyspaceEvent, Revision};
use revoada_core::limits::{
    ETCD_WATCH_BATCH_BYTES, ETCD_WATCH_QUEUE_BATCHES_MAX, ETCD_WATCH_QUEUE_BYTES_MAX, ETCD_WATCH_ROUND_EVENTS_MAX,
};
use revoada_store::Keyspace;
use tokio::sync::{Notify, watch as channel};

use super::encode::EventBatch;
use super::index::{WatcherGroup, WatcherId, WatcherIndex};
use crate::keys;

/// The queue of one stream.
#[derive(Debug, Default)]
pub struct WatchQueue {
    waiting: Mutex<QueuedEvents>,
    /// Notified when there is an item, or the hub has ended.
    filled: Notify,
}

#[derive(Debug, Default)]
struct QueuedEvents {
    batches: VecDeque<(WatchTickets, Arc<EventBatch>)>,
    bytes: usize,
    lagging: Vec<(WatchTicket, Revision)>,
    ended: bool,
}

/// Identifies a watch of a stream: the id that the client uses, which can be reused, and a number that is unique in the
/// stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchTicket {
    /// The client's id of the watch.
    pub id: i64,
    /// Its number among all watches that the stream has ever had.
    pub number: u64,
}

/// Watches of one stream with the same range.
pub type WatchTickets = Arc<[WatchTicket]>;

/// An item of a stream's queue.
#[derive(Debug)]
pub enum WatchQueueItem {
    /// Events, and the watches that get them.
    Events(WatchTickets, Arc<EventBatch>),
    /// A watch has fallen behind: it has all events up to this revision.
    Lagging(WatchTicket, Revision),
    /// There will be no more events, because this node no longer receives log entries, or is stopping.
    Ended,
}

impl WatchQueue {
    /// Takes the oldest item, merged with the ones directly behind it for the same watches.
    pub fn pop(&self) -> Option<WatchQueueItem> {
        let mut waiting = self.waiting.lock();
        if let Some((tickets, first)) = waiting.batches.pop_front() {
            let mut bytes = first.bytes();
            let mut batches = vec![first];
            while let Some((_, next)) = waiting
                .batches
                .pop_front_if(|(others, next)| bytes + next.bytes() <= ETCD_WATCH_BATCH_BYTES && *others == tickets)
            {
                bytes += next.bytes();
                batches.push(next);
            }
            waiting.bytes -= bytes;
            drop(waiting);
            return Some(WatchQueueItem::Events(tickets, EventBatch::joined(batches)));
        }
        if let Some((ticket, sent_until)) = waiting.lagging.pop() {
            return Some(WatchQueueItem::Lagging(ticket, sent_until));
        }
        waiting.ended.then_some(WatchQueueItem::Ended)
    }

    /// Waits until there is an item, or there was one since the last call.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    fn is_empty(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.batches.is_empty() && waiting.lagging.is_empty()
    }

    /// Queues a batch and returns true. If the queue is full it marks all of these watches as fallen behind and returns
    /// false.
    fn push(&self, tickets: WatchTickets, batch: Arc<EventBatch>) -> bool {
        let mut waiting = self.waiting.lock();
        let full = waiting.batches.len() >= ETCD_WATCH_QUEUE_BATCHES_MAX || waiting.bytes >= ETCD_WATCH_QUEUE_BYTES_MAX;
        if full {
            let sent_until = batch.first() - 1;
            waiting
                .lagging
                .extend(tickets.iter().map(|ticket| (*ticket, sent_until)));
        } else {
            waiting.bytes += batch.bytes();
            waiting.batches.push_back((tickets, batch));
        }
        drop(waiting);
        self.filled.notify_one();
        !full
    }

    fn mark_lagging(&self, ticket: WatchTicket, sent_until: Revision) {
        self.waiting.lock().lagging.push((ticket, sent_until));
        self.filled.notify_one();
    }

    fn end(&self) {
        self.waiting.lock().ended = true;
        self.filled.notify_one();
    }
}

/// A watch that joins the hub: it has caught up, or begins in the future.
#[derive(Debug, Clone)]
pub struct JoiningWatch {
    /// The watched keys.
    pub range: KeyRange,
    /// The queue that receives its events.
    pub queue: Arc<WatchQueue>,
    /// Identifies the watch in its stream.
    pub ticket: WatchTicket,
    /// It has, or does not want, the events up to this revision.
    pub after: Revision,
}

/// Distributes events to watches; see the module.
pub struct WatchHub {
    keyspace: Arc<dyn Keyspace>,
    stopping: Option<channel::Receiver<bool>>,
    state: Mutex<WatchHubState>,
    reached: channel::Sender<Revision>,
}

#[derive(Default)]
struct WatchHubState {
    /// All events up to this revision are in the queues.
    position: Revision,
    index: WatcherIndex<JoiningWatch>,
    /// The task that distributes events is running.
    runs: bool,
    streams: u64,
}

impl WatchHub {
    /// Makes a hub that distributes the events of `keyspace` until `stopping`.
    pub fn new(keyspace: Arc<dyn Keyspace>, stopping: Option<channel::Receiver<bool>>) -> Arc<Self> {
        Arc::new(Self {
            keyspace,
            stopping,
            state: Mutex::default(),
            reached: channel::Sender::new(0),
        })
    }

    /// Returns a new number for a stream.
    pub fn stream(&self) -> u64 {
        let mut state = self.state.lock();
        state.streams += 1;
        state.streams
    }

    /// Adds a watch if it has all earlier events; returns false if not.
    pub fn join(self: &Arc<Self>, stream: u64, watch: JoiningWatch) -> bool {
        let mut state = self.state.lock();
        if !state.runs {
            state.runs = true;
            state.position = self.keyspace.view_at_hand().revision();
            tokio::spawn(self.clone().run());
        }
        let joins = watch.after >= state.position;
        if joins {
            let range = watch.range.clone();
            state.index.insert(
                &range,
                WatcherId {
                    stream,
                    id: watch.ticket.id,
                },
                watch,
            );
        }
        joins
    }

    /// Removes a watch.
    pub fn leave(&self, range: &KeyRange, who: WatcherId) {
        self.state.lock().index.remove(range, who);
    }

    /// Returns the revision up to which this queue has delivered all events; none while it has items.
    pub fn settled(&self, queue: &WatchQueue) -> Option<Revision> {
        let state = self.state.lock();
        (state.runs && queue.is_empty()).then_some(state.position)
    }

    /// Returns a receiver of the hub's position.
    pub fn reached(&self) -> channel::Receiver<Revision> {
        self.reached.subscribe()
    }

    async fn run(self: Arc<Self>) {
        let mut stopping = self.stopping.clone();
        let mut stopped = std::pin::pin!(async {
            match &mut stopping {
                Some(stopping) => drop(stopping.wait_for(|stopping| *stopping).await),
                None => std::future::pending().await,
            }
        });
        loop {
            let position = {
                let mut state = self.state.lock();
                if state.index.is_empty() {
                    state.runs = false;
                    return;
                }
                state.position
            };
            let changed = tokio::select! {
                changed = self.keyspace.changed(position) => changed,
                () = &mut stopped => None,
            };
            if changed.is_none() {
                return self.end();
            }
            while !self.round() {
                // Let the streams run, so that they empty their queues.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Distributes the next events, a limited number at once. Returns true if there are no more.
    fn round(&self) -> bool {
        let mut state = self.state.lock();
        let view = self.keyspace.view_at_hand();
        let newest = view.revision();
        let done = match view.events_in(&keys::every(), state.position, ETCD_WATCH_ROUND_EVENTS_MAX) {
            Ok(events) => {
                drop(view);
                state.dispatch(events.events);
                state.position = events.position;
                events.position >= newest
            }
            Err(_) => {
                // The events were compacted before they were distributed: each watch falls behind and reports that
                // itself.
                drop(view);
                let sent_until = state.position;
                state.position = newest;
                for (_, watch) in mem::take(&mut state.index).into_watchers() {
                    watch.queue.mark_lagging(watch.ticket, sent_until.max(watch.after));
                }
                true
            }
        };
        self.reached.send_replace(state.position);
        done
    }

    fn end(&self) {
        let mut state = self.state.lock();
        state.runs = false;
        for (_, watch) in mem::take(&mut state.index).into_watchers() {
            watch.queue.end();
        }
    }
}

impl WatchHubState {
    fn dispatch(&mut self, events: Vec<KeyspaceEvent>) {
        let mut lagging = Vec::new();
        let mut by_group: BTreeMap<u64, (&WatcherGroup<JoiningWatch>, Vec<Arc<KeyspaceEvent>>)> = BTreeMap::new();
        for event in events {
            let key = event.key.clone();
            let event = Arc::new(event);
            self.index.matching(&key, &mut |group| {
                let (_, events) = by_group.entry(group.number).or_insert_with(|| (group, Vec::new()));
                events.push(event.clone());
            });
        }
        for (group, events) in by_group.into_values() {
            let batches = EventBatch::of(events);
            let members: Vec<_> = group.members.iter().collect();
            for of_stream in members.chunk_by(|(one, _), (other, _)| one.stream == other.stream) {
                // A watch that has just joined may already have the first events.
                let (late, others): (Vec<_>, Vec<_>) = of_stream
                    .iter()
                    .partition(|(_, watch)| batches.first().is_some_and(|first| first.first() <= watch.after));
                let alone = late.chunks(1).chain((!others.is_empty()).then_some(&others[..]));
                for together in alone {
                    let tickets: WatchTickets = together.iter().map(|(_, watch)| watch.ticket).collect();
                    let (_, watch) = together[0];
                    let mut behind = batches.iter().filter_map(|batch| batch.behind(watch.after));
                    if !behind.all(|batch| watch.queue.push(tickets.clone(), batch)) {
                        lagging.extend(together.iter().map(|(who, watch)| (watch.range.clone(), **who)));
                    }
                }
            }
        }
        for (range, who) in lagging {
            self.index.remove(&range, who);
        }
    }
}
