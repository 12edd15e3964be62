//! Clients that watch through the etcd API of one node after the other, and record every answer. Each watch resumes
//! after the revision up to which the previous one had received everything.

use std::time::Duration;

use bytes::Bytes;
use revoada_core::keyspace::{EventKind, KeyVersion, KeyspaceEvent, NO_LEASE};
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::watch_create_request::FilterType;
use revoada_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use revoada_etcd_proto::mvccpb;
use revoada_sim::etcd_history::answers::EtcdWatchOptions;
use revoada_sim::etcd_history::{EtcdWatch, EtcdWatchResponse};
use tokio::sync::{mpsc, watch as channel};
use tokio::time::{Instant, MissedTickBehavior};
use tonic::Request;

use super::asking::revision;
use crate::support::{EtcdEndpoint, POLL_INTERVAL};

/// Interval between a watcher's requests for its progress.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// Time limit for the creation of a watch.
const PATIENCE: Duration = Duration::from_secs(2);

/// The keys that one client watches, and the options of its watches.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Keys with this prefix; all where it is empty.
    pub prefix: &'static str,
    pub wants: EtcdWatchOptions,
    /// It asks how far it is while it watches, and not only at the end.
    pub asks: bool,
    /// It requires a leader, and so gets an error when its node has none.
    pub with_leader: bool,
    /// It leaves a node after so many answers with events; without, when that ends the watch.
    pub answers_max: Option<usize>,
    /// It begins behind the revision that its first node has when it comes, and not behind the first.
    pub from_now: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            prefix: "",
            wants: EtcdWatchOptions::default(),
            asks: false,
            with_leader: true,
            answers_max: None,
            from_now: false,
        }
    }
}

/// See the module.
pub struct Watcher {
    number: usize,
    endpoints: Vec<EtcdEndpoint>,
    plan: Plan,
    /// Once it is known, the revision at which everybody may stop.
    last: channel::Receiver<Option<u64>>,
    /// Everything up to this revision was received; none before the first watch of a client that starts at the current
    /// revision.
    after: Option<u64>,
    /// The newest bookmark.
    bookmark: u64,
    reported: Vec<EtcdWatch>,
}

impl Watcher {
    pub fn new(number: usize, endpoints: Vec<EtcdEndpoint>, plan: Plan, last: channel::Receiver<Option<u64>>) -> Self {
        Self {
            number,
            endpoints,
            after: (!plan.from_now).then_some(0),
            plan,
            last,
            bookmark: 0,
            reported: Vec::new(),
        }
    }

    /// Watches until a bookmark shows that it has received everything, and returns all of its watches.
    pub async fn run(mut self) -> Vec<EtcdWatch> {
        let mut place = self.number % self.endpoints.len();
        while !self.knows_all() {
            self.watch(place).await;
            place = (place + 1) % self.endpoints.len();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.reported
    }

    fn knows_all(&self) -> bool {
        let last = *self.last.borrow();
        last.is_some_and(|last| self.bookmark >= last)
    }

    /// One watch on one node, to its end.
    async fn watch(&mut self, place: usize) {
        let Ok(node) = self.endpoints[place].connect().await else {
            return;
        };
        let (asks, asked) = mpsc::channel(16);
        let ask = |union: RequestUnion| {
            // A full queue holds such a question already.
            drop(asks.try_send(pb::WatchRequest {
                request_union: Some(union),
            }));
        };
        ask(RequestUnion::CreateRequest(self.created_by()));
        let asked = futures::stream::unfold(asked, async |mut asked| Some((asked.recv().await?, asked)));
        let mut request = Request::new(asked);
        if self.plan.with_leader {
            request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        }
        let mut client = node.watch();
        let begun = async {
            let mut stream = client.watch(request).await?.into_inner();
            let first = stream.message().await?;
            Ok::<_, tonic::Status>((stream, first))
        };
        let Ok(Ok((mut stream, Some(first)))) = tokio::time::timeout(PATIENCE, begun).await else {
            return;
        };
        assert!(first.created && !first.canceled, "a watch was not created: {first:?}");
        let after = self.after.unwrap_or_else(|| revision(first.header.as_ref()));
        let mut session = Session::new(EtcdWatch {
            watcher: self.number,
            place,
            after,
            prefix: Bytes::from_static(self.plan.prefix.as_bytes()),
            wants: self.plan.wants,
            answers: Vec::new(),
        });
        self.after = Some(after);
        let mut ticks = tokio::time::interval_at(Instant::now() + ASK_AGAIN, ASK_AGAIN);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut answers = 0;
        while !self.knows_all() {
            tokio::select! {
                reported = stream.message() => {
                    let Ok(Some(reported)) = reported else { break };
                    assert_eq!(reported.compact_revision, 0, "watcher {} fell behind the history", self.number);
                    if reported.canceled {
                        break;
                    }
                    answers += usize::from(!reported.events.is_empty());
                    if reported.events.is_empty() {
                        self.bookmark = self.bookmark.max(revision(reported.header.as_ref()));
                    }
                    self.after = self.after.max(session.reported(reported));
                    if self.plan.answers_max.is_some_and(|most| answers >= most) && !session.is_in_parts() {
                        break;
                    }
                }
                _ = ticks.tick() => {
                    if self.plan.asks || self.last.borrow().is_some() {
                        ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    }
                }
            }
        }
        self.reported.push(session.watch);
    }

    fn created_by(&self) -> pb::WatchCreateRequest {
        let wants = self.plan.wants;
        let (key, range_end) = keys_of(self.plan.prefix);
        let filter = |filter: FilterType, wanted: bool| (!wanted).then_some(filter as i32);
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: self.after.map_or(0, |after| after as i64 + 1),
            prev_kv: wants.previous,
            fragment: wants.fragments,
            filters: [
                filter(FilterType::Noput, wants.puts),
                filter(FilterType::Nodelete, wants.deletions),
            ]
            .into_iter()
            .flatten()
            .collect(),
            ..pb::WatchCreateRequest::default()
        }
    }
}

