//! The append stream to one follower: many requests in flight, answered in order.
//!
//! Raft sends the commit index with the next entries, or alone if there are none. While entries follow each other
//! closely the commit index waits for them ([`AppendStream::may_wait`]): sent alone it costs one more message and answer
//! for each write and follower. Rejected: to let it always wait. Occasional writes would then reach watchers and
//! readers of a follower late. The commit of a membership change is always sent at once, because nothing follows it to
//! a node that it removes.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::errors::Timeout;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, Instant as _};
use openraft_rt::AsyncRuntime;
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::limits;

use super::log_store::bytes_of;
use super::network::{MESSAGE_BYTES, decode, encode_into, failed, verb};
use super::seats::VoterSeats;
use super::types::{AppendEntriesRequest, Entry, LogId, RaftTypes, RpcError, StreamAppendResult, Vote};
use crate::addresses::AddressBook;
use crate::runtime::{InstantOf, Runtime};
use crate::transport::link::{LinkCallError, LinkStream};

/// Bytes of appends in flight to each node: sent and not answered yet. They are the memory that slow followers cost
/// this node. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct AppendBytesInFlight(Arc<parking_lot::Mutex<BTreeMap<NodeId, usize>>>);

impl AppendBytesInFlight {
    /// Returns the bytes by node, without the nodes that have none in flight.
    pub fn bytes(&self) -> BTreeMap<NodeId, usize> {
        self.0.lock().clone()
    }
}

/// One stream's share of [`AppendBytesInFlight`], subtracted from it on drop.
pub(super) struct UnansweredAppends {
    /// Size of each append in bytes, the oldest first.
    appends: VecDeque<usize>,
    bytes: usize,
    target: NodeId,
    all: AppendBytesInFlight,
}

impl UnansweredAppends {
    /// Makes an empty share.
    pub fn new(target: NodeId, all: AppendBytesInFlight) -> Self {
        Self {
            appends: VecDeque::new(),
            bytes: 0,
            target,
            all,
        }
    }

    fn has_room(&self) -> bool {
        self.appends.len() < limits::APPENDS_IN_FLIGHT_MAX && self.bytes < limits::APPENDS_IN_FLIGHT_BYTES_MAX
    }

    fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    fn sent(&mut self, bytes: usize) {
        self.appends.push_back(bytes);
        self.bytes += bytes;
        *self.all.0.lock().entry(self.target).or_default() += bytes;
    }

    fn answered(&mut self) {
        if let Some(bytes) = self.appends.pop_front() {
            self.forget(bytes);
        }
    }

    fn forget(&mut self, bytes: usize) {
        self.bytes -= bytes;
        let mut all = self.all.0.lock();
        if let Some(sum) = all.get_mut(&self.target) {
            *sum -= bytes;
            if *sum == 0 {
                all.remove(&self.target);
            }
        }
    }
}

impl Drop for UnansweredAppends {
    fn drop(&mut self) {
        self.forget(self.bytes);
    }
}

/// The parts of an append stream.
pub(super) struct AppendStreamParts<R: Runtime, S> {
    /// The requests from openraft.
    pub input: S,
    /// Requests that were sent and not answered yet.
    pub in_flight: UnansweredAppends,
    /// The stream to the follower.
    pub stream: LinkStream<R>,
    /// The follower.
    pub target: NodeId,
    /// The address at which it was called.
    pub called: Option<SocketAddr>,
    /// The present addresses.
    pub book: Arc<AddressBook>,
    /// Decides whether the follower's answers count.
    pub seats: Arc<VoterSeats>,
    /// The longest time without an answer while requests are in flight.
    pub silence_max: Duration,
    /// The stream carries log entries, not heartbeats. A link that is silent for too long is then closed with
    /// everything queued on it, and a commit index may wait for the next entries.
    pub replicates: bool,
    /// The error that a timeout returns.
    pub timeout: Timeout<RaftTypes<R>>,
}

