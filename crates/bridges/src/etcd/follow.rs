//! The follower of an etcd: reads all keys once, then watches for changes, and writes both into the mirror.
//!
//! The mirror's revisions are etcd's own plus an offset, which is usually 0. Two events raise it. An etcd that was
//! restored from a snapshot goes back to lower revisions, which no client of revoada may see; and a restore by revoada
//! has to end every watch on every node. After either, all watches restart. The offset is stored in a key of etcd, so
//! that every node that follows the same etcd computes the same revisions, even after a restart. Rejected: an offset in
//! the memory of one process, which would differ between nodes.
//!
//! A broken watch is resumed after its last revision, on any member that answers. First the follower verifies that the
//! member still has the same history: it must have the last change that was received.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::channel::mpsc;
use parking_lot::Mutex;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::keyspace::EntryNumbers;
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use revoada_etcd_proto::mvccpb::event::EventType;
use revoada_etcd_proto::mvccpb::{Event, KeyValue};
use revoada_net::backoff::Backoff;
use revoada_store::{MirrorKeyspace, NumberedResource, ObservedResource};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use super::backend::{TooOld, not_too_old};
use super::client::{EtcdCallError, KeyChange, KeyCondition, is_about_token};
use super::contents::{EtcdContents, HistoryLandmark, NO_RESOURCE, note_unreadable};
use super::layout::{EtcdKeyLayout, EtcdPrefixRange, resource};
use super::members::{ConnectedMember, EtcdMemberPool};
use crate::limits::{
    ETCD_PAGE_KEYS, ETCD_PROGRESS_EVERY, ETCD_RESUME_MAX, ETCD_SILENCE_MAX, RETRY_PAUSE, RETRY_PAUSE_MAX,
};

/// Progress of the mirror, in etcd's revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct EtcdMirrorProgress {
    /// Number of the history, which changes after an etcd went back.
    pub(super) history: u64,
    /// Revision up to which the mirror is complete.
    pub(super) revision: u64,
    /// Offset of the mirror's revisions from etcd's.
    pub(super) above: u64,
}

/// State that the follower and the writers share.
pub(super) struct FollowedEtcd {
    pub(super) members: EtcdMemberPool,
    pub(super) layout: EtcdKeyLayout,
    pub(super) mirror: Arc<MirrorKeyspace>,
    pub(super) heard: watch::Sender<EtcdMirrorProgress>,
    /// Keys below the prefix that hold no valid resource, with the reason.
    pub(super) unreadable: Mutex<BTreeMap<Bytes, String>>,
    /// Number of voting members; until one has reported it, the number of endpoints.
    pub(super) voters: AtomicUsize,
}