/// The range of a prefix, as etcd's clients ask for it.
fn keys_of(prefix: &str) -> (Bytes, Bytes) {
    let Some((last, head)) = prefix.as_bytes().split_last() else {
        return (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    };
    let end = [head, &[last + 1]].concat();
    (Bytes::copy_from_slice(prefix.as_bytes()), Bytes::from(end))
}

/// The answers to one watch so far.
struct Session {
    watch: EtcdWatch,
    /// The revision of the last event, and how many of it came before.
    at: (u64, u32),
    goes_on: bool,
}

impl Session {
    fn new(watch: EtcdWatch) -> Self {
        Self {
            watch,
            at: (0, 0),
            goes_on: false,
        }
    }

    /// Returns true if the last answer was a fragment, and the rest of it has not arrived.
    fn is_in_parts(&self) -> bool {
        self.goes_on
    }

    /// Adds an answer. Returns the revision up to which everything was received, if the answer has one.
    fn reported(&mut self, reported: pb::WatchResponse) -> Option<u64> {
        if reported.events.is_empty() {
            let at = revision(reported.header.as_ref());
            self.watch.answers.push(EtcdWatchResponse::Progress(at));
            return Some(at);
        }
        self.goes_on = reported.fragment;
        let events: Vec<KeyspaceEvent> = reported.events.into_iter().map(|event| self.event(event)).collect();
        let at = events.last().map(|event| event.revision);
        let goes_on = self.goes_on;
        self.watch.answers.push(EtcdWatchResponse::Events { goes_on, events });
        at.filter(|_| !goes_on)
    }

    fn event(&mut self, event: mvccpb::Event) -> KeyspaceEvent {
        let deletes = event.r#type() == mvccpb::event::EventType::Delete;
        let kv = event.kv.expect("every event has a key");
        let revision = kv.mod_revision as u64;
        self.at = match self.at {
            (last, sub) if last == revision => (last, sub + 1),
            _ => (revision, 0),
        };
        let (key, previous) = (kv.key.clone(), event.prev_kv.map(version));
        let kind = if deletes {
            let previous = previous.unwrap_or_else(nothing);
            EventKind::Delete { previous }
        } else {
            let version = version(kv);
            EventKind::Put { version, previous }
        };
        KeyspaceEvent {
            revision,
            sub: self.at.1,
            key,
            kind,
        }
    }
}

fn version(kv: mvccpb::KeyValue) -> KeyVersion {
    KeyVersion {
        create_revision: kv.create_revision as u64,
        mod_revision: kv.mod_revision as u64,
        version: kv.version as u64,
        lease: kv.lease as u64,
        value: kv.value,
    }
}

/// The previous version that a deletion shows to a client that did not ask for it.
fn nothing() -> KeyVersion {
    KeyVersion {
        create_revision: 0,
        mod_revision: 0,
        version: 0,
        lease: NO_LEASE,
        value: Bytes::new(),
    }
}