/// A running append stream.
pub(super) struct AppendStream<R: Runtime, S> {
    append: AppendStreamParts<R, S>,
    input_ended: bool,
    /// The vote of the newest request.
    vote: Option<Vote>,
    /// The position up to which answers are faked; set only by a planted bug.
    made_up: Option<LogId>,
    /// A commit index that waits for entries, and the end of its wait.
    waits: Option<(AppendEntriesRequest<R>, InstantOf<R>)>,
    /// The timer that ends the wait.
    alarm: ReusedTimer<R>,
    /// The newest membership change that was sent, until its commit was sent too.
    changed_members: Option<LogId>,
    /// Time of the last entries, and whether they followed others closely.
    entries_at: Option<(InstantOf<R>, bool)>,
    over: bool,
}

impl<R: Runtime, S: Stream<Item = AppendEntriesRequest<R>> + Unpin> AppendStream<R, S> {
    /// Makes a stream that has sent nothing yet.
    pub fn new(append: AppendStreamParts<R, S>) -> Self {
        Self {
            append,
            input_ended: false,
            vote: None,
            made_up: None,
            waits: None,
            alarm: None,
            changed_members: None,
            entries_at: None,
            over: false,
        }
    }

    /// Returns the longest time to wait for the next answer. It grows with the bytes in flight, which take time on a
    /// slow line or disk. Sending them again before they can have arrived would never end, and would fill the link.
    fn response_timeout(&self) -> Duration {
        let bytes = self.append.in_flight.bytes as u64;
        self.append.silence_max + Duration::from_millis(bytes * 1000 / limits::APPEND_BYTES_PER_SECOND_MIN)
    }

    /// Returns true if the follower has another address than at the start of the stream. No answer comes from an address that
    /// it has lost, and the connection does not break either.
    fn has_moved(&self) -> bool {
        self.append.book.address(&self.append.target) != self.append.called
    }