impl FollowedEtcd {
    /// Checks a member before it is followed: members may run different versions, and may have joined since the start.
    async fn look_at(&self, member: &ConnectedMember) -> Result<(), EtcdFollowError> {
        not_too_old(member.client.version().await?)?;
        // A user that may not list the members keeps the configured number.
        if let Ok(voters) = member.client.voters().await {
            self.voters.store(voters, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Reason why following a member ended.
#[derive(Debug, thiserror::Error)]
enum EtcdFollowError {
    /// The member returned an error, or did not answer.
    #[error(transparent)]
    Call(#[from] EtcdCallError),
    /// The version is not supported.
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// The watch ended.
    #[error("the watch ended: {0}")]
    Ended(String),
    /// The member was silent.
    #[error("timed out after {} s", ETCD_SILENCE_MAX.as_secs())]
    Silent,
    /// The mirror refused a change.
    #[error("cannot update the mirror: {0}")]
    Refused(String),
}

/// Position from which a watch is resumed.
#[derive(Debug, Clone)]
struct EtcdWatchPosition {
    revision: i64,
    cluster: u64,
    /// Last change that was received; none if there were no keys.
    landmark: Option<HistoryLandmark>,
}

/// Task that follows etcd.
pub(super) struct EtcdFollower {
    followed: Arc<FollowedEtcd>,
    position: Option<EtcdWatchPosition>,
    /// The history differs from the one that the mirror has shown.
    went_back: bool,
    /// A message has arrived since the last attempt to reach a member.
    answered: bool,
}

impl EtcdFollower {
    pub(super) fn of(followed: Arc<FollowedEtcd>) -> Self {
        Self {
            followed,
            position: None,
            went_back: false,
            answered: false,
        }
    }

    /// Follows etcd until the task is aborted.
    pub(super) async fn run(mut self) -> ! {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        // The attempt before failed, too.
        let mut again = false;
        let mut why = None;
        loop {
            let broken = self.follow(why.as_deref()).await;
            if std::mem::take(&mut self.answered) {
                backoff.reset();
                again = false;
            }
            // The first attempt at another member starts at once, and readers need not know about it.
            if again {
                self.followed.mirror.lost(broken.clone());
            }
            tracing::debug!(why = %broken, "cannot watch etcd; retrying");
            why = Some(broken);
            if again {
                backoff.wait().await;
            }
            again = true;
        }
    }

    /// Follows one member until that fails. `before` is the reason why the previous one failed.
    async fn follow(&mut self, before: Option<&str>) -> String {
        let followed = Arc::clone(&self.followed);
        let reached = told_if_slow(&followed.mirror, before, followed.members.member()).await;
        let member = match reached {
            Ok(member) => member,
            Err(error) => return ErrorChain(&error).to_string(),
        };
        let Err(broken) = self.follow_member(&member, before).await;
        let why = broken.to_string();
        match is_about_token(&why) {
            true => followed.members.renew(&member).await,
            false => followed.members.leave(&member).await,
        }
        why
    }

    async fn follow_member(
        &mut self,
        member: &ConnectedMember,
        before: Option<&str>,
    ) -> Result<Infallible, EtcdFollowError> {
        let followed = Arc::clone(&self.followed);
        let known = timeout(ETCD_SILENCE_MAX, followed.look_at(member));
        let known = told_if_slow(&followed.mirror, before, known).await;
        known.map_err(|_| EtcdFollowError::Silent)??;
        let continues = timeout(ETCD_SILENCE_MAX, self.continues(member));
        let continues = told_if_slow(&followed.mirror, before, continues).await;
        if !continues.map_err(|_| EtcdFollowError::Silent)?? {
            self.begin(member).await?;
        }
        loop {
            self.watch(member).await?;
            tracing::info!(above = followed.heard.borrow().above, "reading all keys of etcd again");
            self.begin(member).await?;
        }
    }

    /// Returns true if this member still has the received history, so that the watch can be resumed.
    async fn continues(&mut self, member: &ConnectedMember) -> Result<bool, EtcdFollowError> {
        let Some(position) = &self.position else {
            return Ok(false);
        };
        let EtcdPrefixRange { prefix, end } = self.followed.layout.range();
        let mut client = member.client.clone();
        let request = match &position.landmark {
            Some(landmark) => pb::RangeRequest {
                key: landmark.key.clone(),
                revision: position.revision,
                keys_only: true,
                ..pb::RangeRequest::default()
            },
            None => pb::RangeRequest {
                key: prefix.clone(),
                range_end: end.clone(),
                revision: position.revision,
                count_only: true,
                ..pb::RangeRequest::default()
            },
        };
        let same = match client.range(request).await {
            Ok(page) => {
                let as_heard = match &position.landmark {
                    Some(landmark) => page.kvs.first().map(|kv| kv.mod_revision) == landmark.written,
                    None => page.count == 0,
                };
                as_heard && page.cluster_id == position.cluster
            }
            // The member does not have the received revision yet.
            Err(error) if error.is_about_future() => false,
            // The watch will report the same: everything is read again, in the same history.
            Err(error) if error.kind() == ErrorKind::Compacted => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        self.went_back |= !same;
        Ok(same)
    }

    /// Reads all keys, and fills the mirror with them.
    async fn begin(&mut self, member: &ConnectedMember) -> Result<(), EtcdFollowError> {
        loop {
            let read = self.read(member).await?;
            let (now, told) = (*self.followed.heard.borrow(), self.followed.mirror.revision());
            let mut least = match self.went_back {
                // All revisions that were issued must be below the new ones.
                true => told,
                false => now.above,
            };
            if self.position.is_some() && read.revision + least < told {
                least = told - read.revision;
            }
            if read.above.least < least {
                self.raise(member, read.above.mod_revision, least).await?;
                continue;
            }
            return self.begin_with(read);
        }
    }

    fn begin_with(&mut self, read: EtcdContents) -> Result<(), EtcdFollowError> {
        let followed = &*self.followed;
        let above = read.above.least;
        let entries: Vec<_> = read
            .resources
            .into_iter()
            .map(|(resource, kv)| {
                let numbers = EntryNumbers {
                    create_revision: unsigned(kv.create_revision) + above,
                    mod_revision: unsigned(kv.mod_revision) + above,
                    version: unsigned(kv.version),
                };
                NumberedResource { resource, numbers }
            })
            .collect();
        // Set first: revisions from before, compared with the new offset, are then too low and never match by chance.
        followed.heard.send_modify(|heard| heard.above = above);
        let begun = followed.mirror.begin(read.revision + above, &entries);
        begun.map_err(|error| EtcdFollowError::Refused(ErrorChain(&error).to_string()))?;
        *followed.unreadable.lock() = read.unreadable;
        followed.mirror.fresh();
        followed.heard.send_modify(|heard| {
            heard.revision = read.revision;
            heard.history += u64::from(self.went_back);
        });
        self.went_back = false;
        self.answered = true;
        self.position = Some(EtcdWatchPosition {
            revision: signed(read.revision),
            cluster: read.cluster,
            landmark: read.landmark,
        });
        Ok(())
    }

    async fn read(&self, member: &ConnectedMember) -> Result<EtcdContents, EtcdFollowError> {
        let layout = &self.followed.layout;
        let EtcdPrefixRange { prefix, end } = layout.range();
        let mut client = member.client.clone();
        let mut read = EtcdContents::default();
        let (mut from, mut at) = (prefix.clone(), 0);
        loop {
            let page = timeout(ETCD_SILENCE_MAX, client.page(&from, end, ETCD_PAGE_KEYS, at)).await;
            let page = page.map_err(|_| EtcdFollowError::Silent)??;
            if at == 0 {
                at = page.revision;
                read.revision = unsigned(at);
                read.cluster = page.cluster_id;
            }
            let last = page.kvs.last().map(|kv| [&*kv.key, b"\0"].concat());
            for kv in page.kvs {
                read.add(layout, kv);
            }
            match last {
                Some(behind) if page.more => from = behind.into(),
                _ => return Ok(read),
            }
        }
    }

    /// Raises the offset for all nodes to `least`, unless somebody has written its key since `written`.
    async fn raise(&self, member: &ConnectedMember, written: i64, least: u64) -> Result<(), EtcdFollowError> {
        let key = self.followed.layout.above();
        let put = KeyChange::Put {
            key: key.clone(),
            value: least.to_string().into(),
            lease: 0,
        };
        let mut client = member.client.clone();
        client
            .change(&[KeyCondition::WrittenAt(key.clone(), written)], &[put])
            .await?;
        Ok(())
    }

    /// Records changes; returns when everything has to be read again.
    async fn watch(&mut self, member: &ConnectedMember) -> Result<(), EtcdFollowError> {
        let Some(position) = self.position.clone() else {
            return Ok(());
        };
        let EtcdPrefixRange { prefix, end } = self.followed.layout.range();
        let (mut ask, requests) = mpsc::channel(4);
        let create = pb::WatchCreateRequest {
            key: prefix.clone(),
            range_end: end.clone(),
            // Not the next revision, because etcd reports no progress for a watch that starts in the future. Repeated
            // events are skipped.
            start_revision: position.revision,
            ..pb::WatchCreateRequest::default()
        };
        let create = RequestUnion::CreateRequest(create);
        // The channel is new, and has room.
        let _ = ask.try_send(pb::WatchRequest {
            request_union: Some(create),
        });
        let answers = timeout(ETCD_SILENCE_MAX, member.client.watch(requests)).await;
        let mut answers = answers.map_err(|_| EtcdFollowError::Silent)??;
        let mut progress = interval(ETCD_PROGRESS_EVERY);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut silent_since = Instant::now();
        // Until then, the events may be old.
        let mut caught_up = false;
        loop {
            let answer = tokio::select! {
                answer = timeout_at(silent_since + ETCD_SILENCE_MAX, answers.message()) => answer,
                _ = progress.tick() => {
                    let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    // A full channel means that earlier requests were not sent either: the silence will be noticed.
                    let _ = ask.try_send(pb::WatchRequest { request_union: Some(request) });
                    continue;
                }
            };
            let answer = answer
                .map_err(|_| EtcdFollowError::Silent)?
                .map_err(EtcdCallError::from)?;
            let answer = answer.ok_or_else(|| EtcdFollowError::Ended("the member closed it".to_owned()))?;
            silent_since = Instant::now();
            if answer.compact_revision > 0 {
                return Ok(());
            }
            if answer.canceled {
                return Err(EtcdFollowError::Ended(answer.cancel_reason));
            }
            if answer.created {
                continue;
            }
            if answer.events.is_empty() {
                let revision = answer.header.map_or(0, |header| header.revision);
                self.write_down(revision, &[], None)?;
                // A member that has not reached the revision received from another one is behind.
                caught_up = self
                    .position
                    .as_ref()
                    .is_some_and(|position| position.revision <= revision);
            } else if !self.heard(&answer.events)? {
                return Ok(());
            }
            if caught_up {
                self.followed.mirror.fresh();
            }
        }
    }

    /// Records events, each revision as a whole; returns false if everything has to be read again.
    fn heard(&mut self, events: &[Event]) -> Result<bool, EtcdFollowError> {
        let written = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let known = self.position.as_ref().map_or(0, |position| position.revision);
        let new = events.partition_point(|event| written(event) <= known);
        for revision in events[new..].chunk_by(|a, b| written(a) == written(b)) {
            let mut sightings = Vec::with_capacity(revision.len());
            let mut landmark = None;
            for event in revision {
                let Some(kv) = &event.kv else { continue };
                if kv.key == self.followed.layout.above() {
                    return Ok(false);
                }
                let there = event.r#type() == EventType::Put;
                landmark = Some(HistoryLandmark {
                    key: kv.key.clone(),
                    written: there.then_some(kv.mod_revision),
                });
                sightings.extend(self.sighting(kv, there));
            }
            if !self.write_down(written(&revision[0]), &sightings, landmark)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn sighting(&self, kv: &KeyValue, there: bool) -> Option<ObservedResource> {
        let reference = self.followed.layout.reference(&kv.key);
        let mut unreadable = self.followed.unreadable.lock();
        unreadable.remove(&kv.key);
        let read = match (&reference, there) {
            (None, false) => return None,
            (None, true) => Err(NO_RESOURCE.to_owned()),
            (Some(reference), false) => return Some(ObservedResource::Gone(reference.clone())),
            (Some(reference), true) => resource(kv, reference),
        };
        match read {
            Ok(resource) => Some(ObservedResource::There(resource)),
            Err(why) => {
                note_unreadable(&mut unreadable, &kv.key, why);
                reference.map(ObservedResource::Gone)
            }
        }
    }

    /// Records one revision; returns false if the mirror's revisions are out of step, which reading everything again
    /// corrects.
    fn write_down(
        &mut self,
        at: i64,
        seen: &[ObservedResource],
        landmark: Option<HistoryLandmark>,
    ) -> Result<bool, EtcdFollowError> {
        let Some(position) = self.position.as_mut().filter(|position| position.revision <= at) else {
            return Ok(true);
        };
        let followed = &*self.followed;
        let expected = unsigned(at) + followed.heard.borrow().above;
        let told = followed.mirror.happened(expected, seen);
        let told = told.map_err(|error| EtcdFollowError::Refused(ErrorChain(&error).to_string()))?;
        position.revision = at;
        self.answered = true;
        if landmark.is_some() {
            position.landmark = landmark;
        }
        followed.heard.send_modify(|heard| heard.revision = unsigned(at));
        Ok(told == expected)
    }
}

/// Awaits `work`, which follows a failure with the reason `before`; readers learn about that only if the work takes
/// more than a moment.
async fn told_if_slow<T>(mirror: &MirrorKeyspace, before: Option<&str>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Ok(done) = timeout(ETCD_RESUME_MAX, &mut work).await {
        return done;
    }
    if let Some(before) = before {
        mirror.lost(before);
    }
    work.await
}

/// Converts a number of etcd, which is signed but never negative.
pub(super) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default()
}

/// Converts a number for etcd.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
