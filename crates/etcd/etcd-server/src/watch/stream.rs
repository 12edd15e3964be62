//! One stream of watches: the client's requests, and the responses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use revoada_core::keyspace::{KeyRange, KeyspaceEvent, Revision};
use revoada_core::limits::{
    ETCD_NO_LEADER_MS, ETCD_WATCH_ANSWERS_PER_TURN, ETCD_WATCH_ROUND_EVENTS_MAX, ETCD_WATCHES_MAX,
};
use revoada_etcd_proto::etcdserverpb::watch_create_request::FilterType;
use revoada_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use revoada_etcd_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::watch as channel;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tonic::{Request, Status, Streaming};

use super::WatchResponses;
use super::encode::{EncodedWatchResponse, EventBatch, WantedEvents};
use super::hub::{JoiningWatch, WatchHub, WatchQueue, WatchQueueItem, WatchTicket, WatchTickets};
use super::index::{WatcherId, WatcherIndex};
use crate::auth::{self, EtcdCredentials};
use crate::{EtcdFace, keys, needs_leader, refusal};

/// The watch id in responses that concern no single watch.
const NO_WATCH: i64 = -1;
/// Number of checks in each progress interval.
const CHECKS_PER_SILENCE: u32 = 10;
/// Interval between two checks for a leader, for clients that require one.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(ETCD_NO_LEADER_MS / 6);

/// A watch of a stream.
struct StreamedWatch {
    ticket: WatchTicket,
    range: KeyRange,
    /// The watch begins behind this revision. A progress response below it would make the client resume too early.
    unwanted: Revision,
    /// The watch has, or does not want, the events up to this revision. Only valid while it is behind.
    position: Revision,
    wants: WantedEvents,
    in_fragments: bool,
    /// Time of the last response, if the watch wants progress responses.
    silent_since: Option<Instant>,
}

/// Events that the stream is sending to several watches, one after the other.
struct OutgoingEvents {
    tickets: WatchTickets,
    /// Number of watches that have their response already.
    sent: usize,
    batch: Arc<EventBatch>,
    header: Option<ResponseHeader>,
}

/// A stream of watches.
struct EtcdWatchStream {
    face: EtcdFace,
    hub: Arc<WatchHub>,
    credentials: EtcdCredentials,
    number: u64,
    queue: Arc<WatchQueue>,
    /// The client's requests; none once the client has closed its side.
    requests: Option<Streaming<WatchRequest>>,
    watches: BTreeMap<i64, StreamedWatch>,
    /// Watches that have fallen behind, or have not joined the hub yet.
    behind: BTreeSet<i64>,
    behind_by_key: WatcherIndex<()>,
    /// Responses that are ready to send.
    answers: VecDeque<EncodedWatchResponse>,
    /// Events that become responses after these.
    outgoing: Option<OutgoingEvents>,
    next_id: i64,
    next_number: u64,
    /// The revision of the users by which watches were allowed, if this node's state was not up to date then.
    allowed_by: Option<Revision>,
    /// The keyspace's revision when the client requested progress of all its watches.
    asked_at: Option<Revision>,
    reached: channel::Receiver<Revision>,
    ticks: Interval,
    /// Time since which there is no leader, if the client requires one.
    leaderless_since: Option<Instant>,
    needs_leader: bool,
    answers_since_asked: u32,
    stopping: Pin<Box<dyn Future<Output = ()> + Send>>,
    ended: bool,
}