    /// Returns the next answer, or `None` once all requests are sent and answered.
    pub async fn next(&mut self) -> Option<Result<StreamAppendResult<R>, RpcError<R>>> {
        let poll_interval = Duration::from_millis(limits::APPEND_POLL_MS);
        let mut timeout = self.response_timeout();
        let silence = R::sleep(timeout.min(poll_interval));
        tokio::pin!(silence);
        while !self.over {
            if self.input_ended && self.append.in_flight.is_empty() {
                return None;
            }
            let has_room = self.append.in_flight.has_room();
            let waits_until = self.waits.as_ref().map(|(_, until)| *until);
            let request = tokio::select! {
                biased;
                answer = self.append.stream.receive(), if !self.append.in_flight.is_empty() => {
                    return self.answered(answer.as_deref());
                }
                request = self.append.input.next(), if !self.input_ended && has_room => {
                    // A new request carries the waiting commit index too.
                    let waited = self.waits.take().map(|(request, _)| request);
                    self.input_ended = request.is_none();
                    let Some(request) = request.or(waited) else { continue };
                    let now = InstantOf::<R>::now();
                    if !self.input_ended && self.may_wait(&request, now) {
                        let until = now + Duration::from_millis(limits::COMMIT_WAITS_MS_MAX);
                        self.waits = Some((request, waits_until.unwrap_or(until)));
                        continue;
                    }
                    request
                }
                () = until::<R>(waits_until, &mut self.alarm), if waits_until.is_some() && has_room => {
                    let Some((request, _)) = self.waits.take() else { continue };
                    request
                }
                () = &mut silence, if !self.append.in_flight.is_empty() => {
                    timeout = timeout.saturating_sub(poll_interval);
                    if !timeout.is_zero() && !self.has_moved() {
                        silence.set(R::sleep(timeout.min(poll_interval)));
                        continue;
                    }
                    if self.append.replicates {
                        self.append.stream.close_link();
                    }
                    return self.fail(RpcError::Timeout(self.append.timeout.clone()));
                }
            };
            let changes_members = is_planted(Bug::ChangesMembersAtOnce)
                && request
                    .entries
                    .iter()
                    .any(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
            let last = request.entries.last().map(|last| last.log_id);
            if let Err(error) = self.send(request).await {
                return self.fail(error);
            }
            if changes_members {
                self.made_up = last;
                return Some(Ok(Ok(last)));
            }
            timeout = self.response_timeout();
            silence.set(R::sleep(timeout.min(poll_interval)));
        }
        None
    }

    /// True if a request carries only a commit index, and entries that can carry it too are expected soon.
    fn may_wait(&self, request: &AppendEntriesRequest<R>, now: InstantOf<R>) -> bool {
        let closely = |(at, closely): (InstantOf<R>, bool)| closely && is_close::<R>(at, now);
        self.append.replicates
            && request.entries.is_empty()
            && self.changed_members.is_none()
            && self.entries_at.is_some_and(closely)
    }

    async fn send(&mut self, mut request: AppendEntriesRequest<R>) -> Result<(), RpcError<R>> {
        self.vote = Some(request.vote);
        if !request.entries.is_empty() {
            let now = InstantOf::<R>::now();
            let closely = self.entries_at.is_some_and(|(before, _)| is_close::<R>(before, now));
            self.entries_at = Some((now, closely));
        }
        let changes_members = |entry: &&Entry| matches!(entry.payload, EntryPayload::Membership(_));
        match request.entries.iter().rfind(changes_members) {
            Some(entry) => self.changed_members = Some(entry.log_id),
            None if request.leader_commit >= self.changed_members => self.changed_members = None,
            None => {}
        }
        if is_planted(Bug::SendsEmptyEntries) && self.append.target.as_bytes()[0].is_multiple_of(2) {
            for entry in &mut request.entries {
                if matches!(entry.payload, EntryPayload::Normal(_)) {
                    entry.payload = EntryPayload::Blank;
                }
            }
        }
        let body_bytes = MESSAGE_BYTES + request.entries.iter().map(bytes_of).sum::<usize>();
        let frame = encode_into(self.append.stream.begin_frame(verb::APPEND, body_bytes), &request)?;
        self.append.in_flight.sent(frame.len());
        self.append.stream.send(frame).await.map_err(failed)
    }

    fn answered(&mut self, answer: Option<&[u8]>) -> Option<Result<StreamAppendResult<R>, RpcError<R>>> {
        self.append.in_flight.answered();
        let Some(answer) = answer else {
            return self.fail(failed(LinkCallError::Broken));
        };
        if !self
            .append
            .seats
            .counts(&self.append.target, self.append.stream.shown())
        {
            self.append.stream.close_link();
            return self.fail(failed(LinkCallError::NotSent));
        }
        let mut answer = match decode::<R, StreamAppendResult<R>>(answer) {
            Ok(answer) => answer,
            Err(error) => return self.fail(error),
        };
        if is_planted(Bug::CountsOldTerms)
            && let (Ok(Some(matched)), Some(vote)) = (&mut answer, &self.vote)
        {
            *matched = LogId::new(vote.leader_id().to_committed(), matched.index);
        }
        if let Ok(matched) = &mut answer {
            *matched = self.made_up.max(*matched);
        }
        // The follower ends its stream with the first refusal, so this side must end too.
        self.over = answer.is_err();
        Some(Ok(answer))
    }

    fn fail(&mut self, error: RpcError<R>) -> Option<Result<StreamAppendResult<R>, RpcError<R>>> {
        self.over = true;
        Some(Err(error))
    }
}

/// True if a request sent at `now` follows closely on the one sent at `before`.
fn is_close<R: Runtime>(before: InstantOf<R>, now: InstantOf<R>) -> bool {
    now.saturating_duration_since(before) <= Duration::from_millis(limits::ENTRIES_FOLLOW_MS)
}

/// A timer that is kept after its wait has ended, and set again only once it has fired. Setting the earliest timer of
/// the runtime costs a system call, and most waits end before it fires.
type ReusedTimer<R> = Option<Pin<Box<<R as AsyncRuntime>::Sleep>>>;

/// Resolves at `then`, or never if it is `None`. Cancel-safe.
async fn until<R: Runtime>(then: Option<InstantOf<R>>, alarm: &mut ReusedTimer<R>) {
    let Some(then) = then else {
        return std::future::pending().await;
    };
    loop {
        alarm.get_or_insert_with(|| Box::pin(R::sleep_until(then))).await;
        *alarm = None;
        if InstantOf::<R>::now() >= then {
            return;
        }
    }
}