/// Starts a stream of watches, and returns its responses.
pub(super) fn answers(face: &EtcdFace, request: Request<Streaming<WatchRequest>>) -> WatchResponses {
    let needs_leader = needs_leader(request.metadata().as_ref());
    let credentials = EtcdCredentials::of(&request);
    let hub = face.hub.clone();
    let silence = face.options.progress_interval / CHECKS_PER_SILENCE;
    let period = if needs_leader {
        silence.min(LEADER_CHECK_INTERVAL)
    } else {
        silence
    };
    let mut ticks = tokio::time::interval(period.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Boxed, because it is moved with each response.
    let stream = Box::new(EtcdWatchStream {
        credentials,
        number: hub.stream(),
        queue: Arc::default(),
        requests: Some(request.into_inner()),
        watches: BTreeMap::new(),
        behind: BTreeSet::new(),
        behind_by_key: WatcherIndex::default(),
        answers: VecDeque::new(),
        outgoing: None,
        next_id: 0,
        next_number: 0,
        allowed_by: None,
        asked_at: None,
        reached: hub.reached(),
        ticks,
        leaderless_since: None,
        needs_leader,
        answers_since_asked: 0,
        stopping: Box::pin(face.stopping()),
        ended: false,
        hub,
        face: face.clone(),
    });
    Box::pin(futures::stream::unfold(stream, |mut stream| async move {
        stream.next().await.map(|answer| (answer, stream))
    }))
}

/// Returns the client's next request, or never resolves once the client has closed its side. Cancel-safe.
async fn next_request(requests: &mut Option<Streaming<WatchRequest>>) -> Result<WatchRequest, Status> {
    if let Some(open) = requests {
        if let Some(request) = open.next().await {
            return request;
        }
        *requests = None;
    }
    std::future::pending().await
}

impl EtcdWatchStream {
    /// Returns the next response, or `None` after an error. A client that has closed its side still receives events
    /// until it drops the stream.
    async fn next(&mut self) -> Option<Result<EncodedWatchResponse, Status>> {
        if self.ended {
            return None;
        }
        loop {
            // The client creates its watches again, and is judged by the present users.
            if self.has_other_users() {
                return Some(Err(self.end(refusal::NO_LEADER)));
            }
            // Look for a request after some responses, so that neither side can starve the other.
            if self.answers_since_asked >= ETCD_WATCH_ANSWERS_PER_TURN {
                self.answers_since_asked = 0;
                if let Some(request) = next_request(&mut self.requests).now_or_never() {
                    self.asked(request.ok()?);
                }
            }
            if let Some(answer) = self.answers.pop_front() {
                self.answers_since_asked += 1;
                return Some(Ok(answer));
            }
            if self.send_next() {
                continue;
            }
            match self.queue.pop() {
                Some(WatchQueueItem::Events(tickets, batch)) => {
                    self.outgoing = Some(OutgoingEvents {
                        tickets,
                        sent: 0,
                        header: self.face.header(batch.last()),
                        batch,
                    });
                    continue;
                }
                Some(WatchQueueItem::Lagging(ticket, sent_until)) => {
                    self.mark_lagging(ticket, sent_until);
                    continue;
                }
                // Another member may still receive events.
                Some(WatchQueueItem::Ended) => return Some(Err(self.end(refusal::NO_LEADER))),
                None => {}
            }
            if !self.behind.is_empty() {
                self.catch_up();
                continue;
            }
            if self.send_progress() {
                continue;
            }
            tokio::select! {
                request = next_request(&mut self.requests) => self.asked(request.ok()?),
                () = self.queue.filled() => {}
                _ = self.reached.changed(), if self.asked_at.is_some() => {}
                _ = self.ticks.tick() => {
                    self.notify_idle_watches();
                    if self.is_leaderless() {
                        return Some(Err(self.end(refusal::NO_LEADER)));
                    }
                }
                () = &mut self.stopping => return Some(Err(self.end(refusal::STOPPED))),
            }
        }
    }

    fn end(&mut self, why: refusal::EtcdApiError) -> Status {
        self.ended = true;
        why.into()
    }

    fn head(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: self.face.header(revision),
            watch_id,
            ..WatchResponse::default()
        }
    }

    /// True if this node has caught up with other users than those by which watches were allowed. No event of its new
    /// state may be sent then.
    fn has_other_users(&mut self) -> bool {
        let Some(allowed_by) = self.allowed_by else {
            return false;
        };
        // Before the users are read, so that they are at least as new.
        let is_current = self.face.keyspace.is_current();
        let has_others = self.face.users_written().ok() != Some(allowed_by);
        if is_current && !has_others {
            self.allowed_by = None;
        }
        has_others
    }

    fn asked(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.asked_at = Some(self.face.revision()),
            None => {}
        }
    }

    fn create(&mut self, create: WatchCreateRequest) {
        let revision = self.face.revision();
        let id = match create.watch_id {
            0 => {
                while self.watches.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id
            }
            id => id,
        };
        // An empty key stands for the smallest key.
        let key = if create.key.is_empty() {
            Bytes::from_static(&[0])
        } else {
            create.key
        };
        let allowed = if create.start_revision < 0 {
            Err(refusal::COMPACTED.text().to_owned())
        } else {
            self.may_create(id, &key, &create.range_end)
        };
        if let Err(why) = allowed {
            let refused = WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: why,
                ..self.head(NO_WATCH, revision)
            };
            self.answers.push_back(refused.into());
            return;
        }
        if create.watch_id == 0 {
            self.next_id += 1;
        }
        let start = u64::try_from(create.start_revision).ok().filter(|start| *start > 0);
        let unwanted = |filter: FilterType| create.filters.contains(&(filter as i32));
        let one = StreamedWatch {
            ticket: WatchTicket {
                id,
                number: self.next_number,
            },
            range: keys::range(&key, &create.range_end),
            unwanted: start.map_or(0, |start| start - 1),
            position: start.map_or(revision, |start| start - 1),
            wants: WantedEvents {
                previous: create.prev_kv,
                puts: !unwanted(FilterType::Noput),
                deletions: !unwanted(FilterType::Nodelete),
            },
            in_fragments: create.fragment,
            silent_since: create.progress_notify.then(Instant::now),
        };
        self.next_number += 1;
        self.behind.insert(id);
        self.behind_by_key.insert(
            &one.range,
            WatcherId {
                stream: self.number,
                id,
            },
            (),
        );
        self.watches.insert(id, one);
        let created = WatchResponse {
            created: true,
            ..self.head(id, revision)
        };
        self.answers.push_back(created.into());
    }

    /// Checks that a watch may be created; returns the reason if not.
    fn may_create(&mut self, id: i64, key: &Bytes, end: &Bytes) -> Result<(), String> {
        if self.watches.contains_key(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        if self.watches.len() >= ETCD_WATCHES_MAX {
            return Err(refusal::TOO_MANY_REQUESTS.text().to_owned());
        }
        if !end.is_empty() && end[..] != [0] && key >= end {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        let failed = |status: Status| format!("rpc error: code = {:?} desc = {}", status.code(), status.message());
        // A watch has to work without a quorum, so it is created by the users at hand, and they are checked later.
        if !self.face.keyspace.is_current() {
            let written = self.face.users_written().map_err(failed)?;
            self.allowed_by.get_or_insert(written);
        }
        let caller = self.face.at_hand(|view| self.face.caller_in(view, &self.credentials));
        caller
            .and_then(|caller| caller.may(&[auth::read(key, end)]))
            .map_err(failed)
    }

    fn cancel(&mut self, id: i64) {
        if self.forget(id) {
            let canceled = WatchResponse {
                canceled: true,
                ..self.head(id, self.face.revision())
            };
            self.answers.push_back(canceled.into());
        }
    }

    /// Removes a watch. Returns false if it does not exist.
    fn forget(&mut self, id: i64) -> bool {
        let Some(one) = self.watches.remove(&id) else {
            return false;
        };
        self.hub.leave(
            &one.range,
            WatcherId {
                stream: self.number,
                id,
            },
        );
        self.behind.remove(&id);
        self.behind_by_key.remove(
            &one.range,
            WatcherId {
                stream: self.number,
                id,
            },
        );
        true
    }

    fn mark_lagging(&mut self, ticket: WatchTicket, sent_until: Revision) {
        if let Some(one) = self.watches.get_mut(&ticket.id)
            && one.ticket == ticket
        {
            one.position = sent_until;
            self.behind.insert(ticket.id);
            self.behind_by_key.insert(
                &one.range,
                WatcherId {
                    stream: self.number,
                    id: ticket.id,
                },
                (),
            );
        }
    }

    /// Sends the current events to the next watch. Returns false if there is none.
    fn send_next(&mut self) -> bool {
        let Some(mut outgoing) = self.outgoing.take() else {
            return false;
        };
        let Some(ticket) = outgoing.tickets.get(outgoing.sent).copied() else {
            return false;
        };
        outgoing.sent += 1;
        self.send_events(ticket, &outgoing.batch, outgoing.header);
        self.outgoing = Some(outgoing);
        true
    }

    fn send_events(&mut self, ticket: WatchTicket, batch: &EventBatch, header: Option<ResponseHeader>) {
        // Drop the events of a cancelled watch; another watch may have its id by now.
        let Some(one) = self.watches.get_mut(&ticket.id).filter(|one| one.ticket == ticket) else {
            return;
        };
        let encoded = batch.encoded(one.wants);
        if encoded.is_empty() {
            return;
        }
        if let Some(since) = &mut one.silent_since {
            *since = Instant::now();
        }
        let bytes_max = self.face.message_bytes_max();
        let in_fragments = one.in_fragments && encoded.bytes() >= bytes_max;
        let head = WatchResponse {
            header,
            watch_id: ticket.id,
            ..WatchResponse::default()
        };
        if in_fragments {
            self.answers.extend(encoded.fragments(&head, bytes_max));
        } else {
            self.answers.push_back(encoded.whole(head));
        }
    }

    /// Reads missed events for all watches that are behind, a limited number at once. Watches that have caught up join
    /// the hub.
    fn catch_up(&mut self) {
        let view = self.face.keyspace.view_at_hand();
        let oldest = view.oldest_position();
        let positions = self.behind.iter().map(|id| (*id, self.watches[id].position));
        let gone: Vec<_> = positions.clone().filter(|(_, position)| *position < oldest).collect();
        if !gone.is_empty() {
            for (id, _) in gone {
                self.forget(id);
                let canceled = WatchResponse {
                    canceled: true,
                    compact_revision: (oldest + 1) as i64,
                    ..self.head(id, view.revision())
                };
                self.answers.push_back(canceled.into());
            }
            return;
        }
        let lowest = positions.map(|(_, position)| position).min().unwrap_or(oldest);
        let missed = |key: &[u8]| self.behind_by_key.matches(key);
        let Ok(events) = view.events_of(missed, lowest, ETCD_WATCH_ROUND_EVENTS_MAX) else {
            // The oldest position of this view was checked above.
            unreachable!("a view forgets nothing")
        };
        drop(view);
        // Watches of the same range share their events, which are encoded once.
        let mut by_group: BTreeMap<u64, (Vec<i64>, Vec<Arc<KeyspaceEvent>>)> = BTreeMap::new();
        for event in events.events {
            let event = Arc::new(event);
            self.behind_by_key.matching(&event.key, &mut |group| {
                let ids = || group.members.keys().map(|watcher| watcher.id).collect();
                let (_, events) = by_group.entry(group.number).or_insert_with(|| (ids(), Vec::new()));
                events.push(event.clone());
            });
        }
        for (ids, events) in by_group.into_values() {
            for batch in EventBatch::of(events) {
                let header = self.face.header(batch.last());
                for id in &ids {
                    let StreamedWatch { ticket, position, .. } = self.watches[id];
                    if let Some(batch) = batch.behind(position) {
                        self.send_events(ticket, &batch, header);
                    }
                }
            }
        }
        self.rejoin(events.position);
    }

    /// Updates the watches that are behind to `position`; those that have caught up join the hub.
    fn rejoin(&mut self, position: Revision) {
        for id in std::mem::take(&mut self.behind) {
            let Some(one) = self.watches.get_mut(&id) else { continue };
            one.position = one.position.max(position);
            let watch = JoiningWatch {
                range: one.range.clone(),
                queue: self.queue.clone(),
                ticket: one.ticket,
                after: one.position,
            };
            if self.hub.join(self.number, watch) {
                self.behind_by_key.remove(
                    &one.range,
                    WatcherId {
                        stream: self.number,
                        id,
                    },
                );
            } else {
                self.behind.insert(id);
            }
        }
    }

    /// Answers a progress request once every watch has begun and has reached the revision of the request. Returns true
    /// if it did.
    fn send_progress(&mut self) -> bool {
        let Some(asked_at) = self.asked_at else { return false };
        if self.watches.is_empty() {
            self.asked_at = None;
            return false;
        }
        // Before the check, so that no progress of the hub is missed.
        self.reached.mark_unchanged();
        let unwanted = self.watches.values().map(|one| one.unwanted);
        let awaited = unwanted.max().map_or(asked_at, |unwanted| unwanted.max(asked_at));
        let Some(position) = self.settled().filter(|position| *position >= awaited) else {
            return false;
        };
        self.asked_at = None;
        self.answers.push_back(self.head(NO_WATCH, position).into());
        true
    }

    /// Returns the revision up to which every watch has all events; none while some are pending.
    fn settled(&self) -> Option<Revision> {
        let is_idle = self.answers.is_empty() && self.outgoing.is_none() && self.behind.is_empty();
        is_idle.then(|| self.hub.settled(&self.queue)).flatten()
    }

    /// Sends progress to watches that want it and had no response for the progress interval.
    fn notify_idle_watches(&mut self) {
        let Some(position) = self.settled() else { return };
        let now = Instant::now();
        let long = self.face.options.progress_interval;
        let mut silent = Vec::new();
        for (id, one) in &mut self.watches {
            if position >= one.unwanted && one.silent_since.is_some_and(|since| now - since >= long) {
                one.silent_since = Some(now);
                silent.push(*id);
            }
        }
        let heads: Vec<_> = silent.into_iter().map(|id| self.head(id, position).into()).collect();
        self.answers.extend(heads);
    }

    /// True if there has been no leader for so long that a client that requires one should try another member.
    fn is_leaderless(&mut self) -> bool {
        if !self.needs_leader || self.face.group.standing().leader.is_some() {
            self.leaderless_since = None;
            return false;
        }
        let since = *self.leaderless_since.get_or_insert_with(Instant::now);
        since.elapsed() >= Duration::from_millis(ETCD_NO_LEADER_MS)
    }
}

impl Drop for EtcdWatchStream {
    fn drop(&mut self) {
        for (id, one) in &self.watches {
            self.hub.leave(
                &one.range,
                WatcherId {
                    stream: self.number,
                    id: *id,
                },
            );
        }
    }
}
